//! Derives the default memory limits from the limit of the process's cgroup, as in a container or a systemd unit.

use std::fs;
use std::path::Path;

use kv_core::memory::MemoryBudget;

/// Returns the defaults of `--memory-mb` and `--index-memory-mb`.
pub(super) fn default_limits_mb() -> (u64, u64) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limits_within(limit_bytes(Path::new("/sys/fs/cgroup"), &groups).map_or(u64::MAX, |bytes| bytes >> 20))
}

/// The node gets up to half of the limit, and its index half of the rest. What remains is for the kernel's cache of the
/// files.
fn limits_within(limit_mb: u64) -> (u64, u64) {
    let memory_mb = (limit_mb / 2).clamp(MemoryBudget::MB_MIN, MemoryBudget::MB_DEFAULT);
    (memory_mb, (limit_mb.saturating_sub(memory_mb) / 2).clamp(16, MemoryBudget::INDEX_MB_DEFAULT))
}

/// Returns the lowest limit of the cgroup and its ancestors. `groups` has the lines of `/proc/self/cgroup`. A container may
/// have its own cgroup mounted at the root, so a missing directory is no error.
fn limit_bytes(root: &Path, groups: &str) -> Option<u64> {
    let files = groups.lines().filter_map(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", path] => Some((root.to_owned(), path, "memory.max")),
        [_, "memory", path] => Some((root.join("memory"), path, "memory.limit_in_bytes")),
        _ => None,
    });
    let limits = files.flat_map(|(mount, path, file)| {
        let read = move |group| fs::read_to_string(mount.join(group).join(file)).ok()?.trim().parse().ok();
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(read)
    });
    limits.min()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_its_ancestors_counts() {
        let root = tempfile::TempDir::new().unwrap();
        for (file, limit) in
            [("pod/memory.max", "700"), ("pod/node/memory.max", "max"), ("memory/memory.limit_in_bytes", "900")]
        {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), format!("{limit}\n")).unwrap();
        }
        let limits = ["0::/pod/node", "3:cpu:/\n4:memory:/docker/abc", "0::/other", ""]
            .map(|groups| limit_bytes(root.path(), groups));
        assert_eq!(limits, [Some(700), Some(900), None, None]);
    }

    #[test]
    fn the_node_and_its_index_fit_into_the_limit() {
        assert_eq!(
            [512, 1024, 4096, u64::MAX].map(limits_within),
            [(256, 128), (512, 256), (1024, 1536), (1024, 4096)]
        );
    }
}
