//! A new cluster, and QuePaxa's messages in short form. The messages belong to the epoch that node 1 leads in that
//! cluster.

use std::sync::Arc;

use consensus_api::{
    Ballot, Data, EngineConfig, Entries, Entry, Epoch, LogIndex, LogTime, Membership, NodeId, OptionValue, Payload,
    Protocol, Role, Serial,
};
use engine_core::EngineMessage;
use engine_quepaxa::message::{Body, Learned, Page, Progress, Recorded, RunRecorded, SlotRequest, SlotResponse};
use engine_quepaxa::options::HEDGING_DELAY_US;
use engine_quepaxa::proposal::{Priority, Proposal, Rank, Step, Value, ValueId};
use engine_quepaxa::slot_runs::SlotRuns;
use engine_quepaxa::{Message, QuePaxaProtocol};
use testkit::node::voters;
pub(crate) use testkit::node::{ballot, request};

pub(crate) type Cluster<P = QuePaxaProtocol> = testkit::Cluster<P>;
pub(crate) type QuePaxaNode = testkit::node::ProtocolNode<QuePaxaProtocol>;

/// The epoch from slot 2 on.
pub(crate) const EPOCH: Ballot = Ballot { round: 2, node: NodeId(1) };

/// The hedging delay, unless a test sets another.
pub(crate) const DELAY_MS: u64 = 20;

/// Starts the founders, and waits until node 1 leads.
pub(crate) fn cluster_of<P: Protocol>(founders: &Membership, tune: impl Fn(&mut EngineConfig)) -> Cluster<P> {
    let mut cluster = Cluster::new(founders.members.keys().map(|id| id.0), founders, |config| {
        config.options.set(&HEDGING_DELAY_US, OptionValue::Number(DELAY_MS * 1000));
        tune(config);
    });
    cluster.run(15);
    assert_eq!((cluster.node(1).role(), cluster.node(1).commit()), (Role::Leader, 1));
    cluster
}

/// Creates three voters. Node 1 leads, and slot 1 holds its claim.
pub(crate) fn three_voters() -> Cluster {
    three_voters_with(|_| {})
}

/// Works like [`three_voters`], with other settings.
pub(crate) fn three_voters_with(tune: impl Fn(&mut EngineConfig)) -> Cluster {
    cluster_of(&voters(&[1, 2, 3]), tune)
}

/// Lets nodes 2 and 3 decide the first command of node 2 while the leader is paused, and then resumes the leader.
pub(crate) fn decide_without_the_leader<P: Protocol>(cluster: &mut Cluster<P>) {
    cluster.paused.insert(1);
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    cluster.paused.clear();
    cluster.run(60);
}

/// Returns node 2 of a new cluster.
pub(crate) fn follower() -> QuePaxaNode {
    three_voters().into_node(2)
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
    Message {
        boot: 1,
        progress: Progress { decided_through: LogIndex(1), epoch: EPOCH, leader_run: None },
        body,
        omitted: Vec::new(),
    }
}

fn entries(slot: u64, ballot: Ballot, Value { log_time, payload }: Value) -> Entries {
    vec![Arc::new(Entry { index: LogIndex(slot), ballot, log_time, payload })].into()
}

/// Returns the leader's request on the fast path.
pub(crate) fn record_run(slot: u64, value: Value) -> Message {
    message(Body::RecordRun(entries(slot, EPOCH, value)))
}

/// Returns a request on the slow path that carries its value.
pub(crate) fn record(slot: u64, step: u64, Proposal { rank, value }: Proposal) -> Message {
    record_of(slot, SlotRequest { value: Some(value), ..named(step, rank) })
}

/// Returns a request that only names its value.
pub(crate) fn named(step: u64, rank: Rank) -> SlotRequest {
    SlotRequest { step: Step(step), rank, value: None, wants_value: false, is_repeated: false }
}

pub(crate) fn record_of(slot: u64, request: SlotRequest) -> Message {
    message(Body::Record(SlotRuns::from_iter([(LogIndex(slot), request)])))
}

/// Returns the response to a process for slot 2, from a recorder whose first proposal in this step is `first`.
pub(crate) fn recorded(step: Step, first: Rank, proposer_boot: u64) -> Message {
    let response = SlotResponse { asked: step, step, first, previous: None, value: None };
    let slots = SlotRuns::from_iter([(LogIndex(2), response)]);
    message(Body::Recorded(Recorded { epoch: EPOCH, proposer_boot, store: None, slots }))
}

/// Returns a page that says that the slot has decided a value that is not the leader's.
pub(crate) fn learned(slot: u64, value: Value) -> Message {
    message(Body::Learned(Learned { page: Page::Entries(entries(slot, ballot(2, 0), value)), completes: None }))
}

/// Returns the bodies of the messages that may be sent, and leaves the messages in the outbox.
pub(crate) fn bodies(node: &QuePaxaNode) -> impl Iterator<Item = &Body> {
    node.outbox.iter().filter_map(|outgoing| match &outgoing.message {
        EngineMessage::Protocol(message) => Some(&message.body),
        _ => None,
    })
}

/// Returns the last request on the slow path for this slot in the outbox.
pub(crate) fn last_request(node: &QuePaxaNode, slot: u64) -> Option<SlotRequest> {
    let lists = bodies(node).filter_map(|body| if let Body::Record(requests) = body { Some(requests) } else { None });
    lists.flat_map(SlotRuns::iter).filter(|(at, _)| at.0 == slot).map(|(_, request)| request.clone()).last()
}

/// Returns the responses on the slow path in the outbox.
pub(crate) fn responses(node: &QuePaxaNode) -> Vec<SlotResponse> {
    let lists = bodies(node).filter_map(|body| if let Body::Recorded(it) = body { Some(&it.slots) } else { None });
    lists.flat_map(SlotRuns::iter).map(|(_, response)| response.clone()).collect()
}

/// Returns the responses on the fast path in the outbox.
pub(crate) fn run_responses(node: &QuePaxaNode) -> Vec<RunRecorded> {
    bodies(node)
        .filter_map(|body| if let Body::RunRecorded(response) = body { Some(response.clone()) } else { None })
        .collect()
}
