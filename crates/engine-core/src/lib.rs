//! The parts that consensus protocols share. Nothing in this crate does I/O.
//!
//! [`ProtocolEngine`] turns a [`Protocol`](consensus_api::Protocol) into an [`Engine`](consensus_api::Engine). It adds
//! request [`forwarding`], the delivery of committed entries ([`apply_queue`]), the log time ([`log_clock`]),
//! the rules by which a leader gives up its leadership, and two options for clusters across regions: [`direct_acks`] and
//! [`local_reads`].
//! [`Switchable`] combines protocols, so that a running cluster can switch between them.
//! A [`Variation`] changes a part of an existing protocol.
//! A [`Registry`] gives a protocol to a tool.
//!
//! A protocol uses the other modules as it needs them:
//!
//! | concern | modules |
//! | --- | --- |
//! | the log in memory | [`entry_cache`], [`log_writer`], [`membership_log`], [`sequential_log`] |
//! | the commands of a node that proposes by itself | [`outbox`] |
//! | replication | [`inflights`], [`commit_notice`] |
//! | elections | [`election_guard`], [`detector`], [`leader_transfer`] |
//! | linearizable reads | [`reads`], [`lease`], [`quorum_reads`] |

#![warn(missing_docs)]

pub mod apply_queue;
pub mod commit_notice;
pub mod detector;
pub mod direct_acks;
pub mod election_guard;
pub mod entry_cache;
pub mod forwarding;
pub mod inflights;
pub mod leader_transfer;
pub mod lease;
pub mod local_reads;
pub mod log_clock;
pub mod log_writer;
pub mod membership_log;
pub mod outbox;
pub mod probe;
pub mod protocol_engine;
pub mod quorum_reads;
pub mod reads;
mod record_list;
mod registry;
pub mod sequential_log;
pub mod switchable;
pub mod variation;

pub use election_guard::{CHECK_QUORUM, ElectionGuard, PRE_VOTE};
pub use protocol_engine::{CRASH_HINTS, EngineMessage, ProtocolEngine, REPLACE_SLOW_LEADER, SLOW_DISK_HANDOVER};
pub use registry::Registry;
pub use switchable::Switchable;
pub use variation::{Variation, Varied};
