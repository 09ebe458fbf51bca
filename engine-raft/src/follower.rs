//! The follower's side of replication: accepting entries, acknowledging them, advancing the commit index.
//!
//! ```text
//!   Append ──▶ has prev? ──no──▶ where the logs differ; the append is kept until they agree (early_appends.rs)
//!                  │yes
//!                  ▼
//!              entries in the log, verified grows ──durable──▶ Matched{verified}
//!                  │
//!                  ▼
//!              commit = min(leader's commit, verified)
//! ```
//!
//! `verified` bounds the commit index because a heartbeat may arrive before the entries that it reports as committed,
//! and until then another leader's entries may be at those indexes. Only entries that an `Append` of this term has
//! matched, or that this node has acknowledged in this term, are known to equal the leader's.

use consensus_api::{Ballot, LogIndex, NodeId, Rollback};

use crate::RaftProtocol;
use crate::message::{Append, AppendOutcome, AppendReply, Conflict, Heartbeat, HeartbeatReply, Message};
use crate::role::FollowerState;

impl RaftProtocol {
    /// Accepts the leader's entries if the log contains the entry before them.
    pub(crate) fn on_append(&mut self, from: NodeId, append: Append) {
        if !is_consecutive(&append) || !self.accept_leader(from, append.ballot) || self.conflicts_with_base(&append) {
            return;
        }
        if let Some(index) = self.contradiction(&append) {
            self.rollback = Some(Rollback::OfPeer(index));
            return;
        }
        if let Some(conflict) = self.conflict_with(&append) {
            let reply = AppendReply { ballot: append.ballot, outcome: self.keep_early(append, conflict) };
            return self.send_after(from, self.ballot_write, Message::AppendReply(reply));
        }
        self.accept(&append);
    }

    /// Keeps an append whose `prev` is not in the log, if the option and the limits allow it.
    fn keep_early(&mut self, append: Append, conflict: Conflict) -> AppendOutcome {
        let FollowerState { early_appends, verified, .. } = &mut self.follower;
        if !self.options.early_appends {
            AppendOutcome::Conflict(conflict)
        } else if append.entries.is_empty() {
            AppendOutcome::Missing { conflict, ranges: early_appends.missing(*verified, append.prev.index) }
        } else if early_appends.keep(append, &self.config.limits) {
            AppendOutcome::Early(conflict)
        } else {
            AppendOutcome::Conflict(conflict)
        }
    }

    /// Runs after each message. Accepts the early appends whose gap has closed.
    pub(crate) fn accept_early_appends(&mut self) {
        while let Some(append) = self.follower.early_appends.take_next(self.follower.verified) {
            if self.conflicts_with_base(&append) {
                continue;
            }
            if let Some(index) = self.contradiction(&append) {
                self.rollback = Some(Rollback::OfPeer(index));
            } else if self.conflict_with(&append).is_none() {
                self.accept(&append);
            }
        }
    }

    /// Accepts an append whose `prev` is in the log.
    fn accept(&mut self, append: &Append) {
        let through = append.last_index();
        self.log.accept_all(&append.entries);
        self.follower.verified = self.follower.verified.max(through).max(self.log.commit());
        self.follower.accepted_through = self.follower.accepted_through.max(through);
        self.follower.ack_pending = true;
        self.learn_commit(append.commit);
    }

    /// Returns a committed index at which the leader has another entry. Every leader has all committed entries (paper
    /// §5.4.3, Leader Completeness), unless one of its voters has lost durable state.
    fn contradiction(&self, append: &Append) -> Option<LogIndex> {
        let entries = append.entries.iter().map(|entry| (entry.index, entry.ballot));
        std::iter::once((append.prev.index, append.prev.ballot))
            .chain(entries)
            .take_while(|(index, _)| *index <= self.log.commit())
            .find_map(|(index, ballot)| (self.log.ballot_at(index)?.round != ballot.round).then_some(index))
    }

    /// Returns where the logs differ above the commit index, if this node's log lacks `prev`.
    fn conflict_with(&self, append: &Append) -> Option<Conflict> {
        let prev = append.prev;
        let own = self.log.ballot_at(prev.index);
        if prev.index <= self.log.commit() {
            return None;
        }
        if own.is_some_and(|ballot| ballot.round == prev.ballot.round) {
            return None;
        }
        let term = self.log.term_start(prev.index);
        Some(Conflict {
            prev: prev.index,
            x_term: term.map(|(term, _)| term),
            x_index: term.map_or(LogIndex::ZERO, |(_, first)| first.max(self.log.commit().next())),
            x_len: self.log.last_index(),
        })
    }

    /// Processes a heartbeat, and replies to the first heartbeat of each read round. Repeated heartbeats only carry the
    /// commit index; if the reply is lost, the next interval starts another round.
    pub(crate) fn on_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        if !self.accept_leader(from, heartbeat.ballot) {
            return;
        }
        self.learn_match_index(heartbeat.match_index);
        self.learn_commit(heartbeat.commit);
        if heartbeat.round > self.follower.responded_round {
            self.follower.responded_round = heartbeat.round;
            let (ballot, round) = (heartbeat.ballot, heartbeat.round);
            let reply = HeartbeatReply { ballot, round, lease_grant: self.record_lease_grant() };
            // The reply reveals the term, so it waits until the term is durable.
            self.send_after(from, self.ballot_write, Message::HeartbeatReply(reply));
        }
    }

    /// Restores what this node has acknowledged in this term from the leader's records. An empty log has acknowledged
    /// nothing: the acknowledgements came from an earlier disk under the same node id. A log with fewer entries has
    /// lost some.
    fn learn_match_index(&mut self, match_index: LogIndex) {
        let last = self.log.last_index();
        if match_index > last {
            self.rollback = (last > LogIndex::ZERO).then_some(Rollback::OfThisNode(match_index));
        } else {
            self.follower.verified = self.follower.verified.max(match_index);
        }
    }

    /// Advances to the leader's commit index, as far as the log is verified, and remembers that index for later.
    fn learn_commit(&mut self, commit: LogIndex) {
        let follower = &mut self.follower;
        follower.leader_commit = follower.leader_commit.max(commit);
        self.log.commit_through(follower.leader_commit.min(follower.verified));
    }

    /// Acknowledges everything verified, in one reply for all messages since the last reply. The reply waits for the
    /// latest write: an entry that was already in the log may not be durable yet.
    ///
    /// Committed entries count only as far as the leader has sent or committed them too. A snapshot may come from a
    /// later leader, and then the leader of this term may lack its entries.
    pub(crate) fn acknowledge(&mut self) {
        if !std::mem::take(&mut self.follower.ack_pending) {
            return;
        }
        if let Some(leader) = self.follower.leader {
            let ballot = Ballot::new(self.ballot.round, leader);
            let FollowerState { verified, accepted_through, leader_commit, .. } = self.follower;
            let outcome = AppendOutcome::Matched { through: verified.min(accepted_through.max(leader_commit)) };
            self.send_durable(leader, Message::AppendReply(AppendReply { ballot, outcome }));
        }
    }
}

fn is_consecutive(append: &Append) -> bool {
    append.entries.iter().zip(append.prev.index.0 + 1..).all(|(entry, index)| entry.index.0 == index)
}
