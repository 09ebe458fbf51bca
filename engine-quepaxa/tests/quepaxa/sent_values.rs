//! A large value crosses each link once, and is sent again only to a node that lacks it.

use std::cell::Cell;
use std::rc::Rc;

use consensus_api::LogIndex;
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, Recorded, SlotRequest, SlotResponse};
use engine_quepaxa::proposal::{Proposal, Step};

use crate::common::*;

/// Returns a cluster in which every value is large.
fn cluster() -> Cluster {
    Cluster::tuned(|config| config.limits.message_bytes_max = 1024)
}

/// Returns whether a message carries the first command of the node `origin`.
fn carries(message: &Message, origin: u64) -> bool {
    let id = Some(request(origin, 1));
    match &message.body {
        Body::RecordRun(entries) => entries.iter().any(|entry| entry.payload.request_id() == id),
        Body::Record(requests) => requests.iter().flat_map(|it| &it.value).any(|it| it.payload.request_id() == id),
        Body::Recorded(it) => it.slots.iter().flat_map(|it| it.values.iter()).any(|it| it.payload.request_id() == id),
        _ => false,
    }
}

/// Counts the messages that carry the first command of `origin` to the node `to`, and loses the first `lost` of them.
fn count_copies(cluster: &mut Cluster, origin: u64, to: u64, lost: usize) -> Rc<Cell<usize>> {
    let copies = Rc::new(Cell::new(0));
    let counter = copies.clone();
    cluster.loses = Box::new(move |receiver, message| {
        receiver == to && carries(message, origin) && counter.replace(counter.get() + 1) < lost
    });
    copies
}

#[test]
fn the_three_steps_of_the_slow_path_send_a_large_value_once() {
    let mut cluster = cluster();
    let copies = count_copies(&mut cluster, 2, 3, 0);
    cluster.off.insert(1);
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    assert_eq!((cluster.slots_of(request(2, 1)), copies.get()), (vec![2], 1));
}

#[test]
fn a_large_value_that_a_recorder_has_refused_on_the_fast_path_is_not_sent_again() {
    let mut cluster = cluster();
    cluster.off.insert(3);
    cluster.node(2).receive(3, record(2, 4, proposal(1, 3)));
    let (to_follower, to_leader) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let counters = [to_leader.clone(), to_follower.clone()];
    cluster.loses = Box::new(move |to, message| {
        let counter = counters.get(to as usize - 1).filter(|_| carries(message, 1));
        counter.inspect(|counter| counter.set(counter.get() + 1));
        false
    });
    cluster.node(1).propose(1);
    cluster.node(2).propose(1);
    cluster.node(2).tick(DELAY_MS);
    cluster.settle();
    assert_eq!((cluster.slots_of(request(1, 1)), to_follower.get(), to_leader.get()), (vec![2], 1, 0));
}

#[test]
fn a_repeated_request_has_the_value_that_was_lost() {
    let mut cluster = cluster();
    let copies = count_copies(&mut cluster, 2, 3, 1);
    cluster.off.insert(1);
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS + 60);
    assert_eq!((cluster.slots_of(request(2, 1)), copies.get()), (vec![2], 2));
}

#[test]
fn a_recorder_ignores_a_request_whose_value_it_lacks() {
    let mut node = cluster().into_node(2);
    let (slot, rank) = (LogIndex(2), proposal(1, 3).rank);
    let request = SlotRequest { slot, step: Step(5), rank, value: None, is_repeated: false };
    node.receive(3, message(Body::Record(vec![request])));
    node.sync();
    assert!(responses(&node).is_empty() && node.disk.slot_states.is_empty());
}

#[test]
fn a_recorder_sends_a_large_value_again_only_for_a_repeated_request() {
    let mut node = cluster().into_node(2);
    node.receive(1, record_run(2, value(1)));
    let Proposal { rank, value } = proposal(1, 3);
    for is_repeated in [false, false, true] {
        let request = SlotRequest { slot: LogIndex(2), step: Step(4), rank, value: Some(value.clone()), is_repeated };
        node.receive(3, message(Body::Record(vec![request])));
        node.sync();
    }
    let counts: Vec<usize> = responses(&node).iter().map(|response| response.values.iter().count()).collect();
    assert_eq!(counts, [1, 0, 1]);
}

#[test]
fn a_proposer_repeats_its_request_at_once_if_it_lacks_the_value_of_a_response() {
    let mut cluster = cluster();
    cluster.node(2).propose(1);
    cluster.node(2).tick(DELAY_MS);
    let mut node = cluster.into_node(2);
    node.sync();
    assert!(!last_request(&node, 2).unwrap().is_repeated);
    let (slot, step, first) = (LogIndex(2), Step(4), Proposal::of_leader(value(1)).rank);
    let slots = vec![SlotResponse { slot, asked: step, step, first, previous: None, values: Default::default() }];
    node.receive(1, message(Body::Recorded(Recorded { epoch: EPOCH, proposer_boot: 1, store: None, slots })));
    let repeated = last_request(&node, 2).unwrap();
    assert_eq!((repeated.step, repeated.is_repeated), (step, true));
}
