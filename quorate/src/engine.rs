//! The built-in engines, as values that a program can choose from, and the state that an engine reports.
//!
//! All three run within one [`Switchable`], so a running cluster can
//! [switch](consensus_api::ReplicatedLog::switch_engine) between any two of them. They are statics because the driver is
//! generic over its engine: this way it is compiled once, in this crate.

use consensus_api::Protocol;
pub use consensus_api::{EngineName, EngineStatus, Era, Event, Member, Membership, Role};
use engine_core::ProtocolEngine;
pub use engine_core::Switchable;
pub use engine_core::direct_acks::check_settings;
use engine_multipaxos::MultiPaxosProtocol;
use engine_quepaxa::QuePaxaProtocol;
use engine_raft::RaftProtocol;
pub use replica::EngineFactory;

// The order of the protocols is part of the data format.
type Builtin = ProtocolEngine<Switchable<RaftProtocol, MultiPaxosProtocol, QuePaxaProtocol>>;

const fn starting_with<P: Protocol>() -> EngineFactory {
    EngineFactory::of::<Builtin>().starting_with(P::ENGINES[0].name)
}

/// The Raft engine. Its name is `raft`.
pub static RAFT: EngineFactory = starting_with::<RaftProtocol>();

/// The Multi-Paxos engine. Its name is `paxos`.
pub static MULTI_PAXOS: EngineFactory = starting_with::<MultiPaxosProtocol>();

/// The QuePaxa engine. Its name is `quepaxa`.
pub static QUEPAXA: EngineFactory = starting_with::<QuePaxaProtocol>();
