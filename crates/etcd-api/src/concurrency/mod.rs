//! Locks and elections. Both are queues of keys, laid out as by etcd's package `client/v3/concurrency`, so clients of that
//! package and of these services exclude each other.
//!
//! ```text
//!   name/<lease in hexadecimal>    one key for each waiter; the one with the lowest create revision holds the lock, or leads
//! ```
//!
//! The errors of these services have the code `Unknown`, as in etcd.

mod election;
mod lock;
mod observer;
mod queue;
#[cfg(test)]
mod tests;

pub(crate) use election::ElectionService;
pub(crate) use lock::LockService;
