//! Reads and leases while the members change.

use super::*;

#[test]
fn a_read_is_confirmed_by_the_configuration_of_the_next_slot() {
    let (mut node, b) = leader_with_open_replacement();
    read(&mut node, 9, ReadMode::Index);
    node.receive(2, accepted(b, &[(1, 4)], 0));
    assert_eq!((node.commit(), version(&node)), (4, 1));
    for new in [4, 5] {
        node.receive(new, heartbeat_reply(b, 2, 0));
    }
    assert_eq!(node.reads_ready, [], "2 and 3 may have chosen values under another ballot, unknown to 4 and 5");
    node.sent();
    for new in [4, 5] {
        node.receive(new, promise(b, 5, vec![], None, 0));
    }
    let round = last_read_round(&node.sent_to(4));
    for new in [4, 5] {
        node.receive(new, heartbeat_reply(b, round, 4));
    }
    assert_eq!(
        node.reads_ready.iter().map(|read| read.index.0).collect::<Vec<_>>(),
        [4],
        "the slot before their first one"
    );
}

#[test]
fn a_lease_is_counted_by_the_configuration_of_the_next_slot() {
    let mut settings = config(1);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW));
    settings.timing.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = 10_000));
    let mut node = PaxosNode::on(settings, members(&[1, 2, 3], &[4, 5]), Disk::default());
    let b = elect(&mut node);
    for learner in [4, 5] {
        node.receive(learner, heartbeat_reply(b, 0, 0));
    }
    node.change(1, members(&[1, 4, 5], &[]));
    assert_eq!(node.rejected, []);
    for sequence in 2..=4 {
        node.propose(sequence);
    }
    node.sync();
    node.tick(10);
    node.receive(2, granting_reply(b, 1, 0, 100));
    node.receive(2, granting_reply(b, 2, 0, 100));
    read(&mut node, 8, ReadMode::Lease);
    assert_eq!(std::mem::take(&mut node.reads_ready).len(), 1);
    node.receive(4, promise(b, 5, vec![], None, 0));
    node.receive(2, accepted(b, &[(1, 4)], 0));
    node.receive(4, promise(b, 5, vec![], None, 0));
    assert_eq!(version(&node), 1);
    read(&mut node, 9, ReadMode::Lease);
    assert_eq!(node.reads_ready, [], "2 has granted a lease, but is no voter now");
    node.receive(5, granting_reply(b, 2, 4, 100));
    read(&mut node, 10, ReadMode::Lease);
    assert!(node.reads_ready.iter().any(|read| read.id == request(1, 10)));
}

#[test]
fn a_follower_with_a_grant_to_an_earlier_leader_promises_no_slots_until_it_expires() {
    let mut settings = config(4);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW));
    settings.timing.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = 10_000));
    let mut node = PaxosNode::on(settings, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    node.receive(1, heartbeat(ballot(1, 1), 0, 1));
    node.advance_clock(50);
    node.receive(2, heartbeat(ballot(2, 2), 0, 1));
    node.sync();
    node.sent();
    assert_eq!(node.engine.status().leader, Some(NodeId(2)));
    node.advance_clock(49);
    node.receive(2, prepare(ballot(2, 2), 5));
    assert_eq!(node.sent(), [], "1 may rely on its lease for another millisecond");
    node.advance_clock(1);
    node.receive(2, prepare(ballot(2, 2), 5));
    assert_eq!(node.sent(), [(2, promise(ballot(2, 2), 5, vec![], None, 0))]);
}

#[test]
fn a_grant_to_an_earlier_leader_outlasts_a_restart() {
    let mut settings = config(4);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW));
    settings.timing.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = 10_000));
    let mut node = PaxosNode::on(settings, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    node.receive(1, heartbeat(ballot(1, 1), 0, 1));
    node.receive(2, heartbeat(ballot(2, 2), 0, 1));
    node.sync();
    node.restart(0);
    let promises = |node: &mut PaxosNode, after_ms| {
        node.advance_clock(after_ms);
        node.receive(2, prepare(ballot(2, 2), 5));
        node.sent().iter().any(|(_, message)| matches!(message, Message::Promise(_)))
    };
    assert!(!promises(&mut node, 99), "1 may rely on its lease for another millisecond");
    assert!(promises(&mut node, 1));
}

fn read_report(round: u64, accepted: u64, chosen: u64) -> Message {
    let (accepted_through, chosen_through) = (LogIndex(accepted), LogIndex(chosen));
    Message::ReadReport(ReadReport { boot: 1, round, accepted_through, chosen_through })
}

/// Node 2 has a new disk, and has learned only the first two slots again. Its old disk had accepted more.
#[test]
fn a_report_from_before_a_new_configuration_does_not_count() {
    let mut node = node_of(1, members(&[2], &[1]), Disk::default());
    read(&mut node, 1, ReadMode::Quorum);
    node.receive(2, read_report(1, 2, 2));
    node.receive(2, learned_of(vec![config_at(1, 1, 2, 1, members(&[2], &[1, 3])), entry(2, 1, 2)], 2));
    node.sync();
    assert_eq!((node.commit(), node.reads_ready.len()), (2, 0));
    node.receive(2, read_report(2, 2, 2));
    assert_eq!(node.reads_ready.len(), 1, "the transport checks the disk of a peer with the same configuration");
}

#[test]
fn a_quorum_read_asks_the_voters_of_the_next_slot() {
    let mut node = node_of(3, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    node.step(Input::Read { id: request(3, 1), mode: ReadMode::Quorum });
    for old in [1, 2] {
        node.receive(old, read_report(1, 4, 4));
    }
    assert_eq!(node.sent_to(1).last(), Some(&learn_request(1, 4)));
    let log = [config_at(1, 1, 1, 1, members(&[4, 5, 6], &[])), entry(2, 1, 1), entry(3, 1, 1), entry(4, 1, 1)];
    node.receive(1, learned_of(log.to_vec(), 4));
    node.sync();
    assert_eq!(
        (node.commit(), node.reads_ready.len()),
        (4, 0),
        "it now knows that 1 and 2 do not decide the slots after 4"
    );
    let sent = node.sent();
    let is_query = |(_, message): &&(u64, Message)| matches!(message, Message::ReadQuery(_));
    assert_eq!(sent.iter().filter(is_query).map(|(to, _)| *to).collect::<Vec<_>>(), [4, 5, 6]);
    node.receive(4, read_report(2, 6, 5));
    node.receive(5, read_report(2, 5, 5));
    node.receive(4, learned_of(vec![entry(5, 2, 4), entry(6, 2, 4)], 6));
    assert_eq!(node.reads_ready.iter().map(|read| read.index.0).collect::<Vec<_>>(), [6]);
}
