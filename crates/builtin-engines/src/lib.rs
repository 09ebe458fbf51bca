//! The engines that `kv-service` contains. To build in another engine, add its crate and an entry to [`ALL`].
//!
//! The driver is generic over its engine, so it is compiled in the crate that names the engine. This crate is optimised
//! and needs no RocksDB, and every program shares its copy of the driver.

#![warn(missing_docs)]

use consensus_api::{Engine, EngineName};
use engine_core::{ProtocolEngine, Switchable};
use engine_multipaxos::MultiPaxosProtocol;
use engine_raft::RaftProtocol;
use replica::EngineFactory;

type RaftFirst = ProtocolEngine<Switchable<RaftProtocol, MultiPaxosProtocol>>;
type PaxosFirst = ProtocolEngine<Switchable<MultiPaxosProtocol, RaftProtocol>>;

/// All built-in engines.
pub static ALL: &[EngineFactory] = &[EngineFactory::of::<RaftFirst>(), EngineFactory::of::<PaxosFirst>()];

/// Returns the engine that a running cluster can switch to from `name`, if any.
pub fn switches_to(name: EngineName) -> Option<EngineName> {
    let pair = [RaftFirst::NAME, PaxosFirst::NAME];
    pair.iter().position(|engine| *engine == name).map(|place| pair[1 - place])
}

/// Returns whether the engine accepts each slot independently of the slots before it, so that its log can mix the
/// values of several leaders. Engines that are not built in are assumed to keep a prefix of one leader's log, as Raft
/// does.
pub fn has_independent_slots(name: EngineName) -> bool {
    name == PaxosFirst::NAME
}
