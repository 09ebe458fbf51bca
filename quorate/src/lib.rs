//! Replicates a state machine with Raft, Multi-Paxos or QuePaxa, durably and over the network.
//!
//! Implement [`InMemoryStateMachine`], start a [`Node`] on each machine with a [`Builder`], and propose commands at any
//! node. `docs/embedding.md` leads through a whole program.
//!
//! ```no_run
//! # #[cfg(all(feature = "rocksdb", feature = "quic"))]
//! # async fn example(machine: impl quorate::InMemoryStateMachine) -> Result<(), quorate::BoxError> {
//! use quorate::{Builder, NodeId, RAFT, Security};
//!
//! let node = Builder::new(NodeId(1), RAFT, Security::Certificates("/etc/app/tls".into()))
//!     .peers([(NodeId(1), "10.0.0.1:7000"), (NodeId(2), "10.0.0.2:7000"), (NodeId(3), "10.0.0.3:7000")])
//!     .start("/var/lib/app", machine)
//!     .await?;
//! let applied = node.propose("a command").await?;
//! println!("entry {}: {:?}", applied.index, applied.reply);
//! node.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! The engines [`RAFT`], [`MULTI_PAXOS`] and [`QUEPAXA`] are always included. All features are on by default, and each
//! works without the others.
//!
//! | feature | adds |
//! | --- | --- |
//! | `quic` | the transport, and [`Builder`] |
//! | `rocksdb` | the store on disk; together with `quic`, [`Builder::start`] and [`Builder::join`] |
//! | `memory` | a store and a transport within one process, for tests |
//!
//! # Lower layers
//!
//! [`Builder::bind`] takes any [`store`], and any [`StateMachine`](store::StateMachine), such as a state machine that
//! keeps its data in tables on disk. To write an engine, a store or a transport, depend on `quorate-consensus-api`; to
//! run a replica over another transport, depend on `quorate-replica`.

#![warn(missing_docs)]
#![warn(clippy::disallowed_methods, clippy::disallowed_macros)]

pub mod conformance;
pub mod engine;
mod machine;
#[cfg(feature = "quic")]
mod node;
pub mod store;
#[cfg(feature = "quic")]
pub mod transport;

pub use consensus_api::{
    Applied, LeaseTiming, Limits, LogIndex, MemberChange, MemberError, NodeId, ReadMode, Rejection, ReplicaStatus,
    ReplicatedLog, RequestError, Timing, WriteQuorum,
};
pub use replica::{Difference, Divergence, FatalError, SnapshotSettings};

pub use engine::{MULTI_PAXOS, QUEPAXA, RAFT};
pub use machine::{BoxError, InMemoryStateMachine, MachineError};
#[cfg(feature = "quic")]
pub use node::{
    Builder, JoinRequest, JoinTicket, Listening, MembershipError, Node, OldClusterError, ParseJoinError, Ready,
    Security, StartError, StopError,
};
// The recovery of the key-value service needs this.
#[cfg(feature = "quic")]
#[doc(hidden)]
pub use node::successor_cluster;
