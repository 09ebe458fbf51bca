//! The follower's side of replication, in Paxos the acceptor and the learner: accepting values, acknowledging them,
//! advancing the commit index.
//!
//! ```text
//!   Accept ──▶ below the promise? ──yes──▶ Nack
//!                  │no: the promise rises with it
//!                  ▼
//!              each slot by itself ──already chosen──▶ not accepted again: the reply says "chosen through"
//!                  │
//!                  ▼
//!              in the log ──durable──▶ Accepted{slots}
//!
//!   leader's commit index ──▶ slots up to it that were accepted under its ballot are chosen
//!                             the others arrive later, or must be learnt if the leader does not send them
//! ```

use consensus_api::{LogIndex, NodeId};

use crate::MultiPaxosProtocol;
use crate::message::{Accept, AcceptQuery, AcceptReport, Accepted, Heartbeat, HeartbeatReply, Message};

impl MultiPaxosProtocol {
    /// Accepts the leader's values, and raises the promise in the same write. Take a node that accepts under 5.1 and
    /// leaves its promise at 3.3: it would then accept under 4.2, over a value that 5.1 has chosen with its help.
    pub(crate) fn on_accept(&mut self, from: NodeId, accept: Accept) {
        let is_one_ballot = accept.entries.ranges().all(|(entry, _)| entry.ballot == accept.ballot);
        if !is_one_ballot || !self.accept_leader(from, accept.ballot) {
            return;
        }
        if self.is_disk_behind() {
            return self.learn_chosen(accept.chosen_through);
        }
        let (acks, chosen_through) = (self.follower.ack_pending.get_or_insert_default(), self.log.chosen_through());
        for (entry, last) in accept.entries.ranges().filter(|(_, last)| *last > chosen_through) {
            add(acks, (entry.index.max(chosen_through.next()), last));
        }
        self.log.accept_all(&accept.entries);
        self.learn_chosen(accept.chosen_through);
    }

    /// Reports at once which slots have not arrived, and acknowledges the other slots again once they are durable. A
    /// node that drops Accepts because of its disk does not ask for more.
    pub(crate) fn on_accept_query(&mut self, from: NodeId, query: AcceptQuery) {
        if !self.accept_leader(from, query.ballot) || self.is_disk_behind() {
            return;
        }
        let (accepted, missing) = self.log.accepted_and_missing(self.ballot, query.through);
        self.follower.ack_pending.get_or_insert_default().extend(accepted);
        if !missing.is_empty() {
            let report = AcceptReport { ballot: query.ballot, missing };
            self.send_after(from, self.ballot_write, Message::AcceptReport(report));
        }
    }

    /// Processes a heartbeat, and replies to the first heartbeat of each read round. Repeated heartbeats only carry the
    /// commit index; if the reply is lost, the next interval starts another round.
    pub(crate) fn on_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        if !self.accept_leader(from, heartbeat.ballot) {
            return;
        }
        self.follower.chosen_range = heartbeat.chosen_range.or(self.follower.chosen_range);
        self.learn_chosen(heartbeat.chosen_through);
        self.follower.learn_through = self.follower.learn_through.max(heartbeat.learn_through);
        self.request_unsent(from);
        if heartbeat.round > self.follower.responded_round {
            self.follower.responded_round = heartbeat.round;
            self.record_config();
            let (ballot, round, chosen_through) = (heartbeat.ballot, heartbeat.round, self.recorded.chosen_through);
            let lease_grant = self.record_lease_grant();
            // The reply reveals the promise, so it waits until the promise is durable. It waits for no other write.
            let reply = HeartbeatReply { ballot, round, chosen_through, lease_grant };
            self.send_after(from, self.ballot_write, Message::HeartbeatReply(reply));
            self.request_window(from, heartbeat.chosen_through);
        }
    }

    /// Returns whether the entries that wait for the disk exceed the cache and what a leader may have open. If so,
    /// Accepts are dropped, as if the network had lost them: successive leaders may each have many in flight. Open
    /// slots always fit; otherwise slots that need this node would wait for its disk one by one.
    fn is_disk_behind(&mut self) -> bool {
        let limits = &self.config.limits;
        let (cache_bytes_max, uncommitted_bytes_max) = (limits.cache_bytes_max, limits.uncommitted_bytes_max);
        self.log.evict(cache_bytes_max, false);
        self.log.waits_for_disk(cache_bytes_max + uncommitted_bytes_max)
    }

    /// Advances to the leader's commit index, over slots accepted under its ballot, and remembers that index: an Accept
    /// may still arrive.
    fn learn_chosen(&mut self, leader_chosen: LogIndex) {
        self.follower.leader_chosen = self.follower.leader_chosen.max(leader_chosen);
        self.follow_leader_commit();
    }

    /// Advances over the slots that the leader has reported as chosen, as far as this log holds their values.
    pub(crate) fn follow_leader_commit(&mut self) {
        self.log.choose_accepted(self.ballot, self.follower.leader_chosen);
        if let Some(chosen) = self.follower.chosen_range.filter(|chosen| chosen.last > self.log.chosen_through()) {
            self.log.choose_held(chosen);
            self.log.choose_accepted(self.ballot, self.follower.leader_chosen);
        }
    }

    /// Acknowledges everything accepted, in one reply for all messages since the last reply. The reply waits for the
    /// latest write: a value that was already in the log may not be durable yet.
    pub(crate) fn acknowledge(&mut self) {
        self.record_config();
        if let Some(slots) = self.follower.ack_pending.take() {
            let reply = Accepted { ballot: self.ballot, slots, chosen_through: self.log.chosen_through() };
            self.send_durable(self.ballot.node, Message::Accepted(reply));
        }
    }
}

/// Adds the slots `first..=last` to ranges that mostly grow at their end.
pub(crate) fn add(ranges: &mut Vec<(LogIndex, LogIndex)>, (first, last): (LogIndex, LogIndex)) {
    match ranges.last_mut() {
        Some((_, end)) if end.next() == first => *end = last,
        _ => ranges.push((first, last)),
    }
}
