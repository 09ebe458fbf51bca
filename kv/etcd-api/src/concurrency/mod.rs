//! Locks and elections. Both are queues of keys with the same layout as in etcd's package `client/v3/concurrency`, so
//! clients of that package and clients of these services exclude each other.
//!
//! ```text
//!   name/<lease in hexadecimal>    one key per waiter; the lowest create revision holds the lock or is the leader
//! ```
//!
//! Errors that are specific to locks and elections have the code `Unknown`, as in etcd.

mod election;
mod lock;
mod observer;
pub(crate) mod queue;
#[cfg(test)]
mod tests;

pub(crate) use election::ElectionService;
pub(crate) use lock::LockService;
