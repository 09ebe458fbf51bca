//! The engine of a [measured](crate::world::measured) world, which may be any engine. The simulator knows nothing of its
//! messages, so it checks only what the nodes commit and what clients read.

use consensus_api::Data;
use replica::ErasedEngine;

use super::{CarriedEntries, DurableClaims, Family, Protocol};

impl Protocol for ErasedEngine {
    /// No check of a measured world depends on the family.
    const FAMILY: Family = Family::Paxos;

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
