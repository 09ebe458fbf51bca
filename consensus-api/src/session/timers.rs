//! Measures the age of renewals, so that **nothing expires before its time to live has passed since its renewal was sent**.
//!
//! The log time cannot promise that: a node whose clock lags may have stamped the renewal, and another node the next entry.
//! But every node applies a renewal after it was sent. So a node starts a timer on its own monotonic clock once it has
//! applied a renewal, and proposes the expiry when that timer has elapsed. This holds for any protocol. The only
//! assumption is on the rates of the clocks: a node's clock that runs 0.1 % fast shortens a time to live by 0.1 %.
//!
//! ```text
//!   sent ──▶ applied ──▶ timer starts ──── time to live ────▶ expiry proposed ──▶ ends, unless renewed meanwhile
//! ```
//!
//! A renewal is identified by its log time, and renewals with nearby log times share a timer. Timers do not survive a restart,
//! so the log also carries an [`AgeBound`] from time to time. Otherwise a time to live of a month would never end in a
//! cluster that restarts every week.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::deadline;
use crate::time::LogTime;

/// The maximum number of timers. With this many, the renewals of a shared timer differ in age by a few percent.
const TIMERS_MAX: usize = 256;
/// Renewals that are applied within this time share a timer at once, which keeps [`RenewalTimers::advance`] cheap.
const RESOLUTION_US: i128 = 10_000;
/// How often the log records a bound. A restart of all nodes extends a time to live by up to this much.
const BOUND_INTERVAL_MS: u64 = 10_000;
const MICROS_PER_MILLI: i128 = 1000;

/// What a node's timers have measured, in a form that holds at every node and at any later time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeBound {
    /// The log time that the node had applied. The bound covers the renewals with an earlier log time, which the node had
    /// all applied. A renewal that follows in the log cannot have an earlier log time.
    pub renewed_before: LogTime,
    /// A covered renewal with the log time `t` was sent at least `horizon - t` ago.
    pub horizon: LogTime,
}

impl AgeBound {
    /// Returns whether this bound is worth storing, if the stored bound covers the renewals before `covered`.
    pub fn is_due_after(self, covered: LogTime) -> bool {
        deadline(covered, BOUND_INTERVAL_MS) < self.renewed_before
    }
}

/// The timer of the renewals whose log times lie between its `from` and that of the next timer. All times are in microseconds.
#[derive(Clone, Copy, Debug)]
struct Timer {
    from: LogTime,
    /// The stopwatch's reading when the last of the renewals had been applied.
    started_at: i128,
    /// Added to the stopwatch's reading, this gives a horizon for the renewals. It keeps a shared timer precise.
    offset: i128,
}

/// One node's timers. They are not replicated, and the result of a command must not depend on them.
#[derive(Clone, Debug, Default)]
pub struct RenewalTimers {
    stopwatch_us: i128,
    /// The timers, in the order of their log times.
    timers: Vec<Timer>,
    /// The earliest log time of the renewals that have no timer yet.
    untimed_from: Option<LogTime>,
    credited: AgeBound,
}

fn micros(time: LogTime) -> i128 {
    i128::from(time.millis) * MICROS_PER_MILLI
}

impl RenewalTimers {
    /// Creates the timers for a state that was loaded from a disk or a snapshot. All its renewals count as just applied.
    pub fn after_load() -> RenewalTimers {
        RenewalTimers { untimed_from: Some(LogTime::default()), ..RenewalTimers::default() }
    }

    /// Records that a renewal is applied at this log time. The next [`advance`](Self::advance) starts its timer.
    #[inline]
    pub fn on_renewal(&mut self, log_time: LogTime) {
        self.untimed_from.get_or_insert(log_time);
    }

    /// Returns whether a renewal waits for [`advance`](Self::advance).
    pub fn has_untimed(&self) -> bool {
        self.untimed_from.is_some()
    }

    /// Advances the timers, starts those of the new renewals, and credits the state's latest bound. `elapsed` is at most the
    /// time since the last call, on a clock that was read after the renewals were applied.
    pub fn advance(&mut self, elapsed: Duration, bound: AgeBound) {
        self.stopwatch_us += elapsed.as_micros().cast_signed();
        if let Some(from) = self.untimed_from.take() {
            self.start(from);
        }
        if std::mem::replace(&mut self.credited, bound) != bound {
            self.credit(bound);
        }
        while self.timers.len() > TIMERS_MAX {
            self.merge_closest();
        }
    }

    fn start(&mut self, from: LogTime) {
        self.timers.truncate(self.timers.partition_point(|timer| timer.from < from));
        self.timers.push(Timer { from, started_at: self.stopwatch_us, offset: micros(from) - self.stopwatch_us });
        if let [.., earlier, _, _] = self.timers[..]
            && self.stopwatch_us - earlier.started_at < RESOLUTION_US
        {
            self.merge(self.timers.len() - 2);
        }
    }

    fn credit(&mut self, AgeBound { renewed_before, horizon }: AgeBound) {
        let covered = self.timers.partition_point(|timer| timer.from < renewed_before);
        let Some(last) = covered.checked_sub(1).map(|at| self.timers[at]) else { return };
        if self.timers.get(covered).is_none_or(|next| next.from > renewed_before) {
            let offset = last.offset.max(micros(renewed_before) - last.started_at);
            self.timers.insert(covered, Timer { from: renewed_before, offset, ..last });
        }
        for timer in &mut self.timers[..covered] {
            timer.offset = timer.offset.max(micros(horizon) - self.stopwatch_us);
        }
    }

    /// Merges the two neighbours that lose the least time in relation to their age.
    fn merge_closest(&mut self) {
        let loss = |at: &usize| {
            let [first, second] = [self.timers[*at], self.timers[at + 1]];
            let age = self.stopwatch_us - second.started_at + 1;
            (first.offset - second.offset).abs().saturating_mul(MICROS_PER_MILLI * MICROS_PER_MILLI) / age
        };
        (0..self.timers.len() - 1).min_by_key(loss).into_iter().for_each(|at| self.merge(at));
    }

    fn merge(&mut self, at: usize) {
        let second = self.timers.remove(at + 1);
        let first = &mut self.timers[at];
        (first.started_at, first.offset) = (second.started_at, first.offset.min(second.offset));
    }

    /// Returns whether `ttl_ms` has certainly passed since the renewal with this log time was sent.
    pub fn has_elapsed(&self, renewed_at: LogTime, ttl_ms: u64) -> bool {
        let position = self.timers.partition_point(|timer| timer.from <= renewed_at);
        let Some(timer) = position.checked_sub(1).map(|at| self.timers[at]) else { return ttl_ms == 0 };
        let age = self.stopwatch_us + (timer.offset - micros(renewed_at)).max(-timer.started_at);
        self.untimed_from.is_none_or(|from| renewed_at < from) && age >= i128::from(ttl_ms) * MICROS_PER_MILLI
    }

    /// Returns a bound for a state that has applied the log time `applied`, and holds no renewal from before `since`.
    pub fn bound(&self, since: LogTime, applied: LogTime) -> AgeBound {
        let renewed_before = self.untimed_from.map_or(applied, |from| from.min(applied));
        let first = self.timers.partition_point(|timer| timer.from <= since).saturating_sub(1);
        let covered = self.timers[first..].iter().take_while(|timer| timer.from < renewed_before);
        let horizon = covered.map(|timer| self.stopwatch_us + timer.offset).fold(micros(renewed_before), i128::min);
        AgeBound { renewed_before, horizon: LogTime { millis: u64::try_from(horizon / MICROS_PER_MILLI).unwrap_or(0) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SeededRandom;

    const POLL_MS: u64 = 25;

    fn at(millis: u64) -> LogTime {
        LogTime { millis }
    }

    /// The log time stands still, runs and jumps at random, and the node restarts.
    #[test]
    fn no_timer_elapses_early_whatever_the_log_time_does() {
        for seed in 0..20 {
            let (mut random, mut timers) = (SeededRandom::new(seed), RenewalTimers::default());
            let (mut log_ms, mut bound, mut applied_at_ms) = (0, AgeBound::default(), Vec::new());
            for now_ms in (1..2_000).map(|poll| poll * POLL_MS) {
                log_ms += [0, 0, POLL_MS, POLL_MS, random.below(200)][random.below(5) as usize];
                if random.below(2) == 0 {
                    timers.on_renewal(at(log_ms));
                    applied_at_ms.push((at(log_ms), now_ms));
                }
                match random.below(200) {
                    0 => timers = RenewalTimers::after_load(),
                    1..10 => bound = timers.bound(at(0), at(log_ms)),
                    _ => {}
                }
                timers.advance(Duration::from_millis(POLL_MS), bound);
                assert!(timers.timers.len() <= TIMERS_MAX);
                for (renewed_at, then_ms) in applied_at_ms.iter().rev().step_by(37) {
                    assert!(!timers.has_elapsed(*renewed_at, now_ms - then_ms + 1), "seed {seed} at {now_ms} ms");
                }
            }
        }
    }

    #[test]
    fn shared_timers_stay_precise_and_a_restart_loses_only_the_time_since_the_bound() {
        let (mut timers, end_ms) = (RenewalTimers::default(), 5_000 * POLL_MS);
        for now_ms in (1..=5_000).map(|poll| poll * POLL_MS) {
            timers.on_renewal(at(now_ms - now_ms % 7));
            timers.advance(Duration::from_millis(POLL_MS), AgeBound::default());
        }
        let mut restarted = RenewalTimers::after_load();
        restarted.advance(Duration::ZERO, timers.bound(at(0), at(end_ms)));
        for renewed_ms in (POLL_MS..end_ms - POLL_MS).step_by(1_000) {
            for timers in [&timers, &restarted] {
                assert!(timers.has_elapsed(at(renewed_ms), end_ms - renewed_ms - POLL_MS), "{renewed_ms}");
            }
        }
    }
}
