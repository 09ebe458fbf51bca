//! Undoes a move to a [faster leader](super::placement) that has turned out to be slower.
//!
//! A score knows only round trips, and the test of a voter's [uplink](super::uplink) is short. A voter may therefore look good
//! until it has to send all entries. So its predecessor announces a [`Baseline`], and it returns the leadership if its
//! latency or its goodput is clearly worse. A full uplink may also cost it its quorum first. So **a voter fails if another node
//! leads before the trial has ended**, and then no voter chooses it again for a long time.
//!
//! The first large value may come at any time. So the successor also gives up later, if its commits are late by a second.
//!
//! The baseline is fixed before the move. A full uplink also lengthens the round trips, so a later score would excuse it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{EngineStatus, LogIndex, Membership, MonoTime, NodeId, Protocol, Write};

use super::placement::{BetterLeader, PAUSE_TIMEOUTS_MAX, is_clear_gain};
use super::rank::CLEARLY_SLOWER;
use super::score::Score;
use crate::ProtocolEngine;
use crate::probe::{Baseline, Probe};

/// The length of a trial, in election timeouts. It includes both transfers.
const TRIAL_TIMEOUTS: u32 = 20;
/// The time for the return, in election timeouts. A leader then steps down, because its predecessor may need many seconds to
/// fetch a large entry over the thin uplink, and the other voters can continue without that entry.
const RETURN_TIMEOUTS: u32 = 4;
/// After the trial, commits count as worse only if they are late by this many election timeouts, which no overload explains.
const LATE_TIMEOUTS: u32 = 2;
/// A trial is judged by this many checks, so that one stall does not fail it.
const SAMPLES: usize = 7;
/// Commits that wait this long show a full queue, in which the proposers leave at least twice as much.
const FULL_QUEUE_WAIT_MIN: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Trials {
    current: Option<Trial>,
    /// The voters that have failed a trial, and until when they are no candidates.
    failed: BTreeMap<NodeId, MonoTime>,
    /// This leader's commits, while a trial runs or may begin.
    pub(crate) commits: Option<Commits>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Trial {
    successor: NodeId,
    predecessor: NodeId,
    baseline: Baseline,
    until: MonoTime,
    /// When the successor stops trying to give up, because the others may be unable to replace it.
    expires_at: MonoTime,
}

/// Measures a leader's commits, by timing one write at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Commits {
    /// The last index of the write that is being timed, and when it began.
    timed: Option<(LogIndex, MonoTime)>,
    current: Sample,
    samples: VecDeque<Sample>,
}

/// The last commit time between two checks, and the bytes that were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    commit_time: Duration,
    bytes: usize,
}

impl Commits {
    pub(crate) fn on_output(&mut self, write: Option<&Write>, commit_index: LogIndex, now: MonoTime) {
        if let Some((_, since)) = self.timed.take_if(|(last, _)| *last <= commit_index) {
            self.current.commit_time = now.since(since);
        }
        let Some(write) = write else { return };
        self.current.bytes += write.entries.size_bytes();
        self.timed = self.timed.or(write.entries.last_index().filter(|last| *last > commit_index).map(|it| (it, now)));
    }

    fn sample(&mut self, now: MonoTime) {
        let Sample { commit_time, bytes } = std::mem::take(&mut self.current);
        let waited = self.timed.map_or(Duration::ZERO, |(_, since)| now.since(since));
        self.samples.push_front(Sample { commit_time: commit_time.max(waited), bytes });
        self.samples.truncate(SAMPLES);
    }

    /// Returns the median commit time. A missing sample counts as zero.
    fn commit_time(&self) -> Duration {
        let mut times = Vec::from_iter(self.samples.iter().map(|sample| sample.commit_time));
        times.sort_unstable();
        times.into_iter().nth_back(SAMPLES / 2).unwrap_or_default()
    }

    fn bytes(&self) -> Option<usize> {
        (self.samples.len() == SAMPLES).then(|| self.samples.iter().map(|sample| sample.bytes).sum())
    }

    pub(super) fn bytes_per_check(&self) -> usize {
        self.samples.iter().map(|sample| sample.bytes).sum::<usize>() / self.samples.len().max(1)
    }

    /// Two leaders with full uplinks have the same latency, because the proposers keep their queues equally short. So a leader
    /// whose commits wait is also worse if it writes less than half as much.
    fn are_worse_than(&self, baseline: &Baseline) -> bool {
        let commit_time = self.commit_time();
        let has_less_goodput = self.bytes().is_some_and(|bytes| bytes < baseline.bytes / 2);
        is_clear_gain(commit_time, baseline.break_even)
            || has_less_goodput && commit_time >= baseline.expected + FULL_QUEUE_WAIT_MIN
    }
}

impl Trials {
    pub(super) fn has_failed(&self, node: NodeId, now: MonoTime) -> bool {
        self.failed.get(&node).is_some_and(|until| now < *until)
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Samples the commits at one of the leader's checks, if a trial runs or may begin. Returns the predecessor if this
    /// leader has failed its trial.
    pub(super) fn observe_trial(&mut self, status: &EngineStatus) -> Option<BetterLeader> {
        self.trials.current.take_if(|trial| self.now >= trial.expires_at);
        let own = self.trials.current.filter(|trial| trial.successor == self.config.node);
        if own.is_none() && self.placement.candidates().next().is_none() {
            self.trials.commits = None;
            return None;
        }
        let commits = self.trials.commits.get_or_insert_default();
        commits.sample(self.now);
        let (timeout, members) = (self.config.timing.election_timeout, &status.membership);
        let trial = own.filter(|trial| match self.now < trial.until {
            true => commits.are_worse_than(&trial.baseline),
            false => commits.commit_time() >= trial.baseline.break_even + timeout * LATE_TIMEOUTS,
        })?;
        let predecessor = trial.predecessor;
        if !members.is_voter(predecessor)
            || self.is_inactive(predecessor)
            || self.has_slow_disk(predecessor, members, &CLEARLY_SLOWER)
        {
            return None;
        }
        let expires_at = trial.expires_at.min(self.now + timeout * TRIAL_TIMEOUTS);
        self.trials.current = Some(Trial { expires_at, ..trial });
        Some((predecessor, self.now + timeout * RETURN_TIMEOUTS))
    }

    /// Returns whether a leader whose return has timed out may step down, and then asks the predecessor to campaign. In an
    /// ordinary election, this node would often win again.
    pub(super) fn request_takeover(&mut self, predecessor: NodeId) -> bool {
        let members = self.protocol.status().membership;
        let is_other = |node| node != self.config.node && self.is_active(node);
        let can_elect =
            is_other(predecessor) && members.quorums().for_elections(self.config.write_quorum).reached(is_other);
        if can_elect {
            self.send_probe(predecessor, Probe::TakeOver);
        }
        can_elect
    }

    /// Puts the successor on trial, given this leader's score and the successor's score.
    pub(super) fn begin_trial(&mut self, successor: NodeId, own: Score, other: Score, members: &Membership) {
        let commits = self.trials.commits.take().unwrap_or_default();
        let measured_put = own.put + commits.commit_time().saturating_sub(own.commit);
        let break_even = other.commit + measured_put.saturating_sub(other.put);
        let baseline = Baseline { expected: other.commit, break_even, bytes: commits.bytes().unwrap_or(0) };
        let me = self.config.node;
        for voter in members.all_voters().filter(|voter| *voter != me) {
            self.send_probe(voter, Probe::Trial { successor, baseline });
        }
        self.on_trial(me, successor, baseline);
    }

    pub(super) fn on_trial(&mut self, predecessor: NodeId, successor: NodeId, baseline: Baseline) {
        let until = self.now + self.config.timing.election_timeout * TRIAL_TIMEOUTS;
        self.trials.current = Some(Trial { successor, predecessor, baseline, until, expires_at: MonoTime::NEVER });
    }

    /// Fails the current trial if this new leader is not its successor.
    pub(crate) fn judge_trial(&mut self, leader: NodeId) {
        self.uplinks.end_test();
        self.trials.commits = None;
        let ended = self.trials.current.take_if(|trial| trial.successor != leader);
        if let Some(trial) = ended.filter(|trial| self.now < trial.until) {
            self.bar(trial.successor, PAUSE_TIMEOUTS_MAX);
        }
    }

    /// Keeps a voter from being chosen for this many election timeouts.
    pub(super) fn bar(&mut self, voter: NodeId, timeouts: u32) {
        let pause = self.config.timing.election_timeout.saturating_mul(timeouts);
        self.trials.failed.retain(|_, until| self.now < *until);
        self.trials.failed.insert(voter, self.now + pause);
    }
}
