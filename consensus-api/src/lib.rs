//! The traits and types of a replicated log with a pluggable consensus engine.
//!
//! ```text
//!                 ReplicatedLog              the handle that a service uses
//!                       │
//!                    replica                 drives one engine
//!          ┌────────────┼────────────┬──────────────┐
//!       Engine        Store      Transport    StateMachine      traits of this crate
//!          │            │            │              │
//!        Raft        RocksDB        QUIC     key-value store
//!     Multi-Paxos    memory
//!       QuePaxa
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
//! To write an engine, implement [`Protocol`]. The crate `engine-core` turns it into an [`Engine`], and provides the
//! parts that protocols share. A protocol must decide one sequence of slots. Either only its leader proposes, or
//! [any node does](EngineInfo::appends_at_any_node).
//!
//! To write a storage backend, implement [`Store`]. The crate `testkit` has conformance tests for engines, stores and
//! transports. Nothing in this crate does I/O.

#![warn(missing_docs)]

pub mod ballot_index;
pub mod codec;
pub mod engine;
mod engine_info;
pub mod entries;
pub mod entry;
mod error;
pub mod hard_state;
pub mod hedged;
pub mod identity;
pub mod ids;
pub mod limits;
pub mod log_store;
mod member_change;
pub mod membership;
pub mod membership_change;
pub mod options;
pub mod protocol;
pub mod quorum;
pub mod random;
pub mod read_mode;
pub mod record;
pub mod replicated_log;
pub mod snapshot;
pub mod state_machine;
pub mod store;
mod store_error;
pub mod tables;
pub mod time;
pub mod timing;
pub mod transport;
pub mod write_quorum;

pub use engine::{
    Effects, Engine, EngineConfig, EngineStatus, Input, LogRead, Outgoing, ReadReady, Recovered, Rejected, Rejection,
    Role, RoleChange, SendSnapshot,
};
pub use engine_info::{EngineInfo, EngineSet};
pub use entries::Entries;
pub use entry::{Data, Entry, Payload, Serial, SharedEntry};
pub use error::EngineError;
pub use hard_state::HardState;
pub use hedged::DuplicateFilter;
pub use identity::{InitialCluster, StoreIdent, StoreOwner};
pub use ids::{Ballot, ClusterId, EngineName, Era, LogId, LogIndex, LogReadId, NodeId, RequestId, StoreId, WriteId};
pub use limits::Limits;
pub use log_store::{LogStore, RecoveredLog, Write};
pub use member_change::{MemberChange, MemberError};
pub use membership::{AppliedMembership, Epoch, Member, Membership};
pub use options::{AgreedOptions, EngineOption, EngineOptions, OptionError, OptionKind, OptionValue};
pub use protocol::{Leadership, Protocol, ProtocolInput, ProtocolOutput, ReadState};
pub use quorum::{Quorums, VoteResult, Votes};
pub use read_mode::ReadMode;
pub use record::Record;
pub use replicated_log::{
    Applied, Event, EventStream, ReplicaStatus, ReplicatedLog, RequestError, Stalls, StatusPredicate,
};
pub use snapshot::{SnapshotFile, SnapshotId, SnapshotManifest, SnapshotStore};
pub use state_machine::{AppliedState, DigestTask, EntryAction, StateMachine};
pub use store::{LogCounter, LogCounts, ReadApplied, ScrubCounts, ScrubStep, Store, StoreCounts};
pub use store_error::StoreError;
pub use tables::{Table, TableBatch, TableRead, Tables};
pub use time::{LogTime, MonoTime};
pub use timing::{LeaseTiming, Timing};
pub use transport::{Incoming, Lane, Transport};
pub use write_quorum::WriteQuorum;
