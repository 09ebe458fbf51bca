//! Passes messages to the library, if they fit this node's log. Other messages are dropped, which the library treats as
//! message loss.

use consensus_api::{Ballot, LogId, LogIndex, NodeId, SharedEntry};
use omnipaxos::messages::Message as LibraryMessage;
use omnipaxos::messages::ballot_leader_election::{BLEMessage, HeartbeatMsg, HeartbeatReply, HeartbeatRequest};
use omnipaxos::messages::sequence_paxos::{
    AcceptDecide, AcceptSync, Decide, PaxosMessage, PaxosMsg, Prepare, PrepareReq, Promise,
};
use omnipaxos::util::{LogSync, SequenceNumber};

use crate::storage::Value;
use crate::{LogState, Message, OmniPaxosProtocol, Suffix};

impl OmniPaxosProtocol {
    pub(crate) fn on_message(&mut self, from: NodeId, message: Message) {
        if self.library.is_none() || !self.membership.is_voter(from) {
            return;
        }
        let n = |ballot| self.voters.library_ballot(ballot);
        match message {
            Message::ElectionRequest { round } => {
                self.deliver_election(from, HeartbeatMsg::Request(HeartbeatRequest { round }));
            }
            Message::ElectionReply { round, ballot, leader, happy } => {
                let reply = HeartbeatReply { round, ballot: n(ballot), leader: n(leader), happy };
                self.deliver_election(from, HeartbeatMsg::Reply(reply));
            }
            Message::PrepareReq { ballot } => self.deliver(from, PaxosMsg::PrepareReq(PrepareReq { n: n(ballot) })),
            Message::Prepare { ballot, log } => {
                let (decided_idx, accepted_idx) = (log.decided.0 as usize, log.last.0 as usize);
                let prepare = Prepare { n: n(ballot), n_accepted: n(log.accepted), decided_idx, accepted_idx };
                self.deliver(from, PaxosMsg::Prepare(prepare));
                self.send_library_messages();
            }
            Message::Promise { ballot, log, suffix } => self.on_promise(from, ballot, log, suffix),
            Message::AcceptSync { ballot, sequence, decided, suffix } => {
                self.on_accept_sync(ballot, number(sequence), decided, &suffix);
            }
            Message::AcceptDecide { ballot, sequence, decided, entries } => {
                let (seq_num, decided_idx) = (number(sequence), decided.0 as usize);
                let accept = AcceptDecide { n: n(ballot), seq_num, decided_idx, entries: values(&entries) };
                self.deliver(from, PaxosMsg::AcceptDecide(accept));
            }
            Message::Decide { ballot, sequence, decided } => {
                let decide = Decide { n: n(ballot), seq_num: number(sequence), decided_idx: decided.0 as usize };
                self.deliver(from, PaxosMsg::Decide(decide));
            }
            Message::Accepted { ballot, through } => self.on_accepted(from, ballot, through),
            Message::NotAccepted { ballot } => self.on_not_accepted(ballot),
            Message::Heartbeat { ballot, round, last, decided } => self.on_heartbeat(ballot, round, last, decided),
            Message::HeartbeatReply { ballot, round, durable } => self.on_heartbeat_reply(from, ballot, round, durable),
            Message::Fetch { decided } => self.on_fetch(from, decided),
            Message::Page { entries, decided } => self.on_page(from, &entries, decided),
        }
    }

    pub(crate) fn deliver(&mut self, from: NodeId, msg: PaxosMsg<Value>) {
        let (from, to) = (self.voters.pid(from), self.voters.pid(self.config.node));
        self.call(|paxos| paxos.handle_incoming(LibraryMessage::SequencePaxos(PaxosMessage { from, to, msg })));
    }

    fn deliver_election(&mut self, from: NodeId, msg: HeartbeatMsg) {
        let (from, to) = (self.voters.pid(from), self.voters.pid(self.config.node));
        self.call(|paxos| paxos.handle_incoming(LibraryMessage::BLE(BLEMessage { from, to, msg })));
    }

    fn on_promise(&mut self, from: NodeId, ballot: Ballot, log: LogState, suffix: Option<Suffix>) {
        if ballot != self.log.ballot() {
            return;
        }
        let log_sync = match suffix.filter(|_| self.leader.is_none()).map(|suffix| self.fit(&suffix)) {
            Some(None) => return self.start_fetch(from),
            fitted => fitted.flatten(),
        };
        let promise = Promise {
            n: self.voters.library_ballot(ballot),
            n_accepted: self.voters.library_ballot(log.accepted),
            // The peer may have a snapshot of a later ballot. Its decided index says nothing about this ballot's log.
            decided_idx: log.decided.min(self.log.commit()).0 as usize,
            accepted_idx: log.last.0 as usize,
            log_sync,
        };
        self.deliver(from, PaxosMsg::Promise(promise));
        // Also keeps the library from adding later entries to a message that precedes its AcceptSync.
        self.send_library_messages();
    }

    fn on_accept_sync(&mut self, ballot: Ballot, seq_num: SequenceNumber, decided: LogIndex, suffix: &Suffix) {
        // A late duplicate would make the library remove entries that it has acknowledged to the same leader.
        let last = self.log.last();
        let is_late = last.ballot == ballot && suffix.prev.index.0 + (suffix.entries.len() as u64) < last.index.0;
        if is_late || ballot != self.log.ballot() || self.is_accepting() {
            return;
        }
        let Some(log_sync) = self.fit(suffix) else { return self.start_fetch(ballot.node) };
        let (n, decided_idx) = (self.voters.library_ballot(ballot), decided.0 as usize);
        self.deliver(ballot.node, PaxosMsg::AcceptSync(AcceptSync { n, seq_num, decided_idx, log_sync }));
    }

    /// Returns the change that turns this log into the sender's log. Returns `None` if this node lacks entries before
    /// the suffix, or if the sender lacks decided entries.
    fn fit(&self, suffix: &Suffix) -> Option<LogSync<Value>> {
        let known = self.log.commit().0.saturating_sub(suffix.prev.index.0) as usize;
        let (decided, rest) = suffix.entries.split_at_checked(known)?;
        let prev = decided.last().map_or(suffix.prev, |entry| LogId { index: entry.index, ballot: entry.ballot });
        let sync_idx = prev.index.0 as usize;
        self.log.contains(prev).then(|| LogSync {
            sync_idx,
            suffix: values(rest),
            decided_snapshot: None,
            stopsign: None,
        })
    }
}

fn number((session, counter): (u64, u64)) -> SequenceNumber {
    SequenceNumber { session, counter }
}

fn values(entries: &[SharedEntry]) -> Vec<Value> {
    entries.iter().cloned().map(Value).collect()
}
