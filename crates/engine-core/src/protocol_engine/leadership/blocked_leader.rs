//! Makes a leader step down if it cannot commit, while its heartbeats keep a working quorum from electing a successor.
//!
//! ```text
//!   3 (disk hangs) ─── 4 (leader) ─── 2 ─── 1 and 5
//! ```
//!
//! Leader 4 hears from a quorum, so check-quorum does not replace it. But only 4 and 2 can store entries. Nodes 1, 2
//! and 5 could commit, but 2 votes for no other node while it has a leader. The same happens if the leader's own disk
//! hangs. A transfer is not enough, because a Multi-Paxos leader first waits for its open slots.
//!
//! So a leader that commits nothing while a voter is inactive [probes](crate::probe) the voters, and asks them to probe
//! each other. Nodes with a stalled disk do not respond. The leader steps down if the nodes that respond are not a
//! write quorum, and one of them reaches a quorum with an inactive voter. If the inactive voters are down, the leader
//! stays and can still serve reads. Slow links and long catch-ups do not replace it either, because those followers
//! respond.

use consensus_api::{EngineStatus, LogIndex, Membership, MonoTime, NodeId, Protocol};

use crate::ProtocolEngine;
use crate::detector::stall_timeout;

/// A period in which a leader has had uncommitted entries and an inactive voter, and has committed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommitWait {
    commit_index: LogIndex,
    since: MonoTime,
}

/// What a leader knows about a long [`CommitWait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocking {
    /// The reports do not show yet that another voter could commit.
    Suspected,
    /// Another voter reaches a working quorum, and this leader does not.
    Confirmed,
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns whether this leader blocks the other voters.
    /// Call this several times per election timeout.
    pub(super) fn observe_blocking(&mut self, status: &EngineStatus) -> Option<Blocking> {
        let (members, commit_index) = (&status.membership, status.commit_index);
        let before = self.commit_wait.take().filter(|wait| wait.commit_index == commit_index);
        if !self.apply_queue.has_uncommitted() || !members.all_voters().any(|node| self.is_inactive(node)) {
            return None;
        }
        let wait = *self.commit_wait.insert(before.unwrap_or(CommitWait { commit_index, since: self.now }));
        if self.now.since(wait.since) < stall_timeout(&self.config.timing) {
            return None;
        }
        let is_confirmed = !self.has_working_write_quorum(members) && self.has_better_connected_voter(members);
        Some(if is_confirmed { Blocking::Confirmed } else { Blocking::Suspected })
    }

    /// Returns whether the node is a peer that has not responded to this leader recently.
    pub(super) fn is_inactive(&self, node: NodeId) -> bool {
        node != self.config.node && !self.protocol.is_active(node)
    }

    fn has_working_write_quorum(&self, members: &Membership) -> bool {
        let works =
            |node| if node == self.config.node { !self.is_disk_stalled() } else { self.current_report(node).is_some() };
        members.quorums().for_writes(self.config.write_quorum).reached(works)
    }

    /// Returns whether a voter reaches an inactive voter, and enough nodes to be elected and to commit.
    fn has_better_connected_voter(&self, members: &Membership) -> bool {
        let quorums = members.quorums().for_progress(self.config.write_quorum);
        members.all_voters().any(|voter| {
            self.current_report(voter).is_some_and(|report| {
                report.reached.iter().any(|node| self.is_inactive(*node))
                    && quorums.reached(|node| node == voter || report.reached.contains(&node))
            })
        })
    }
}
