//! The engine of a [measured](crate::world::measured) world, which may be any engine. The simulator knows nothing of its
//! messages, so it checks only what the nodes commit and what clients read.

use consensus_api::{Data, EngineConfig, LogId, LogStore, Membership, MonoTime, StateMachine};
use replica::core::Core;
use replica::{EngineFactory, ErasedEngine, ReplicaError};

use super::{CarriedEntries, DurableClaims, Family, Protocol};

impl Protocol for ErasedEngine {
    /// No check of a measured world depends on the family.
    const FAMILY: Family = Family::Paxos;

    const IS_MEASURED: bool = true;

    fn recover_core(
        factory: Option<EngineFactory>,
        (config, founders): (EngineConfig, Membership),
        (log, machine, installed): (&impl LogStore, &impl StateMachine, Option<LogId>),
        now: MonoTime,
    ) -> Result<Core<Self>, ReplicaError> {
        let Some(factory) = factory else { unreachable!("only World::measured creates a world of erased engines") };
        factory.recover(config, founders, log, machine, installed, now)
    }

    fn describe(message: &Data) -> String {
        format!("Message of {} bytes", message.len())
    }

    fn claims(_: &Data) -> DurableClaims {
        DurableClaims::nothing()
    }

    fn is_vote(_: &Data) -> bool {
        false
    }

    fn carried_entries(_: &Data) -> Option<CarriedEntries<'_>> {
        None
    }
}
