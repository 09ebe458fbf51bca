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
//! [`Builder::bind`] takes any store, and any [`StateMachine`](api::StateMachine), such as a state machine that keeps
//! its data in tables on disk. [`replica::start`] also takes any transport.

#![warn(missing_docs)]
#![warn(clippy::disallowed_methods, clippy::disallowed_macros)]

pub mod conformance;
mod engine;
pub mod machine;
#[cfg(feature = "quic")]
mod node;

pub use consensus_api as api;
pub use consensus_api::{Applied, MemberChange, MemberError, NodeId, Rejection, ReplicatedLog, RequestError, Timing};
pub use engine_core;
pub use engine_multipaxos;
pub use engine_quepaxa;
pub use engine_raft;
#[cfg(feature = "memory")]
pub use memory;
pub use replica;
pub use replica::{Difference, Divergence, FatalError, SnapshotSettings};
#[cfg(feature = "rocksdb")]
pub use storage_rocks;
#[cfg(feature = "quic")]
pub use transport_quic;

pub use engine::EngineFactory;
pub use engine::MULTI_PAXOS;
pub use engine::QUEPAXA;
pub use engine::RAFT;
pub use machine::{BoxError, InMemoryStateMachine};
#[cfg(feature = "quic")]
pub use node::{
    Builder, JoinRequest, JoinTicket, Listening, MembershipError, Node, OldClusterError, ParseJoinError, Ready,
    Security, StartError, StartHistory, StopError, successor_cluster,
};
