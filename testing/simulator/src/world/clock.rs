//! A node's clock, which may run fast or slow.

use std::cell::Cell;
use std::time::Duration;

use consensus_api::MonoTime;

const PARTS: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub(crate) struct Clock {
    world: MonoTime,
    local: MonoTime,
    ppm: i64,
    base_ppm: i64,
    highest_ppm: i64,
    /// The cached result of [`Clock::world`], which is called repeatedly with the same deadline.
    last_lookup: Cell<(MonoTime, MonoTime)>,
}

pub(crate) const PPM_MAX: i64 = 500_000;

impl Clock {
    /// Creates a clock that is `offset` ahead of world time and gains `ppm` microseconds per second.
    pub(crate) fn new(offset: Duration, ppm: i64) -> Clock {
        let (world, local) = (MonoTime::default(), MonoTime::default() + offset);
        let mut clock =
            Clock { world, local, ppm: 0, base_ppm: 0, highest_ppm: 0, last_lookup: Cell::new((local, world)) };
        clock.set_rate(MonoTime::default(), ppm);
        clock.base_ppm = clock.ppm;
        clock
    }

    /// Changes the rate. The clock does not jump.
    pub(crate) fn set_rate(&mut self, now: MonoTime, ppm: i64) {
        (self.local, self.world) = (self.local(now), now);
        self.ppm = ppm.clamp(-PPM_MAX, PPM_MAX);
        self.highest_ppm = self.highest_ppm.max(self.ppm);
        self.last_lookup.set((self.local, self.world));
    }

    /// Returns the most that this clock may have measured during a span of the world's time.
    pub(crate) fn at_highest_rate(&self, span: Duration) -> Duration {
        span.mul_f64(1.0 + self.highest_ppm as f64 / PARTS as f64)
    }

    pub(crate) fn restore_rate(&mut self, now: MonoTime) {
        self.set_rate(now, self.base_ppm);
    }

    /// Returns the clock's reading at world time `now`.
    pub(crate) fn local(&self, now: MonoTime) -> MonoTime {
        let elapsed = now.micros.saturating_sub(self.world.micros);
        self.local + Duration::from_micros(elapsed.saturating_mul(self.rate()) / PARTS)
    }

    /// Returns the earliest world time at which this clock reads `local` or later.
    pub(crate) fn world(&self, local: MonoTime) -> MonoTime {
        let (last_lookup, response) = self.last_lookup.get();
        if last_lookup == local {
            return response;
        }
        let ahead = local.micros.saturating_sub(self.local.micros);
        // Rounded up: an early wake-up would repeat until the deadline.
        let response = self.world + Duration::from_micros(ahead.saturating_mul(PARTS).div_ceil(self.rate()));
        self.last_lookup.set((local, response));
        response
    }

    /// The clock's microseconds per second of the world's time. The products above saturate only after months.
    fn rate(&self) -> u64 {
        PARTS.saturating_add_signed(self.ppm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> MonoTime {
        MonoTime { micros }
    }

    const RATES: [i64; 7] = [-PPM_MAX, -50_000, -1, 0, 1, 50_000, PPM_MAX];

    #[test]
    fn a_clock_never_goes_back_when_its_rate_changes() {
        let mut clock = Clock::new(Duration::from_secs(3), 0);
        let mut last = clock.local(at(0));
        for (step, rate) in (0..700).zip(RATES.into_iter().cycle()) {
            clock.set_rate(at(step * 13), rate);
            for now in step * 13..(step + 1) * 13 {
                assert!(clock.local(at(now)) >= last, "it goes back at {now}");
                last = clock.local(at(now));
            }
        }
    }

    #[test]
    fn a_deadline_is_reached_at_the_first_possible_moment() {
        for ppm in RATES {
            let mut clock = Clock::new(Duration::from_micros(17), ppm);
            clock.set_rate(at(1000), -ppm);
            for deadline in 3000..5000 {
                let wakes = clock.world(at(deadline));
                assert!(clock.local(wakes) >= at(deadline), "{ppm} ppm: woken before {deadline}");
                let before = at(wakes.micros - 1);
                assert!(clock.local(before) < at(deadline), "{ppm} ppm: woken after {deadline}");
            }
        }
    }

    #[test]
    fn a_fast_clock_gains_time_and_a_slow_clock_loses_time() {
        let second = at(1_000_000);
        assert_eq!(Clock::new(Duration::ZERO, 50_000).local(second), at(1_050_000));
        assert_eq!(Clock::new(Duration::ZERO, -50_000).local(second), at(950_000));
        assert_eq!(Clock::new(Duration::from_secs(1), 0).local(second), at(2_000_000));
    }

    #[test]
    fn a_clock_returns_to_its_base_rate() {
        let mut clock = Clock::new(Duration::ZERO, 100);
        clock.set_rate(at(0), 50_000);
        clock.restore_rate(at(1_000_000));
        assert_eq!(clock.local(at(2_000_000)), at(1_050_000 + 1_000_100));
    }
}
