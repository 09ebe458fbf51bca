//! Traits and shared building blocks for a replicated log whose consensus engine can be exchanged.
//!
//! ```text
//!                 ReplicatedLog              the handle that a service uses
//!                       │
//!                    replica                 drives one engine
//!          ┌────────────┼────────────┬──────────────┐
//!       Engine        Store      Transport    StateMachine      traits of this crate
//!       ╱     ╲       ╱    ╲          │              │
//!    Raft  Paxos  RocksDB  memory   QUIC      key-value store
//! ```
//!
//! A service needs only [`ReplicatedLog`]:
//!
//! ```
//! use std::time::Duration;
//!
//! use consensus_api::{ReadMode, ReplicatedLog, RequestError};
//!
//! async fn set_and_read(log: &dyn ReplicatedLog) -> Result<(), RequestError> {
//!     let timeout = Duration::from_secs(5);
//!     let applied = log.propose("x=1".into(), timeout).await?;
//!     println!("applied at index {}, reply {:?}", applied.index, applied.reply);
//!     // From here on the state machine's tables show every write that was acknowledged before the call.
//!     log.read_barrier(ReadMode::Index, timeout).await?;
//!     Ok(())
//! }
//! ```
//!
//! To write an engine, implement [`Protocol`]; [`ProtocolEngine`] adds the rest. To write a storage backend, implement
//! [`Store`]. The `testkit` feature has conformance tests for engines, stores and transports.
//!
//! The other modules hold what every protocol needs: quorums ([`quorum`]), failure detection ([`detector`]),
//! linearizable reads ([`reads`], [`lease`], [`quorum_reads`]), membership changes ([`membership_change`],
//! [`membership_log`]), leadership transfer ([`leader_transfer`]), pending writes ([`log_writer`]) and recent entries
//! ([`entry_cache`]). Nothing in this crate does I/O.

pub mod apply_queue;
pub mod ballot_index;
pub mod codec;
pub mod commit_notice;
pub mod detector;
pub mod engine;
pub mod entries;
pub mod entry;
pub mod entry_cache;
pub mod forwarding;
pub mod hard_state;
pub mod identity;
pub mod ids;
pub mod inflights;
pub mod leader_transfer;
pub mod lease;
pub mod log_store;
pub mod log_ticker;
pub mod log_writer;
pub mod membership;
pub mod membership_change;
pub mod membership_log;
pub mod options;
pub mod placement;
pub mod probe;
pub mod protocol;
pub mod protocol_engine;
pub mod quorum;
pub mod quorum_reads;
pub mod random;
pub mod reads;
pub mod record;
pub mod replicated_log;
pub mod sequential_log;
pub mod snapshot;
pub mod state_machine;
pub mod store;
pub mod switchable;
pub mod tables;
#[cfg(feature = "testkit")]
pub mod testkit;
pub mod time;
pub mod transport;
pub mod write_quorum;

pub use engine::{
    Effects, Engine, EngineConfig, EngineError, EngineStatus, Input, LeaseTiming, Limits, LogId, LogRead, Outgoing,
    ReadReady, Recovered, Rejected, Rejection, Role, RoleChange, SendSnapshot, Timing,
};
pub use entries::Entries;
pub use entry::{Data, Entry, Payload, SharedEntry};
pub use hard_state::HardState;
pub use identity::{InitialCluster, StoreIdent, StoreOwner};
pub use ids::{Ballot, ClusterId, EngineName, Era, LogIndex, LogReadId, NodeId, RequestId, StoreId, WriteId};
pub use log_store::{LogStore, RecoveredLog, Write};
pub use membership::{AppliedMembership, Member, Membership};
pub use options::{AgreedOptions, EngineOption, EngineOptions, OptionError, OptionKind, OptionValue};
pub use protocol::{Protocol, ProtocolInput, ProtocolOutput, ReadState};
pub use protocol_engine::{EngineMessage, ProtocolEngine};
pub use quorum::{Quorums, VoteResult, Votes};
pub use reads::ReadMode;
pub use record::Record;
pub use replicated_log::{Applied, Event, EventStream, ReplicaStatus, ReplicatedLog, RequestError, Stalls};
pub use snapshot::{SnapshotFile, SnapshotId, SnapshotManifest, SnapshotStore};
pub use state_machine::{AppliedState, DigestTask, EntryAction, StateMachine};
pub use store::{LogCounter, LogCounts, ReadApplied, Store, StoreCounts};
pub use switchable::Switchable;
pub use tables::{Table, TableBatch, TableRead, Tables};
pub use time::{LogTime, MonoTime};
pub use transport::{Incoming, Lane, Transport};
pub use write_quorum::WriteQuorum;
