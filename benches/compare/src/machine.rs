//! Describes the machine, and measures the CPU time and memory of the machine and of processes. The figures come from
//! Linux's `/proc`, which counts the CPU time of a process in ticks of 10 ms, and that of a thread in nanoseconds.

#[cfg_attr(target_os = "linux", path = "machine/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "machine/other_systems.rs")]
mod system;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::BoxError;

pub use system::{disk, kernel, memory_bytes, processor};

/// Ticks of all cores since the machine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineTime {
    pub busy: u64,
    pub total: u64,
}

impl MachineTime {
    /// Reads the ticks so far.
    ///
    /// # Errors
    /// Fails without `/proc`.
    pub fn read() -> Result<MachineTime, BoxError> {
        system::machine_time()
    }

    /// Returns the busy share since an earlier reading; 1.0 means all cores.
    pub fn share_since(self, earlier: MachineTime) -> f64 {
        let total = self.total.saturating_sub(earlier.total);
        if total == 0 { 0.0 } else { self.busy.saturating_sub(earlier.busy) as f64 / total as f64 }
    }
}

/// What a process has used.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessUse {
    /// The CPU time since the process started, in seconds.
    pub cpu_s: f64,
    /// The resident memory.
    pub memory_bytes: u64,
    /// The highest resident memory since the process started.
    pub peak_memory_bytes: u64,
    /// The bytes written to disk since the process started, or zero if the kernel does not count them.
    pub written_bytes: u64,
    /// The threads that are running, by their id.
    pub threads: BTreeMap<i32, ThreadUse>,
}

/// What a thread has used.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThreadUse {
    /// The name that the thread has set, or `main` for the first thread of its process.
    pub name: String,
    /// The CPU time since the thread started, in seconds.
    pub cpu_s: f64,
}

impl ProcessUse {
    /// Reads the usage of a process.
    ///
    /// # Errors
    /// Fails without `/proc`, or if the process does not exist.
    pub fn read(pid: u32) -> Result<ProcessUse, BoxError> {
        system::process_use(pid)
    }
}
