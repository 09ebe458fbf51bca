//! Sends the library's messages, each after the write that it depends on.

use consensus_api::{Lane, LogIndex, NodeId, Outgoing, WriteId};
use omnipaxos::messages::Message as LibraryMessage;
use omnipaxos::messages::ballot_leader_election::{HeartbeatMsg, HeartbeatReply};
use omnipaxos::messages::sequence_paxos::PaxosMsg;

use crate::storage::Value;
use crate::{LogState, Message, OmniPaxosProtocol, SUFFIX_BYTES_MAX, Suffix};

impl OmniPaxosProtocol {
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let (lane, after) = match message {
            Message::Prepare { .. } => (Lane::Replication, self.log.ballot_write()),
            Message::Promise { .. } | Message::Accepted { .. } => (Lane::Replication, self.log.dependency()),
            Message::AcceptSync { .. }
            | Message::AcceptDecide { .. }
            | Message::Decide { .. }
            | Message::Heartbeat { .. }
            | Message::Page { .. } => (Lane::Replication, WriteId(0)),
            Message::ElectionRequest { .. }
            | Message::ElectionReply { .. }
            | Message::PrepareReq { .. }
            | Message::NotAccepted { .. }
            | Message::HeartbeatReply { .. }
            | Message::Fetch { .. } => (Lane::Control, WriteId(0)),
        };
        self.output.messages.push(Outgoing { to, lane, after, message });
    }

    /// Sends the library's queued messages. Until this call, the library merges the entries for each peer. A promise or
    /// an AcceptSync gets its suffix here, so it must be sent before the log changes.
    pub(crate) fn send_library_messages(&mut self) {
        let Some(library) = &mut self.library else { return };
        let mut messages = Vec::new();
        library.paxos.take_outgoing_messages(&mut messages);
        for message in messages {
            let to = self.voters.node(message.get_receiver());
            let message = match message {
                LibraryMessage::SequencePaxos(message) => self.paxos_message(message.msg),
                LibraryMessage::BLE(message) => self.election_message(message.msg),
            };
            self.send(to, message);
        }
    }

    fn election_message(&self, message: HeartbeatMsg) -> Message {
        match message {
            HeartbeatMsg::Request(request) => Message::ElectionRequest { round: request.round },
            HeartbeatMsg::Reply(HeartbeatReply { round, ballot, leader, happy }) => {
                let (ballot, leader) = (self.voters.ballot(ballot), self.voters.ballot(leader));
                Message::ElectionReply { round, ballot, leader, happy }
            }
        }
    }

    fn paxos_message(&self, message: PaxosMsg<Value>) -> Message {
        let (ballot, index) = (|n| self.voters.ballot(n), |index: usize| LogIndex(index as u64));
        let state = |n, last, decided| LogState { accepted: ballot(n), last: index(last), decided: index(decided) };
        match message {
            PaxosMsg::PrepareReq(it) => Message::PrepareReq { ballot: ballot(it.n) },
            PaxosMsg::Prepare(it) => {
                Message::Prepare { ballot: ballot(it.n), log: state(it.n_accepted, it.accepted_idx, it.decided_idx) }
            }
            PaxosMsg::Promise(it) => Message::Promise {
                ballot: ballot(it.n),
                log: state(it.n_accepted, it.accepted_idx, it.decided_idx),
                suffix: it.log_sync.map(|sync| self.suffix(index(sync.sync_idx))),
            },
            PaxosMsg::AcceptSync(it) => Message::AcceptSync {
                ballot: ballot(it.n),
                sequence: (it.seq_num.session, it.seq_num.counter),
                decided: index(it.decided_idx),
                suffix: self.suffix(index(it.log_sync.sync_idx)),
            },
            PaxosMsg::AcceptDecide(it) => Message::AcceptDecide {
                ballot: ballot(it.n),
                sequence: (it.seq_num.session, it.seq_num.counter),
                decided: index(it.decided_idx),
                entries: it.entries.into_iter().map(|value| value.0).collect(),
            },
            PaxosMsg::Decide(it) => Message::Decide {
                ballot: ballot(it.n),
                sequence: (it.seq_num.session, it.seq_num.counter),
                decided: index(it.decided_idx),
            },
            PaxosMsg::Accepted(it) => Message::Accepted { ballot: ballot(it.n), through: index(it.accepted_idx) },
            PaxosMsg::NotAccepted(it) => Message::NotAccepted { ballot: ballot(it.n) },
            other => unreachable!("no input makes OmniPaxos send {other:?}"),
        }
    }

    /// Returns the entries after `prev`. If there are too many or they are not cached, returns only the undecided
    /// entries, and the peer fetches the rest.
    fn suffix(&self, prev: LogIndex) -> Suffix {
        let last = self.log.last().index;
        let after = |prev: LogIndex, bytes_max| {
            let entries = self.log.cache().run(prev.next(), last, bytes_max);
            let is_whole = prev.0 + entries.len() as u64 == last.0;
            self.log.id_at(prev).filter(|_| is_whole).map(|prev| Suffix { prev, entries })
        };
        let prev = prev.min(last);
        let suffix = after(prev, SUFFIX_BYTES_MAX).or_else(|| after(prev.max(self.log.commit()), usize::MAX));
        suffix.unwrap_or_else(|| unreachable!("undecided entries stay cached"))
    }
}
