//! Log compaction: trimming, snapshots for peers and candidates, and installed snapshots. `shared_rules.rs` has the
//! rules that Raft shares.

use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Engine, Input, LogId, LogIndex, LogTime, MonoTime, NodeId, Payload, Role, SendSnapshot,
};
use engine_core::EngineMessage;
use engine_multipaxos::message::Message;
use engine_multipaxos::{MultiPaxos, MultiPaxosProtocol};
use testkit::snapshot_rules::run_with_a_blank_peer;

use crate::common::*;

#[test]
fn a_peer_that_needs_trimmed_entries_gets_a_snapshot_and_then_the_rest() {
    let mut disk = disk(&[(1, 2), (2, 2), (3, 2)], ballot(2, 9), 3);
    disk.applied = LogIndex(3);
    let mut node = PaxosNode::with_disk(1, disk);
    let base = LogId { index: LogIndex(2), ballot: ballot(2, 9) };
    node.disk.trim(base);
    node.step(Input::Trimmed { base });
    node.receive(2, learn_request(1, 3));
    node.receive(2, learn_request(1, 3));
    assert_eq!(node.snapshots, [SendSnapshot { to: NodeId(2), at_least: LogIndex(2) }]);
    assert_eq!(
        node.sent(),
        [2, 2].map(|to| (to, learned_of(Vec::new(), 3))),
        "the answer says how far the log is chosen"
    );
    node.advance_clock(100);
    node.receive(2, learn_request(1, 3));
    assert_eq!(node.snapshots.len(), 2);
    node.sent();
    node.receive(2, learn_request(3, 3));
    assert_eq!(node.sent(), [(2, learned(vec![entry(3, 2, 9)]))]);
}

fn snapshot(index: u64) -> Input<EngineMessage<Message>> {
    let base = LogId { index: LogIndex(index), ballot: ballot(4, 2) };
    Input::SnapshotInstalled {
        base,
        log_time: LogTime::default(),
        membership: AppliedMembership::initial(Arc::new(voters(&[1, 2, 3]))),
        duplicates: Default::default(),
    }
}

#[test]
fn a_snapshot_keeps_the_accepted_entries_after_it() {
    let mut node = PaxosNode::blank(1);
    let b = ballot(4, 2);
    node.receive(2, accept(b, vec![entry(7, 4, 2), entry(9, 4, 2)], 0));
    node.sync();
    node.step(snapshot(6));
    assert_eq!((node.commit(), node.last()), (6, 9));
    node.receive(2, heartbeat(b, 9, 1));
    assert_eq!((node.commit(), emitted(&node)), (7, vec![7]));
    node.step(snapshot(5));
    assert_eq!(node.commit(), 7, "an older snapshot changes nothing");
}

#[test]
fn recovery_keeps_the_accepted_entries_after_an_installed_snapshot() {
    let mut disk = disk(&[(1, 2), (3, 2), (4, 2), (6, 3)], ballot(3, 9), 1);
    let at = LogId { index: LogIndex(3), ballot: ballot(4, 2) };
    disk.trim(at);
    disk.applied = at.index;
    let mut recovered = disk.recovered(voters(&[1, 2, 3]));
    recovered.applied = at;
    recovered.log.ballots.set(at.index, ballot(2, 9));
    let mut paxos = MultiPaxos::recover(config(1), recovered, MonoTime::default()).unwrap();
    let status = paxos.status();
    assert_eq!((status.base_index, status.commit_index, status.last_index), (LogIndex(3), LogIndex(3), LogIndex(6)));
    assert_eq!(paxos.take_effects().write, None, "nothing is removed");
}

#[test]
fn entries_that_a_snapshot_covers_are_not_applied() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, disk(&slots, ballot(2, 9), 9));
    node.step(Input::Tick);
    let request = node.log_read.pop().unwrap();
    let entries = node.disk.read(request);
    node.engine.step(node.now, Input::EntriesRead { id: request.id, entries });
    node.step(snapshot(7));
    assert_eq!(emitted(&node), [8, 9]);
}

/// Node 1 of three knows slots 1 to 7 to be chosen, has accepted 8 and 9, and has trimmed the first 5.
fn compacted() -> PaxosNode {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, Disk { applied: LogIndex(7), ..disk(&slots, ballot(2, 9), 7) });
    let base = LogId { index: LogIndex(5), ballot: ballot(2, 9) };
    node.disk.trim(base);
    node.step(Input::Trimmed { base });
    node
}

#[test]
fn requests_for_compacted_slots_get_chosen_through() {
    let (mut node, b) = (compacted(), ballot(3, 2));
    node.receive(2, prepare(b, 1));
    node.receive(2, accept(b, (1..=5).map(|slot| under(&entry(slot, 2, 9), b)).collect(), 0));
    node.receive(2, learn_request(1, 7));
    assert_eq!(unsynced_puts(&node), [], "compacted slots are not accepted again");
    node.sync();
    let mut sent = node.sent();
    let responses = [
        without_values(promise_above(5, b, 1, (6..=9).map(|slot| entry(slot, 2, 9)).collect(), None, 7)),
        accepted(b, &[], 7),
        learned_of(Vec::new(), 7),
    ];
    for response in responses {
        let at = sent.iter().position(|(to, message)| (*to, message) == (2, &response));
        sent.remove(at.expect("an answer"));
    }
    assert_eq!(sent, []);
    assert_eq!(node.snapshots, [SendSnapshot { to: NodeId(2), at_least: LogIndex(5) }], "although it does not lead");
}

#[test]
fn a_candidate_that_needs_a_snapshot_leads_once_it_has_caught_up() {
    let mut node = PaxosNode::blank(1);
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.sent();
    node.receive(2, promise(b, 1, vec![entry(9, 0, 9)], None, 7));
    assert_eq!(node.sent(), [(2, learn_request(1, 7))]);
    node.receive(2, learned_of(Vec::new(), 7));
    node.tick(45);
    assert!(!node.sent().contains(&(2, learn_request(1, 7))), "the request is not repeated at once");
    assert_eq!((node.role(), node.last()), (Role::Candidate, 0), "compacted slots are not holes");
    let base = LogId { index: LogIndex(6), ballot: ballot(0, 9) };
    let membership = AppliedMembership::initial(Arc::new(voters(&[1, 2, 3])));
    node.step(Input::SnapshotInstalled {
        base,
        log_time: LogTime::default(),
        membership,
        duplicates: Default::default(),
    });
    assert_eq!(node.sent(), [(2, learn_request(7, 7))]);
    node.receive(2, learned(vec![entry(7, 0, 9)]));
    assert_eq!((node.role(), node.commit(), node.last()), (Role::Leader, 7, 9));
    node.sync();
    assert_eq!(node.disk.entries[&LogIndex(8)].payload, Payload::Noop);
    assert_eq!(node.disk.entries[&LogIndex(9)], under(&entry(9, 0, 9), b));
}

#[test]
fn a_candidate_learns_from_a_log_rather_than_from_a_snapshot() {
    let mut node = PaxosNode::on(config(1), voters(&[1, 2, 3, 4, 5]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.sent();
    node.receive(2, promise_above(6, b, 1, Vec::new(), None, 9));
    node.receive(3, promise_above(0, b, 1, Vec::new(), None, 7));
    assert_eq!(node.sent(), [(3, learn_request(1, 7))]);
    node.receive(3, learned((1..=7).map(|slot| entry(slot, 0, 9)).collect()));
    assert_eq!(node.role(), Role::Candidate, "another node knows more");
    assert_eq!(node.sent(), [(2, learn_request(8, 9))], "now its log holds the next slots");
    node.receive(2, learned(vec![entry(8, 0, 9), entry(9, 0, 9)]));
    assert_eq!((node.role(), node.commit()), (Role::Leader, 9));
}

#[test]
fn slots_compacted_between_two_pages_of_a_promise_are_not_holes() {
    let mut settings = config(1);
    settings.limits.message_bytes_max = 300;
    // Each slot is a range of its own.
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 1 + slot % 2)).collect();
    let held = |slot: u64| entry(slot, 1 + slot % 2, 9);
    let mut acceptor = PaxosNode::on(settings, voters(&[1, 2, 3]), disk(&slots, ballot(2, 9), 0));
    let mut candidate = PaxosNode::blank(2);
    candidate.receive(1, accept(ballot(2, 1), Vec::new(), 0));
    candidate.step(Input::Campaign);
    candidate.sync();
    let page = |acceptor: &mut PaxosNode, request: Message| {
        acceptor.receive(2, request);
        acceptor.serve_log_reads();
        acceptor.sync();
        acceptor.sent_to(2).pop().expect("a page")
    };
    let first = page(&mut acceptor, candidate.sent_to(1).pop().unwrap());
    candidate.receive(1, first);
    let Some(Message::Prepare(next)) = candidate.sent_to(1).pop() else { panic!("no request for the next page") };
    assert!((2..=5).contains(&next.from.0));

    acceptor.receive(3, learned((1..=7).map(held).collect()));
    acceptor.step(Input::Tick);
    while !acceptor.log_read.is_empty() {
        acceptor.serve_log_reads();
    }
    let base = LogId { index: LogIndex(6), ballot: ballot(1, 9) };
    acceptor.disk.trim(base);
    acceptor.step(Input::Applied { through: LogIndex(7) });
    acceptor.step(Input::Trimmed { base });

    let second = page(&mut acceptor, Message::Prepare(next));
    let above = (7..=9).map(held).collect();
    assert_eq!(second, without_values(promise_above(6, next.ballot, next.from.0, above, None, 7)));
    candidate.receive(1, second);
    assert_eq!((candidate.role(), candidate.last()), (Role::Candidate, 0), "it fills no hole");
    assert_eq!(candidate.sent_to(1), [learn_request(1, 7)]);
}

#[test]
fn a_candidate_does_not_collect_slots_that_it_will_learn() {
    let slots: Vec<(u64, u64)> = (2..=90).map(|slot| (slot, 2)).collect();
    let mut settings = config(1);
    settings.limits.message_bytes_max = 1;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), disk(&slots, ballot(2, 9), 0));
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.receive(2, promise(b, 1, Vec::new(), None, 88));
    assert_eq!(node.log_read, [], "it reads none of its own values");
    node.receive(2, learned((1..=88).map(|slot| entry(slot, 2, 9)).collect()));
    assert_eq!((node.role(), node.commit(), node.last()), (Role::Leader, 88, 90));
}

#[test]
fn a_leader_commits_with_a_peer_that_needs_a_snapshot() {
    for (ahead, _) in run_with_a_blank_peer::<MultiPaxosProtocol>() {
        assert_eq!(ahead.commit(), 9, "the peer accepts entries after the base before it has a snapshot");
    }
}
