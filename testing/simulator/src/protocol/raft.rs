//! Raft's messages.

use consensus_api::{Ballot, LogIndex, NodeId};
use engine_raft::message::{AppendOutcome, Conflict};
use engine_raft::{Message, RaftProtocol};

use super::paxos::slots;
use super::{
    CarriedEntries, ClaimedBallot, DescribedProtocol, DurableClaims, EntryClaim, Family, UnmodelledMessages, granted,
    position,
};
use crate::protocol::describe;

impl DescribedProtocol for RaftProtocol {
    const FAMILY: Family = Family::Raft;
    const UNMODELLED: UnmodelledMessages = UnmodelledMessages::BUILT_IN;

    fn claims(message: &Message) -> DurableClaims {
        let term = |ballot: Ballot| DurableClaims::ballot(Ballot::new(ballot.round, NodeId::NONE));
        match message {
            Message::RequestVote(it) => DurableClaims::ballot(it.ballot),
            Message::Vote(it) if it.granted => DurableClaims::ballot(it.ballot),
            Message::Vote(it) => term(it.ballot),
            Message::Append(it) => DurableClaims::ballot(it.ballot),
            Message::Heartbeat(it) => DurableClaims::ballot(it.ballot),
            Message::AppendReply(it) => match it.outcome {
                // The log up to here equals the leader's log, including entries of earlier terms.
                AppendOutcome::Matched { through } if through > LogIndex::ZERO => {
                    let entries = vec![EntryClaim { index: through, ballot: ClaimedBallot::LeaderOf(it.ballot) }];
                    DurableClaims { entries, ..term(it.ballot) }
                }
                _ => term(it.ballot),
            },
            Message::HeartbeatReply(it) => term(it.ballot),
            Message::Nack(it) => term(it.promised),
            // Pre-votes promise nothing.
            Message::PreVote(_) | Message::PreVoteReply(_) => DurableClaims::nothing(),
            // Reports promise nothing, and committed entries need not be on the sender's disk.
            Message::ReadQuery(_) | Message::ReadReport(_) | Message::Fetch(_) | Message::Fetched(_) => {
                DurableClaims::nothing()
            }
            Message::TimeoutNow(it) => DurableClaims::ballot(it.ballot),
        }
    }

    fn is_vote(message: &Message) -> bool {
        matches!(message, Message::Vote(it) if it.granted)
    }

    fn carried_entries(message: &Message) -> Option<CarriedEntries<'_>> {
        match message {
            Message::Append(it) => {
                Some(CarriedEntries { ballot: Some(it.ballot), prev: Some(it.prev), entries: &it.entries })
            }
            Message::Fetched(it) => Some(CarriedEntries { ballot: None, prev: None, entries: &it.entries }),
            _ => None,
        }
    }

    fn describe(message: &Message) -> String {
        match message {
            Message::PreVote(it) => format!("PreVote {} last={}", it.ballot, position(it.last)),
            Message::PreVoteReply(it) => {
                format!("PreVoteReply {} {} (at {})", it.ballot, granted(it.granted), it.promised)
            }
            Message::RequestVote(it) => {
                let forced = if it.forced { " forced" } else { "" };
                let released =
                    it.transferred_from.map_or(String::new(), |ballot| format!(" transferred from {ballot}"));
                format!("RequestVote {} last={}{forced}{released}", it.ballot, position(it.last))
            }
            Message::Vote(it) => format!("Vote {} {}", it.ballot, granted(it.granted)),
            Message::Append(it) => {
                let entries = describe::entries(&it.entries);
                format!("Append {} prev={} [{entries}] commit={}", it.ballot, position(it.prev), it.commit)
            }
            Message::AppendReply(it) => match &it.outcome {
                AppendOutcome::Matched { through } => format!("AppendReply {} matched={through}", it.ballot),
                AppendOutcome::Conflict(conflict) => format!("AppendReply {} {}", it.ballot, describe(conflict)),
                AppendOutcome::Early(conflict) => format!("AppendReply {} {} kept", it.ballot, describe(conflict)),
                AppendOutcome::Missing { conflict, ranges } => {
                    format!("AppendReply {} {} missing=[{}]", it.ballot, describe(conflict), slots(ranges))
                }
            },
            Message::Heartbeat(it) => {
                format!("Heartbeat {} commit={} matched={} round={}", it.ballot, it.commit, it.match_index, it.round)
            }
            Message::HeartbeatReply(it) => format!("HeartbeatReply {} round={}", it.ballot, it.round),
            Message::Nack(it) => format!("Nack {} (at {})", it.ballot, it.promised),
            Message::ReadQuery(it) => format!("ReadQuery round={}", it.round),
            Message::ReadReport(it) => {
                format!("ReadReport round={} last={} commit={}", it.round, position(it.last), it.commit)
            }
            Message::Fetch(it) => {
                it.first.map_or_else(|| "Fetch probe".to_owned(), |first| format!("Fetch from={first}"))
            }
            Message::Fetched(it) => format!("Fetched term={} [{}]", it.term, describe::entries(&it.entries)),
            Message::TimeoutNow(it) => format!("TimeoutNow {}", it.ballot),
        }
    }
}

fn describe(conflict: &Conflict) -> String {
    let term = conflict.x_term.map_or_else(|| "none".to_owned(), |term| term.to_string());
    format!("conflict prev={} xterm={term} xindex={} xlen={}", conflict.prev, conflict.x_index, conflict.x_len)
}
