//! Estimates the time that every write of the log takes, however small it is, and the time that each byte adds.
//!
//! Proposals share a sync, so fewer proposals would not shorten the fixed time. If it counted as queueing, a sync of one second
//! would shrink the window to one proposal, although the disk could take thousands.

use std::time::Duration;

/// A disk writes whole pages, so a smaller difference in size cannot explain a difference in time.
const PAGE_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct SyncTime {
    fixed: Duration,
    seconds_per_byte: f64,
    /// The size and the duration of the previous write.
    previous: (usize, Duration),
}

impl SyncTime {
    /// Extrapolates the last two writes to a size of zero, if their sizes differ enough for that.
    pub(super) fn on_write(&mut self, bytes: usize, duration: Duration) {
        let previous = std::mem::replace(&mut self.previous, (bytes, duration));
        let ((few_bytes, of_few), (many_bytes, of_many)) = (previous.min(self.previous), previous.max(self.previous));
        self.fixed = if many_bytes > 0 && many_bytes >= 2 * few_bytes {
            let (more_bytes, more_time) = (many_bytes - few_bytes, of_many.saturating_sub(of_few));
            if more_bytes >= PAGE_BYTES {
                self.seconds_per_byte = more_time.as_secs_f64() / more_bytes as f64;
            }
            of_few.min(of_many).saturating_sub(more_time.mul_f64(few_bytes as f64 / more_bytes as f64))
        } else {
            self.fixed.min(duration)
        };
        // Otherwise one stall would count for as long as the writes have equal sizes.
        if bytes > 0 {
            self.seconds_per_byte = self.seconds_per_byte.min(duration.as_secs_f64() / bytes as f64);
        }
    }

    /// Returns the time that these bytes add to the writes.
    pub(super) fn of_bytes(&self, bytes: usize) -> Duration {
        Duration::try_from_secs_f64(self.seconds_per_byte * bytes as f64).unwrap_or(Duration::MAX)
    }

    pub(super) fn fixed(&self) -> Duration {
        self.fixed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(writes: &[(usize, u64)]) -> SyncTime {
        let mut time = SyncTime::default();
        writes.iter().for_each(|&(bytes, ms)| time.on_write(bytes, Duration::from_millis(ms)));
        time
    }

    #[test]
    fn only_a_limited_bandwidth_gives_the_bytes_a_time() {
        let bytes_ms = |writes: &[(usize, u64)]| after(writes).of_bytes(8192).as_millis();
        assert_eq!(bytes_ms(&[(8192, 500), (16_384, 900)]), 400);
        assert_eq!(bytes_ms(&[(40, 1), (8192, 100), (8192, 1)]), 1, "one write has stalled");
        assert_eq!(bytes_ms(&[(40, 1), (200, 300), (200, 300)]), 0, "the syncs have become slow");
    }

    #[test]
    fn only_the_time_that_does_not_grow_with_the_size_is_fixed() {
        let fixed_ms = |writes: &[(usize, u64)]| after(writes).fixed.as_millis();
        assert_eq!(fixed_ms(&[(100, 900), (5000, 900), (5000, 950)]), 900);
        assert_eq!(fixed_ms(&[(3000, 1300), (1000, 500)]), 100);
        assert_eq!(fixed_ms(&[(1000, 400), (3000, 1200)]), 0, "the bandwidth is the limit");
        assert_eq!(fixed_ms(&[(5000, 1), (100, 900)]), 1, "one write has stalled");
        assert_eq!(fixed_ms(&[(100, 900), (5000, 900), (5000, 1)]), 1, "the disk has recovered");
    }
}
