//! Linearizable reads without a log entry: the leader confirms its leadership with one quorum round for all waiting
//! reads (ReadIndex, Raft thesis §6.4).
//!
//! ```text
//!   read a ─┐                    read b, c, d ─┐
//!           ▼                                  ▼ wait for the next round
//!        round 7 ──heartbeats──▶ quorum ──▶ a is ready; round 8 starts for b, c, d
//! ```
//!
//! Every heartbeat contains the number of the latest round, and an acknowledgement confirms all rounds up to its own.
//! A round must *start* after the read has arrived: an earlier acknowledgement does not show that the node still leads.
//!
//! Reads wait for the round in flight, so the cost per read falls as load grows. But across regions that wait would add
//! half a round trip, so there rounds overlap once a round has taken [`OVERLAP_AFTER`].
//!
//! The index of a read is the leader's commit index when the read arrives, but at least the last entry that the leader
//! has taken over from its predecessors. An earlier leader may have acknowledged entries above the commit index that a
//! new leader knows.
//!
//! With a [`lease`](crate::lease) the leader needs no round. The index is the same.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{LogIndex, MonoTime, NodeId, Quorums, ReadState};

/// The longest time for which reads wait for the round in flight before they start a round of their own.
pub const OVERLAP_AFTER: Duration = Duration::from_millis(5);
/// The maximum number of overlapping rounds. It covers a round trip of 320 ms, and bounds what a partitioned node sends.
pub const OPEN_ROUNDS_MAX: usize = 64;

/// How long a quick round shows that a quorum is near. BBR keeps its shortest round trip as long (Cardwell et al., 2016).
const NEAR_FOR: Duration = Duration::from_secs(10);

/// Decides when the next round may overlap the latest round. A round that is slow although a quorum is near waits in some
/// queue, which further rounds would only lengthen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct OverlapTimer {
    started_at: MonoTime,
    is_near_until: MonoTime,
}

impl OverlapTimer {
    pub(crate) fn start_round(&mut self, now: MonoTime) {
        self.started_at = now;
    }

    /// Records that the latest round has a quorum.
    pub(crate) fn record_quorum(&mut self, now: MonoTime) {
        if now.since(self.started_at) < OVERLAP_AFTER {
            self.is_near_until = self.started_at + NEAR_FOR;
        }
    }

    pub(crate) fn deadline(&self) -> MonoTime {
        (self.started_at + OVERLAP_AFTER).max(self.is_near_until)
    }
}

/// A leader's batches of reads, and the rounds that confirm them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadQueue {
    // The latest round.
    round: u64,
    overlap: OverlapTimer,
    acknowledged: BTreeMap<NodeId, u64>,
    // Each batch with the round that must confirm it, ordered by round.
    waiting: VecDeque<(u64, ReadState)>,
}

impl ReadQueue {
    /// Returns the latest round, which every heartbeat carries.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Adds a batch that may be served from `index` on, once the next round is confirmed.
    pub fn push(&mut self, context: u64, index: LogIndex) {
        self.waiting.push_back((self.round + 1, ReadState { context, index }));
    }

    /// Returns whether reads are waiting for a new round, and that round may start.
    pub fn wants_round(&self, me: NodeId, quorums: Quorums<'_>, now: MonoTime) -> bool {
        self.has_queued() && (now >= self.deadline() || self.confirmed(me, quorums) == self.round)
    }

    /// Returns when a new round may start although the latest round is not confirmed, or [`MonoTime::NEVER`].
    pub fn deadline(&self) -> MonoTime {
        let may_overlap = |(oldest, _): &(u64, ReadState)| self.round + 1 - oldest < OPEN_ROUNDS_MAX as u64;
        let is_wanted = self.has_queued() && self.waiting.front().is_some_and(may_overlap);
        if is_wanted { self.overlap.deadline() } else { MonoTime::NEVER }
    }

    fn has_queued(&self) -> bool {
        self.waiting.back().is_some_and(|(round, _)| *round > self.round)
    }

    /// Starts the next round and returns its number. Send its heartbeats after this call.
    pub fn start_round(&mut self, now: MonoTime) -> u64 {
        self.overlap.start_round(now);
        self.round += 1;
        self.round
    }

    /// Records that `node` still follows this leader in `round`.
    ///
    /// # Panics
    /// If `round` has not started.
    pub fn acknowledge(&mut self, node: NodeId, round: u64) {
        assert!(round <= self.round, "round {round} acknowledged, but only {} was started", self.round);
        let latest = self.acknowledged.entry(node).or_default();
        *latest = (*latest).max(round);
    }

    fn confirmed(&self, me: NodeId, quorums: Quorums<'_>) -> u64 {
        quorums.highest(|node| if node == me { self.round } else { self.acknowledged.get(&node).copied().unwrap_or(0) })
    }

    /// Removes and returns the batches that a quorum has confirmed.
    pub fn take_confirmed(
        &mut self,
        me: NodeId,
        quorums: Quorums<'_>,
        now: MonoTime,
    ) -> impl Iterator<Item = ReadState> + '_ {
        let ready = match self.waiting.is_empty() {
            true => 0,
            false => {
                let confirmed = self.confirmed(me, quorums);
                if confirmed == self.round {
                    self.overlap.record_quorum(now);
                }
                self.waiting.partition_point(|(round, _)| *round <= confirmed)
            }
        };
        self.waiting.drain(..ready).map(|(_, state)| state)
    }

    /// Removes every batch and returns the contexts.
    pub fn take_all(&mut self) -> impl Iterator<Item = u64> + '_ {
        self.waiting.drain(..).map(|(_, state)| state.context)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn confirmed(queue: &mut ReadQueue) -> Vec<ReadState> {
        let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        queue.take_confirmed(NodeId(1), Quorums::new(&voters, &BTreeSet::new()), MonoTime::default()).collect()
    }

    fn wants_round(queue: &ReadQueue) -> bool {
        let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        queue.wants_round(NodeId(1), Quorums::new(&voters, &BTreeSet::new()), MonoTime::default())
    }

    #[test]
    fn an_acknowledgement_of_an_earlier_round_does_not_confirm_a_read() {
        let mut queue = ReadQueue::default();
        let early = queue.start_round(MonoTime::default());
        queue.push(1, LogIndex(5));
        queue.acknowledge(NodeId(2), early);
        assert!(confirmed(&mut queue).is_empty());
        assert!(wants_round(&queue));
        let later = queue.start_round(MonoTime::default());
        queue.acknowledge(NodeId(3), later);
        assert_eq!(confirmed(&mut queue), [ReadState { context: 1, index: LogIndex(5) }]);
    }

    #[test]
    fn reads_that_arrive_during_a_round_share_the_next_one() {
        let mut queue = ReadQueue::default();
        queue.push(1, LogIndex(5));
        let first = queue.start_round(MonoTime::default());
        queue.push(2, LogIndex(5));
        queue.push(3, LogIndex(6));
        assert!(!wants_round(&queue));
        queue.acknowledge(NodeId(2), first);
        assert_eq!(confirmed(&mut queue).len(), 1);
        let second = queue.start_round(MonoTime::default());
        queue.acknowledge(NodeId(2), second);
        assert_eq!(confirmed(&mut queue).len(), 2);
    }

    #[test]
    fn a_bounded_number_of_slow_rounds_overlap() {
        let (mut queue, mut now) = (ReadQueue::default(), MonoTime::default());
        for context in 0..OPEN_ROUNDS_MAX as u64 {
            queue.push(context, LogIndex(5));
            now = now + OVERLAP_AFTER;
            assert_eq!(queue.deadline(), now);
            queue.start_round(now);
        }
        queue.push(100, LogIndex(5));
        assert_eq!(queue.deadline(), MonoTime::NEVER);
        queue.acknowledge(NodeId(2), 1);
        assert_eq!(confirmed(&mut queue), [ReadState { context: 0, index: LogIndex(5) }]);
        assert_eq!(queue.deadline(), now + OVERLAP_AFTER);
    }

    #[test]
    fn rounds_do_not_overlap_while_a_quorum_is_near() {
        let mut queue = ReadQueue::default();
        queue.push(1, LogIndex(5));
        let quick = queue.start_round(MonoTime::default());
        queue.acknowledge(NodeId(2), quick);
        assert_eq!(confirmed(&mut queue).len(), 1);
        queue.start_round(MonoTime::default());
        queue.push(2, LogIndex(5));
        assert_eq!(queue.deadline(), MonoTime::default() + NEAR_FOR);
    }
}
