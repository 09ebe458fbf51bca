use std::time::Duration;

use consensus_api::MonoTime;

/// The maximum credit that accumulates while nothing is sent.
const BURST: Duration = Duration::from_millis(20);

/// A rate limit: a token bucket, stored as the time at which its debt is paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rate {
    bytes_per_second: u64,
    free_at: MonoTime,
}

impl Rate {
    /// Creates a rate limit. A rate of 0 is treated as 1 byte per second.
    pub fn new(bytes_per_second: u64) -> Rate {
        Rate { bytes_per_second: bytes_per_second.max(1), free_at: MonoTime::default() }
    }

    /// Returns whether more bytes may be sent at `now`.
    pub fn is_free(&self, now: MonoTime) -> bool {
        self.free_at <= now
    }

    /// Returns the earliest time at which more bytes may be sent.
    pub fn free_at(&self) -> MonoTime {
        self.free_at
    }

    /// Charges `bytes` sent now.
    pub fn spend(&mut self, now: MonoTime, bytes: usize) {
        let micros = (bytes as u128 * 1_000_000).div_ceil(u128::from(self.bytes_per_second));
        let cost = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        self.free_at = self.free_at.max(now - BURST) + cost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_allows_its_rate_plus_a_burst() {
        let mut rate = Rate::new(1_000_000);
        let mut spent = 0;
        for micros in 0..1_000_000 {
            let now = MonoTime::from_micros(10_000_000 + micros);
            if rate.is_free(now) {
                rate.spend(now, 5_000);
                spent += 5_000;
            }
        }
        assert!((1_000_000..=1_025_000).contains(&spent), "{spent} bytes, burst and last chunk included");
    }
}
