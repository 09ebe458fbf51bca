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

mod ballot_index;
pub mod codec;
mod diagnostics;
mod engine;
mod engine_info;
mod entries;
mod entry;
mod error;
mod hard_state;
mod hedged;
mod identity;
mod ids;
mod limits;
mod log_store;
mod member_change;
mod membership;
pub mod membership_change;
mod options;
mod pressure;
mod protocol;
mod quorum;
mod random;
mod read_mode;
mod record;
mod rejection;
mod replicated_log;
pub mod restore;
pub mod session;
mod snapshot;
mod state_machine;
mod store;
mod store_error;
mod tables;
mod time;
mod timing;
mod transport;
mod write_quorum;

pub use ballot_index::{BallotIndex, BallotRange};
pub use diagnostics::{ClockState, Diagnostics, LeaderReason, LocalReadsState};
pub use engine::{
    Effects, Engine, EngineConfig, EngineStatus, Input, LogRead, Outgoing, ReadReady, Recovered, Role, RoleChange,
    SendSnapshot,
};
pub use engine_info::{EngineInfo, EngineSet};
pub use entries::Entries;
pub use entry::{Data, Entry, Payload, Serial, SharedEntry, total_size_bytes};
pub use error::{EngineError, REPLACE_NODE, Rollback};
pub use hard_state::{HardState, decode_ballot, encode_ballot};
pub use hedged::{DuplicateFilter, PROCESSES_MAX};
pub use identity::{InitialCluster, StoreIdent, StoreOwner, StoreStart};
pub use ids::{Ballot, ClusterId, EngineName, Era, LogId, LogIndex, LogReadId, NodeId, RequestId, StoreId, WriteId};
pub use limits::Limits;
pub use log_store::{HistoryUpdate, LogStore, RecoveredLog, StoredHistory, Write};
pub use member_change::{MemberChange, MemberError};
pub use membership::{AppliedMembership, Epoch, MEMBERS_MAX, Member, Membership, VOID_REPLY};
pub use options::{
    ADMISSION, AgreedOptions, EngineOption, EngineOptions, GATHERING, INFLIGHT_MESSAGES_MAX, MESSAGE_BYTES_MAX,
    OptionError, OptionKind, OptionValue, SHARED_ENTRIES, UNCOMMITTED_ENTRIES_MAX, limits_with,
};
pub use pressure::{Pressure, Queue};
pub use protocol::{Leadership, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadState};
pub use quorum::{Quorums, VoteResult, Votes};
pub use random::SeededRandom;
pub use read_mode::ReadMode;
pub use record::{RECORD_ENTRIES_MAX, Record, records};
pub use rejection::{Rejected, Rejection};
pub use replicated_log::{
    Applied, Event, EventStream, Forced, Permit, ReplicaStatus, ReplicatedLog, RequestError, Stalls, StatusPredicate,
    Unconditional,
};
pub use snapshot::{SnapshotFile, SnapshotId, SnapshotManifest, SnapshotStore};
pub use state_machine::{AppliedState, DigestTask, EntryAction, Lookahead, StateMachine, TableWriter, WriteTask};
pub use store::{LogCounter, LogCounts, ReadApplied, ScrubCounts, ScrubStep, Store, StoreCounts};
pub use store_error::StoreError;
pub use tables::{Table, TableBatch, TableRead, Tables, Visit};
pub use time::{LogTime, MonoTime, WallTime};
pub use timing::{LeaseTiming, Timing};
pub use transport::{Incoming, Lane, Transport};
pub use write_quorum::{WriteQuorum, majority};
