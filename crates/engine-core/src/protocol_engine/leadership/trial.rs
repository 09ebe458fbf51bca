//! Undoes a move to a [faster leader](super::placement) that has turned out to be slower.
//!
//! A score knows round trips, but no bandwidth. A voter with a thin uplink therefore looks good until it has to send all
//! entries. So its predecessor tells it how long commits have taken, and it returns the leadership if its own commits take
//! clearly longer than both that time and its score. The predecessor then does not choose it again for a long time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{EngineStatus, LogIndex, MonoTime, NodeId, Protocol};

use super::placement::{BetterLeader, PAUSE_TIMEOUTS_MAX};
use super::rank::CLEARLY_SLOWER;
use crate::ProtocolEngine;
use crate::probe::Probe;

/// The length of a trial, in election timeouts. It includes both transfers.
const TRIAL_TIMEOUTS: u32 = 20;
/// The commit time is the median of this many checks, so that one stall fails no trial.
const SAMPLES: usize = 7;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Trials {
    /// This node's predecessor, its commit time, and the end of the trial.
    own: Option<(NodeId, Duration, MonoTime)>,
    /// The voters that have failed a trial, and until when they are no candidates.
    failed: BTreeMap<NodeId, MonoTime>,
    /// The end of the log at each check, until that entry is committed. A leader that commits nothing soon steps down.
    uncommitted: VecDeque<(LogIndex, MonoTime)>,
    /// How long the oldest of those entries had waited at the last checks, newest first.
    waits: [Duration; SAMPLES],
}

impl Trials {
    pub(super) fn has_failed(&self, node: NodeId, now: MonoTime) -> bool {
        self.failed.get(&node).is_some_and(|until| now < *until)
    }

    /// Forgets the commit times, because they belong to another leadership or are outdated.
    pub(crate) fn forget_samples(&mut self) {
        (self.uncommitted, self.waits) = Default::default();
    }

    fn sample(&mut self, status: &EngineStatus, now: MonoTime) {
        if self.uncommitted.back().is_none_or(|(last, _)| *last < status.last_index) {
            self.uncommitted.push_back((status.last_index, now));
        }
        self.uncommitted.retain(|(last, _)| *last > status.commit_index);
        self.waits.rotate_right(1);
        self.waits[0] = self.uncommitted.front().map_or(Duration::ZERO, |(_, since)| now.since(*since));
    }

    /// Returns a lower bound on the usual time of a commit.
    fn commit_time(&self) -> Duration {
        let mut waits = self.waits;
        *waits.select_nth_unstable(SAMPLES / 2).1
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Measures the commits at one of the leader's checks, if a trial runs or may begin. Returns the predecessor if this
    /// leader has failed its trial.
    pub(super) fn observe_trial(&mut self, status: &EngineStatus) -> Option<BetterLeader> {
        self.trials.own.take_if(|(_, _, until)| self.now >= *until);
        if self.trials.own.is_none() && self.placement.candidates().next().is_none() {
            self.trials.forget_samples();
            return None;
        }
        self.trials.sample(status, self.now);
        let (predecessor, its_commit_time, until) = self.trials.own?;
        let score = self.score_of(self.config.node, &status.membership)?;
        let has_failed = CLEARLY_SLOWER.is_exceeded(self.trials.commit_time(), its_commit_time.max(score.commit));
        let members = &status.membership;
        let could_lead = members.is_voter(predecessor)
            && !self.is_inactive(predecessor)
            && !self.has_slow_disk(predecessor, members, &CLEARLY_SLOWER);
        if !has_failed || !could_lead {
            return None;
        }
        self.trials.own = None;
        self.send_probe(predecessor, Probe::TrialFailed);
        Some((predecessor, until))
    }

    /// Puts the successor on trial. `calculated` is the commit time in this leader's score.
    pub(super) fn begin_trial(&mut self, successor: NodeId, calculated: Duration) {
        self.send_probe(successor, Probe::Trial(self.trials.commit_time().max(calculated)));
    }

    pub(super) fn on_trial(&mut self, predecessor: NodeId, commit_time: Duration) {
        self.trials.own =
            Some((predecessor, commit_time, self.now + self.config.timing.election_timeout * TRIAL_TIMEOUTS));
    }

    pub(super) fn on_trial_failed(&mut self, voter: NodeId) {
        self.trials.failed.retain(|_, until| self.now < *until);
        self.trials
            .failed
            .insert(voter, self.now + self.config.timing.election_timeout.saturating_mul(PAUSE_TIMEOUTS_MAX));
    }
}
