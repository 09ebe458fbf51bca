//! QuePaxa's messages.

use consensus_api::{Ballot, LogIndex, NodeId};
use engine_quepaxa::message::{Body, Learned, NodeState, Page, SlotRequest, SlotResponse};
use engine_quepaxa::proposal::{Priority, Step, Value, ValueId};
use engine_quepaxa::slot_runs::{SlotRun, SlotRuns};
use engine_quepaxa::{Message, QuePaxaProtocol};

use super::paxos::slots;
use super::{
    CarriedEntries, ClaimedBallot, DescribedProtocol, DurableClaims, EntryClaim, Families, Family, UnmodelledMessages,
    largest_entry_bytes, list,
};
use crate::protocol::describe;

const ITEMS_LISTED_MAX: usize = 5;

impl DescribedProtocol for QuePaxaProtocol {
    const FAMILY: Family = Family::QuePaxa;
    const FAMILIES: Families = Families::leaderless(Family::QuePaxa);
    // Each LearnRequest has a new number, and a node that drives its slots learns them without a request.
    const UNMODELLED: UnmodelledMessages =
        UnmodelledMessages { by_default: &["Heartbeat", "Propose", "LearnRequest"], ..UnmodelledMessages::BUILT_IN };

    fn claims(message: &Message) -> DurableClaims {
        // A later request may have replaced the entry by another value of the same round.
        let claim = |index: LogIndex, epoch: Ballot| EntryClaim {
            index,
            ballot: ClaimedBallot::AtLeast(Ballot::new(epoch.round, NodeId::NONE)),
        };
        match &message.body {
            Body::RunRecorded(it) => {
                let recorded = it.recorded.iter().flat_map(|(first, last)| first.0..=last.0);
                let entries = recorded.map(|slot| claim(LogIndex(slot), it.epoch)).collect();
                DurableClaims { entries, ..DurableClaims::nothing() }
            }
            Body::Recorded(it) => {
                let is_slow = |it: &SlotResponse| it.step != Step::FIRST || it.first.priority != Priority::LEADER;
                let entries = it.slots.iter().map(|(slot, _)| claim(slot, it.epoch)).collect();
                let slot_states = it.slots.iter().filter(|(_, it)| is_slow(it)).map(|(slot, _)| slot).collect();
                DurableClaims { entries, slot_states, ..DurableClaims::nothing() }
            }
            // Proposers keep nothing on disk, and decided values are on a majority of disks.
            _ => DurableClaims::nothing(),
        }
    }

    fn is_vote(message: &Message) -> bool {
        matches!(message.body, Body::Claim(_))
    }

    fn carried_entries(message: &Message) -> Option<CarriedEntries<'_>> {
        match &message.body {
            Body::RecordRun(entries) if message.omitted.is_empty() => {
                Some(CarriedEntries { ballot: Some(message.progress.epoch), prev: None, entries })
            }
            Body::Learned(Learned { page: Page::Entries(entries), .. }) => {
                Some(CarriedEntries { ballot: None, prev: None, entries })
            }
            _ => None,
        }
    }

    fn largest_value_bytes(message: &Message) -> usize {
        let bytes = |value: &Value| value.payload.size_bytes();
        let largest = match &message.body {
            Body::Forward(values) => values.iter().map(bytes).max(),
            Body::Record(requests) => requests.runs().iter().filter_map(|run| run.item.value.as_ref()).map(bytes).max(),
            Body::Recorded(it) => it.slots.runs().iter().filter_map(|run| run.item.value.as_ref()).map(bytes).max(),
            _ => None,
        };
        largest.unwrap_or_else(|| largest_entry_bytes(Self::carried_entries(message)))
    }

    fn describe(message: &Message) -> String {
        let (epoch, decided) = (message.progress.epoch, message.progress.decided_through);
        match &message.body {
            Body::RecordRun(entries) => format!("RecordRun {epoch} [{}] decided={decided}", describe::entries(entries)),
            Body::RunRecorded(it) if it.refused.is_empty() => {
                format!("RunRecorded {} [{}]", it.epoch, slots(&it.recorded))
            }
            Body::RunRecorded(it) => {
                format!("RunRecorded {} [{}] refused=[{}]", it.epoch, slots(&it.recorded), slots(&it.refused))
            }
            Body::Record(requests) => format!("Record {epoch} [{}]", runs(requests, request)),
            Body::Recorded(it) => format!("Recorded {} [{}]", it.epoch, runs(&it.slots, response)),
            Body::Missing(epoch, steps) => {
                format!("Missing {epoch} [{}]", runs(steps, |step| format!("step={}", step.0)))
            }
            Body::Decided(epoch, decisions) => format!("Decided {epoch} [{}]", runs(decisions, decision)),
            Body::Query(nonce) => format!("Query #{}", nonce.number),
            Body::Report(nonce) => format!("Report #{}", nonce.number),
            Body::Forward(values) => {
                format!("Forward [{}]", short_list(values, |it| describe::payload(&it.payload)))
            }
            Body::ForwardQuery(ids) => format!("ForwardQuery [{}]", short_list(ids, ToString::to_string)),
            Body::ForwardReport(ids) => format!("ForwardReport missing=[{}]", short_list(ids, ToString::to_string)),
            Body::TimeoutNow => format!("TimeoutNow {epoch}"),
            Body::Claim(_) => format!("Claim {epoch}"),
            Body::Heartbeat(state, _) => format!("Heartbeat {epoch} decided={decided}{}", leadership(state)),
            Body::HeartbeatReply(state, _) => format!("HeartbeatReply {epoch} decided={decided}{}", leadership(state)),
            Body::LearnRequest(it) => format!("LearnRequest #{} from={}", it.nonce.number, it.from),
            Body::Learned(it) => match &it.page {
                Page::Entries(entries) => format!("Learned [{}]", describe::entries(entries)),
                Page::Held(held) => format!("Learned held=[{}] of {}", slots(&[(held.first, held.last)]), held.ballot),
                Page::Compacted => "Learned compacted".to_owned(),
            },
            Body::Lacks(ids) => format!("Lacks [{}]", short_list(ids, ToString::to_string)),
            Body::ReadQuery(nonce) => format!("ReadQuery #{}", nonce.number),
            Body::ReadReport(it) => format!("ReadReport #{} last={}", it.nonce.number, it.last_slot),
        }
    }
}

fn short_list<T>(items: &[T], describe: impl Fn(&T) -> String) -> String {
    match items {
        [first, .., last] if items.len() > ITEMS_LISTED_MAX => {
            format!("{} … {} ({} in all)", describe(first), describe(last), items.len())
        }
        _ => list(items, describe),
    }
}

fn runs<T>(list: &SlotRuns<T>, describe: impl Fn(&T) -> String) -> String {
    short_list(list.runs(), |SlotRun { first, last, item }| format!("{} {}", slots(&[(*first, *last)]), describe(item)))
}

fn carried(value: Option<&Value>) -> String {
    value.map_or(String::new(), |value| format!(" {}", describe::payload(&value.payload)))
}

fn request(request: &SlotRequest) -> String {
    let wants = if request.wants_value { " wants the value" } else { "" };
    format!("step={} {}{}{wants}", request.step.0, request.rank, carried(request.value.as_ref()))
}

fn response(response: &SlotResponse) -> String {
    let previous = response.previous.map_or(String::new(), |rank| format!(" previous={rank}"));
    format!("step={} first={}{previous}{}", response.step.0, response.first, carried(response.value.as_ref()))
}

fn decision(id: &ValueId) -> String {
    match id {
        ValueId::Leader => "of the leader".to_owned(),
        ValueId::Proposer { node, .. } => format!("of {node}"),
    }
}

fn leadership(state: &NodeState) -> &'static str {
    if state.has_leader { "" } else { " leaderless" }
}
