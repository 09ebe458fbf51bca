//! The engines that `kv-service` contains. To build in another engine, add its crate and an entry to [`ALL`].
//!
//! The driver is generic over its engine, so it is compiled in the crate that names the engine. This crate is optimised
//! and needs no RocksDB, and every program shares its copy of the driver.

#![warn(missing_docs)]

use consensus_api::{Engine, EngineName};
use engine_core::{ProtocolEngine, Switchable};
use engine_multipaxos::MultiPaxosProtocol;
use engine_quepaxa::QuePaxaProtocol;
use engine_raft::RaftProtocol;
use replica::EngineFactory;

// The order of the protocols is part of the data format: ballots and StopSigns name an engine by its position.
type RaftFirst = ProtocolEngine<Switchable<RaftProtocol, MultiPaxosProtocol, QuePaxaProtocol>>;
type PaxosFirst = ProtocolEngine<Switchable<MultiPaxosProtocol, QuePaxaProtocol, RaftProtocol>>;
type QuePaxaFirst = ProtocolEngine<Switchable<QuePaxaProtocol, RaftProtocol, MultiPaxosProtocol>>;

/// All built-in engines. A running cluster can switch between any two of them.
pub static ALL: &[EngineFactory] =
    &[EngineFactory::of::<RaftFirst>(), EngineFactory::of::<PaxosFirst>(), EngineFactory::of::<QuePaxaFirst>()];

/// Returns whether the engine accepts each slot independently of the slots before it, so that its log can mix the
/// values of several leaders. Engines that are not built in are assumed to keep a prefix of one leader's log, as Raft
/// does.
pub fn has_independent_slots(name: EngineName) -> bool {
    [PaxosFirst::NAME, QuePaxaFirst::NAME].contains(&name)
}
