//! A value is named. It is sent only to a node that lacks it, and written once.

use std::cell::RefCell;
use std::rc::Rc;

use consensus_api::{Data, Input, Lane, LogIndex, Write};
use engine_core::EngineMessage;
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, SlotRequest};
use engine_quepaxa::proposal::{Proposal, Step, Value};
use engine_quepaxa::slot_runs::SlotRuns;

use crate::common::*;

/// The sizes of a command, in bytes.
const SMALL: usize = 5;
const LARGE: usize = 2000;

/// Gives a node its first command.
fn propose(cluster: &mut Cluster, id: u64, bytes: usize) {
    cluster.node(id).step(Input::Propose { id: request(id, 1), data: Data::from(vec![0; bytes]) });
}

/// Returns whether a message carries the first command of the node `origin` to a recorder or a proposer.
fn carries(message: &Message, origin: u64) -> bool {
    let id = Some(request(origin, 1));
    let is_it = |value: &Option<Value>| value.as_ref().is_some_and(|value| value.payload.request_id() == id);
    match &message.body {
        Body::RecordRun(entries) => entries.iter().any(|entry| entry.payload.request_id() == id),
        Body::Record(requests) => requests.iter().any(|(_, request)| is_it(&request.value)),
        Body::Recorded(it) => it.slots.iter().any(|(_, response)| is_it(&response.value)),
        _ => false,
    }
}

/// Lists the receivers of the messages that carry the first command of `origin`, and loses the first `lost` of them.
fn list_copies(cluster: &mut Cluster, origin: u64, lost: usize) -> Rc<RefCell<Vec<u64>>> {
    let copies = Rc::new(RefCell::new(Vec::new()));
    let (list, paused) = (copies.clone(), cluster.paused.clone());
    cluster.loses = Box::new(move |_, to, message| {
        let is_copy = carries(message, origin) && !paused.contains(&to);
        list.borrow_mut().extend(is_copy.then_some(to));
        is_copy && list.borrow().len() <= lost
    });
    copies
}

/// Returns a cluster whose leader has failed after its first command has reached these followers.
fn after_failure(bytes: usize, holders: &[u64]) -> Cluster {
    let mut cluster = three_voters();
    if !holders.is_empty() {
        propose(&mut cluster, 1, bytes);
    }
    for (to, run) in cluster.node(1).sent().into_iter().filter(|(to, _)| holders.contains(to)) {
        cluster.node(to).receive(1, run);
    }
    cluster.paused.insert(1);
    cluster.settle();
    cluster
}

/// Returns how often a write contains the data of a command.
fn copies_in(write: &Write) -> usize {
    let states = write.slot_states.values().flatten();
    write.entries.len() + states.flat_map(|state| state.windows(5)).filter(|bytes| bytes == b"value").count()
}

#[test]
fn the_three_steps_of_the_slow_path_send_a_value_once() {
    for size in [SMALL, LARGE] {
        let mut cluster = after_failure(size, &[]);
        let copies = list_copies(&mut cluster, 2, 0);
        propose(&mut cluster, 2, size);
        cluster.run(DELAY_MS);
        assert_eq!((cluster.slots_of(request(2, 1)), copies.take()), (vec![2], vec![3]));
    }
}

#[test]
fn the_three_steps_of_the_slow_path_write_a_value_once() {
    let mut node = follower();
    let mut copies = Vec::new();
    for step in 4..=6 {
        node.receive(3, record(2, step, proposal(5, 3)));
        copies.extend(node.unsynced.iter().map(copies_in));
        node.sync();
    }
    assert_eq!(copies, [1, 0, 0]);
}

#[test]
fn a_value_that_all_recorders_hold_is_not_sent() {
    let mut cluster = after_failure(SMALL, &[2, 3]);
    let copies = list_copies(&mut cluster, 1, 0);
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    assert_eq!((cluster.slots_of(request(1, 1)), cluster.node(3).commit(), copies.take()), (vec![2], 3, vec![]));
}

#[test]
fn a_recorder_or_a_proposer_that_lacks_a_value_gets_it_once_without_a_timeout() {
    for (size, holder, other) in [(SMALL, 2, 3), (SMALL, 3, 2), (LARGE, 2, 3)] {
        let mut cluster = after_failure(size, &[holder]);
        let copies = list_copies(&mut cluster, 1, 0);
        propose(&mut cluster, 2, size);
        cluster.run(DELAY_MS);
        // The test's network delivers each message twice, and a recorder responds to each request for a small value.
        let mut copies = copies.take();
        copies.dedup_by_key(|to| (size, *to) == (SMALL, 2));
        assert_eq!((cluster.slots_of(request(1, 1)), copies), (vec![2], vec![other]), "node {holder} has the value");
    }
}

#[test]
fn a_large_value_is_sent_once_although_the_proposer_and_the_recorder_of_a_node_ask_for_it() {
    let mut cluster = after_failure(LARGE, &[3]);
    let copies = list_copies(&mut cluster, 1, 0);
    [2, 3].into_iter().for_each(|id| cluster.node(id).propose(1));
    cluster.run(DELAY_MS);
    assert_eq!((cluster.slots_of(request(1, 1)), copies.take()), (vec![2], vec![2]));
}

#[test]
fn a_lost_value_is_sent_again() {
    for size in [SMALL, LARGE] {
        for (holders, origin) in [(&[][..], 2), (&[2], 1), (&[3], 1)] {
            let mut cluster = after_failure(size, holders);
            let copies = list_copies(&mut cluster, origin, 2);
            propose(&mut cluster, 2, size);
            cluster.run(DELAY_MS + 60);
            assert_eq!(cluster.slots_of(request(origin, 1)), [2], "the holders are {holders:?}");
            assert!(copies.take().len() > 2);
        }
    }
}

#[test]
fn a_value_is_sent_again_to_a_recorder_that_has_lost_it_in_a_restart() {
    let mut cluster = after_failure(LARGE, &[]);
    propose(&mut cluster, 2, LARGE);
    cluster.node(2).tick(DELAY_MS);
    let requests = cluster.node(2).sent_to(3);
    requests.into_iter().for_each(|request| cluster.node(3).receive(2, request));
    assert_eq!(cluster.node(3).last(), 2);
    cluster.node(3).restart(0);
    cluster.run(40);
    assert_eq!(cluster.slots_of(request(2, 1)), [2]);
}

#[test]
fn a_value_that_a_recorder_has_refused_on_the_fast_path_is_not_sent_again() {
    let mut cluster = three_voters();
    cluster.paused.insert(3);
    cluster.node(2).receive(3, record(2, 4, proposal(1, 3)));
    let copies = list_copies(&mut cluster, 1, 0);
    cluster.node(1).propose(1);
    cluster.settle();
    assert_eq!((cluster.slots_of(request(1, 1)), copies.take()), (vec![2], vec![2]));
}

#[test]
fn a_recorder_does_not_record_a_proposal_without_its_value() {
    for earlier in [None, Some(record(2, 4, proposal(5, 1)))] {
        let mut node = follower();
        earlier.into_iter().for_each(|earlier| node.receive(1, earlier));
        node.sync();
        node.outbox.clear();
        node.receive(3, record_of(2, named(5, proposal(1, 3).rank)));
        assert!(node.unsynced.is_empty() && responses(&node).is_empty());
        let missing = Body::Missing(EPOCH, SlotRuns::from_iter([(LogIndex(2), Step(5))]));
        assert!(bodies(&node).any(|body| *body == missing));
    }
}

#[test]
fn a_name_does_not_match_the_value_of_an_earlier_epoch() {
    let mut node = follower();
    node.receive(3, record(3, 4, proposal(5, 3)));
    node.receive(3, learned(2, claim(3)));
    node.sync();
    node.outbox.clear();
    let mut request = record_of(3, named(4, proposal(5, 3).rank));
    request.progress.epoch = ballot(3, 3);
    node.receive(3, request);
    assert!(bodies(&node).any(|body| matches!(body, Body::Missing(..))));
}

#[test]
fn a_recorder_has_the_values_of_its_register_after_a_restart() {
    for cache_bytes_max in [0, 1 << 20] {
        let mut node = three_voters_with(|config| config.limits.cache_bytes_max = cache_bytes_max).into_node(2);
        node.receive(3, record(2, 4, proposal(3, 3)));
        node.receive(1, record(2, 4, proposal(8, 1)));
        node.sync();
        node.restart(0);
        node.take();
        for (step, proposal) in [(4, proposal(1, 2)), (5, proposal(8, 1)), (4, proposal(1, 2))] {
            node.receive(3, record_of(2, SlotRequest { wants_value: true, ..named(step, proposal.rank) }));
            node.serve_log_reads();
            node.sync();
        }
        let mut values: Vec<Value> = responses(&node).into_iter().filter_map(|response| response.value).collect();
        values.dedup();
        assert_eq!(values, [value(3), value(1)]);
    }
}

#[test]
fn a_proposer_does_not_count_a_response_whose_value_it_lacks() {
    let mut cluster = after_failure(SMALL, &[]);
    cluster.node(2).propose(1);
    cluster.node(2).tick(DELAY_MS);
    let mut node = cluster.into_node(2);
    node.sync();
    node.receive(3, recorded(Step(4), Proposal::of_leader(value(1)).rank, 1));
    let request = last_request(&node, 2).unwrap();
    assert_eq!((request.step, request.wants_value, request.value), (Step(4), true, None));
}

#[test]
fn the_slots_of_a_window_share_one_request_response_and_decision_in_each_step() {
    let mut cluster = after_failure(SMALL, &[]);
    (2..50).for_each(|slot| cluster.node(2).receive(1, record_run(slot, Value::NOOP)));
    cluster.loses = Box::new(|_, _, message| {
        let runs = match &message.body {
            Body::Record(requests) => requests.runs().len(),
            Body::Recorded(recorded) => recorded.slots.runs().len(),
            Body::Missing(_, steps) => steps.runs().len(),
            Body::Decided(_, decisions) => decisions.runs().len(),
            _ => 0,
        };
        assert!(runs <= 4, "{message:?}");
        false
    });
    // Above the leader's entries, node 2 fills a gap with no-ops in three steps.
    cluster.node(2).receive(1, record_run(100, Value::NOOP));
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    assert_eq!(cluster.slots_of(request(2, 1)), [101]);
}

#[test]
fn only_a_large_value_and_what_must_follow_it_use_the_replication_lane() {
    let mut cluster = after_failure(LARGE, &[]);
    cluster.node(2).receive(1, record(3, 4, Proposal { value: Value::NOOP, ..proposal(5, 1) }));
    propose(&mut cluster, 2, LARGE);
    cluster.node(2).tick(DELAY_MS);
    let lanes = |node: &QuePaxaNode, to: u64| -> Vec<(u64, Lane)> {
        let requests = node.outbox.iter().filter(|it| it.to.0 == to).filter_map(|it| match &it.message {
            EngineMessage::Protocol(Message { body: Body::Record(requests), .. }) => Some((requests, it.lane)),
            _ => None,
        });
        requests.flat_map(|(requests, lane)| requests.iter().map(move |(slot, _)| (slot.0, lane))).collect()
    };
    assert_eq!(lanes(cluster.node(2), 3), [(2, Lane::Control), (3, Lane::Control), (4, Lane::Replication)]);
    cluster.round_trip();
    assert!(lanes(cluster.node(2), 3).contains(&(4, Lane::Control)), "node 3 has the value");
    assert!(lanes(cluster.node(2), 1).contains(&(4, Lane::Replication)), "node 1 has not responded");
}
