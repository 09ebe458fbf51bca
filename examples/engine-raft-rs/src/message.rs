//! The library's messages and entries in this project's encoding. Commands are shared, not copied.

use consensus_api::{
    Ballot, Data, Entries, Entry, Lane, LogIndex, LogTime, NodeId, Outgoing, Payload, SharedEntry, WriteId, codec,
};
use raft::eraftpb::{self, EntryType, MessageType};
use serde::{Deserialize, Serialize};

use crate::RaftRsProtocol;

/// The message types that cross the network. Proposals, reads and snapshots take the same path as with every engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    PreVote,
    PreVoteResponse,
    Vote,
    VoteResponse,
    TimeoutNow,
}

/// The library's type for each [`Kind`], in the same order.
const KINDS: [(Kind, MessageType); 9] = [
    (Kind::Append, MessageType::MsgAppend),
    (Kind::AppendResponse, MessageType::MsgAppendResponse),
    (Kind::Heartbeat, MessageType::MsgHeartbeat),
    (Kind::HeartbeatResponse, MessageType::MsgHeartbeatResponse),
    (Kind::PreVote, MessageType::MsgRequestPreVote),
    (Kind::PreVoteResponse, MessageType::MsgRequestPreVoteResponse),
    (Kind::Vote, MessageType::MsgRequestVote),
    (Kind::VoteResponse, MessageType::MsgRequestVoteResponse),
    (Kind::TimeoutNow, MessageType::MsgTimeoutNow),
];

/// The fields of `eraftpb::Message` that are in use.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    pub kind: Kind,
    pub term: u64,
    pub index: u64,
    /// Has the same meaning as in the library. In an acknowledgement, it is the term of the entry at `index`.
    pub log_term: u64,
    pub entries: Entries,
    pub commit: u64,
    pub commit_term: u64,
    pub reject: bool,
    pub reject_hint: u64,
    pub context: Data,
}

impl RaftRsProtocol {
    pub(crate) fn send(&mut self, message: eraftpb::Message, after: WriteId) {
        let eraftpb::Message { msg_type, to, term, index, log_term, commit, commit_term, reject, reject_hint, .. } =
            message;
        let Some((kind, _)) = KINDS.into_iter().find(|(_, known)| *known == msg_type) else {
            unreachable!("no input makes raft-rs send {msg_type:?}")
        };
        let lane = if matches!(kind, Kind::Append | Kind::AppendResponse) { Lane::Replication } else { Lane::Control };
        let entries = message.entries.iter().map(|entry| from_library(entry, self.config.node)).collect();
        let context = Data(message.context);
        let message =
            Message { kind, term, index, log_term, entries, commit, commit_term, reject, reject_hint, context };
        self.output.messages.push(Outgoing { to: NodeId(to), lane, after, message });
    }

    pub(crate) fn on_message(&mut self, from: NodeId, message: Message) {
        if self.is_stale(&message) {
            return;
        }
        let Message { kind, term, index, mut log_term, entries, commit, commit_term, reject, reject_hint, context } =
            message;
        if matches!(kind, Kind::AppendResponse | Kind::HeartbeatResponse) && term == self.node.raft.term {
            self.responded_at.insert(from, self.now);
        }
        // A restored log begins after an entry of term zero, which is also the library's term for a missing entry.
        if kind == Kind::Append && index > self.node.raft.raft_log.last_index() {
            log_term = log_term.max(1);
        }
        let queued = self.node.raft.msgs.len();
        // The only error is a response from a node that is no longer a member.
        let _ = self.node.step(eraftpb::Message {
            msg_type: KINDS[kind as usize].1,
            from: from.0,
            to: self.config.node.0,
            term,
            index,
            log_term,
            entries: entries.iter().map(|entry| to_library(entry)).collect(),
            commit,
            commit_term,
            reject,
            reject_hint,
            context: context.0,
            ..eraftpb::Message::default()
        });
        let raft = &mut self.node.raft;
        for response in &mut raft.msgs[queued..] {
            if response.msg_type == MessageType::MsgAppendResponse && !response.reject {
                response.log_term = raft.r.raft_log.term(response.index).unwrap_or_default();
            }
        }
    }

    /// Returns whether this message must be hidden from the library.
    fn is_stale(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        match message.kind {
            // A follower acknowledges its commit index without comparing entries. A snapshot arrives without a term
            // here, so the follower may have a snapshot from a later leader, whose entries differ from this leader's.
            Kind::AppendResponse if !message.reject && message.term == self.node.raft.term => {
                message.index > log.committed && !log.match_term(message.index, message.log_term)
            }
            // The heartbeat was meant for an earlier disk of this node.
            Kind::Heartbeat => message.commit > log.last_index(),
            Kind::TimeoutNow => !self.may_campaign(),
            _ => false,
        }
    }
}

/// Converts an entry for the library: `data` holds the command, and `context` holds the rest of the entry.
pub(crate) fn to_library(entry: &Entry) -> eraftpb::Entry {
    let mut rest = entry.clone();
    let (entry_type, data) = match &mut rest.payload {
        Payload::Command { data, .. } | Payload::Hedged { data, .. } => (EntryType::EntryNormal, std::mem::take(data)),
        Payload::Membership { .. } => (EntryType::EntryConfChangeV2, Data::default()),
        _ => (EntryType::EntryNormal, Data::default()),
    };
    let mut context = Vec::new();
    let Ok(_) = codec::encode_payload(&rest, &mut context) else { unreachable!("every entry can be encoded") };
    let (index, term) = (entry.index.0, entry.ballot.round);
    eraftpb::Entry { entry_type, index, term, data: data.0, context: context.into(), ..eraftpb::Entry::default() }
}

/// Converts an entry from the library. An entry without a context is the no-op that the library of node `me` appends
/// when it is elected.
pub(crate) fn from_library(entry: &eraftpb::Entry, me: NodeId) -> SharedEntry {
    if entry.context.is_empty() {
        let (index, ballot) = (LogIndex(entry.index), Ballot::new(entry.term, me));
        return SharedEntry::new(Entry { index, ballot, log_time: LogTime::default(), payload: Payload::Noop });
    }
    let Ok(mut whole) = codec::decode_payload::<Entry>(&entry.context) else {
        unreachable!("this process has encoded entry {}", entry.index)
    };
    if let Payload::Command { data, .. } | Payload::Hedged { data, .. } = &mut whole.payload {
        *data = Data(entry.data.clone());
    }
    SharedEntry::new(whole)
}
