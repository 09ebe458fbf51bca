//! Replication, learning, memory and recovery. `shared_rules.rs` has the rules that Raft shares.

use crate::common::*;
use consensus_api::{Engine, EngineError, LogIndex, MonoTime, Role, encode_ballot};
use engine_multipaxos::MultiPaxos;
use engine_multipaxos::message::{AcceptQuery, AcceptReport, Message, Nack};

// Durability.

#[test]
fn accepting_raises_the_promise_in_the_same_write() {
    let mut node = PaxosNode::blank(1);
    node.receive(2, accept(ballot(5, 2), vec![entry(1, 5, 2)], 0));
    let write = node.unsynced.front().unwrap();
    assert_eq!(write.hard_state, Some(encode_ballot(ballot(5, 2))));
    assert_eq!(*write.entries, [entry(1, 5, 2)]);
    node.sync();
    node.sent();
    node.receive(3, accept(ballot(4, 3), vec![entry(1, 4, 3)], 0));
    assert_eq!(node.sent(), [(3, Message::Nack(Nack { ballot: ballot(4, 3), promised: ballot(5, 2) }))]);
}

#[test]
fn an_acceptance_of_an_earlier_ballot_does_not_count() {
    let mut node = leader();
    node.receive(3, heartbeat(ballot(2, 3), 0, 1));
    assert_eq!(elect(&mut node), ballot(3, 1));
    node.propose(1);
    node.sync();
    node.receive(2, accepted(ballot(1, 1), &[(1, 1)], 0));
    assert_eq!(node.commit(), 0);
    node.receive(2, accepted(ballot(3, 1), &[(1, 1)], 0));
    assert_eq!(node.commit(), 1);
}

// Replication.

#[test]
fn slots_are_chosen_in_any_order_and_applied_in_order() {
    let mut node = leader();
    for sequence in 1..=3 {
        node.propose(sequence);
    }
    node.receive(2, accepted(ballot(1, 1), &[(3, 3)], 0));
    node.receive(3, accepted(ballot(1, 1), &[(2, 3)], 0));
    node.receive(2, accepted(ballot(1, 1), &[(2, 2)], 0));
    assert_eq!(node.commit(), 0, "2 and 3 are chosen, 1 is not");
    node.receive(3, accepted(ballot(1, 1), &[(1, 1)], 0));
    node.sync();
    assert_eq!((node.commit(), emitted(&node)), (3, vec![1, 2, 3]));
}

#[test]
fn a_follower_accepts_slots_in_any_order_and_applies_them_in_order() {
    let mut node = PaxosNode::blank(1);
    let b = ballot(1, 2);
    node.receive(2, accept(b, vec![entry(3, 1, 2)], 3));
    node.sync();
    assert_eq!(node.commit(), 0);
    node.receive(2, accept(b, vec![entry(1, 1, 2)], 3));
    node.sync();
    assert_eq!((node.commit(), emitted(&node)), (1, vec![1]));
    node.receive(2, accept(b, vec![entry(2, 1, 2)], 3));
    node.sync();
    assert_eq!((node.commit(), emitted(&node)), (3, vec![1, 2, 3]));
}

#[test]
fn a_commit_index_covers_only_slots_accepted_under_its_ballot() {
    let mut node = PaxosNode::with_disk(1, disk(&[(1, 2), (2, 2)], ballot(2, 9), 0));
    node.receive(3, accept(ballot(3, 3), vec![entry(2, 3, 3)], 2));
    assert_eq!(node.commit(), 0, "slot 1 is accepted under another ballot, and another value may be chosen there");
    node.receive(3, learned(vec![entry(1, 3, 3)]));
    node.sync();
    assert_eq!(node.commit(), 2);
    assert_eq!(node.committed, [entry(1, 3, 3), entry(2, 3, 3)], "it was");
}

#[test]
fn a_chosen_slot_is_not_accepted_again() {
    let mut node = PaxosNode::with_disk(1, disk(&[(1, 2), (2, 2)], ballot(2, 9), 2));
    let again = [1, 2].map(|slot| under(&entry(slot, 2, 9), ballot(3, 3)));
    node.receive(3, accept(ballot(3, 3), again.to_vec(), 0));
    assert_eq!(unsynced_puts(&node), []);
    node.sync();
    assert_eq!(node.sent(), [(3, accepted(ballot(3, 3), &[], 2))]);
}

#[test]
#[should_panic(expected = "two values at 1")]
fn another_value_for_a_chosen_slot_panics() {
    let mut node = PaxosNode::with_disk(1, disk(&[(1, 2)], ballot(2, 9), 1));
    node.receive(3, accept(ballot(3, 3), vec![entry(1, 3, 3)], 0));
}

#[test]
fn without_new_entries_the_commit_index_is_sent_by_itself() {
    let mut node = leader();
    node.propose(1);
    node.sent();
    node.receive(2, accepted(ballot(1, 1), &[(1, 1)], 0));
    node.sync();
    let notices = |chosen_through| [2, 3].map(|peer| (peer, heartbeat(ballot(1, 1), chosen_through, 1)));
    assert_eq!(node.sent(), notices(1), "the log was idle before");
    node.propose(2);
    node.sent();
    node.receive(2, accepted(ballot(1, 1), &[(2, 2)], 0));
    node.sync();
    assert_eq!(node.sent(), [], "the slot has followed its predecessor without a rest");
    node.tick(1);
    assert_eq!(node.sent(), notices(2));
}

/// The first and last slot of each Accept sent to node 2.
fn accepts_for_2(node: &mut PaxosNode) -> Vec<(u64, u64)> {
    let accepts = node.sent_to(2).into_iter().filter_map(|message| match message {
        Message::Accept(accept) => Some((accept.entries.first()?.index.0, accept.entries.last()?.index.0)),
        _ => None,
    });
    accepts.collect()
}

fn missing(slots: &[(u64, u64)]) -> Message {
    let missing = slots.iter().map(|(first, last)| (LogIndex(*first), LogIndex(*last))).collect();
    Message::AcceptReport(AcceptReport { ballot: ballot(1, 1), missing })
}

#[test]
fn a_leader_asks_a_silent_peer_and_sends_again_only_what_is_lost() {
    let mut node = leader();
    (1..=5).for_each(|sequence| node.propose(sequence));
    assert_eq!(accepts_for_2(&mut node).len(), 5);
    for round in 1..=3 {
        node.tick(10);
        node.receive(2, heartbeat_reply(ballot(1, 1), round, 0));
    }
    node.sent();
    node.tick(10);
    let query = Message::AcceptQuery(AcceptQuery { ballot: ballot(1, 1), through: LogIndex(5) });
    assert!(node.sent_to(2).contains(&query));
    node.propose(6);
    assert_eq!(accepts_for_2(&mut node), [(6, 6)]);
    node.receive(2, missing(&[(2, 3), (5, 5)]));
    assert_eq!(accepts_for_2(&mut node), [(2, 3), (5, 5)]);
    node.receive(2, missing(&[(2, 3), (5, 6)]));
    assert_eq!(accepts_for_2(&mut node), [], "a second report is older than the repetition");
}

#[test]
fn a_lost_accept_is_noticed_although_all_others_get_responses() {
    let (mut node, b) = (leader(), ballot(1, 1));
    node.propose(1);
    assert_eq!(accepts_for_2(&mut node), [(1, 1)], "this one is lost, and node 3 is down");
    let mut slot = 1;
    while node.commit() == 0 && slot < 60 {
        slot += 1;
        node.advance_clock(1);
        node.propose(slot);
        node.sync();
        for message in node.sent_to(2) {
            match message {
                Message::Accept(accept) => {
                    let slots = (accept.entries[0].index.0, accept.entries.last().unwrap().index.0);
                    node.receive(2, accepted(b, &[slots], 0));
                }
                Message::AcceptQuery(_) => node.receive(2, missing(&[(1, 1)])),
                _ => {}
            }
        }
    }
    assert!(slot < 30, "within three heartbeat intervals at one proposal a millisecond, not {slot}");
    assert_eq!(node.commit(), slot);
}

#[test]
fn an_acceptor_reports_missing_slots_at_once_and_the_others_when_they_are_durable() {
    let (mut node, b) = (PaxosNode::blank(1), ballot(1, 2));
    node.receive(2, heartbeat(b, 0, 1));
    node.sync();
    node.receive(2, accept(b, vec![entry(1, 1, 2), entry(3, 1, 2)], 1));
    node.sent();
    node.receive(2, Message::AcceptQuery(AcceptQuery { ballot: b, through: LogIndex(5) }));
    let missing = vec![(LogIndex(2), LogIndex(2)), (LogIndex(4), LogIndex(5))];
    assert_eq!(node.sent(), [(2, Message::AcceptReport(AcceptReport { ballot: b, missing }))]);
    node.sync();
    assert_eq!(node.sent().last(), Some(&(2, accepted(b, &[(3, 3)], 1))));
}

// Learning.

#[test]
fn a_follower_requests_only_slots_that_the_leader_does_not_send() {
    let mut node = PaxosNode::blank(1);
    let b = ballot(1, 2);
    node.receive(2, accept(b, vec![entry(2, 1, 2)], 0));
    node.receive(2, heartbeat(b, 3, 1));
    node.sync();
    node.sent();
    node.advance_clock(100);
    node.receive(2, heartbeat(b, 3, 2));
    assert_eq!(node.sent(), [(2, heartbeat_reply(b, 2, 0))], "1 and 3 may be on their way");
    node.receive(2, heartbeat_without_accepts(b, 3, 1, 3));
    assert_eq!(node.sent(), [(2, heartbeat_reply(b, 3, 0)), (2, learn_request(1, 1))]);
    node.receive(2, heartbeat_without_accepts(b, 3, 1, 3));
    assert_eq!(node.sent(), [], "one request at a time");
    node.receive(2, learned(vec![entry(1, 1, 2)]));
    node.sync();
    assert_eq!((node.commit(), emitted(&node)), (2, vec![1, 2]));
}

#[test]
fn chosen_values_are_learnt_page_by_page_from_the_log_store() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut settings = config(2);
    settings.limits.message_bytes_max = 300;
    let mut source = PaxosNode::on(settings, voters(&[1, 2, 3]), disk(&slots, ballot(2, 9), 9));
    let mut node = PaxosNode::blank(1);
    let b = ballot(3, 2);
    source.disk.hard_state = Some(encode_ballot(b));
    node.receive(2, heartbeat_without_accepts(b, 9, 9, 1));
    node.sync();
    let mut pages = 0;
    while node.commit() < 9 {
        let requests: Vec<_> =
            node.sent_to(2).into_iter().filter(|it| matches!(it, Message::LearnRequest(_))).collect();
        assert!(!requests.is_empty());
        for request in requests {
            source.receive(1, request);
            source.serve_log_reads();
            let responses = source.sent_to(1);
            assert_eq!(responses.len(), 1, "one page");
            pages += 1;
            node.receive(2, responses.into_iter().next().unwrap());
        }
    }
    node.sync();
    assert_eq!((node.commit(), emitted(&node)), (9, (1..=9).collect()));
    assert!((3..9).contains(&pages), "{pages} pages");
}

#[test]
fn an_overwritten_value_in_the_log_store_is_not_sent() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, disk(&slots, ballot(2, 9), 1));
    node.receive(3, learned(vec![entry(2, 3, 3)]));
    assert_eq!(node.commit(), 2);
    node.receive(2, learn_request(1, 2));
    node.serve_log_reads();
    let response = learned_of(vec![entry(1, 2, 9)], 2);
    assert_eq!(node.sent(), [(2, response)], "slot 2 is not durable yet");
}

#[test]
fn a_value_chosen_above_the_promise_raises_the_promise() {
    let mut node = leader();
    node.propose(1);
    node.receive(3, learned(vec![entry(1, 4, 2)]));
    assert_eq!((node.role(), node.ballot(), node.commit()), (Role::Follower, ballot(4, 2), 1));
    node.sync();
    assert_eq!(node.committed, [entry(1, 4, 2)], "not its own proposal");
}

#[test]
fn an_old_leader_learns_the_chosen_values_in_place_of_its_own() {
    let mut node = leader();
    node.propose(1);
    node.propose(2);
    node.sync();
    let b = ballot(2, 3);
    node.receive(3, accept(b, vec![entry(3, 2, 3)], 2));
    node.receive(3, heartbeat_without_accepts(b, 3, 2, 1));
    node.sync();
    assert!(node.sent_to(3).contains(&learn_request(1, 2)), "its own values for 1 and 2 do not count as chosen");
    node.receive(3, learned(vec![entry(1, 2, 3), entry(2, 2, 3)]));
    node.sync();
    assert_eq!(node.committed, [1, 2, 3].map(|slot| entry(slot, 2, 3)));
    assert_eq!(node.disk.entries[&LogIndex(1)], entry(1, 2, 3));
}

#[test]
fn a_leader_learns_from_a_follower_that_knows_more_to_be_chosen() {
    let mut node = PaxosNode::with_disk(1, disk(&[(1, 2)], ballot(2, 9), 0));
    let b = elect(&mut node);
    node.receive(3, accepted(b, &[], 1));
    assert!(node.sent_to(3).contains(&learn_request(1, 1)));
    node.receive(3, learned(vec![entry(1, 2, 9)]));
    assert_eq!((node.role(), node.commit()), (Role::Leader, 1));
}

#[test]
fn a_follower_with_a_gap_does_not_exceed_its_cache() {
    let mut settings = config(1);
    settings.limits.cache_bytes_max = 300;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    let b = ballot(1, 2);
    node.receive(2, accept(b, (2..=30).map(|slot| entry(slot, 1, 2)).collect(), 30));
    node.sync();
    node.receive(2, accept(b, vec![entry(1, 1, 2)], 30));
    node.sync();
    assert_eq!(node.commit(), 30);
    assert!(emitted(&node).len() < 10, "the rest has left the cache");
    node.serve_log_reads();
    assert_eq!(emitted(&node), (1..=30).collect::<Vec<_>>());
}

#[test]
fn a_node_learns_no_faster_than_its_disk_writes() {
    let mut settings = config(1);
    settings.limits.cache_bytes_max = 300;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    let b = ballot(1, 2);
    node.receive(2, heartbeat_without_accepts(b, 20, 20, 1));
    node.sync();
    assert!(node.sent().contains(&(2, learn_request(1, 20))));
    node.receive(2, learned((1..=10).map(|slot| entry(slot, 1, 2)).collect()));
    for round in 3..=9 {
        node.advance_clock(10);
        node.receive(2, heartbeat_without_accepts(b, 20, 20, round));
    }
    assert!(node.sent().iter().all(|(_, message)| !matches!(message, Message::LearnRequest(_))));
    node.sync();
    assert_eq!(node.sent(), [(2, learn_request(11, 20))]);
}

#[test]
fn a_response_with_known_values_is_followed_by_the_next_request() {
    let mut node = PaxosNode::blank(1);
    let b = ballot(1, 2);
    node.receive(2, accept(b, vec![entry(3, 1, 2)], 5));
    node.receive(2, heartbeat_without_accepts(b, 5, 5, 1));
    node.sync();
    assert!(node.sent().contains(&(2, learn_request(1, 2))));
    node.receive(2, accept(b, vec![entry(1, 1, 2), entry(2, 1, 2)], 5));
    node.sync();
    node.sent();
    node.receive(2, learned(vec![entry(1, 1, 2), entry(2, 1, 2)]));
    assert_eq!(node.sent(), [(2, learn_request(4, 5))], "the leader has sent these values in the meantime");
    node.receive(2, learned(vec![entry(1, 1, 2), entry(2, 1, 2)]));
    assert_eq!(node.sent(), [], "a repeated answer is ignored");
}

// Memory.

#[test]
fn a_follower_whose_disk_hangs_drops_entries_at_its_memory_limit() {
    let mut settings = config(1);
    settings.limits.cache_bytes_max = 20_000;
    settings.limits.uncommitted_bytes_max = 20_000;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    let b = ballot(1, 2);
    for slot in 1..=2_000 {
        node.receive(2, accept(b, vec![entry(slot, 1, 2)], slot));
    }
    let count = node.last();
    assert!(count < 1_000, "{count} accepted, all of them chosen by the others");
    node.sync();
    node.receive(2, accept(b, vec![entry(count + 1, 1, 2)], 2_000));
    assert_eq!(node.commit(), count + 1, "it continues once its disk does");
}

// Recovery.

#[test]
fn recovery_rejects_an_inconsistent_disk() {
    let recover = |disk: Disk| MultiPaxos::recover(config(1), disk.recovered(voters(&[1, 2, 3])), MonoTime::default());
    let hole_below_commit = disk(&[(1, 2), (3, 2)], ballot(2, 9), 3);
    let accepted_above_promise = disk(&[(1, 3)], ballot(2, 9), 0);
    let applied_beyond_the_log = Disk { applied: LogIndex(1), ..Disk::default() };
    for disk in [hole_below_commit, accepted_above_promise, applied_beyond_the_log] {
        assert!(matches!(recover(disk), Err(EngineError::Log { .. })));
    }
    let torn = Disk { hard_state: Some(vec![1, 2, 3].into()), ..Disk::default() };
    assert!(matches!(recover(torn), Err(EngineError::HardState { .. })));
    let holes_above_commit = disk(&[(1, 2), (3, 2)], ballot(2, 9), 1);
    assert!(recover(holes_above_commit).is_ok());
}

#[test]
fn a_promise_that_arrives_after_the_election_changes_nothing() {
    let mut node = leader();
    node.propose(1);
    node.receive(3, promise(ballot(1, 1), 1, Vec::new(), None, 0));
    assert_eq!((node.role(), node.last()), (Role::Leader, 1));
}
