//! Disks, chosen values and messages.

use consensus_api::LogId;

use super::*;
use crate::protocol::{ClaimedBallot, EntryClaim};

#[test]
fn committing_a_second_value_at_an_index_is_detected() {
    let mut scene = Scene::new(RAFT);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    finds(scene.commit(TWO, &entry(1, 2, 2)), "agreement");
}

#[test]
fn committing_the_same_value_under_another_ballot_is_accepted() {
    let mut scene = Scene::new(PAXOS);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    assert_eq!(scene.commit(TWO, &entry(1, 2, 1)), Ok(()));
}

#[test]
fn committing_an_entry_on_a_minority_is_detected() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put(vec![entry(1, 1, 1)])).expect("no violation");
    finds(scene.commit(ONE, &entry(1, 1, 1)), "chosen");
}

#[test]
fn committing_a_value_that_was_not_chosen_is_detected() {
    let mut scene = Scene::new(PAXOS);
    for node in [ONE, TWO] {
        scene.write(node, put(vec![entry(1, 1, 1)])).expect("no violation");
    }
    scene.write(THREE, put_in(2, vec![entry(1, 2, 2)])).expect("no violation");
    finds(scene.commit(THREE, &entry(1, 2, 2)), "chosen");
}

#[test]
fn in_raft_an_entry_of_an_earlier_term_is_chosen_only_with_an_entry_of_the_leaders_term() {
    let mut scene = Scene::new(RAFT);
    let old = entry(1, 2, 1);
    scene.write(ONE, put_in(2, vec![old.clone()])).expect("no violation");
    scene.write(TWO, put_in(4, vec![old.clone()])).expect("no violation");
    scene.write(ONE, put_in(4, vec![])).expect("no violation");
    finds(scene.commit(ONE, &old), "chosen");

    let mut scene = Scene::new(RAFT);
    for node in [ONE, TWO] {
        scene.write(node, put_in(4, vec![old.clone(), entry(2, 4, 2)])).expect("is the leader's log");
    }
    assert_eq!(scene.commit(ONE, &old), Ok(()));
}

#[test]
fn two_chosen_values_at_an_index_are_detected() {
    let mut scene = Scene::new(PAXOS);
    for node in [ONE, TWO] {
        scene.write(node, put(vec![entry(1, 1, 1)])).expect("no violation");
    }
    scene.write(TWO, put_in(2, vec![entry(1, 2, 2)])).expect("no violation");
    finds(scene.write(THREE, put_in(2, vec![entry(1, 2, 2)])), "chosen");
}

#[test]
fn a_raft_entry_that_chooses_another_log_below_it_is_detected() {
    let mut scene = Scene::new(RAFT);
    for node in [ONE, TWO] {
        scene.write(node, put(vec![entry(1, 1, 1)])).expect("no violation");
    }
    let log = vec![entry(1, 2, 2), entry(2, 3, 3)];
    scene.write(TWO, put_in(3, log.clone())).expect("no violation");
    finds(scene.write(THREE, put_in(3, log)), "chosen");
}

#[test]
fn committing_a_value_that_a_quorum_has_lost_is_detected() {
    let mut scene = Scene::new(RAFT);
    let entry = entry(1, 1, 1);
    for node in [ONE, TWO] {
        scene.write(node, put(vec![entry.clone()])).expect("no violation");
    }
    scene.write(TWO, removal(1)).expect("no violation");
    finds(scene.commit(ONE, &entry), "durability");
}

#[test]
fn a_quorum_that_loses_a_committed_value_is_detected() {
    let mut scene = Scene::new(RAFT);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    finds(scene.write(TWO, removal(1)), "durability");
}

#[test]
fn applying_an_entry_before_it_is_durable_is_detected() {
    let mut scene = Scene::new(RAFT);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    finds(scene.commit(THREE, &entry(1, 1, 1)), "durability");
}

#[test]
fn two_values_under_one_ballot_are_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.write(ONE, put(vec![entry(1, 1, 1)])).expect("no violation");
    finds(scene.write(TWO, put(vec![entry(1, 1, 2)])), "log matching");
}

#[test]
fn two_values_in_one_round_are_detected_in_raft() {
    for (family, is_found) in [(RAFT, true), (PAXOS, false)] {
        let mut scene = Scene::new(family);
        scene.write(ONE, put(vec![entry(1, 1, 1)])).expect("no violation");
        let other = Entry { ballot: Ballot::new(1, TWO), ..(*entry(1, 1, 2)).clone() };
        let vote = Some(encode_ballot(Ballot::new(1, TWO)));
        let found = scene.write(TWO, Write { hard_state: vote, ..put(vec![Arc::new(other)]) });
        assert_eq!(breaks(&found, "log matching"), is_found, "{found:?}");
    }
}

/// Entries that a leader of round 3 sends.
fn carried(prev: Option<LogId>, entries: &[SharedEntry]) -> Option<CarriedEntries<'_>> {
    Some(CarriedEntries { ballot: Some(Ballot::new(3, ONE)), prev, entries })
}

fn after(index: u64, round: u64) -> Option<LogId> {
    Some(LogId { index: LogIndex(index), ballot: Ballot::new(round, ONE) })
}

#[test]
fn two_values_sent_under_one_ballot_are_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.sent(ONE, &DurableClaims::default(), carried(None, &[entry(5, 3, 1)])).expect("no violation");
    finds(scene.sent(ONE, &DurableClaims::default(), carried(None, &[entry(5, 3, 2)])), "log matching");
    finds(scene.write(TWO, put_in(3, vec![entry(5, 3, 2)])), "log matching");
}

#[test]
fn different_logs_below_a_common_entry_are_detected_in_raft() {
    for (family, is_found) in [(RAFT, true), (PAXOS, false)] {
        let mut scene = Scene::new(family);
        scene.write(ONE, put_in(3, vec![entry(1, 1, 1), entry(2, 3, 3)])).expect("no violation");
        let found = scene.write(TWO, put_in(3, vec![entry(1, 2, 2), entry(2, 3, 3)]));
        assert_eq!(breaks(&found, "log matching"), is_found, "{found:?}");
    }
}

#[test]
fn a_message_with_a_wrong_previous_entry_is_detected() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put_in(3, vec![entry(1, 1, 1), entry(2, 3, 3)])).expect("no violation");
    let right = scene.sent(ONE, &DurableClaims::default(), carried(after(1, 1), &[entry(2, 3, 3), entry(3, 3, 4)]));
    assert_eq!(right, Ok(()));
    finds(scene.sent(ONE, &DurableClaims::default(), carried(after(1, 2), &[entry(2, 3, 3)])), "log matching");
}

#[test]
fn in_raft_a_stale_suffix_and_a_gap_are_detected() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put(vec![entry(1, 1, 1), entry(2, 1, 2)])).expect("no violation");
    finds(scene.write(ONE, put_in(2, vec![entry(1, 2, 3)])), "log matching");
    finds(Scene::new(RAFT).write(ONE, put(vec![entry(2, 1, 2)])), "log matching");
}

#[test]
fn each_write_of_a_sync_is_checked_against_the_log_before_it() {
    let mut scene = Scene::new(RAFT);
    let first = put(vec![entry(1, 1, 1), entry(2, 1, 2)]);
    let second = Write { remove_from: Some(LogIndex(1)), ..put_in(3, vec![entry(1, 2, 3), entry(2, 3, 4)]) };
    assert_eq!(scene.sync(ONE, &[first.clone(), second]), Ok(()));
    assert_eq!(scene.sync(TWO, &[first]), Ok(()));
}

#[test]
fn a_message_sent_before_its_write_is_durable_is_detected() {
    let mut scene = Scene::new(RAFT);
    let held = EntryClaim { index: LogIndex(1), ballot: ClaimedBallot::AtLeast(Ballot::new(1, ONE)) };
    let vote = DurableClaims { ballot: Some(Ballot::new(3, ONE)), ..DurableClaims::default() };
    let accept = DurableClaims { entries: vec![held], ..DurableClaims::default() };
    assert!(scene.sent(ONE, &vote, None).is_err());
    assert!(scene.sent(ONE, &accept, None).is_err());
    scene.write(ONE, put_in(3, vec![entry(1, 1, 1)])).expect("no violation");
    assert_eq!(scene.sent(ONE, &vote, None), Ok(()));
    assert_eq!(scene.sent(ONE, &accept, None), Ok(()));
}

#[test]
fn acknowledging_an_entry_before_it_replaces_the_old_one_is_detected() {
    let mut scene = Scene::new(RAFT);
    // The old entry may have a lower or a higher term than the new one (figure 8 of the paper).
    scene.write(TWO, put_in(2, vec![entry(1, 1, 1), entry(2, 2, 2)])).expect("no violation");
    scene
        .sent(ONE, &DurableClaims::default(), carried(after(0, 0), &[entry(1, 1, 1), entry(2, 1, 3)]))
        .expect("no violation");
    scene.write(TWO, put_in(3, vec![])).expect("no violation");
    let matched = |index| {
        let entries = vec![EntryClaim { index: LogIndex(index), ballot: ClaimedBallot::LeaderOf(Ballot::new(3, ONE)) }];
        DurableClaims { ballot: Some(Ballot::new(3, NodeId::NONE)), entries, ..DurableClaims::default() }
    };
    assert_eq!(scene.sent(TWO, &matched(1), None), Ok(()));
    finds(scene.sent(TWO, &matched(2), None), "durability");
    let replaced = Write { remove_from: Some(LogIndex(2)), ..put_in(3, vec![entry(2, 1, 3)]) };
    scene.write(TWO, replaced).expect("no violation");
    assert_eq!(scene.sent(TWO, &matched(2), None), Ok(()));
}

#[test]
fn the_leaders_log_is_also_known_from_the_previous_entry_of_a_message() {
    let mut scene = Scene::new(RAFT);
    scene.write(TWO, put_in(3, vec![entry(1, 2, 1)])).expect("no violation");
    scene.sent(ONE, &DurableClaims::default(), carried(after(1, 1), &[])).expect("no violation");
    let entries = vec![EntryClaim { index: LogIndex(1), ballot: ClaimedBallot::LeaderOf(Ballot::new(3, ONE)) }];
    assert!(scene.sent(TWO, &DurableClaims { entries, ..DurableClaims::default() }, None).is_err());
}

#[test]
fn a_durable_vote_is_for_one_candidate_of_a_term() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put_in(3, vec![])).expect("no violation");
    let claims = |node| DurableClaims { ballot: Some(Ballot::new(3, node)), ..DurableClaims::default() };
    assert!(scene.sent(ONE, &claims(TWO), None).is_err());
    assert_eq!(scene.sent(ONE, &claims(NodeId::NONE), None), Ok(()));
}
