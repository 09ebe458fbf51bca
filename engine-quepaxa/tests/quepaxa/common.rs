//! QuePaxa's messages in short form. They belong to the epoch that node 1 leads in a new [`Cluster`].

use std::sync::Arc;

use consensus_api::{Ballot, Data, Entries, Entry, Epoch, LogIndex, LogTime, NodeId, Payload, Serial};
use engine_core::EngineMessage;
use engine_quepaxa::message::{Body, Learned, Page, Progress, RunRecorded, SlotRequest, SlotResponse};
use engine_quepaxa::proposal::{Priority, Proposal, Rank, Step, Value, ValueId};
use engine_quepaxa::{Message, QuePaxaProtocol};
pub(crate) use testkit::node::{ballot, request};

pub(crate) use crate::cluster::{Cluster, DELAY_MS};

pub(crate) type Node = testkit::node::Node<QuePaxaProtocol>;

/// The epoch from slot 2 on.
pub(crate) const EPOCH: Ballot = Ballot { round: 2, node: NodeId(1) };

/// Returns node 2 of a new cluster.
pub(crate) fn follower() -> Node {
    Cluster::of_three().into_node(2)
}

/// Returns the first command of a node.
pub(crate) fn value(node: u64) -> Value {
    let payload = Payload::Hedged { id: request(node, 1), data: Data::from("value"), serial: Serial::default() };
    Value { log_time: LogTime::default(), payload }
}

/// Returns the value that makes the first process of a node the leader of the next epoch.
pub(crate) fn claim(node: u64) -> Value {
    Value { log_time: LogTime::default(), payload: Payload::Leader(Epoch { ballot: ballot(3, node), boot: 1 }) }
}

/// Returns the first command of a node, with this priority.
pub(crate) fn proposal(priority: u64, node: u64) -> Proposal {
    let id = ValueId::Proposer { node: NodeId(node), boot: 1 };
    Proposal { rank: Rank { priority: Priority(priority), id }, value: value(node) }
}

/// Returns a message from the first process of a node that knows slot 1 to be decided.
pub(crate) fn message(body: Body) -> Message {
    Message { boot: 1, progress: Progress { decided_through: LogIndex(1), epoch: EPOCH, leader_run: None }, body }
}

fn entries(slot: u64, ballot: Ballot, Value { log_time, payload }: Value) -> Entries {
    vec![Arc::new(Entry { index: LogIndex(slot), ballot, log_time, payload })].into()
}

/// Returns the leader's request on the fast path.
pub(crate) fn record_run(slot: u64, value: Value) -> Message {
    message(Body::RecordRun(entries(slot, EPOCH, value)))
}

pub(crate) fn record(slot: u64, step: u64, Proposal { rank, value }: Proposal) -> Message {
    let (slot, step, value) = (LogIndex(slot), Step(step), Some(value));
    message(Body::Record(vec![SlotRequest { slot, step, rank, value, is_repeated: false }]))
}

/// Returns a page that says that the slot has decided a value that is not the leader's.
pub(crate) fn learned(slot: u64, value: Value) -> Message {
    message(Body::Learned(Learned { page: Page::Entries(entries(slot, ballot(2, 0), value)), completes: None }))
}

/// Returns the bodies of the messages that may be sent, and leaves the messages in the outbox.
fn bodies(node: &Node) -> impl Iterator<Item = &Body> {
    node.outbox.iter().filter_map(|outgoing| match &outgoing.message {
        EngineMessage::Protocol(message) => Some(&message.body),
        _ => None,
    })
}

/// Returns the last request on the slow path for this slot in the outbox.
pub(crate) fn last_request(node: &Node, slot: u64) -> Option<SlotRequest> {
    let requests =
        bodies(node).flat_map(|body| if let Body::Record(requests) = body { requests.clone() } else { vec![] });
    requests.filter(|request| request.slot.0 == slot).last()
}

/// Returns the responses on the slow path in the outbox.
pub(crate) fn responses(node: &Node) -> Vec<SlotResponse> {
    bodies(node)
        .flat_map(|body| if let Body::Recorded(recorded) = body { recorded.slots.clone() } else { vec![] })
        .collect()
}

/// Returns the responses on the fast path in the outbox.
pub(crate) fn run_responses(node: &Node) -> Vec<RunRecorded> {
    bodies(node)
        .filter_map(|body| if let Body::RunRecorded(response) = body { Some(response.clone()) } else { None })
        .collect()
}
