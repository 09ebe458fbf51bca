//! The engines of this and of other projects, behind the same two traits.
//!
//! ```text
//!   bench ──▶ Replicas::commit(512 × 256 B) ──▶ N replicas in this thread ──▶ applied at all of them
//!                                                messages delivered at once, as values, unencoded
//!                                                writes durable at once: the log is a vector
//! ```
//!
//! Every command is a separate copy of the bench's bytes. All are proposed before the first message is delivered, and the call
//! returns when every replica has applied them. No log is trimmed: after 64 MiB or 65,536 commands a new cluster takes over,
//! outside the measured time. There are no ticks.
//!
//! The engines differ in these points:
//!
//! - **Work.** The engines of this project deduplicate requests, limit open entries, and check their invariants in release
//!   builds. raft-rs and OmniPaxos leave the first two to the application.
//! - **Messages.** raft-rs merges proposals into one message (`batch_append`, as TiKV does) without a limit, and so does
//!   OmniPaxos. Messages of this project have at most 1 MiB.
//! - **Log.** The engines of this project pass writes to the bench and cache recent entries. The others append to a vector.
//! - **Committed entries.** The bench polls OmniPaxos for them. The others return them.
//! - **Runtime.** openraft consists of tokio tasks, which take much of its time; compare it with `replica` as well. It has no
//!   `election` bench, because the loss of a leader depends on timeouts there.
//! - **Election.** raft-rs and this project's Raft campaign without pre-vote. The limit of 4,096 open entries is raised for the
//!   engines of this project.

// Each bench uses only a part of this module.
#![allow(dead_code)]

pub(crate) mod omnipaxos;
pub(crate) mod openraft;
pub(crate) mod ours;
pub(crate) mod raft_rs;
mod single_thread;

pub(crate) trait Replicas: Sized {
    /// Returns the name in the figures.
    fn name() -> String;

    /// Creates this many replicas. The first one leads.
    fn elected(voters: u64) -> Self;

    /// Commits `count` copies of `data`, and waits until all replicas have applied them.
    fn commit(&mut self, count: u64, data: &[u8]);

    /// Returns the number of command bytes that each replica has applied.
    fn applied_bytes(&self) -> Vec<u64>;
}

/// Three replicas that have lost their leader, the first one, with entries that the others accepted and that are not known
/// to be committed.
pub(crate) trait Failover: Replicas {
    /// Leaves `entries` copies of `data` open.
    fn with_open_tail(entries: u64, data: &[u8]) -> Self;

    /// Elects the second replica.
    fn elect(&mut self);

    /// Runs until the new leader has applied everything.
    fn settle(&mut self);
}
