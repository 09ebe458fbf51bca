//! The costs of both paths, the responses that count, and the phases.

use consensus_api::LogIndex;
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, NodeState, RunRecorded};
use engine_quepaxa::proposal::{Priority, Rank, Step};

use crate::common::*;

/// A priority above every random priority in these tests.
const HIGH: u64 = u64::MAX - 1;

/// Returns a cluster whose leader is paused. Node 2 drives slot 2, and its requests of this step are in its outbox.
fn hedging_in(step: u64) -> Cluster {
    let mut cluster = three_voters();
    cluster.paused.insert(1);
    cluster.node(2).propose(1);
    cluster.node(2).tick(DELAY_MS);
    (4..step).for_each(|_| cluster.round_trip());
    assert_eq!(step_of(cluster.node(2)), step);
    cluster
}

/// Returns the step of the last request for slot 2.
fn step_of(node: &QuePaxaNode) -> u64 {
    last_request(node, 2).unwrap().step.0
}

/// Returns the response of an empty recorder to the node's last request for slot 2, addressed to this process.
fn response_to(node: &QuePaxaNode, proposer_boot: u64) -> Message {
    let request = last_request(node, 2).unwrap();
    recorded(request.step, request.rank, proposer_boot)
}

#[test]
fn the_fast_path_takes_one_round_trip_and_one_write_without_a_slot_state() {
    let mut cluster = three_voters();
    let before = [1, 2, 3].map(|id| cluster.node(id).durable.0);
    cluster.node(1).propose(1);
    cluster.round_trip();
    assert_eq!(cluster.node(1).commit(), 2);
    cluster.run(10);
    for (id, before) in (1..).zip(before) {
        let node = cluster.node(id);
        assert_eq!((node.applied, node.durable.0 - before), (LogIndex(2), 1), "node {id}");
        assert_eq!(node.disk.entries[&LogIndex(2)].ballot, EPOCH);
        assert!(node.disk.slot_states.is_empty());
    }
}

#[test]
fn the_slow_path_takes_three_round_trips_and_three_syncs() {
    let mut cluster = hedging_in(4);
    let before = [2, 3].map(|id| cluster.node(id).durable.0);
    for _ in 0..3 {
        assert_eq!(cluster.node(2).commit(), 1);
        cluster.round_trip();
    }
    assert_eq!(cluster.node(2).commit(), 2);
    cluster.settle();
    for (id, before) in (2..).zip(before) {
        let node = cluster.node(id);
        assert_eq!((node.applied, node.durable.0 - before), (LogIndex(2), 3), "node {id}");
    }
    assert_eq!(cluster.slots_of(request(2, 1)), [2]);
}

#[test]
fn the_leader_counts_its_own_register_only_after_the_sync() {
    let mut node = three_voters().into_node(1);
    node.propose(1);
    let recorded = vec![(LogIndex(2), LogIndex(2))];
    node.receive(2, message(Body::RunRecorded(RunRecorded { epoch: EPOCH, store: None, recorded, refused: vec![] })));
    assert_eq!(node.commit(), 1);
    node.sync();
    assert_eq!(node.commit(), 2);
}

#[test]
fn a_proposer_counts_its_own_register_only_after_the_sync() {
    let mut node = hedging_in(4).into_node(2);
    node.receive(3, response_to(&node, 1));
    assert_eq!(step_of(&node), 4);
    node.sync();
    assert_eq!(step_of(&node), 5);
}

#[test]
fn a_response_to_an_earlier_step_is_not_counted() {
    let mut node = hedging_in(4).into_node(2);
    let response = response_to(&node, 1);
    for _ in 0..2 {
        node.receive(3, response.clone());
        node.sync();
        assert_eq!(step_of(&node), 5);
    }
    node.receive(3, response_to(&node, 1));
    assert_eq!(step_of(&node), 6);
}

#[test]
fn a_response_to_an_earlier_process_is_not_counted() {
    let mut node = hedging_in(4).into_node(2);
    let late = response_to(&node, 1);
    node.sync();
    node.restart(0);
    let state = NodeState { leads: true, has_leader: true, ..NodeState::default() };
    node.receive(1, message(Body::Heartbeat(state, 0)));
    // The new command takes slot 3, so the node drives slot 2 again.
    node.propose(1);
    node.tick(DELAY_MS);
    node.sync();
    node.receive(3, late);
    assert_eq!(step_of(&node), 4);
    node.receive(3, response_to(&node, 2));
    assert_eq!(step_of(&node), 5);
}

#[test]
fn phase_2_compares_priorities_and_not_only_values() {
    let mut cluster = hedging_in(6);
    let request = last_request(cluster.node(2), 2).unwrap();
    let higher = Rank { priority: Priority(HIGH), ..request.rank };
    cluster.node(3).receive(1, record_of(2, named(5, higher)));
    cluster.round_trip();
    assert_eq!(cluster.node(2).commit(), 1);
    assert_eq!(step_of(cluster.node(2)), 7);
}

#[test]
fn phase_3_adopts_the_greatest_proposal_of_phase_2() {
    let mut cluster = hedging_in(6);
    for step in [5, 6] {
        cluster.node(3).receive(1, record(2, step, proposal(HIGH, 1)));
        cluster.round_trip();
    }
    // Node 2 asks for the value.
    cluster.round_trip();
    let next = last_request(cluster.node(2), 2).unwrap();
    assert_eq!((next.step, next.rank.id), (Step(8), proposal(HIGH, 1).rank.id));
    cluster.run(5);
    assert_eq!((cluster.slots_of(request(1, 1)), cluster.slots_of(request(2, 1))), (vec![2], vec![3]));
}
