//! Systems other than Linux have no `/proc`. Measurements that need neither CPU time nor memory still run on them.

use std::path::Path;

use super::{MachineTime, ProcessUse};
use crate::BoxError;

const NEEDS_LINUX: &str = "CPU time and memory are read from /proc; run this measurement on Linux";

pub(super) fn machine_time() -> Result<MachineTime, BoxError> {
    Err(NEEDS_LINUX.into())
}

pub(super) fn process_use(_pid: u32) -> Result<ProcessUse, BoxError> {
    Err(NEEDS_LINUX.into())
}

pub fn processor() -> Option<String> {
    None
}

pub fn memory_bytes() -> Option<u64> {
    None
}

pub fn kernel() -> Option<String> {
    None
}

pub fn disk(_directory: &Path) -> Option<String> {
    None
}
