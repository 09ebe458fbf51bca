//! What a recorder reports, and when.

use consensus_api::{Entry, Input, LogIndex};
use engine_quepaxa::message::{Body, LearnRequest, Nonce, Page, SlotRequest, SlotResponse};
use engine_quepaxa::proposal::{Priority, Proposal};
use testkit::node::log_id;

use crate::common::*;

/// Sends these steps and proposals for slot 2 to a new recorder, and returns its last response.
fn response_after<const N: usize>(requests: [(u64, Proposal); N]) -> SlotResponse {
    let mut node = follower();
    for (step, proposal) in requests {
        node.receive(3, record(2, step, proposal));
        node.sync();
    }
    responses(&node).pop().unwrap()
}

#[test]
fn a_response_on_the_fast_path_waits_for_its_sync() {
    let mut node = follower();
    node.receive(1, record_run(2, value(1)));
    node.receive(1, record_run(2, value(1)));
    assert_eq!((node.unsynced.len(), run_responses(&node).len()), (1, 0), "the copy changes nothing, and waits too");
    node.sync();
    assert_eq!(run_responses(&node).pop().unwrap().recorded, [(LogIndex(2), LogIndex(2))]);
}

#[test]
fn a_response_on_the_slow_path_waits_for_its_sync() {
    let mut node = follower();
    node.receive(3, record(2, 4, proposal(5, 3)));
    node.receive(3, record(2, 4, proposal(5, 3)));
    assert_eq!((node.unsynced.len(), responses(&node).len()), (1, 0), "the copy changes nothing, and waits too");
    node.sync();
    assert_eq!(responses(&node).len(), 2);
}

#[test]
fn the_leader_is_refused_if_another_proposer_was_first() {
    let mut node = follower();
    node.receive(3, record(2, 4, proposal(5, 3)));
    node.receive(1, record_run(2, value(1)));
    node.sync();
    let response = run_responses(&node).pop().unwrap();
    assert_eq!((response.recorded, response.refused), (vec![], vec![(LogIndex(2), LogIndex(2))]));
}

#[test]
fn a_response_names_the_first_proposal_and_not_the_greatest() {
    assert_eq!(response_after([(4, proposal(3, 1)), (4, proposal(8, 3))]).first, proposal(3, 1).rank);
}

#[test]
fn previous_is_not_kept_across_a_skipped_step() {
    assert_eq!(response_after([(5, proposal(8, 1)), (6, proposal(3, 3))]).previous, Some(proposal(8, 1).rank));
    assert_eq!(response_after([(4, proposal(8, 1)), (6, proposal(3, 3))]).previous, None);
    assert_eq!(response_after([(5, proposal(8, 1)), (7, proposal(3, 3))]).previous, None);
}

#[test]
fn the_order_of_arrival_does_not_break_a_tie() {
    let greatest = |one, other| response_after([(5, proposal(7, one)), (5, proposal(7, other)), (6, proposal(1, 1))]);
    assert_eq!(greatest(1, 3).previous.unwrap(), greatest(3, 1).previous.unwrap());
}

#[test]
fn a_trimmed_slot_is_not_empty() {
    let mut cluster = three_voters();
    cluster.node(1).propose(1);
    cluster.run(10);
    let mut node = cluster.into_node(2);
    assert_eq!(node.applied, LogIndex(2));
    node.trim(log_id(2, 2, 1));
    for _ in 0..2 {
        node.receive(3, record(2, 4, proposal(5, 3)));
        node.receive(1, record_run(2, value(3)));
        assert!(node.unsynced.is_empty() && responses(&node).is_empty());
        assert_eq!(run_responses(&node).pop().unwrap().refused, [(LogIndex(2), LogIndex(2))]);
        node.restart(0);
    }
}

#[test]
fn an_evicted_value_is_read_from_the_log_before_it_is_reported() {
    let mut node = three_voters_with(|config| config.limits.cache_bytes_max = 0).into_node(2);
    node.receive(1, record_run(2, value(1)));
    node.sync();
    node.receive(3, record_of(2, SlotRequest { wants_value: true, ..named(4, proposal(5, 3).rank) }));
    assert_eq!((node.unsynced.len(), responses(&node).len(), node.log_read.len()), (0, 0, 1));
    node.serve_log_reads();
    let response = responses(&node).pop().unwrap();
    assert_eq!(response.first.priority, Priority::LEADER);
    assert_eq!(response.value, Some(value(1)));
}

#[test]
fn the_leader_is_refused_although_the_other_proposal_is_evicted() {
    let mut node = three_voters_with(|config| config.limits.cache_bytes_max = 0).into_node(2);
    node.receive(3, record(2, 4, proposal(5, 3)));
    node.sync();
    node.receive(1, record_run(2, value(1)));
    let response = run_responses(&node).pop().unwrap();
    assert_eq!((response.recorded, response.refused), (vec![], vec![(LogIndex(2), LogIndex(2))]));
}

#[test]
fn an_entry_that_is_replaced_while_it_is_read_is_not_taken_for_its_successor() {
    let mut node = three_voters_with(|config| config.limits.cache_bytes_max = 0).into_node(2);
    node.receive(3, record(3, 4, proposal(5, 3)));
    node.sync();
    node.restart(0);
    node.take();
    node.receive(3, record(3, 5, proposal(5, 3)));
    let read = node.log_read.pop().unwrap();
    let entries = node.disk.read(read);
    node.receive(3, learned(2, value(2)));
    node.receive(3, learned(3, value(1)));
    node.step(Input::EntriesRead { id: read.id, entries });
    let request = LearnRequest { nonce: Nonce::default(), from: LogIndex(3), held: Vec::new() };
    node.receive(1, message(Body::LearnRequest(request)));
    let page = bodies(&node).find_map(|body| if let Body::Learned(it) = body { Some(&it.page) } else { None });
    assert!(matches!(page, Some(Page::Entries(entries)) if entries[0].payload == value(1).payload), "{page:?}");
}

#[test]
fn a_recorder_that_lags_serves_more_values_than_fit_in_its_memory() {
    let mut node = three_voters_with(|config| {
        config.limits.cache_bytes_max = 0;
        config.limits.uncommitted_bytes_max = 4 * Entry::FLAT_BYTES;
    })
    .into_node(2);
    for slot in 100..200 {
        for step in 4..=6 {
            node.receive(3, record(slot, step, proposal(5, 3)));
            node.serve_log_reads();
            node.sync();
            assert_eq!(responses(&node).pop().map(|response| response.step.0), Some(step), "slot {slot}");
            node.outbox.clear();
        }
    }
}
