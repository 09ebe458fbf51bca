//! Quorum reads, which need no leader.

use crate::common::*;
use consensus_api::{Engine, Input, LogId, LogIndex, Payload, ReadMode, ReadReady, Rejection, Role, encode_ballot};
use engine_multipaxos::message::{Learned, Message, ReadQuery, ReadReport, Wanted};

fn read(node: &mut PaxosNode, sequence: u64) {
    node.step(Input::Read { id: request(1, sequence), mode: ReadMode::Quorum });
}

fn report(round: u64, accepted: u64, chosen: u64) -> Message {
    report_of_boot(1, round, accepted, chosen)
}

fn report_of_boot(boot: u64, round: u64, accepted: u64, chosen: u64) -> Message {
    let (accepted_through, chosen_through) = (LogIndex(accepted), LogIndex(chosen));
    Message::ReadReport(ReadReport { boot, round, accepted_through, chosen_through })
}

fn query(round: u64) -> Message {
    query_awaiting(round, 0)
}

/// While reads wait for this slot.
fn query_awaiting(round: u64, awaited: u64) -> Message {
    Message::ReadQuery(ReadQuery { boot: 1, round, awaited: LogIndex(awaited) })
}

fn ready(sequence: u64, index: u64) -> ReadReady {
    ReadReady { id: request(1, sequence), index: LogIndex(index) }
}

/// Node 1 has accepted slots up to `accepted`, knows those up to `chosen` to be chosen, and has no leader.
fn acceptor(accepted: u64, chosen: u64) -> PaxosNode {
    let slots: Vec<(u64, u64)> = (1..=accepted).map(|slot| (slot, 2)).collect();
    let mut node = PaxosNode::with_disk(1, disk(&slots, ballot(2, 9), chosen));
    node.take();
    node
}

#[test]
fn a_quorum_read_needs_no_leader() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    assert_eq!(node.sent(), [(2, query(1)), (3, query(1))]);
    assert_eq!(node.reads_ready, [], "one node is not a quorum");
    node.receive(3, report(1, 4, 4));
    assert_eq!(node.reads_ready, [ready(1, 5)]);
    assert_eq!((node.role(), node.rejected.len()), (Role::Follower, 0));
}

#[test]
fn a_report_covers_accepted_and_learnt_slots() {
    let mut node = acceptor(5, 3);
    node.receive(2, query(7));
    assert_eq!(node.sent(), [(2, report(7, 5, 3))]);
    let compacted = Disk { base: LogId { index: LogIndex(9), ballot: ballot(2, 9) }, ..Disk::default() };
    let mut node = PaxosNode::with_disk(
        1,
        Disk { applied: LogIndex(9), hard_state: Some(encode_ballot(ballot(2, 9))), ..compacted },
    );
    node.receive(2, query(8));
    assert_eq!(node.sent(), [(2, report(8, 9, 9))]);
}

#[test]
fn a_read_waits_until_an_accepted_slot_is_chosen() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.receive(2, report(1, 6, 5));
    assert_eq!(node.reads_ready, [], "6 may have been acknowledged");
    node.receive(2, accept(ballot(3, 2), vec![entry(6, 3, 2)], 6));
    assert_eq!(node.reads_ready, [ready(1, 6)]);
}

#[test]
fn a_lower_report_of_another_acceptor_completes_a_read() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.receive(2, report(1, 6, 5));
    assert_eq!(node.reads_ready, []);
    node.receive(3, report(1, 5, 5));
    assert_eq!(node.reads_ready, [ready(1, 5)], "1 and 3 are a quorum that has not accepted 6");
}

#[test]
fn a_query_is_repeated_while_reads_wait_and_a_lower_report_counts() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.receive(2, report(1, 6, 5));
    node.sent();
    assert!(node.engine.deadline() <= node.now + node.config.timing.heartbeat_interval);
    node.tick(10);
    assert_eq!(node.sent(), [(2, query_awaiting(2, 6)), (3, query_awaiting(2, 6))]);
    node.receive(3, report(2, 5, 5));
    assert_eq!(node.reads_ready, [ready(1, 5)]);
    assert_eq!(node.sent(), []);
}

#[test]
fn a_report_for_an_earlier_round_or_boot_does_not_count() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.receive(2, report(1, 5, 5));
    read(&mut node, 2);
    node.receive(3, report(1, 5, 5));
    node.receive(3, report_of_boot(0, 2, 5, 5));
    assert_eq!(node.reads_ready, [ready(1, 5)]);
    node.receive(3, report(2, 5, 5));
    assert_eq!(node.reads_ready, [ready(1, 5), ready(2, 5)]);
}

#[test]
fn reads_that_arrive_together_share_a_round() {
    let mut node = acceptor(5, 5);
    for sequence in 1..=10 {
        node.engine.step(node.now, Input::Read { id: request(1, sequence), mode: ReadMode::Quorum });
    }
    node.take();
    assert_eq!(node.sent(), [(2, query(1)), (3, query(1))]);
    read(&mut node, 11);
    assert_eq!(node.sent(), []);
    node.receive(2, report(1, 5, 5));
    assert_eq!(node.reads_ready.len(), 10);
    assert_eq!(node.sent(), [(2, query(2)), (3, query(2))]);
}

#[test]
fn an_outstanding_query_is_repeated_in_the_same_round() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.sent();
    node.tick(9);
    assert_eq!(node.sent(), []);
    node.tick(1);
    assert_eq!(node.sent(), [(2, query(1)), (3, query(1))]);
    node.receive(2, report(1, 5, 5));
    assert_eq!(node.reads_ready, [ready(1, 5)]);
    assert!(node.engine.deadline() > node.now + node.config.timing.heartbeat_interval, "it has no more queries");
}

#[test]
fn a_lagging_node_learns_chosen_values_without_a_leader() {
    let mut node = acceptor(0, 0);
    read(&mut node, 1);
    node.sent();
    node.receive(2, report(1, 2, 2));
    assert_eq!(node.sent(), [(2, learn_request(1, 2))]);
    assert_eq!(node.reads_ready, []);
    node.receive(2, learned(vec![entry(1, 1, 2), entry(2, 1, 2)]));
    assert_eq!(node.reads_ready, [ready(1, 2)]);
    node.sync();
    assert_eq!(emitted(&node), [1, 2]);
}

#[test]
fn a_lost_learn_request_for_a_read_is_repeated() {
    let mut node = acceptor(0, 0);
    read(&mut node, 1);
    node.receive(2, report(1, 2, 2));
    let mut requests = 0;
    for round in 2..=8 {
        node.sent();
        node.tick(10);
        node.receive(3, report(round, 2, 2));
        requests += node.sent().iter().filter(|(to, message)| (*to, message) == (3, &learn_request(1, 2))).count();
    }
    assert_eq!(requests, 1, "after four heartbeat intervals");
}

#[test]
fn a_read_waits_for_a_new_report_after_every_source_has_refused() {
    let mut node = acceptor(0, 0);
    read(&mut node, 1);
    node.receive(2, report(1, 2, 2));
    for source in [2, 3] {
        assert!(node.sent().contains(&(source, learn_request(1, 2))));
        node.receive(source, Message::Learned(Learned { entries: Default::default(), chosen_through: LogIndex::ZERO }));
    }
    assert_eq!(node.sent(), []);
    node.tick(10);
    node.receive(3, report(2, 2, 2));
    assert!(node.sent().contains(&(3, learn_request(1, 2))));
}

/// The reports of 2 are always one round late, and its page takes longer.
#[test]
fn a_read_keeps_a_slow_source_that_still_reports() {
    let mut node = acceptor(0, 0);
    read(&mut node, 1);
    node.receive(2, report(1, 2, 2));
    for round in 2..=8 {
        node.sent();
        node.tick(10);
        node.receive(2, report(round - 1, 2, 2));
        node.receive(3, report(round, 2, 2));
        let changes_source =
            |message: &Message| matches!(message, Message::LearnRequest(it) if it.wanted == Wanted::Chosen);
        assert!(!node.sent().iter().any(|(_, message)| changes_source(message)));
    }
}

/// It knows neither the configuration of the next slot nor the leader, so its round stays open, and no acceptor reports twice.
#[test]
fn a_node_that_lags_by_many_pages_learns_all_of_them_and_serves_its_read() {
    let mut settings = config(1);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(4));
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    read(&mut node, 1);
    [3, 2].into_iter().for_each(|acceptor| node.receive(acceptor, report(1, 20, 20)));
    let mut responders = Vec::new();
    for _ in 0..200 {
        for (to, message) in node.sent() {
            // Node 3 stops after its second page.
            let stopped = to == 3 && responders.iter().filter(|node| **node == 3).count() == 2;
            if let Message::LearnRequest(request) = message
                && !stopped
            {
                responders.push(to);
                let page = (request.from.0..=request.through.0).take(2).map(|slot| entry(slot, 1, 2)).collect();
                node.receive(to, learned_of(page, 20));
            }
        }
        node.tick(1);
        node.sync();
    }
    assert_eq!((node.reads_ready.clone(), node.commit()), (vec![ready(1, 20)], 20));
    assert_eq!(responders, [3, 3, 2, 2, 2, 2, 2, 2, 2, 2]);
}

#[test]
fn quorum_reads_are_bounded() {
    let mut settings = config(1);
    settings.limits.reads_max = 2;
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    for sequence in 1..=3 {
        read(&mut node, sequence);
    }
    assert_eq!(node.rejected.iter().map(|refused| refused.reason.clone()).collect::<Vec<_>>(), [Rejection::Busy]);
}

#[test]
fn a_single_voter_serves_quorum_reads_by_itself() {
    let mut node = PaxosNode::on(config(1), voters(&[1]), Disk::default());
    node.step(Input::Tick);
    node.sync();
    node.propose(1);
    read(&mut node, 2);
    assert_eq!(node.reads_ready, [], "the entry is not durable yet");
    node.sync();
    assert_eq!(node.reads_ready, [ready(2, 1)]);
}

/// Node 1 leads by the promises of 1 and 2, which have nothing above slot 7. 3 has accepted slot 8 from an earlier leader.
fn leader_without_slot_8() -> PaxosNode {
    let mut node = acceptor(7, 7);
    elect(&mut node);
    node.tick(1);
    node.sync();
    node.sent();
    node
}

fn noops_at(node: &PaxosNode) -> Vec<u64> {
    let entries = node.unsynced.iter().flat_map(|write| &write.entries);
    entries.filter(|entry| entry.payload == Payload::Noop).map(|entry| entry.index.0).collect()
}

#[test]
fn a_leader_fills_the_slot_that_its_own_read_waits_for() {
    let mut node = leader_without_slot_8();
    let b = node.ballot();
    read(&mut node, 1);
    node.receive(3, report(1, 8, 7));
    assert_eq!((node.reads_ready.len(), noops_at(&node)), (0, vec![8]), "2 is down, and 3 has accepted 8");
    let accepts = node.sent_to(3).iter().filter(|message| matches!(message, Message::Accept(_))).count();
    assert_eq!(accepts, 1, "it is sent at once");
    node.sync();
    node.receive(3, accepted(b, &[(8, 8)], 7));
    assert_eq!(node.reads_ready, [ready(1, 8)]);
}

#[test]
fn a_leader_fills_the_slot_that_a_queried_read_waits_for() {
    let mut node = leader_without_slot_8();
    node.receive(3, query(1));
    assert_eq!(noops_at(&node), [0; 0], "no read waits for a slot yet");
    node.receive(3, query_awaiting(2, 8));
    assert_eq!(noops_at(&node), [8]);
    node.receive(3, query_awaiting(2, 8));
    assert_eq!(noops_at(&node), [8], "it is filled once");
}

#[test]
fn a_repeated_query_contains_the_slot_that_the_read_waits_for() {
    let mut node = acceptor(7, 7);
    read(&mut node, 1);
    node.receive(3, report(1, 8, 7));
    node.sent();
    node.tick(10);
    assert_eq!(node.sent(), [(2, query_awaiting(2, 8)), (3, query_awaiting(2, 8))]);
}

#[test]
fn a_leader_fills_no_slots_beyond_its_window() {
    let mut settings = config(1);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(4));
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    elect(&mut node);
    for awaited in [5, u64::MAX] {
        node.receive(3, query_awaiting(1, awaited));
        assert_eq!(noops_at(&node), [0; 0], "no acceptor can have accepted {awaited}");
    }
    node.propose(1);
    node.receive(3, query_awaiting(1, 4));
    assert_eq!(noops_at(&node), [2, 3, 4]);
}

#[test]
fn a_follower_fills_no_slots() {
    let mut node = acceptor(7, 7);
    node.receive(3, query_awaiting(1, 8));
    assert_eq!(node.last(), 7);
}

#[test]
fn a_queued_read_is_served_although_the_queries_of_the_current_round_are_lost() {
    let mut node = acceptor(5, 5);
    read(&mut node, 1);
    node.receive(2, report(1, 6, 5));
    node.tick(10);
    assert_eq!(node.sent().last(), Some(&(3, query_awaiting(2, 6))));
    node.receive(2, accept(ballot(3, 2), vec![entry(6, 3, 2)], 6));
    assert_eq!(node.reads_ready, [ready(1, 6)], "round 2 was for this read, and has no answers");
    node.sent();
    read(&mut node, 2);
    assert_eq!(node.sent(), [], "one round at a time");
    for _ in 0..3 {
        let deadline = node.engine.deadline();
        assert!(deadline > node.now && deadline <= node.now + node.config.timing.heartbeat_interval);
        node.now = deadline;
        node.step(Input::Tick);
        assert_eq!(node.sent(), [(2, query(2)), (3, query(2))]);
    }
    node.receive(3, report(2, 6, 6));
    assert_eq!(node.sent(), [(2, query(3)), (3, query(3))]);
    node.receive(3, report(3, 6, 6));
    assert_eq!(node.reads_ready, [ready(1, 6), ready(2, 6)]);
}

#[test]
fn a_round_that_waits_for_a_configuration_queries_the_acceptors_that_have_reported() {
    let mut settings = config(1);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(4));
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    read(&mut node, 1);
    node.receive(3, report(1, 4, 0));
    node.sent();
    node.tick(10);
    assert_eq!(node.sent_to(3), [query_awaiting(1, 1)], "slot 1 determines the configuration of slot 5");
    node.receive(3, report(1, 8, 4));
    assert_eq!(node.sent_to(3), [learn_request(1, 4)]);
    node.receive(3, learned((1..=4).map(|slot| entry(slot, 1, 2)).collect()));
    assert_eq!(node.reads_ready, [ready(1, 4)], "the lower report counts");
}
