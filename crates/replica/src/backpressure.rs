//! Rejects proposals that the state machine could not apply in time.
//!
//! A log commits faster than a slow state machine applies. Without a limit the backlog grows until every proposal times
//! out, although all of them take effect. So a node measures what a command costs, and admits a proposal only if the
//! work ahead of it needs at most half of its timeout.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of batches over which the cost is averaged.
const BATCHES: usize = 16;
/// With at least this many batches, the longest is left out. One long command says nothing about the next ones.
const BATCHES_FOR_OUTLIER_MIN: usize = 4;
/// The assumed cost until the first command was applied.
const INITIAL_COST: Duration = Duration::from_millis(10);

/// The duration and the number of commands of the recent batches.
#[derive(Debug, Default)]
pub(crate) struct RecentBatches(VecDeque<(Duration, u32)>);

impl RecentBatches {
    /// Adds a batch with at least one command, and returns the mean cost of a command.
    pub(crate) fn add(&mut self, took: Duration, commands: u32) -> Duration {
        if self.0.len() == BATCHES {
            self.0.pop_front();
        }
        self.0.push_back((took, commands));
        let all = self.0.iter().fold((Duration::ZERO, 0), |sum, batch| (sum.0 + batch.0, sum.1 + batch.1));
        let longest = self.0.iter().max().filter(|_| self.0.len() >= BATCHES_FOR_OUTLIER_MIN);
        let longest = longest.copied().unwrap_or_default();
        (all.0 - longest.0) / (all.1 - longest.1)
    }
}

/// The cost of a command, and this node's proposals in flight.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    /// Zero until the first command was applied.
    cost_ns: AtomicU64,
    proposals: AtomicU64,
}

/// Counts as a proposal in flight until it is dropped.
pub(crate) struct Admitted<'a>(&'a Backpressure);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.proposals.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backpressure {
    pub(crate) fn set_cost(&self, cost: Duration) {
        self.cost_ns.store(u64::try_from(cost.as_nanos()).unwrap_or(u64::MAX).max(1), Ordering::Relaxed);
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.cost_ns.load(Ordering::Relaxed) > 0
    }

    /// Admits a proposal if the work ahead of it fits into `budget`. That work is the `unapplied` committed entries, and
    /// this node's proposals once for each member, because the other members may be admitting as many at this moment.
    pub(crate) fn admit(&self, unapplied: u64, members: usize, budget: Duration) -> Option<Admitted<'_>> {
        let earlier = self.proposals.fetch_add(1, Ordering::Relaxed);
        let admitted = Admitted(self);
        let cost_ns = match self.cost_ns.load(Ordering::Relaxed) {
            0 => INITIAL_COST.as_nanos(),
            measured => measured.into(),
        };
        let commands = u128::from(earlier) * members as u128 + u128::from(unapplied);
        (commands.saturating_mul(cost_ns) <= budget.as_nanos()).then_some(admitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn one_long_batch_does_not_raise_the_cost_but_two_do() {
        let mut batches = RecentBatches::default();
        assert_eq!([(); 3].map(|()| batches.add(10 * MILLI, 10)), [MILLI; 3]);
        assert_eq!(batches.add(1000 * MILLI, 1), MILLI);
        assert!(batches.add(1000 * MILLI, 1) > 30 * MILLI);
    }

    #[test]
    fn proposals_in_flight_and_unapplied_entries_share_the_budget() {
        let backpressure = Backpressure::default();
        backpressure.set_cost(100 * MILLI);
        let admit = |unapplied| backpressure.admit(unapplied, 3, 1000 * MILLI);
        assert!(admit(10).is_some() && admit(11).is_none());
        let admitted: Vec<_> = std::iter::from_fn(|| admit(0)).collect();
        assert_eq!(admitted.len(), 4);
        drop(admitted);
        assert!(admit(10).is_some());
    }
}
