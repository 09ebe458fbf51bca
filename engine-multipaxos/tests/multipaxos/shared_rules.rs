//! Multi-Paxos follows the rules that protocols with elected leaders share.

use std::time::Duration;

use consensus_api::{Ballot, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;
use engine_multipaxos::MultiPaxosProtocol;
use engine_multipaxos::message::{HeartbeatReply, Message, Nack, PreVote, PreVoteReply, Prepare};
use testkit::protocol_rules::{ProtocolMessages, first_entry};

use crate::common::*;

struct MultiPaxosMessages;

testkit::protocol_rules!(MultiPaxosMessages);
testkit::lease_rules!(MultiPaxosMessages);

impl ProtocolMessages for MultiPaxosMessages {
    type Protocol = MultiPaxosProtocol;

    fn heartbeat(ballot: Ballot, round: u64) -> Message {
        heartbeat(ballot, 0, round)
    }

    fn heartbeat_reply(ballot: Ballot, round: u64, lease_grant: Duration) -> Message {
        Message::HeartbeatReply(HeartbeatReply { ballot, round, chosen_through: LogIndex::ZERO, lease_grant })
    }

    fn read_round(message: &Message) -> Option<u64> {
        if let Message::Heartbeat(heartbeat) = message { Some(heartbeat.round) } else { None }
    }

    fn replicate_first(ballot: Ballot) -> Message {
        accept(ballot, vec![first_entry(ballot)], 0)
    }

    fn entry_count(message: &Message) -> Option<usize> {
        if let Message::Accept(accept) = message { Some(accept.entries.len()) } else { None }
    }

    fn acknowledgement(ballot: Ballot, through: u64) -> Message {
        let slots = if through == 0 { vec![] } else { vec![(1, through)] };
        accepted(ballot, &slots, 0)
    }

    fn pre_vote(ballot: Ballot) -> Message {
        Message::PreVote(PreVote { ballot, from: LogIndex(1), held: Default::default() })
    }

    fn pre_vote_rejection(ballot: Ballot, promised: Ballot) -> Message {
        Message::PreVoteReply(PreVoteReply { ballot, promised, granted: false })
    }

    fn vote_request(ballot: Ballot, disk: &Disk, forced: bool, transferred_from: Option<Ballot>) -> Message {
        let held =
            disk.entries.values().next_back().map_or(disk.base, |it| LogId { index: it.index, ballot: it.ballot });
        Message::Prepare(Prepare { ballot, from: disk.commit.next(), held, forced, transferred_from })
    }

    fn vote(ballot: Ballot, disk: &Disk) -> Message {
        without_values(promise(ballot, 1, disk.entries.values().cloned().collect(), None, disk.commit.0))
    }

    fn new_leader_acknowledgement(ballot: Ballot) -> Option<Message> {
        Some(Message::NewLeaderAck(ballot))
    }

    fn nack(ballot: Ballot, promised: Ballot) -> Message {
        Message::Nack(Nack { ballot, promised })
    }

    fn timeout_now(ballot: Ballot) -> Message {
        Message::TimeoutNow(TimeoutNow { ballot })
    }
}
