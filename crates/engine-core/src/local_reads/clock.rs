//! Decides whether a node trusts its wall clock. The trusted readings of a node never decrease, not even across a restart.

use std::time::Duration;

use consensus_api::{ClockState, MonoTime, WallTime};

use super::Settings;

/// How long a clock is not trusted after a jump. The kernel's bound on its error is read anew within this time.
const PAUSE_AFTER_STEP: Duration = Duration::from_secs(1);

/// Returns by how much the wall clock and the monotonic clock may diverge in this time without a jump, rounded up.
fn divergence_max(elapsed: Duration) -> Duration {
    elapsed / 50 + Duration::from_micros(4)
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WallClock {
    settings: Settings,
    state: ClockState,
    last: Option<(MonoTime, WallTime)>,
    last_trusted: WallTime,
    // Until when the clock is not trusted, and why.
    pause: (MonoTime, ClockState),
}

impl WallClock {
    /// Creates a clock that is trusted after 2δ. The previous process may have sent a timestamp that was δ/2 early, and the
    /// clock may now be δ/2 late.
    pub(crate) fn new(settings: Settings, now: MonoTime) -> WallClock {
        let pause = (now + 2 * settings.skew, ClockState::Starting);
        WallClock { settings, state: ClockState::Starting, last: None, last_trusted: WallTime::default(), pause }
    }

    pub(crate) fn record(&mut self, now: MonoTime, time: WallTime, error_max: Option<Duration>) {
        let Settings { skew, checks_clock, .. } = self.settings;
        if let Some((before, time_before)) = self.last.replace((now, time)) {
            let elapsed = now.since(before);
            let jump = (time_before + elapsed).since(time).max(time.since(time_before + elapsed));
            if jump > skew / 2 + divergence_max(elapsed) {
                self.pause = (self.pause.0.max(now + PAUSE_AFTER_STEP), ClockState::Stepped);
            }
        }
        self.state = if now < self.pause.0 {
            self.pause.1
        } else if checks_clock && error_max.is_none_or(|error| error > skew / 2) {
            ClockState::Inaccurate
        } else if time < self.last_trusted {
            ClockState::Stepped
        } else {
            self.last_trusted = time;
            ClockState::Trusted
        };
    }

    pub(crate) fn state(&self) -> ClockState {
        self.state
    }

    /// Returns the reading of this step, if there is one and it is trusted. An older reading may precede a read's arrival.
    pub(crate) fn trusted(&self, now: MonoTime) -> Option<WallTime> {
        self.last.filter(|(at, _)| *at == now && self.state == ClockState::Trusted).map(|(_, time)| time)
    }

    /// Returns when the clock will probably show `time`, or [`MonoTime::NEVER`] if it is not trusted.
    pub(crate) fn reaches(&self, time: WallTime) -> MonoTime {
        let last = self.last.filter(|_| self.state == ClockState::Trusted);
        last.map_or(MonoTime::NEVER, |(at, reading)| at + time.since(reading))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after each reading of a clock that starts at zero. All values are in milliseconds.
    fn states<const N: usize>(readings: [(u64, u64, Option<u64>); N]) -> [&'static str; N] {
        let mut clock = WallClock::new(Settings::EXAMPLE, MonoTime::default());
        readings.map(|(now, time, error_max)| {
            let (now, time) = (MonoTime::from_micros(now * 1000), WallTime { micros: time * 1000 });
            clock.record(now, time, error_max.map(Duration::from_millis));
            assert_eq!(clock.trusted(now), (clock.state() == ClockState::Trusted).then_some(time));
            assert_eq!(clock.trusted(now + Duration::from_micros(1)), None, "a reading counts for one step");
            clock.state().name()
        })
    }

    #[test]
    fn a_clock_is_trusted_twice_the_skew_after_a_start() {
        assert_eq!(states([(19, 519, Some(0)), (20, 520, Some(0))]), ["starting", "trusted"]);
    }

    #[test]
    fn the_kernel_must_bound_the_error_by_half_of_the_skew() {
        let readings = [(20, 520, None), (21, 521, Some(6)), (22, 522, Some(5))];
        assert_eq!(states(readings), ["inaccurate", "inaccurate", "trusted"]);
    }

    #[test]
    fn a_clock_is_not_trusted_for_a_second_after_a_jump() {
        for jumped in [536, 524] {
            let readings = [(20, 520), (30, jumped), (1029, jumped + 999), (1030, jumped + 1000)];
            let expected = ["trusted", "stepped", "stepped", "trusted"];
            assert_eq!(states(readings.map(|(now, time)| (now, time, Some(0)))), expected);
        }
    }

    #[test]
    fn trusted_readings_never_decrease() {
        let readings = [(20, 520, Some(0)), (21, 518, Some(0)), (23, 520, Some(0))];
        assert_eq!(states(readings), ["trusted", "stepped", "trusted"]);
    }
}
