//! The traits through which the benches `engine` and `election` drive every subject.
//!
//! ```text
//!   bench ──▶ Replicas::commit(512 × 256 B) ──▶ N replicas in this thread ──▶ applied at all of them
//!                                                messages delivered at once, as values, unencoded
//!                                                writes durable at once
//! ```
//!
//! Every command is a separate copy of the bench's bytes. All commands are proposed before the first message is
//! delivered. No log is trimmed. A leader gets a tick only if its followers need one to learn of a commit.

/// Replicas without I/O.
pub trait Replicas {
    /// Creates this many replicas. The first replica leads.
    fn elected(voters: u64) -> Self
    where
        Self: Sized;

    /// Commits `count` copies of `data`, and waits until all replicas have applied them.
    fn commit(&mut self, count: u64, data: &[u8]);

    /// Returns the number of command bytes that each replica has applied.
    fn applied_bytes(&self) -> Vec<u64>;
}

/// Three replicas that have lost their leader, the first replica. It left an open tail: entries that the other replicas
/// have accepted and that are not known to be committed.
pub trait Failover: Replicas {
    /// Leaves `entries` copies of `data` open.
    fn with_open_tail(entries: u64, data: &[u8]) -> Self
    where
        Self: Sized;

    /// Elects the second replica.
    fn elect(&mut self);

    /// Runs until the new leader has applied everything.
    fn settle(&mut self);
}
