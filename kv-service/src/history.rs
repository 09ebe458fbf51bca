//! Derives the size and the age of a node's history from its flags, its disk and its memory.
//!
//! Snapshots and backups contain the history, and a start reads it. So by default, only a cluster that uses etcd's API
//! keeps more than the base size.

use kv_core::memory::Share;
use kv_machine::{CHANGE_LOG_BYTES_DEFAULT, HistoryRetention, KvMachine};

use crate::config::NodeConfig;
use crate::snapshot_interval::disk_bytes;

/// By default, the history is at most the size of the disk divided by this number.
const HISTORIES_PER_DISK: u64 = 16;
/// With a store in memory, the history is by default at most `--memory-mb` divided by this number.
const HISTORIES_PER_MEMORY: u64 = 4;
/// The default size on a large disk. It equals etcd's default quota, which includes etcd's history.
const DEFAULT_BYTES_MAX: u64 = 2 << 30;

/// Sets how much history the machine keeps.
pub(crate) fn configure(machine: &mut KvMachine, config: &NodeConfig) {
    let bytes_max = config.history_bytes.unwrap_or_else(|| {
        default_bytes(if config.store.is_volatile() {
            config.memory.total_bytes() / HISTORIES_PER_MEMORY
        } else {
            disk_bytes(&config.data_dir).map_or(DEFAULT_BYTES_MAX, |bytes| bytes / HISTORIES_PER_DISK)
        })
    });
    machine.limit_change_log(bytes_max.min(CHANGE_LOG_BYTES_DEFAULT));
    machine.retain_history(HistoryRetention {
        age: config.history_age,
        bytes_max,
        memory_bytes_max: config.memory.bytes(Share::History),
        needs_mvcc: !config.has_history_flag,
    });
}

fn default_bytes(share_bytes: u64) -> u64 {
    share_bytes.clamp(CHANGE_LOG_BYTES_DEFAULT, DEFAULT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_size_follows_the_size_of_the_disk_between_its_bounds() {
        let history_mb = |disk_mb: u64| default_bytes((disk_mb << 20) / HISTORIES_PER_DISK) >> 20;
        assert_eq!([256, 1024, 8192, 1 << 20].map(history_mb), [64, 64, 512, 2048]);
    }
}
