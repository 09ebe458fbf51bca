//! Time, random numbers, tasks, threads and sockets, for the code around the engines.
//!
//! ```text
//!   driver, service, clients ──▶ this crate ─┬─▶ tokio and the operating system
//!                                            └─▶ a simulation: one thread, virtual time, one seed
//! ```
//!
//! Each item behaves like tokio's item of the same name, unless the thread runs a [`simulation`]. So one build serves
//! production and tests, and callers cannot tell the two apart. tokio's channels and locks work in both.
//!
//! A seed repeats a run only if the code follows two rules, because tokio draws random numbers that no seed controls:
//! every `select!` is `biased`, and the futures of one `FuturesUnordered` do not wait for the same `watch` channel.

#![warn(missing_docs)]

mod environment;
#[cfg(feature = "net")]
pub mod net;
pub mod simulation;
pub mod task;
#[cfg(feature = "net")]
mod thread_pool;
pub mod time;
pub mod worker;

use std::hash::{BuildHasher, RandomState};

pub use task::spawn;
#[cfg(feature = "net")]
pub use thread_pool::{ThreadPool, cpus};

/// Returns a random number that need not be secret.
pub fn random() -> u64 {
    // The keys of a `RandomState` come from the operating system, and differ with each call.
    random_from(|| RandomState::new().hash_one(0_u8))
}

/// Returns a number from `generator`, which may be cryptographic. A simulation draws the number from its seed instead.
pub fn random_from(generator: impl FnOnce() -> u64) -> u64 {
    environment::current().map_or_else(generator, |environment| environment.random())
}
