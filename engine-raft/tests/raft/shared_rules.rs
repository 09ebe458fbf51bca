//! Raft follows the rules that protocols with elected leaders share.

use std::time::Duration;

use consensus_api::{Ballot, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;
use engine_raft::RaftProtocol;
use engine_raft::message::{
    Append, Heartbeat, HeartbeatReply, Message, Nack, PreVote, PreVoteReply, RequestVote, Vote,
};
use testkit::protocol_rules::{ProtocolMessages, first_entry};

use crate::common::*;

struct RaftMessages;

testkit::protocol_rules!(RaftMessages);
testkit::lease_rules!(RaftMessages);

impl ProtocolMessages for RaftMessages {
    type Protocol = RaftProtocol;

    fn heartbeat(ballot: Ballot, round: u64) -> Message {
        Message::Heartbeat(Heartbeat { ballot, commit: LogIndex::ZERO, match_index: LogIndex::ZERO, round })
    }

    fn heartbeat_reply(ballot: Ballot, round: u64, lease_grant: Duration) -> Message {
        Message::HeartbeatReply(HeartbeatReply { ballot, round, lease_grant })
    }

    fn read_round(message: &Message) -> Option<u64> {
        if let Message::Heartbeat(heartbeat) = message { Some(heartbeat.round) } else { None }
    }

    fn replicate_first(ballot: Ballot) -> Message {
        let (entries, commit) = (vec![first_entry(ballot)].into(), LogIndex::ZERO);
        Message::Append(Append { ballot, prev: log_start(), entries, commit })
    }

    fn entry_count(message: &Message) -> Option<usize> {
        if let Message::Append(append) = message { Some(append.entries.len()) } else { None }
    }

    fn acknowledgement(ballot: Ballot, through: u64) -> Message {
        matched(ballot.round, ballot.node.0, through)
    }

    fn pre_vote(ballot: Ballot) -> Message {
        Message::PreVote(PreVote { ballot, last: log_id(1, 1, 1) })
    }

    fn pre_vote_rejection(ballot: Ballot, promised: Ballot) -> Message {
        Message::PreVoteReply(PreVoteReply { ballot, promised, granted: false })
    }

    fn vote_request(ballot: Ballot, disk: &Disk, forced: bool, transferred_from: Option<Ballot>) -> Message {
        let last =
            disk.entries.values().last().map_or(log_start(), |last| LogId { index: last.index, ballot: last.ballot });
        Message::RequestVote(RequestVote { ballot, last, forced, transferred_from })
    }

    fn vote(ballot: Ballot, _: &Disk) -> Message {
        Message::Vote(Vote { ballot, granted: true })
    }

    fn nack(ballot: Ballot, promised: Ballot) -> Message {
        Message::Nack(Nack { ballot, promised })
    }

    fn timeout_now(ballot: Ballot) -> Message {
        Message::TimeoutNow(TimeoutNow { ballot })
    }
}
