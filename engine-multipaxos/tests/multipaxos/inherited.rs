//! What an election moves: ranges instead of values, slots that the promises show to be chosen, and slices.

use std::sync::Arc;

use consensus_api::{
    BallotRange, Data, EngineConfig, EngineOption, Entry, Input, LogId, LogIndex, Payload, Role, SharedEntry,
};
use engine_multipaxos::message::{Heartbeat, Message, PreVote, Prepare, Wanted};
use engine_multipaxos::options::{CHOSEN_BY_PROMISES, PROMISE_RANGES};

use crate::common::*;
use crate::election::{campaigning, candidate, proposed_to};

fn tail(slots: u64) -> Vec<SharedEntry> {
    (1..=slots).map(|slot| entry(slot, 2, 9)).collect()
}

fn large(slot: u64) -> SharedEntry {
    let payload = Payload::Command { id: request(9, slot), data: Data::from(vec![0; 1 << 20]) };
    Arc::new(Entry { payload, ..Entry::clone(&entry(slot, 2, 9)) })
}

fn holding(entries: Vec<SharedEntry>) -> Disk {
    Disk::of(entries, ballot(2, 9), 0)
}

fn without(option: &EngineOption) -> EngineConfig {
    let mut settings = config(1);
    settings.options.set(option, OptionValue::Bool(false));
    settings
}

/// A promise to ballot 3.1 that reports these entries and carries none of them.
fn reporting(entries: Vec<SharedEntry>, chosen: u64) -> Message {
    without_values(promise(ballot(3, 1), 1, entries, None, chosen))
}

fn values_in_promises(node: &mut PaxosNode) -> Vec<Vec<u64>> {
    let slots = |(_, message)| match message {
        Message::Promise(promise) => Some(promise.values.iter().map(|entry| entry.index.0).collect()),
        _ => None,
    };
    node.sent().into_iter().filter_map(slots).collect()
}

#[test]
fn a_promise_carries_only_the_values_that_the_candidate_lacks_and_only_once() {
    let mut node = PaxosNode::with_disk(1, holding(tail(9)));
    let held = LogId { index: LogIndex(7), ballot: ballot(2, 9) };
    let prepare = Prepare { ballot: ballot(3, 2), from: LogIndex(1), held, forced: false, transferred_from: None };
    node.receive(2, Message::Prepare(prepare));
    node.receive(2, Message::Prepare(prepare));
    node.sync();
    assert_eq!(values_in_promises(&mut node), [vec![8, 9], vec![]]);
}

#[test]
fn a_promise_carries_no_large_value() {
    let mut node = PaxosNode::with_disk(1, holding(vec![large(1)]));
    node.receive(2, prepare(ballot(3, 2), 1));
    node.sync();
    assert_eq!(node.sent(), [(2, without_values(promise(ballot(3, 2), 1, vec![large(1)], None, 0)))]);
}

#[test]
fn a_repeated_prepare_does_not_keep_an_acceptor_from_campaigning() {
    let mut node = PaxosNode::blank(1);
    for _ in 0..21 {
        node.receive(2, prepare(ballot(3, 2), 1));
        node.sync();
        node.tick(10);
    }
    assert_eq!(node.role(), Role::Candidate);
}

#[test]
fn a_tail_that_a_write_quorum_reports_is_chosen_without_phase_2() {
    let mut node = candidate(holding(tail(4_000)));
    node.receive(2, reporting(tail(4_000), 0));
    assert_eq!((node.role(), node.commit(), unsynced_puts(&node)), (Role::Leader, 4_000, vec![]));
    let [Message::NewLeader(_), Message::Heartbeat(heartbeat)] = node.sent_to(2)[..] else { panic!("values are sent") };

    let mut follower = PaxosNode::with_disk(2, holding(tail(4_000)));
    follower.receive(1, Message::Heartbeat(heartbeat));
    follower.sync();
    assert_eq!(follower.commit(), 4_000);
    assert_eq!(follower.sent(), [(1, heartbeat_reply(ballot(3, 1), 1, 4_000))], "it requests no value");
}

#[test]
fn with_the_option_off_a_tail_that_a_write_quorum_reports_is_proposed_again() {
    let mut node = campaigning(PaxosNode::on(without(&CHOSEN_BY_PROMISES), voters(&[1, 2, 3]), holding(tail(3))));
    node.receive(2, reporting(tail(3), 0));
    assert_eq!((node.commit(), proposed_to(&mut node, 2).len()), (0, 3));
}

#[test]
fn one_value_under_two_ballots_is_not_chosen() {
    let mut node = candidate(holding(tail(1)));
    node.receive(2, reporting(vec![under(&entry(1, 2, 9), ballot(1, 9))], 0));
    assert_eq!((node.role(), node.commit(), proposed_to(&mut node, 2).len()), (Role::Leader, 0, 1));
}

#[test]
fn nothing_is_chosen_by_promises_before_an_election_quorum_has_promised() {
    let mut settings = EngineConfig { write_quorum: consensus_api::WriteQuorum::from_size(Some(2)), ..config(1) };
    settings.timing.pre_vote = false;
    let mut node = campaigning(PaxosNode::on(settings, voters(&[1, 2, 3, 4, 5]), holding(tail(1))));
    node.receive(2, reporting(tail(1), 0));
    node.receive(3, reporting(Vec::new(), 0));
    assert_eq!(node.commit(), 0, "4 and 5 may uphold the lease of a leader that has not counted slot 1");
    node.receive(4, reporting(Vec::new(), 0));
    assert_eq!((node.role(), node.commit()), (Role::Leader, 1));
}

#[test]
fn a_fetched_value_that_a_write_quorum_reports_is_chosen() {
    let mut node = PaxosNode::with_disk(1, holding(Vec::new()));
    node.step(Input::Campaign);
    node.receive(2, reporting(tail(1), 0));
    node.receive(3, reporting(tail(1), 0));
    node.receive(3, learned_of(tail(1), 0));
    assert_eq!((node.role(), node.commit()), (Role::Leader, 1));
}

#[test]
fn a_candidate_fetches_no_chosen_value_that_it_holds() {
    let mut node = candidate(holding(tail(5)));
    node.receive(2, reporting(tail(9), 7));
    assert_eq!((node.commit(), node.sent()), (5, vec![(2, learn_request(6, 7))]));
}

#[test]
fn a_value_under_a_lower_ballot_than_the_chosen_one_is_fetched() {
    let stale = Disk::of([entry(1, 1, 9)], ballot(2, 9), 0);
    let mut node = candidate(stale.clone());
    node.receive(2, reporting(tail(1), 1));
    assert_eq!((node.commit(), node.sent()), (0, vec![(2, learn_request(1, 1))]));

    let (mut follower, slot) = (PaxosNode::with_disk(1, stale), LogIndex(1));
    let chosen_range = Some(BallotRange { first: slot, last: slot, ballot: ballot(2, 9) });
    let heartbeat =
        Heartbeat { ballot: ballot(3, 2), chosen_through: slot, learn_through: slot, chosen_range, round: 0 };
    follower.receive(2, Message::Heartbeat(heartbeat));
    assert_eq!((follower.commit(), follower.sent()), (0, vec![(2, learn_request(1, 1))]));
}

#[test]
fn a_slot_that_is_chosen_between_two_pages_may_have_another_value_than_the_first_page_reports() {
    let mut node = campaigning(PaxosNode::on(config(1), voters(&[1, 2, 3, 4, 5]), holding(tail(1))));
    node.receive(2, without_values(promise(ballot(3, 1), 1, tail(1), Some(2), 0)));
    node.receive(2, promise(ballot(3, 1), 2, Vec::new(), None, 1));
    assert_eq!(node.commit(), 0);
}

#[test]
fn a_candidate_fetches_only_the_open_values_that_it_lacks() {
    let mut node = candidate(holding(vec![entry(2, 2, 9)]));
    node.receive(2, reporting(tail(4), 0));
    let requests = [(1, 1), (3, 4)].map(|(first, last)| (2, request_for(Wanted::Accepted, first, last, 0)));
    assert_eq!((node.role(), node.sent()), (Role::Candidate, requests.to_vec()));
    node.receive(2, learned_of(tail(4).split_off(2), 0));
    node.receive(2, learned_of(tail(1), 0));
    let expected: Vec<_> = tail(4).iter().map(|entry| under(entry, ballot(3, 1))).collect();
    assert_eq!(proposed_to(&mut node, 3), expected);
}

#[test]
fn with_the_option_off_a_candidate_fetches_the_values_that_it_holds() {
    let mut settings = without(&PROMISE_RANGES);
    settings.options.set(&CHOSEN_BY_PROMISES, OptionValue::Bool(false));
    let mut node = campaigning(PaxosNode::on(settings, voters(&[1, 2, 3]), holding(tail(3))));
    node.receive(2, reporting(tail(3), 0));
    assert_eq!(node.sent(), [(2, request_for(Wanted::Accepted, 1, 3, 0))]);
}

#[test]
fn a_value_is_requested_once_however_many_ballots_the_candidate_needs() {
    let mut node = candidate(holding(Vec::new()));
    node.receive(2, reporting(vec![large(1)], 0));
    assert_eq!(node.sent(), [(2, request_for(Wanted::Accepted, 1, 1, 0))]);
    node.receive(3, prepare(ballot(4, 3), 1));
    node.receive(2, learned_of(vec![large(1)], 0));
    let mut node = campaigning(node);
    node.receive(2, without_values(promise(node.ballot(), 1, vec![large(1)], None, 0)));
    assert_eq!((node.role(), node.last()), (Role::Leader, 1));
}

#[test]
fn a_candidate_does_not_wait_for_values_that_a_quorum_has_not_accepted() {
    let mut node = candidate(holding(Vec::new()));
    node.receive(2, reporting(vec![large(1)], 0));
    assert_eq!(node.role(), Role::Candidate, "nodes 2 and 3 may have chosen it");
    node.receive(3, reporting(Vec::new(), 0));
    assert_eq!((node.role(), node.last()), (Role::Leader, 0));
}

#[test]
fn a_tail_is_proposed_again_in_slices_and_new_commands_wait_behind_it() {
    let mut node = candidate(holding(tail(600)));
    node.receive(2, reporting(Vec::new(), 0));
    while !node.log_read.is_empty() {
        node.serve_log_reads();
    }
    node.propose(1);
    for (first, last) in [(1, 256), (257, 512), (513, 600), (601, 601)] {
        let slots: Vec<u64> = proposed_to(&mut node, 2).iter().map(|entry| entry.index.0).collect();
        assert_eq!(slots, (first..=last).collect::<Vec<_>>());
        node.sync();
        node.receive(2, accepted(ballot(3, 1), &[(first, last)], 0));
        if last == 600 {
            establish(&mut node, &[2]);
        }
    }
    assert_eq!((node.commit(), node.rejections()), (601, vec![]));
    assert_eq!(node.disk.entries[&LogIndex(601)].payload.request_id(), Some(request(1, 1)));
}

#[test]
fn a_candidate_gives_up_if_a_reported_value_was_replaced_under_a_higher_ballot() {
    let mut node = candidate(holding(Vec::new()));
    node.receive(2, reporting(tail(1), 0));
    node.sent();
    node.receive(2, learned_of(vec![entry(1, 4, 3)], 0));
    assert_eq!((node.role(), node.sent()), (Role::Follower, vec![]));
}

#[test]
fn a_leader_sends_no_accept_for_slots_that_it_has_learnt_under_an_earlier_ballot() {
    let mut node = candidate(holding(Vec::new()));
    node.receive(2, promise(ballot(3, 1), 1, tail(300), None, 0));
    assert_eq!(proposed_to(&mut node, 2).len(), 256);
    node.propose(1);
    node.receive(3, accepted(ballot(3, 1), &[], 300));
    node.receive(3, learned(tail(300)));
    establish(&mut node, &[3]);
    let slots: Vec<u64> = proposed_to(&mut node, 2).iter().map(|entry| entry.index.0).collect();
    assert_eq!(slots, [301]);
    node.tick(10);
    let learns = |message: &Message| matches!(message, Message::Heartbeat(it) if it.learn_through == LogIndex(300));
    assert!(node.sent_to(2).iter().any(learns));
}

fn grants(node: &mut PaxosNode, held: u64) -> bool {
    let held = LogId { index: LogIndex(held), ballot: ballot(2, 9) };
    node.sent();
    node.receive(3, Message::PreVote(PreVote { ballot: ballot(9, 3), from: LogIndex(1), held }));
    matches!(node.sent_to(3)[..], [Message::PreVoteReply(reply)] if reply.granted)
}

#[test]
fn a_voter_denies_a_candidate_that_is_far_behind_until_it_has_failed_itself() {
    let mut node = PaxosNode::with_disk(1, holding(vec![entry(1, 2, 9), large(2), entry(3, 2, 9)]));
    assert!(grants(&mut node, 3) && grants(&mut node, 2), "a promise carries a small value");
    assert!(!grants(&mut node, 1));
    node.tick(200);
    assert!(!grants(&mut node, 1), "its own first pre-vote may succeed");
    node.tick(200);
    assert!(grants(&mut node, 1));
    node.receive(2, heartbeat(ballot(3, 2), 0, 1));
    node.sync();
    node.advance_clock(100);
    assert!(!grants(&mut node, 1), "there has been a leader since");
}
