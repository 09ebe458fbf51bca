//! Checks that the leadership settles: while the faults stay the same and no operator acts, the leader changes only a few
//! times, however long that lasts. A leader with slow links must not be the one that stays.

use consensus_api::MonoTime;

use super::run::{Run, RunError};

/// The leader may change once for each node, which may be preferred to the previous leader, and this many more times.
const EXTRA_CHANGES_MAX: u64 = 3;

/// A period without any event that may rightly replace the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct SteadyPeriod {
    since: MonoTime,
    /// When the faults last changed, and the number of crashes, restarts and administrative events.
    conditions: (MonoTime, u64),
    leaders_before: u64,
}

impl Run {
    pub(super) fn check_slow_leader(&mut self) -> Result<(), RunError> {
        let (now, before) = (self.world.now(), self.availability.slow_leader.take());
        // Only under the steady load do the followers always keep up.
        let leader = self.knobs.steady_load_interval.and_then(|_| self.world.replaceable_slow_leader());
        let Some(leader) = leader else { return Ok(()) };
        let since = before.filter(|(node, _)| *node == leader).map_or(now, |(_, since)| since);
        // Each earlier leader may have lengthened the pause between two transfers.
        let pause = self.election_timeout() * (2 << (2 * self.world.checks.leaders().min(5)));
        if now.since(since) >= self.patience() + pause {
            return Err(RunError::Slow(format!("node {leader} has led with slow links for {:?}", now.since(since))));
        }
        self.availability.slow_leader = Some((leader, since));
        Ok(())
    }

    pub(super) fn check_leader_changes(&mut self) -> Result<(), RunError> {
        let period = self.availability.steady_period.take();
        if let Err(exemption) = self.world.must_keep_leader() {
            self.world.checks.exemptions.count(exemption);
            return Ok(());
        }
        let (now, leaders) = (self.world.now(), self.world.checks.leaders());
        let counts = self.world.trace.counts();
        let events = counts.crashes + counts.restarts + self.world.request_log.admin_events;
        let conditions = (self.availability.faults_changed_at, events);
        let period = period.filter(|period| period.conditions == conditions);
        let period = period.unwrap_or(SteadyPeriod { since: now, conditions, leaders_before: leaders });
        let changes = leaders - period.leaders_before;
        let changes_max = self.world.chosen_membership().voters.len() as u64 + EXTRA_CHANGES_MAX;
        if changes > changes_max {
            return Err(RunError::Unsettled(format!(
                "the leader has changed {changes} times in {:?} under the same faults; the limit is {changes_max}",
                now.since(period.since)
            )));
        }
        self.availability.steady_period = Some(period);
        Ok(())
    }
}
