//! The step that establishes a new leader, and voids the values that it has passed over.

use consensus_api::{Ballot, Input, LogIndex, Payload, ReadMode, Role};
use engine_multipaxos::message::{Message, NewLeader, Promise};

use crate::common::*;

fn new_leader(ballot: Ballot, first: u64) -> NewLeader {
    NewLeader { ballot, first: LogIndex(first) }
}

/// Returns node 1 as a candidate whose own promise is complete.
fn candidate(disk: Disk) -> PaxosNode {
    let mut node = PaxosNode::with_disk(1, disk);
    node.step(Input::Campaign);
    node.sync();
    node.serve_log_reads();
    node
}

#[test]
fn a_leader_proposes_no_command_and_answers_no_read_until_a_quorum_has_stored_its_first_slot() {
    let mut node = candidate(Disk::default());
    let b = node.ballot();
    node.receive(2, promise(b, 1, vec![], None, 0));
    node.propose(1);
    node.step(Input::Read { id: request(1, 2), mode: ReadMode::Index });
    node.tick(10);
    let round = last_read_round(&node.sent_to(2));
    node.receive(2, heartbeat_reply(b, round, 0));
    node.receive(2, Message::NewLeaderAck(b));
    assert_eq!((node.last(), node.reads_ready.len()), (0, 0), "its own copy is not durable");
    node.sync();
    assert_eq!((node.last(), node.reads_ready.len(), node.rejections()), (1, 1, vec![]));
}

#[test]
fn a_candidate_inherits_no_value_that_an_earlier_leader_has_passed_over() {
    let mut node = candidate(disk(&[(1, 1), (2, 1), (3, 1)], ballot(2, 2), 0));
    let Message::Promise(page) = promise(node.ballot(), 1, vec![], None, 0) else { unreachable!() };
    node.receive(2, Message::Promise(Promise { new_leader: new_leader(ballot(2, 2), 2), ..page }));
    node.sync();
    assert_eq!((node.role(), node.last(), node.disk.entries.len()), (Role::Leader, 1, 1));
    assert_ne!(node.disk.entries[&LogIndex(1)].payload, Payload::Noop);
}

#[test]
fn an_acceptor_stores_the_first_slot_only_after_the_slots_before_it_and_reports_it_after_a_restart() {
    let (mut node, b) = (PaxosNode::with_disk(1, disk(&[(1, 1), (2, 1)], ballot(1, 9), 0)), ballot(2, 2));
    node.receive(2, Message::NewLeader(new_leader(b, 2)));
    node.sync();
    assert_eq!((node.sent_to(2), node.last()), (vec![], 2), "slot 1 has the value of an earlier leader");
    node.receive(2, accept(b, vec![entry(1, 2, 2)], 0));
    assert_eq!(node.sent_to(2), []);
    node.sync();
    assert!(node.sent_to(2).contains(&Message::NewLeaderAck(b)));

    node.restart(0);
    node.receive(3, forced_prepare(ballot(3, 3), 1));
    node.sync();
    let [Message::Promise(page)] = &node.sent_to(3)[..] else { panic!("no promise is sent") };
    assert_eq!((page.new_leader, node.last()), (new_leader(b, 2), 1));
}
