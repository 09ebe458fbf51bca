//! Other projects' libraries, driven through their own interfaces. Their names end in `-lib`.
//!
//! The subjects `raft-rs` and `omni` are the same libraries as engines, which do the same work as `raft` and `paxos`.
//! A library alone differs from an engine in these points:
//!
//! - **Work.** Engines deduplicate requests, limit open entries, and check their invariants in release builds. raft-rs
//!   and OmniPaxos leave the first two to the application.
//! - **Messages.** raft-rs merges proposals into one message (`batch_append`, as TiKV does) without a limit, and so does
//!   OmniPaxos. The messages of `raft` and `paxos` have at most 1 MiB.
//! - **Log.** Engines pass writes to the bench and cache recent entries. The libraries append to a vector.
//! - **Committed entries.** The bench polls OmniPaxos for them. The other subjects return them.
//! - **Election.** raft-rs and `raft` campaign without pre-vote. The engines' limit of 4,096 open entries is raised.
//!
//! openraft has no bare engine, so it runs only in the bench [`node`](crate::node).

mod omnipaxos;
mod openraft;
mod raft_rs;
mod single_thread;

pub(crate) use self::omnipaxos::OmniPaxosReplicas as OmniPaxos;
pub(crate) use self::openraft::OpenRaft;
pub(crate) use self::raft_rs::RaftRs;
