//! Estimates the time that every write of the log takes, however small it is.
//!
//! Proposals share a sync, so fewer proposals would not shorten that time. If it counted as queueing, a sync of one second
//! would shrink the window to one proposal, although the disk could take thousands.

use std::time::Duration;

#[derive(Default)]
pub(super) struct SyncTime {
    fixed: Duration,
    /// The size and the duration of the previous write.
    previous: (usize, Duration),
}

impl SyncTime {
    /// Extrapolates the last two writes to a size of zero, if their sizes differ enough for that.
    pub(super) fn on_write(&mut self, bytes: usize, duration: Duration) {
        let previous = std::mem::replace(&mut self.previous, (bytes, duration));
        let ((few_bytes, of_few), (many_bytes, of_many)) = (previous.min(self.previous), previous.max(self.previous));
        self.fixed = if many_bytes > 0 && many_bytes >= 2 * few_bytes {
            let transfer = of_many.saturating_sub(of_few).mul_f64(few_bytes as f64 / (many_bytes - few_bytes) as f64);
            of_few.min(of_many).saturating_sub(transfer)
        } else {
            self.fixed.min(duration)
        };
    }

    pub(super) fn fixed(&self) -> Duration {
        self.fixed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_that_does_not_grow_with_the_size_is_fixed() {
        let fixed_ms = |writes: &[(usize, u64)]| {
            let mut time = SyncTime::default();
            writes.iter().for_each(|&(bytes, ms)| time.on_write(bytes, Duration::from_millis(ms)));
            time.fixed.as_millis()
        };
        assert_eq!(fixed_ms(&[(100, 900), (5000, 900), (5000, 950)]), 900);
        assert_eq!(fixed_ms(&[(3000, 1300), (1000, 500)]), 100);
        assert_eq!(fixed_ms(&[(1000, 400), (3000, 1200)]), 0, "the bandwidth is the limit");
        assert_eq!(fixed_ms(&[(5000, 1), (100, 900)]), 1, "one write has stalled");
        assert_eq!(fixed_ms(&[(100, 900), (5000, 900), (5000, 1)]), 1, "the disk has recovered");
    }
}
