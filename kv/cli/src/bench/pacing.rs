//! Decides when operations start, and which are measured.
//!
//! ```text
//!   rate │      ┌───────────┬───────────────────────
//!        │    ╱ │           │
//!        │  ╱   │           │
//!        └──────┴───────────┴───────────────────────▶ time
//!        ramp-up  warm-up     measured: a time, or a number of operations
//!
//!   closed loop: a free worker starts at once      open loop: a free worker takes the next intended start
//! ```
//!
//! In an open loop the latency of an operation counts from its intended start, even if no worker is free then. So a stall shows
//! in every operation that should have started during it. To leave those out is called "coordinated omission".

use std::cell::Cell;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::Exp1;
use runtime::time::Instant;
use runtime::time::PreciseTimer;
use tokio::sync::Mutex;

/// An operation that was due within the measured time may start this long after it. The generator is always slightly
/// late, and would otherwise report the last operations of a healthy cluster as not started.
const LATE_START_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measured {
    /// Operations that start within this time.
    For(Duration),
    /// This number of operations.
    Count(u64),
}

/// The phases of a load: ramp-up, warm-up, measurement.
pub(super) struct Phases {
    pub(super) began: Instant,
    pub(super) measured_from: Instant,
    measured: Measured,
    /// If the load is a number of operations, how many of them have not started yet.
    left: Cell<u64>,
}

impl Phases {
    pub(super) fn new(began: Instant, ramp_up: Duration, warmup: Duration, measured: Measured) -> Phases {
        let left = Cell::new(if let Measured::Count(count) = measured { count } else { 0 });
        Phases { began, measured_from: began + ramp_up + warmup, measured, left }
    }

    /// Returns when the last operation may start, if that is known before.
    pub(super) fn until(&self) -> Option<Instant> {
        match self.measured {
            Measured::For(time) => Some(self.measured_from + time),
            Measured::Count(_) => None,
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.measured_from && self.until().map_or(self.left.get() == 0, |until| now >= until)
    }

    /// Returns `now`, or the last measured instant if the measured time ended less than [`LATE_START_MAX`] ago.
    fn forgiving(&self, now: Instant) -> Instant {
        let ended = self.until().filter(|until| (*until..*until + LATE_START_MAX).contains(&now));
        ended.and_then(|until| until.checked_sub(Duration::from_nanos(1))).unwrap_or(now)
    }

    /// Returns whether an operation that starts now is measured, or `None` when the load is over.
    pub(super) fn admit(&self, now: Instant) -> Option<bool> {
        if self.is_over(now) {
            return None;
        }
        let is_measured = now >= self.measured_from;
        self.left.set(self.left.get().saturating_sub(is_measured.into()));
        Some(is_measured)
    }

    /// Returns whether an operation that ends now counts for the rate: it ends within the measured time, or is one of
    /// the measured number.
    pub(super) fn covers_end(&self, now: Instant, is_measured: bool) -> bool {
        self.until().map_or(is_measured, |until| (self.measured_from..until).contains(&now))
    }
}

/// The start of an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    /// Latency counts from here.
    pub(super) intended: Instant,
    pub(super) is_measured: bool,
    /// The delay caused by the generator, without the time in which no worker was free.
    pub(super) lag: Duration,
}

/// Tells the workers when to start.
pub(super) struct Pacer {
    pub(super) phases: Phases,
    /// `None` in a closed loop.
    schedule: Option<Mutex<(Schedule, PreciseTimer)>>,
}

impl Pacer {
    /// Creates an open loop if there is a schedule, otherwise a closed loop. Must be called within a runtime.
    pub(super) fn new(phases: Phases, schedule: Option<Schedule>) -> Pacer {
        Pacer { phases, schedule: schedule.map(|schedule| Mutex::new((schedule, PreciseTimer::in_runtime()))) }
    }

    /// Waits for the next start of a worker that has been free since `free`. Returns `None` when the load is over.
    pub(super) async fn next(&self, free: Instant) -> Option<Start> {
        let Some(schedule) = &self.schedule else {
            let is_measured = self.phases.admit(free)?;
            return Some(Start { intended: free, is_measured, lag: Duration::ZERO });
        };
        // One worker waits for the next intended start; the others queue at this lock, in order.
        let (schedule, timer) = &mut *schedule.lock().await;
        if self.phases.is_over(self.phases.forgiving(Instant::now())) {
            return None;
        }
        let intended = self.phases.began + schedule.next();
        if self.phases.until().is_some_and(|until| intended >= until) {
            return None;
        }
        timer.wait_until(intended).await;
        let started = Instant::now();
        let is_measured = self.phases.admit(self.phases.forgiving(started))?;
        Some(Start { intended, is_measured, lag: started.saturating_duration_since(intended.max(free)) })
    }

    /// Operations that were due before the end but did not start.
    pub(super) async fn missed_starts(&self) -> u64 {
        match (&self.schedule, self.phases.until()) {
            (Some(schedule), Some(until)) => schedule.lock().await.0.missed(until - self.phases.began),
            _ => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Arrivals {
    /// At equal intervals
    #[default]
    Even,
    /// At random, independently of each other
    Poisson,
}

/// The intended starts of an open loop. The n-th operation is due when the area under the rate reaches n, or with Poisson
/// arrivals the sum of n exponential steps. So the schedule does not drift.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    rate_per_s: f64,
    ramp_up_s: f64,
    arrivals: Arrivals,
    rng: SmallRng,
    /// The area under the rate at which the next operation is due.
    position: f64,
}

impl Schedule {
    /// Creates a schedule whose rate rises linearly during the ramp-up.
    pub(super) fn new(rate_per_s: f64, ramp_up: Duration, arrivals: Arrivals, rng: SmallRng) -> Schedule {
        let mut schedule = Schedule { rate_per_s, ramp_up_s: ramp_up.as_secs_f64(), arrivals, rng, position: 0.0 };
        if arrivals == Arrivals::Poisson {
            schedule.advance();
        }
        schedule
    }

    /// Returns when the next operation is due, counted from the start of the load.
    pub(super) fn next(&mut self) -> Duration {
        let due_s = if self.position < self.ramp_up_operations() {
            (2.0 * self.position * self.ramp_up_s / self.rate_per_s).sqrt()
        } else {
            self.ramp_up_s + (self.position - self.ramp_up_operations()) / self.rate_per_s
        };
        self.advance();
        Duration::try_from_secs_f64(due_s).unwrap_or(Duration::MAX)
    }

    /// Returns how many operations are due before this time and have not started; for Poisson arrivals the expected
    /// number.
    fn missed(&self, before: Duration) -> u64 {
        let before_s = before.as_secs_f64();
        let due = if before_s < self.ramp_up_s {
            self.rate_per_s * before_s * before_s / (2.0 * self.ramp_up_s)
        } else {
            self.ramp_up_operations() + (before_s - self.ramp_up_s) * self.rate_per_s
        };
        (due - self.position).max(0.0).round() as u64
    }

    fn ramp_up_operations(&self) -> f64 {
        self.rate_per_s * self.ramp_up_s / 2.0
    }

    fn advance(&mut self) {
        self.position += match self.arrivals {
            Arrivals::Even => 1.0,
            Arrivals::Poisson => self.rng.sample::<f64, _>(Exp1),
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rand::SeedableRng;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn schedule(rate_per_s: f64, ramp_up_s: u64, arrivals: Arrivals) -> Schedule {
        Schedule::new(rate_per_s, Duration::from_secs(ramp_up_s), arrivals, SmallRng::seed_from_u64(1))
    }

    fn open_loop(began: Instant, measured: Measured, rate_per_s: f64) -> Pacer {
        let phases = Phases::new(began, Duration::ZERO, Duration::ZERO, measured);
        Pacer::new(phases, Some(schedule(rate_per_s, 0, Arrivals::Even)))
    }

    #[tokio::test]
    async fn latency_counts_from_the_intended_start_after_a_stall() {
        // As if the only worker had been held up until now by an operation that started ten seconds ago.
        let stalled = Instant::now().checked_sub(10 * SECOND).unwrap();
        let pacer = open_loop(stalled, Measured::Count(10_000), 100.0);
        let mut delays = Vec::new();
        for number in 0..1000 {
            let free = Instant::now();
            let start = pacer.next(free).await.unwrap();
            assert_eq!(start.intended, stalled + Duration::from_millis(10 * number));
            delays.push(free.saturating_duration_since(start.intended));
            assert!(start.lag < SECOND, "the wait for the worker is not the generator's own");
        }
        assert!(delays[0] >= 10 * SECOND && delays[500] >= 5 * SECOND, "{:?}", delays[500]);
        assert!(delays[999] < delays[0], "it catches up");
    }

    #[tokio::test]
    async fn an_open_loop_starts_nothing_early_and_ends_with_its_count() {
        let began = Instant::now();
        let pacer = open_loop(began, Measured::Count(50), 1000.0);
        for number in 0..50 {
            let start = pacer.next(Instant::now()).await.unwrap();
            assert_eq!(start.intended, began + Duration::from_millis(number));
            assert!(Instant::now() >= start.intended);
        }
        assert!(pacer.next(Instant::now()).await.is_none());
    }

    #[tokio::test]
    async fn only_starts_within_the_measured_time_are_measured() {
        let began = Instant::now();
        let pacer = Pacer::new(Phases::new(began, SECOND, SECOND, Measured::For(SECOND)), None);
        for (millis, expected) in
            [(0, Some(false)), (1999, Some(false)), (2000, Some(true)), (2999, Some(true)), (3000, None)]
        {
            let start = pacer.next(began + Duration::from_millis(millis)).await;
            assert_eq!(start.map(|start| start.is_measured), expected, "at {millis} ms");
        }
    }

    #[tokio::test]
    async fn operations_that_were_due_and_did_not_start_are_counted() {
        let began = Instant::now().checked_sub(10 * SECOND).unwrap();
        let pacer = open_loop(began, Measured::For(SECOND), 100.0);
        assert!(pacer.next(Instant::now()).await.is_none());
        assert_eq!(pacer.missed_starts().await, 100);
        let mut ramped = schedule(100.0, 2, Arrivals::Even);
        assert_eq!(ramped.missed(SECOND), 25);
        (0..150).for_each(|_| _ = ramped.next());
        assert_eq!((ramped.missed(3 * SECOND), ramped.missed(SECOND)), (50, 0));
    }

    #[test]
    fn an_operation_that_was_due_may_start_shortly_after_the_end() {
        let began = Instant::now();
        let phases = Phases::new(began, Duration::ZERO, Duration::ZERO, Measured::For(SECOND));
        let admit = |ms| phases.admit(phases.forgiving(began + Duration::from_millis(ms)));
        assert_eq!([1000, 1099, 1100].map(admit), [Some(true), Some(true), None]);
    }

    #[test]
    fn an_even_schedule_has_not_drifted_after_ten_million_operations() {
        let mut schedule = schedule(3000.0, 0, Arrivals::Even);
        let last = (0..=10_000_000).fold(Duration::ZERO, |_, _| schedule.next());
        let off_s = last.as_secs_f64() - 10_000_000.0 / 3000.0;
        assert!(off_s.abs() < 1e-6, "{off_s} s");
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_exponential_gaps() {
        let mut schedule = schedule(1000.0, 0, Arrivals::Poisson);
        let starts: Vec<f64> = (0..100_000).map(|_| schedule.next().as_secs_f64()).collect();
        assert!((98.0..102.0).contains(&starts[99_999]), "{} s", starts[99_999]);
        // Of exponential gaps a share of 1/e is longer than the mean.
        let long = starts.windows(2).filter(|pair| pair[1] - pair[0] > 0.001).count();
        assert!((36_000..37_600).contains(&long), "{long}");
    }

    #[test]
    fn the_rate_rises_in_a_straight_line() {
        let mut schedule = schedule(1000.0, 10, Arrivals::Even);
        let mut per_second = [0_usize; 12];
        (0..7000).for_each(|_| per_second[schedule.next().as_secs().min(11) as usize] += 1);
        for (second, count) in per_second.iter().enumerate().take(10) {
            let expected = 100 * second + 50;
            assert!(count.abs_diff(expected) <= 1, "second {second}: {count}, not {expected}");
        }
        assert_eq!(per_second[10], 1000);
    }
}
