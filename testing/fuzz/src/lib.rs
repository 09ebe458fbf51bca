//! The bodies and the seeds of the fuzz targets. `README.md` lists what each target asserts.
//!
//! ```text
//!   libFuzzer, or an ordinary test ──▶ Target::run ── first byte ──▶ one format ──▶ the code under test
//! ```
//!
//! A target panics if it finds a bug.

#![warn(missing_docs)]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod allocator;
mod apply;
mod backup;
mod client_protocol;
mod encoding;
mod engines;
mod json_gateway;
mod metered_tables;
mod peer_protocol;
#[cfg(test)]
mod released_messages;
#[cfg(test)]
mod tests;

pub use apply::APPLY;
pub use backup::BACKUP;
pub use client_protocol::CLIENT_PROTOCOL;
pub use engines::{ENGINE_MESSAGES, ENGINE_SCHEDULES};
pub use json_gateway::JSON_GATEWAY;
pub use peer_protocol::PEER_PROTOCOL;

/// All targets. The crate in `libfuzzer/` has a program for each target.
pub static TARGETS: [&Target; 7] =
    [&CLIENT_PROTOCOL, &PEER_PROTOCOL, &ENGINE_MESSAGES, &ENGINE_SCHEDULES, &JSON_GATEWAY, &BACKUP, &APPLY];

/// A fuzz target. The first byte of an input selects one of the target's formats.
#[derive(Debug)]
pub struct Target {
    /// The name for `make fuzz TARGET=…`.
    pub name: &'static str,
    /// Add new formats at the end, because stored inputs refer to the positions.
    formats: &'static [Format],
}

/// One way to interpret the rest of an input.
#[derive(Debug)]
struct Format {
    /// Runs the input, and returns whether the code under test took it as valid.
    run: fn(&[u8]) -> bool,
    seeds: fn() -> Vec<Vec<u8>>,
    /// The maximum number of bytes that `run` may have allocated at a time.
    memory_bytes_max: usize,
}

impl Target {
    /// Runs an input, and returns whether the code under test took it as valid.
    ///
    /// # Panics
    /// If the code under test panics, breaks a rule of the target, or allocates too much memory.
    pub fn run(&self, input: &[u8]) -> bool {
        let Some((number, rest)) = input.split_first() else { return false };
        let Some(format) = self.formats.get(usize::from(*number)) else { return false };
        let (is_valid, peak_bytes) = allocator::with_peak_bytes(|| (format.run)(rest));
        let limit = format.memory_bytes_max;
        assert!(peak_bytes <= limit, "the input took {peak_bytes} bytes of memory, over the limit of {limit}");
        is_valid
    }

    /// Returns the inputs from which fuzzing starts, as one list for each format. Most of the inputs are valid.
    pub fn seeds(&self) -> Vec<Vec<Vec<u8>>> {
        let mut lists = Vec::new();
        for (format, number) in self.formats.iter().zip(0_u8..) {
            lists.push((format.seeds)().iter().map(|seed| [&[number][..], &seed[..]].concat()).collect());
        }
        lists
    }
}
