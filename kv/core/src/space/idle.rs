//! Decides when a node that gets few writes frees its garbage. Under load, later writes displace deleted data. Without them,
//! the data would stay on the disk and in every backup.

use std::time::Duration;

use runtime::time::Instant;

/// A node is idle once it has logged less than [`LOGGED_BYTES_MAX`] for this long.
const IDLE_TIME: Duration = Duration::from_secs(15);
const LOGGED_BYTES_MAX: u64 = 1 << 20;
/// An idle node's tables may have twice the needed size, plus this size.
const GARBAGE_BYTES_BASE: u64 = 16 << 20;

/// One measurement of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    pub(super) logged_bytes: u64,
    pub(super) tables_bytes: u64,
    /// See [`KvReader::needed_bytes`](kv_machine::KvReader::needed_bytes).
    pub(super) needed_bytes: u64,
    pub(super) compacted: Option<u64>,
}

impl Sizes {
    fn excess_bytes(&self) -> u64 {
        self.tables_bytes.saturating_sub(2 * self.needed_bytes)
    }
}

#[derive(Default)]
pub(super) struct IdleSchedule {
    /// When the node became idle, and how much it had logged then.
    idle_since: Option<(Instant, u64)>,
    /// The excess that the last attempt could not free, and the compaction at that time. Reads of older revisions may need
    /// those bytes, until the next compaction.
    kept: (u64, Option<u64>),
}

impl IdleSchedule {
    pub(super) fn is_due(&mut self, sizes: Sizes) -> bool {
        self.idle_since.take_if(|(_, logged_bytes)| sizes.logged_bytes - *logged_bytes > LOGGED_BYTES_MAX);
        let (since, _) = *self.idle_since.get_or_insert((Instant::now(), sizes.logged_bytes));
        let is_idle = since.elapsed() >= IDLE_TIME;
        if is_idle {
            self.idle_since = None;
        }
        self.kept.0 = if self.kept.1 == sizes.compacted { self.kept.0.min(sizes.excess_bytes()) } else { 0 };
        is_idle && sizes.excess_bytes() > self.kept.0 + GARBAGE_BYTES_BASE
    }

    /// Records an attempt that began with `sizes`. Later measurements show what it has freed.
    pub(super) fn attempted(&mut self, sizes: Sizes) {
        self.kept = (sizes.excess_bytes(), sizes.compacted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures once a second for a minute, and returns the number of attempts.
    async fn attempts(schedule: &mut IdleSchedule, sizes: &mut Sizes, logged_bytes_per_second: u64) -> usize {
        let mut attempts = 0;
        for _ in 0..60 {
            runtime::time::sleep(Duration::from_secs(1)).await;
            sizes.logged_bytes += logged_bytes_per_second;
            if schedule.is_due(*sizes) {
                schedule.attempted(*sizes);
                attempts += 1;
            }
        }
        attempts
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_node_tries_once_for_each_deletion_and_each_compaction() {
        let (mut schedule, mut sizes) =
            (IdleSchedule::default(), Sizes { tables_bytes: 400 << 20, ..Sizes::default() });
        sizes.needed_bytes = 200 << 20;
        assert_eq!(attempts(&mut schedule, &mut sizes, 0).await, 0);
        attempts(&mut schedule, &mut sizes, 100_000).await;
        sizes.needed_bytes = 100 << 20;
        assert_eq!(attempts(&mut schedule, &mut sizes, 100_000).await, 0);
        assert_eq!(attempts(&mut schedule, &mut sizes, 50_000).await, 1);
        sizes.compacted = Some(7);
        assert_eq!(attempts(&mut schedule, &mut sizes, 0).await, 1);
        sizes.needed_bytes = 0;
        assert_eq!(attempts(&mut schedule, &mut sizes, 0).await, 1);
    }
}
