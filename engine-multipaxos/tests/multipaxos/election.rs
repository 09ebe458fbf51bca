//! Elections: promises page by page, catching up, and proposing open slots again. `shared_rules.rs` has the rules that
//! Raft shares.

use crate::common::*;
use consensus_api::{Input, LogId, LogIndex, NodeId, Payload, Role, SharedEntry};
use engine_multipaxos::message::{Message, Nack, PreVote, PreVoteReply};

pub(crate) fn candidate(disk: Disk) -> PaxosNode {
    campaigning(PaxosNode::with_disk(1, disk))
}

/// The node after it has sent its Prepares.
pub(crate) fn campaigning(mut node: PaxosNode) -> PaxosNode {
    node.step(Input::Campaign);
    node.sync();
    node.serve_log_reads();
    node.sent();
    node
}

/// The values that the node has proposed to a peer.
pub(crate) fn proposed_to(node: &mut PaxosNode, peer: u64) -> Vec<SharedEntry> {
    let accepts = node.sent_to(peer).into_iter().filter_map(|message| match message {
        Message::Accept(accept) => Some(accept.entries.to_vec()),
        _ => None,
    });
    accepts.flatten().collect()
}

// Durability.

#[test]
fn a_promise_waits_for_its_accepted_entries_to_be_durable() {
    let mut node = PaxosNode::blank(1);
    node.receive(2, accept(ballot(1, 2), vec![entry(1, 1, 2)], 0));
    node.sync();
    node.sent();
    node.receive(2, accept(ballot(1, 2), vec![entry(2, 1, 2)], 0));
    node.receive(3, forced_prepare(ballot(2, 3), 1));
    node.sync_some(1);
    assert_eq!(node.sent(), [(2, accepted(ballot(1, 2), &[(2, 2)], 0))], "the promise is not durable yet");
    node.sync();
    assert_eq!(node.sent(), [(3, promise(ballot(2, 3), 1, vec![entry(1, 1, 2), entry(2, 1, 2)], None, 0))]);
}

#[test]
fn a_ballot_is_not_used_again_after_a_restart() {
    let mut node = PaxosNode::blank(1);
    node.step(Input::Campaign);
    node.sync();
    node.restart(0);
    assert_eq!(node.ballot(), ballot(1, 1));
    node.receive(2, promise(ballot(1, 1), 1, Vec::new(), None, 0));
    assert_eq!(node.role(), Role::Follower, "a promise to the earlier boot does not count");
    node.step(Input::Campaign);
    assert_eq!(node.ballot(), ballot(2, 1));
}

// Who may be elected.

#[test]
fn a_rejected_candidate_campaigns_above_the_acceptors_promise() {
    let mut node = PaxosNode::with_disk(1, disk(&[], ballot(7, 3), 0));
    node.receive(2, prepare(ballot(4, 2), 1));
    let nack = Message::Nack(Nack { ballot: ballot(4, 2), promised: ballot(7, 3) });
    assert_eq!(node.sent(), [(2, nack)]);

    let mut node = candidate(Disk::default());
    node.receive(2, Message::Nack(Nack { ballot: ballot(1, 1), promised: ballot(7, 3) }));
    assert_eq!(node.role(), Role::Follower);
    node.step(Input::Campaign);
    assert_eq!(node.ballot(), ballot(8, 1));
}

#[test]
fn a_rejected_pre_vote_raises_the_candidates_ballot() {
    let mut node = PaxosNode::blank(1);
    node.tick(200);
    assert_eq!(
        node.sent_to(2),
        [Message::PreVote(PreVote { ballot: ballot(1, 1), from: LogIndex(1), held: LogId::default() })]
    );
    let no = PreVoteReply { ballot: ballot(1, 1), promised: ballot(6, 3), granted: false };
    node.receive(2, Message::PreVoteReply(no));
    assert_eq!(
        node.sent_to(2),
        [Message::PreVote(PreVote { ballot: ballot(7, 1), from: LogIndex(1), held: LogId::default() })]
    );
    assert_eq!(node.ballot(), ballot(0, 0), "a pre-vote promises nothing");
    let yes = PreVoteReply { ballot: ballot(7, 1), promised: ballot(6, 3), granted: true };
    node.receive(2, Message::PreVoteReply(yes));
    assert_eq!((node.role(), node.ballot()), (Role::Candidate, ballot(7, 1)));
}

#[test]
fn a_learner_without_a_leader_only_asks_for_chosen_values() {
    let mut node = PaxosNode::on(config(9), voters(&[1, 2, 3]), Disk::default());
    node.tick(10_000);
    node.step(Input::Campaign);
    let sent = node.sent();
    assert!(sent.iter().all(|(_, message)| matches!(message, Message::LearnRequest(_))), "it asks for chosen values");
    assert_eq!((node.role(), sent.len()), (Role::Learner, 3));
}

#[test]
fn a_leader_without_a_quorum_steps_down() {
    let mut node = leader();
    for _ in 0..11 {
        node.tick(10);
    }
    assert_eq!(node.role(), Role::Follower);
}

// Promises.

#[test]
fn a_promise_counts_at_its_last_page() {
    let mut node = candidate(Disk::default());
    let b = ballot(1, 1);
    node.receive(2, promise(b, 1, vec![entry(1, 0, 9)], Some(2), 0));
    assert_eq!(node.role(), Role::Candidate);
    let next = forced_prepare(b, 2);
    assert_eq!(node.sent(), [(2, next)]);
    node.receive(2, promise(b, 1, vec![entry(1, 0, 9)], None, 0));
    assert_eq!(node.role(), Role::Candidate, "a repeated page is not the last one");
    node.receive(2, promise(b, 2, vec![entry(2, 0, 9)], None, 0));
    assert_eq!((node.role(), node.last()), (Role::Leader, 2));
}

#[test]
fn a_promise_with_many_ranges_has_several_pages() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, slot)).collect();
    let mut settings = config(1);
    settings.limits.message_bytes_max = 300;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), disk(&slots, ballot(9, 9), 0));
    let (b, mut from, mut found) = (ballot(10, 2), Some(1), Vec::new());
    while let Some(first) = from {
        node.receive(2, prepare(b, first));
        node.sync();
        let Some(Message::Promise(page)) = node.sent_to(2).pop() else { panic!("no page") };
        assert!(page.accepted.len() <= 4, "a page is bounded");
        found.extend(page.accepted.iter().map(|range| (range.last.0, range.ballot.round)));
        from = page.next.map(|next| next.0);
    }
    assert_eq!(found, slots);
}

#[test]
fn a_promise_reports_the_open_slots_and_the_last_chosen_range() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, if slot < 6 { 1 } else { 2 })).collect();
    let mut node = PaxosNode::with_disk(1, Disk { applied: LogIndex(7), ..disk(&slots, ballot(2, 9), 7) });
    node.step(Input::Trimmed { base: LogId { index: LogIndex(3), ballot: ballot(1, 9) } });
    node.receive(2, prepare(ballot(3, 2), 3));
    node.sync();
    let accepted = (6..=9).map(|slot| entry(slot, 2, 9)).collect();
    assert_eq!(node.sent(), [(2, without_values(promise_above(3, ballot(3, 2), 3, accepted, None, 7)))]);
}

#[test]
fn a_candidates_own_promise_may_have_many_pages() {
    let mut settings = config(1);
    settings.limits.message_bytes_max = 1;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    let slots = 50_000;
    node.receive(2, accept(ballot(1, 2), (1..=slots).map(|slot| entry(slot, 1, 2)).collect(), 0));
    node.sync();
    elect(&mut node);
    assert_eq!(node.last(), slots, "one slot per page");
}

#[test]
fn a_promise_waits_for_no_log_read() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, disk(&slots, ballot(2, 9), 0));
    node.receive(2, prepare(ballot(3, 2), 1));
    node.sync();
    assert_eq!((node.sent_to(2).len(), node.log_read.len()), (1, 0));
}

#[test]
fn a_new_leader_proposes_the_value_of_the_highest_ballot_and_fills_holes_with_no_ops() {
    let mut node = candidate(disk(&[(11, 2), (13, 1)], ballot(3, 9), 0));
    let b = ballot(4, 1);
    assert_eq!(node.ballot(), b);
    node.receive(2, promise(b, 1, vec![entry(11, 3, 9), entry(14, 3, 9)], None, 0));
    assert_eq!(node.role(), Role::Leader);
    let proposed = proposed_to(&mut node, 3);
    assert_eq!(proposed.len(), 14);
    assert_eq!(proposed[10], under(&entry(11, 3, 9), b));
    assert_eq!(proposed[11].payload, Payload::Noop);
    assert_eq!(proposed[12], under(&entry(13, 1, 9), b));
    assert_eq!(proposed[13], under(&entry(14, 3, 9), b));
}

#[test]
fn a_leaders_own_copy_of_a_slot_counts_once_it_is_durable_under_the_new_ballot() {
    let mut node = candidate(disk(&[(1, 2)], ballot(2, 9), 0));
    let b = node.ballot();
    node.receive(2, promise(b, 1, Vec::new(), None, 0));
    node.receive(2, accepted(b, &[(1, 1)], 0));
    assert_eq!(node.commit(), 0, "its own copy is durable, but under the earlier ballot");
    node.sync();
    assert_eq!(node.commit(), 1);
}

#[test]
fn the_completion_of_an_overwritten_write_does_not_count_as_an_acceptance() {
    let mut node = PaxosNode::blank(1);
    node.receive(2, accept(ballot(1, 2), vec![entry(1, 1, 2)], 0));
    node.receive(2, promise(ballot(1, 2), 1, Vec::new(), None, 0));
    node.step(Input::Campaign);
    let b = node.ballot();
    node.receive(2, promise(b, 1, Vec::new(), None, 0));
    node.receive(3, promise(b, 1, vec![entry(1, 1, 2)], None, 0));
    assert_eq!(node.role(), Role::Leader, "by the other promises, before its own is durable");
    node.receive(2, accepted(b, &[(1, 1)], 0));
    node.sync_some(1);
    assert_eq!(node.commit(), 0);
    node.sync();
    assert_eq!(node.commit(), 1);
}

#[test]
fn a_candidate_learns_chosen_values_from_promises() {
    let mut node = candidate(Disk::default());
    let b = ballot(1, 1);
    node.receive(2, promise(b, 1, vec![entry(1, 0, 9), entry(2, 0, 9), entry(3, 0, 9)], None, 2));
    assert_eq!((node.role(), node.commit()), (Role::Leader, 2));
    let proposed: Vec<u64> = proposed_to(&mut node, 3).iter().map(|entry| entry.index.0).collect();
    assert_eq!(proposed, [3], "chosen slots are not proposed again");
}

#[test]
fn a_candidate_catches_up_before_it_leads() {
    let mut node = candidate(Disk::default());
    let b = ballot(1, 1);
    node.receive(2, promise(b, 1, vec![entry(4, 0, 9)], None, 3));
    assert_eq!(node.role(), Role::Candidate);
    assert_eq!(node.sent(), [(2, learn_request(1, 3))]);
    node.receive(2, learned(vec![entry(1, 0, 9), entry(2, 0, 9)]));
    assert_eq!(node.role(), Role::Candidate);
    assert_eq!(node.sent(), [(2, learn_request(3, 3))]);
    node.receive(2, learned(vec![entry(3, 0, 9)]));
    assert_eq!((node.role(), node.commit(), node.last()), (Role::Leader, 3, 4));
}

#[test]
fn a_candidate_collects_its_own_accepted_values_from_its_disk() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, disk(&slots, ballot(2, 9), 0));
    let b = elect(&mut node);
    assert_eq!(node.last(), 9);
    node.receive(2, accepted(b, &[(1, 9)], 0));
    node.sync();
    assert_eq!(node.commit(), 9);
    assert_eq!(node.disk.entries[&LogIndex(1)], under(&entry(1, 2, 9), b));
}

/// As often as a vote request in Raft, so that a lost message costs both the same.
#[test]
fn an_outstanding_prepare_is_repeated_every_interval() {
    let mut node = candidate(Disk::default());
    node.receive(2, promise(ballot(1, 1), 1, vec![entry(1, 0, 9)], Some(2), 0));
    node.sent();
    let ask = |from| forced_prepare(ballot(1, 1), from);
    for _ in 0..3 {
        node.tick(10);
        assert_eq!(node.sent(), [(2, ask(2)), (3, ask(1))]);
    }
}

#[test]
#[should_panic(expected = "two values at 1")]
fn two_values_under_one_ballot_panic() {
    let mut node = candidate(disk(&[(1, 2)], ballot(2, 9), 0));
    let mut other = (*entry(1, 2, 9)).clone();
    other.payload = Payload::Noop;
    let b = node.ballot();
    assert_eq!(b.node, NodeId(1));
    node.receive(2, promise(b, 1, vec![other.into()], None, 0));
}
