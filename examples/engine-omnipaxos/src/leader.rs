//! Leader duties that the library does not cover: the leader waits for its disk, and sends heartbeats.
//!
//! ```text
//!   append ─┬─▶ write ═══════════durable═══════════╗
//!           └─▶ AcceptDecide ─▶ follower ─▶ Accepted ─▶ the lower of the two indexes ─▶ library ─▶ decided
//! ```
//!
//! The library decides only on an acknowledgement, and counts the leader's copy with it. Both disks work at the same
//! time, so the wait adds no sync. But the leader's disk is part of every quorum: faster followers cannot decide
//! without it.
//!
//! Heartbeats confirm reads (Raft thesis §6.4). They follow the entries on their lane, so they also show a follower
//! that it has missed the last entries, and its response repeats its acknowledgement.

use std::collections::BTreeMap;

use consensus_api::{Ballot, Entry, LogIndex, LogTime, MonoTime, NodeId, Payload, Protocol, SharedEntry};
use engine_core::reads::ReadQueue;
use omnipaxos::messages::sequence_paxos::{Accepted, PaxosMsg};

use crate::storage::Value;
use crate::{Message, OmniPaxosProtocol};

pub(crate) struct Leader {
    pub(crate) undecided_bytes: usize,
    /// The index of this leader's no-op.
    first: LogIndex,
    peers: BTreeMap<NodeId, Peer>,
    pub(crate) reads: ReadQueue,
    is_heartbeat_due: bool,
}

#[derive(Default)]
struct Peer {
    accepted: LogIndex,
    /// The part of the acknowledgement that has been passed to the library.
    counted: LogIndex,
    responded_at: MonoTime,
}

impl Leader {
    pub(crate) fn progress(&self) -> BTreeMap<NodeId, LogIndex> {
        self.peers.iter().map(|(node, peer)| (*node, peer.accepted)).collect()
    }

    pub(crate) fn responded_at(&self, peer: NodeId) -> Option<MonoTime> {
        self.peers.get(&peer).map(|peer| peer.responded_at)
    }
}

impl OmniPaxosProtocol {
    pub(crate) fn become_leader(&mut self) {
        // The library's AcceptSync ends before the no-op.
        self.send_library_messages();
        let (last, peers) = (self.log.last().index, self.membership.peers_of(self.config.node));
        self.leader = Some(Leader {
            undecided_bytes: self.undecided_bytes(last),
            first: last.next(),
            peers: peers.map(|node| (node, Peer { responded_at: self.now, ..Peer::default() })).collect(),
            reads: ReadQueue::default(),
            is_heartbeat_due: true,
        });
        let (index, ballot) = (last.next(), self.ballot());
        self.append_entry(Entry { index, ballot, log_time: LogTime::default(), payload: Payload::Noop });
    }

    pub(crate) fn append_entry(&mut self, entry: Entry) {
        if let Some(leader) = &mut self.leader {
            leader.undecided_bytes += entry.size_bytes();
        }
        let entry = SharedEntry::new(entry);
        if self.library.is_none() {
            return self.log.put(entry);
        }
        self.call(|paxos| {
            let appended = paxos.append(Value(entry));
            assert!(appended.is_ok(), "only a reconfiguration stops appends");
        });
    }

    fn undecided_bytes(&self, through: LogIndex) -> usize {
        let entries = (self.log.commit().0 + 1..=through.0).filter_map(|index| self.log.cache().get(LogIndex(index)));
        entries.map(|entry| entry.size_bytes()).sum()
    }

    pub(crate) fn decide(&mut self, through: LogIndex) {
        let bytes = self.undecided_bytes(through);
        if let Some(leader) = &mut self.leader {
            leader.undecided_bytes -= bytes;
        }
        self.log.commit_through(through);
    }

    pub(crate) fn on_accepted(&mut self, from: NodeId, ballot: Ballot, through: LogIndex) {
        let leader = self.leader.as_mut().filter(|_| ballot == self.log.ballot());
        if let Some(peer) = leader.and_then(|leader| leader.peers.get_mut(&from)) {
            (peer.accepted, peer.responded_at) = (peer.accepted.max(through), self.now);
            self.count_durable_copies();
        }
    }

    /// Passes on acknowledgements as far as this node's disk holds the entries, if they include the no-op.
    pub(crate) fn count_durable_copies(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let durable = self.log.durable_index();
        if self.library.is_none() {
            return self.decide(durable);
        }
        let mut news = Vec::new();
        for (node, peer) in &mut leader.peers {
            let through = peer.accepted.min(durable);
            if through > peer.counted && through >= leader.first {
                peer.counted = through;
                news.push((*node, through.0 as usize));
            }
        }
        let n = self.voters.library_ballot(self.ballot());
        for (node, accepted_idx) in news {
            self.deliver(node, PaxosMsg::Accepted(Accepted { n, accepted_idx }));
        }
    }

    pub(crate) fn on_read(&mut self, context: u64) {
        if let Some(leader) = &mut self.leader {
            leader.reads.push(context, self.log.commit().max(leader.first));
        }
    }

    /// Schedules a heartbeat, and steps down without a quorum. The library's leader never steps down by itself.
    pub(crate) fn tick_leader(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        leader.is_heartbeat_due = true;
        let has_quorum = self.membership.quorums().reached(|node| node == self.config.node || self.is_active(node));
        if self.config.timing.checks_quorum() && !has_quorum {
            self.restart();
        }
    }

    /// Sends heartbeats if they are due or reads wait for them, and reports the confirmed reads.
    pub(crate) fn send_heartbeats(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let (me, members) = (self.config.node, self.membership.clone());
        let is_due =
            std::mem::take(&mut leader.is_heartbeat_due) || leader.reads.wants_round(me, members.quorums(), self.now);
        let round = is_due.then(|| leader.reads.start_round(self.now));
        self.output.read_states.extend(leader.reads.take_confirmed(me, members.quorums(), self.now));
        if let Some(round) = round {
            let (ballot, last, decided) = (self.ballot(), self.log.last().index, self.log.commit());
            members.peers_of(me).for_each(|peer| self.send(peer, Message::Heartbeat { ballot, round, last, decided }));
        }
    }

    pub(crate) fn on_heartbeat(&mut self, ballot: Ballot, round: u64, last: LogIndex, decided: LogIndex) {
        if ballot < self.ballot() {
            return self.send(ballot.node, Message::NotAccepted { ballot: self.ballot() });
        }
        self.heard = Some((ballot, self.now));
        let follows = ballot == self.ballot() && self.is_accepting();
        let durable = if follows { self.log.durable_index() } else { LogIndex::ZERO };
        self.send(ballot.node, Message::HeartbeatReply { ballot, round, durable });
        if follows && (last > self.log.last().index || decided > self.log.commit()) {
            let pid = self.voters.pid(ballot.node);
            self.call(|paxos| paxos.reconnected(pid));
        }
    }

    pub(crate) fn on_heartbeat_reply(&mut self, from: NodeId, ballot: Ballot, round: u64, durable: LogIndex) {
        if let Some(leader) = self.leader.as_mut().filter(|_| ballot == self.log.ballot()) {
            leader.reads.acknowledge(from, round);
            self.on_accepted(from, ballot, durable);
        }
    }

    /// Steps down for a higher ballot. The library would go on without that peer, even if its candidate has failed.
    pub(crate) fn on_not_accepted(&mut self, promised: Ballot) {
        if self.leader.is_some() && promised > self.ballot() {
            self.log.set_ballot(promised);
            self.restart();
        }
    }
}
