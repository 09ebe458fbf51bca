//! Exponential backoff with jitter.

use std::time::Duration;

/// A retry delay that doubles with each attempt, from `min` up to `max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl Backoff {
    /// Returns the delay after `attempts` attempts. `random` picks a value between half and all of the nominal delay,
    /// so that clients that failed together do not retry together.
    pub(crate) fn delay(&self, attempts: u32, random: u64) -> Duration {
        let longest = self.min.saturating_mul(1 << attempts.min(16)).min(self.max);
        let half = longest / 2;
        // The cast is exact: every delay in microseconds fits in a `u64`.
        half + Duration::from_micros(random % (half.as_micros() as u64 + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_lie_in_their_upper_half() {
        let backoff = Backoff { min: Duration::from_millis(20), max: Duration::from_secs(1) };
        for (attempts, longest_ms) in [20, 40, 80, 160, 320, 640, 1000, 1000].into_iter().enumerate() {
            let (delay, longest) =
                (backoff.delay(attempts as u32, runtime::random()), Duration::from_millis(longest_ms));
            assert!(delay >= longest / 2 && delay <= longest, "{delay:?} of {longest:?}");
        }
    }
}
