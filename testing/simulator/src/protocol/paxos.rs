//! Multi-Paxos' messages.

use consensus_api::LogIndex;
use engine_multipaxos::message::Wanted;
use engine_multipaxos::{Message, MultiPaxosProtocol};

use super::{
    CarriedEntries, ClaimedBallot, DescribedProtocol, DurableClaims, EntryClaim, Family, PromisedSlots,
    UnmodelledMessages, granted, list,
};
use crate::protocol::describe;

impl DescribedProtocol for MultiPaxosProtocol {
    const FAMILY: Family = Family::Paxos;
    const UNMODELLED: UnmodelledMessages = UnmodelledMessages {
        by_default: &["Heartbeat", "Nack", "Propose", "NewLeader"],
        ..UnmodelledMessages::BUILT_IN
    };

    fn claims(message: &Message) -> DurableClaims {
        match message {
            Message::Prepare(it) => DurableClaims::ballot(it.ballot),
            Message::Promise(it) => {
                let entries = it.accepted.iter().flat_map(|range| {
                    let (open, ballot) = (range.first.max(it.chosen_through.next()), range.ballot);
                    (open.0..=range.last.0)
                        .map(move |slot| EntryClaim { index: LogIndex(slot), ballot: ClaimedBallot::AtLeast(ballot) })
                });
                // The candidate learns chosen slots before it leads.
                let first = it.from.max(it.chosen_through.next());
                let promised_slots = Some(PromisedSlots { first, end: it.next, below: it.ballot });
                DurableClaims { entries: entries.collect(), promised_slots, ..DurableClaims::ballot(it.ballot) }
            }
            Message::Accept(it) => DurableClaims::ballot(it.ballot),
            Message::Accepted(it) => {
                let slots = it.slots.iter().flat_map(|(first, last)| first.0..=last.0);
                let entries =
                    slots.map(|slot| EntryClaim { index: LogIndex(slot), ballot: ClaimedBallot::AtLeast(it.ballot) });
                DurableClaims { entries: entries.collect(), ..DurableClaims::ballot(it.ballot) }
            }
            Message::AcceptQuery(it) => DurableClaims::ballot(it.ballot),
            Message::AcceptReport(it) => DurableClaims::ballot(it.ballot),
            Message::Heartbeat(it) => DurableClaims::ballot(it.ballot),
            Message::HeartbeatReply(it) => DurableClaims::ballot(it.ballot),
            Message::NewLeader(it) => DurableClaims::ballot(it.ballot),
            Message::NewLeaderAck(ballot) => DurableClaims::ballot(*ballot),
            Message::Nack(it) => DurableClaims::ballot(it.promised),
            // Pre-checks promise nothing, and chosen values need not be on the sender's disk.
            Message::PreVote(_)
            | Message::PreVoteReply(_)
            | Message::LearnRequest(_)
            | Message::Learned(_)
            | Message::LearnQuery(_)
            | Message::LearnReport(_)
            | Message::ReadQuery(_)
            | Message::ReadReport(_)
            | Message::TimeoutNow(_) => DurableClaims::nothing(),
        }
    }

    fn is_vote(message: &Message) -> bool {
        matches!(message, Message::Promise(_))
    }

    fn carried_entries(message: &Message) -> Option<CarriedEntries<'_>> {
        let of = |ballot, entries| Some(CarriedEntries { ballot, prev: None, entries });
        match message {
            Message::Accept(it) => of(Some(it.ballot), &it.entries),
            Message::Promise(it) => of(None, &it.values),
            Message::Learned(it) => of(None, &it.entries),
            _ => None,
        }
    }

    fn describe(message: &Message) -> String {
        match message {
            Message::PreVote(it) => format!("PreVote {}", it.ballot),
            Message::PreVoteReply(it) => {
                format!("PreVoteReply {} {} (at {})", it.ballot, granted(it.granted), it.promised)
            }
            Message::Prepare(it) => {
                let forced = if it.forced { " forced" } else { "" };
                let released =
                    it.transferred_from.map_or_else(String::new, |ballot| format!(" transferred from {ballot}"));
                format!("Prepare {} from={}{forced}{released}", it.ballot, it.from)
            }
            Message::Promise(it) => {
                let next = it.next.map_or_else(|| "last page".to_owned(), |next| format!("next={next}"));
                let accepted = list(&it.accepted, |it| format!("{}@{}", slots(&[(it.first, it.last)]), it.ballot));
                let (ballot, from, values) = (it.ballot, it.from, describe::entries(&it.values));
                format!(
                    "Promise {ballot} from={from} [{accepted}] values=[{values}] chosen={} {next}",
                    it.chosen_through
                )
            }
            Message::Accept(it) => {
                let entries = describe::entries(&it.entries);
                format!("Accept {} [{entries}] chosen={}", it.ballot, it.chosen_through)
            }
            Message::Accepted(it) => {
                format!("Accepted {} [{}] chosen={}", it.ballot, slots(&it.slots), it.chosen_through)
            }
            Message::AcceptQuery(it) => format!("AcceptQuery {} through={}", it.ballot, it.through),
            Message::AcceptReport(it) => format!("AcceptReport {} missing=[{}]", it.ballot, slots(&it.missing)),
            Message::Heartbeat(it) => {
                format!("Heartbeat {} chosen={} round={}", it.ballot, it.chosen_through, it.round)
            }
            Message::HeartbeatReply(it) => {
                format!("HeartbeatReply {} chosen={} round={}", it.ballot, it.chosen_through, it.round)
            }
            Message::Nack(it) => format!("Nack {} (at {})", it.ballot, it.promised),
            Message::LearnRequest(it) => {
                let accepted = if it.wanted == Wanted::Accepted { " accepted" } else { "" };
                format!("LearnRequest {}…{}{accepted}", it.from, it.through)
            }
            Message::LearnQuery(it) => format!("LearnQuery round={}", it.round),
            Message::LearnReport(it) => {
                format!("LearnReport round={}{}", it.round, if it.follows_pages { " follows the pages" } else { "" })
            }
            Message::Learned(it) => format!("Learned [{}]", describe::entries(&it.entries)),
            Message::ReadQuery(it) => format!("ReadQuery round={}", it.round),
            Message::ReadReport(it) => {
                format!("ReadReport round={} accepted={} chosen={}", it.round, it.accepted_through, it.chosen_through)
            }
            Message::NewLeader(it) => format!("NewLeader {} first={}", it.ballot, it.first),
            Message::NewLeaderAck(ballot) => format!("NewLeaderAck {ballot}"),
            Message::TimeoutNow(it) => format!("TimeoutNow {}", it.ballot),
        }
    }
}

pub(super) fn slots(ranges: &[(LogIndex, LogIndex)]) -> String {
    list(ranges, |(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}…{last}"),
    })
}
