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
//! Reads start at most one round at a time, so the cost per read falls as load grows. A round must *start* after the
//! read has arrived: an earlier acknowledgement does not show that the node still leads.
//!
//! The index of a read is the leader's commit index when the read arrives, but at least the last entry that the leader
//! has taken over from its predecessors. An earlier leader may have acknowledged entries above the commit index that a
//! new leader knows.
//!
//! With a [`lease`](crate::lease) the leader needs no round. The index is the same.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::{LogIndex, NodeId, Quorums, ReadState};

/// A leader's batches of reads, and the rounds that confirm them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadQueue {
    // The latest round.
    round: u64,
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

    /// Returns whether reads are waiting for a new round and no round is in flight.
    pub fn wants_round(&self, me: NodeId, quorums: Quorums<'_>) -> bool {
        let newest = self.waiting.back().map_or(0, |(round, _)| *round);
        newest > self.round && self.confirmed(me, quorums) == self.round
    }

    /// Starts the next round and returns its number. Send its heartbeats after this call.
    pub fn start_round(&mut self) -> u64 {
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
    pub fn take_confirmed(&mut self, me: NodeId, quorums: Quorums<'_>) -> impl Iterator<Item = ReadState> + '_ {
        let ready = match self.waiting.is_empty() {
            true => 0,
            false => {
                let confirmed = self.confirmed(me, quorums);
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
        queue.take_confirmed(NodeId(1), Quorums::new(&voters, &BTreeSet::new())).collect()
    }

    fn wants_round(queue: &ReadQueue) -> bool {
        let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        queue.wants_round(NodeId(1), Quorums::new(&voters, &BTreeSet::new()))
    }

    #[test]
    fn an_acknowledgement_of_an_earlier_round_does_not_confirm_a_read() {
        let mut queue = ReadQueue::default();
        let early = queue.start_round();
        queue.push(1, LogIndex(5));
        queue.acknowledge(NodeId(2), early);
        assert!(confirmed(&mut queue).is_empty());
        assert!(wants_round(&queue));
        let later = queue.start_round();
        queue.acknowledge(NodeId(3), later);
        assert_eq!(confirmed(&mut queue), [ReadState { context: 1, index: LogIndex(5) }]);
    }

    #[test]
    fn reads_that_arrive_during_a_round_share_the_next_one() {
        let mut queue = ReadQueue::default();
        queue.push(1, LogIndex(5));
        let first = queue.start_round();
        queue.push(2, LogIndex(5));
        queue.push(3, LogIndex(6));
        assert!(!wants_round(&queue));
        queue.acknowledge(NodeId(2), first);
        assert_eq!(confirmed(&mut queue).len(), 1);
        let second = queue.start_round();
        queue.acknowledge(NodeId(2), second);
        assert_eq!(confirmed(&mut queue).len(), 2);
    }
}
