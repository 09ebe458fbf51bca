//! Tracks the writes that are not durable yet, and measures how long their bytes wait for the disk.
//!
//! One sync takes all waiting writes, so the disk's queue is inside the sync. The time that every sync takes, however small
//! it is, is no queue: fewer writes would not shorten it. So a disk with syncs of a second still reads zero until its
//! bandwidth is used up.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::{MonoTime, WriteId};

use super::LastWait;

/// A disk writes whole pages, so a write up to this size takes only the fixed time.
const PAGE_BYTES: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct UnsyncedWrites {
    /// The writes in order, each with its size and start time.
    writes: VecDeque<(WriteId, usize, MonoTime)>,
    bytes: usize,
    /// The time that a sync takes without any bytes.
    fixed: Duration,
    /// The size and the duration of the last sync.
    last_sync: (usize, Duration),
    last_wait: LastWait,
}

impl UnsyncedWrites {
    pub(crate) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns when the oldest write began.
    pub(crate) fn oldest(&self) -> Option<MonoTime> {
        self.writes.front().map(|(_, _, began)| *began)
    }

    pub(crate) fn on_written(&mut self, write: WriteId, bytes: usize, now: MonoTime) {
        self.writes.push_back((write, bytes, now));
        self.bytes += bytes;
    }

    pub(crate) fn on_persisted(&mut self, through: WriteId, now: MonoTime) {
        let (duration, count) = (self.sync_time(now), self.writes.partition_point(|(write, ..)| *write <= through));
        let bytes: usize = self.writes.drain(..count).map(|(_, bytes, _)| bytes).sum();
        self.bytes -= bytes;
        let (sync, previous) = ((bytes, duration), std::mem::replace(&mut self.last_sync, (bytes, duration)));
        let ((few_bytes, of_few), (many_bytes, of_many)) = (previous.min(sync), previous.max(sync));
        self.fixed = if bytes <= PAGE_BYTES {
            duration
        } else if many_bytes >= 2 * few_bytes {
            // The line through the last two syncs gives the time at zero bytes. A window that halves provides such sizes.
            let of_few_bytes =
                of_many.saturating_sub(of_few).mul_f64(few_bytes as f64 / (many_bytes - few_bytes) as f64);
            of_few.min(of_many).saturating_sub(of_few_bytes)
        } else {
            self.fixed.min(duration)
        };
        self.last_wait = LastWait { wait: duration - self.fixed, ended_at: now };
    }

    /// Returns whether the unsynced bytes could be the reason for a wait.
    pub(super) fn may_queue(&self) -> bool {
        self.bytes > PAGE_BYTES
    }

    pub(super) fn wait(&self, now: MonoTime) -> Duration {
        let running = if self.may_queue() { self.sync_time(now).saturating_sub(self.fixed) } else { Duration::ZERO };
        running.max(self.last_wait.at(now))
    }

    /// Returns how long the running sync has taken so far.
    fn sync_time(&self, now: MonoTime) -> Duration {
        self.oldest().map_or(Duration::ZERO, |began| now.since(began.max(self.last_wait.ended_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs syncs with these bytes and milliseconds. Returns the wait right afterwards, and ten seconds later.
    fn waits_ms(syncs: &[(usize, u64)]) -> [u128; 2] {
        let (mut unsynced, mut now) = (UnsyncedWrites::default(), MonoTime::default());
        for (&(bytes, ms), write) in syncs.iter().zip(1..) {
            unsynced.on_written(WriteId(write), bytes, now);
            now = now + Duration::from_millis(ms);
            unsynced.on_persisted(WriteId(write), now);
        }
        [now, now + Duration::from_secs(10)].map(|at| unsynced.wait(at).as_millis())
    }

    #[test]
    fn only_the_time_that_grows_with_the_size_is_a_wait() {
        assert_eq!(waits_ms(&[(100, 1), (200, 900)]), [0, 0], "the syncs have become slow");
        assert_eq!(waits_ms(&[(100, 900), (50_000, 900), (50_000, 950)]), [50, 0]);
        assert_eq!(waits_ms(&[(30_000, 1300), (10_000, 500)]), [400, 0]);
        assert_eq!(waits_ms(&[(10_000, 400), (30_000, 1200)]), [1200, 0], "the bandwidth is the limit");
        assert_eq!(waits_ms(&[(100, 900), (50_000, 900), (50_000, 1)]), [0, 0], "the disk has recovered");
    }

    #[test]
    fn the_bytes_behind_a_hung_sync_wait() {
        let (mut unsynced, later) = (UnsyncedWrites::default(), MonoTime::from_micros(3_000_000));
        unsynced.on_written(WriteId(1), PAGE_BYTES, MonoTime::default());
        assert_eq!(unsynced.wait(later), Duration::ZERO);
        unsynced.on_written(WriteId(2), 1, later);
        assert_eq!(unsynced.wait(later), Duration::from_secs(3));
    }
}
