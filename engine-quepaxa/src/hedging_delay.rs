//! The hedging delay δ: how long a node waits for the leader before it drives a slot itself.
//!
//! δ is four of this node's own steps, so the node waits a little longer than the slow path would take. Heartbeats
//! [measure](crate::latency) the step of a small value in an idle cluster. Load and large values make real steps
//! longer, so a step of this node's proposer that took longer raises δ. The leader's commits can only lower it again:
//! if they could raise it, δ would follow a leader that slows down gradually, and no command would ever be hedged.

use std::time::Duration;

use consensus_api::{MonoTime, Timing};

use crate::latency::SMOOTHING;

/// δ is this many steps. The slow path takes three.
const DELAY_STEPS: u32 = 4;

/// δ is at least one part in this many of a heartbeat interval, since a busy machine delays any thread for that long.
const MIN_PER_HEARTBEAT: u32 = 10;

/// Long steps raise δ to at most this many election timeouts, or by [`GROWTH_MAX`] if that is more. The idle step has no
/// bound: with a δ below it, all nodes would hedge every command, and take the slots from each other.
const MAX_TIMEOUTS: u32 = 2;

/// One long step multiplies δ by at most this factor, so that a single stall of a disk hardly shows.
const GROWTH_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HedgingDelay {
    fixed: Option<Duration>,
    // The bounds of δ, and its value while no majority responds to heartbeats.
    min: Duration,
    max: Duration,
    initial: Duration,
    idle_step: Option<Duration>,
    loaded_step: Duration,
    raised_at: MonoTime,
}

impl HedgingDelay {
    /// Creates a delay that is `fixed`, or else adapts.
    pub(crate) fn new(fixed: Option<Duration>, timing: &Timing) -> HedgingDelay {
        HedgingDelay {
            fixed,
            min: timing.heartbeat_interval / MIN_PER_HEARTBEAT,
            max: timing.election_timeout.saturating_mul(MAX_TIMEOUTS),
            initial: timing.heartbeat_interval,
            idle_step: None,
            loaded_step: Duration::ZERO,
            raised_at: MonoTime::default(),
        }
    }

    pub(crate) fn get(&self) -> Duration {
        self.fixed.unwrap_or_else(|| {
            let idle = self.idle_step.map_or(self.initial, |step| step.saturating_mul(DELAY_STEPS)).max(self.min);
            self.loaded_step.saturating_mul(DELAY_STEPS).clamp(idle, self.max.max(idle.saturating_mul(GROWTH_MAX)))
        })
    }

    /// Returns δ at a node whose current sync takes this long. The heartbeats report a sudden slowdown of all disks only
    /// several syncs later. And if only this disk is slow, the node could not apply an earlier decision anyway.
    pub(crate) fn with_sync(&self, sync: Duration) -> Duration {
        self.fixed.unwrap_or_else(|| self.get().max(sync.saturating_mul(DELAY_STEPS)))
    }

    pub(crate) fn idle_step(&self) -> Option<Duration> {
        self.idle_step
    }

    /// Sets the step that heartbeats have measured, or `None` if no majority responds to them.
    pub(crate) fn set_idle_step(&mut self, step: Option<Duration>) {
        self.idle_step = step;
    }

    /// Registers a completed step of this node's proposer.
    pub(crate) fn observe_step(&mut self, began_at: MonoTime, now: MonoTime) {
        self.observe_unfinished_step(began_at, now);
        self.observe_commit(now.since(began_at));
    }

    /// Registers a step that takes at least until `now`. Steps that overlap raise δ only once, since one stall delays
    /// them all.
    pub(crate) fn observe_unfinished_step(&mut self, began_at: MonoTime, now: MonoTime) {
        let (step, current) = (now.since(began_at), self.get() / DELAY_STEPS);
        if step > current && began_at >= self.raised_at && self.fixed.is_none() {
            (self.loaded_step, self.raised_at) = (step.min(current.saturating_mul(GROWTH_MAX)), now);
        }
    }

    /// Registers the latency of a commit. A step takes no longer than that.
    pub(crate) fn observe_commit(&mut self, latency: Duration) {
        self.loaded_step -= self.loaded_step.saturating_sub(latency) / SMOOTHING;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> MonoTime {
        MonoTime::default() + ms(millis)
    }

    fn with_step_of_2_ms() -> HedgingDelay {
        let mut delay = HedgingDelay::new(None, &Timing::default());
        delay.set_idle_step(Some(ms(2)));
        assert_eq!(delay.get(), ms(8));
        delay
    }

    #[test]
    fn a_leader_that_slows_down_gradually_does_not_raise_the_delay() {
        let mut delay = with_step_of_2_ms();
        (1..1000).for_each(|millis| delay.observe_commit(ms(millis)));
        assert_eq!(delay.get(), ms(8));
    }

    #[test]
    fn the_delay_exceeds_the_slow_path_however_slow_the_disks_are() {
        let mut delay = with_step_of_2_ms();
        delay.set_idle_step(Some(ms(3000)));
        assert_eq!(delay.get(), ms(12_000));
    }

    #[test]
    fn one_stall_raises_the_delay_once_and_only_fourfold() {
        let mut delay = with_step_of_2_ms();
        (0..100).for_each(|began| delay.observe_step(at(began), at(200)));
        assert_eq!(delay.get(), ms(32));
    }

    #[test]
    fn the_delay_follows_long_steps_and_returns_when_commits_are_fast() {
        let mut delay = with_step_of_2_ms();
        (0..3).for_each(|step| delay.observe_step(at(step * 100), at(step * 100 + 100)));
        assert_eq!(delay.get(), ms(400));
        (0..40).for_each(|_| delay.observe_commit(ms(1)));
        assert_eq!(delay.get(), ms(8));
    }
}
