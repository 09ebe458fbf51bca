//! Replicates a state machine with Raft, Multi-Paxos or QuePaxa, durably and over the network.
//!
//! Implement [`InMemoryStateMachine`], [`OnDiskStateMachine`] or [`DatabaseStateMachine`],
//! start a [`Node`] on each machine with a [`Builder`], and
//! propose commands at any node. `docs/tutorials/embed.md` leads through a whole program.
//!
//! ```
//! use quorate::testing::Cluster;
//! use quorate::{Context, InMemoryStateMachine, RAFT};
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl InMemoryStateMachine for Counter {
//!     type Command = i64;
//!     type Reply = i64;
//!
//!     fn apply(&mut self, number: i64, _: Context) -> i64 {
//!         self.0 = self.0.wrapping_add(number);
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), quorate::BoxError> {
//! let cluster = Cluster::start(RAFT, 3, Counter::default()).await?;
//! assert_eq!(cluster.node(1).propose(5).await?, 5);
//! assert_eq!(cluster.node(2).read(|counter| counter.0).await?, 5);
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! Both features are on by default, and each works without the other. Without them the crate is pure Rust, and a node runs
//! on the [`store`] and the [`transport`] in memory, or on your own.
//!
//! | feature | adds | needs |
//! | --- | --- | --- |
//! | `quic` | the transport between processes, which a `Security` selects | a C compiler |
//! | `rocksdb` | the store on disk, which a path selects | a C++ compiler and libclang |
//!
//! # Lower layers
//!
//! [`Ready::start_with`] runs a [`StateMachine`](store::StateMachine) that takes its commands as bytes. To write an engine,
//! a store or a transport, depend on `quorate-consensus-api`.

#![warn(missing_docs)]
#![warn(clippy::disallowed_methods, clippy::disallowed_macros)]

pub mod engine;
mod machine;
mod node;
pub mod store;
pub mod testing;
pub mod transport;

pub use consensus_api::{
    Ballot, LeaseTiming, Limits, LogIndex, LogTime, MemberChange, MemberError, NodeId, ReadMode, Rejection,
    ReplicaStatus, ReplicatedLog, RequestError, StoreError, Timing, WriteQuorum,
};
pub use replica::{Difference, Divergence, FatalError, OldCopy, SnapshotSettings};

pub use engine::{MULTI_PAXOS, QUEPAXA, RAFT};
pub use machine::{
    BoxError, Context, Database, DatabaseStateMachine, InMemoryStateMachine, Machine, MachineError, Metadata, OnDisk,
    OnDiskStateMachine, OwnDatabase, Records, Snapshot, WriteSnapshot,
};
#[cfg(feature = "quic")]
pub use node::Security;
pub use node::{
    BackupError, Builder, JoinRequest, JoinTicket, Listening, MembershipError, Node, OldClusterError, ParseJoinError,
    Ready, StartError, StatusWatch, StopError,
};
// The recovery of the key-value service needs this.
#[cfg(feature = "quic")]
#[doc(hidden)]
pub use node::successor_cluster;
