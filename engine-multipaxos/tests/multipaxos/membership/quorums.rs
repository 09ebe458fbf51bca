//! Each slot is decided by its own configuration, which takes effect a window after its entry.

use super::*;

#[test]
fn a_change_takes_effect_a_window_after_its_slot_by_no_ops() {
    let (mut node, b) = choose_change(textbook_leader(), members(&[1, 2], &[]));
    assert_eq!((version(&node), node.engine.status().is_changing), (0, true));
    assert_eq!(node.last(), 3, "half of the window at a time");
    node.receive(2, accepted(b, &[(2, 3)], 1));
    node.sync();
    assert_eq!((node.last(), version(&node)), (4, 0), "no more than needed");
    node.receive(2, accepted(b, &[(4, 4)], 3));
    node.sync();
    assert_eq!((node.commit(), version(&node)), (4, 1));
    node.receive(2, heartbeat_reply(b, 0, 4));
    assert!(!node.engine.status().is_changing);
}

#[test]
fn a_change_is_pending_until_the_new_voters_know_it_durably() {
    let mut node = node_of(1, members(&[1, 2], &[]), Disk::default());
    let b = elect(&mut node);
    node.change(1, members(&[1], &[]));
    node.sync();
    for (first, last) in [(1, 1), (2, 3), (4, 4)] {
        node.receive(2, accepted(b, &[(first, last)], 0));
        if last < 4 {
            node.sync();
        }
    }
    assert_eq!(
        (version(&node), node.engine.status().is_changing),
        (1, true),
        "if 1 stopped now it would have to learn it from 2"
    );
    node.sync();
    assert!(!node.engine.status().is_changing);
    node.restart(0);
    node.step(Input::Tick);
    node.sync();
    assert_eq!((node.role(), node.commit()), (Role::Leader, 4));
}

#[test]
fn a_node_reports_a_new_configuration_once_that_is_durable() {
    let mut node = node_of(2, members(&[1, 2, 3], &[]), Disk::default());
    let log = vec![config_at(1, 1, 1, 1, members(&[1, 2], &[])), entry(2, 1, 1), entry(3, 1, 1), entry(4, 1, 1)];
    node.receive(1, accept(ballot(1, 1), log, 0));
    node.sync();
    node.sent();
    node.receive(1, heartbeat(ballot(1, 1), 4, 1));
    node.receive(1, heartbeat(ballot(1, 1), 4, 2));
    let replies = [1, 2].map(|round| (1, heartbeat_reply(ballot(1, 1), round, 0)));
    assert_eq!((version(&node), node.sent()), (1, replies.to_vec()), "replies do not wait for the disk");
    node.sync();
    assert_eq!(node.disk.commit, LogIndex(4));
    assert_eq!(node.sent(), [(1, accepted(ballot(1, 1), &[], 4))], "the leader need not ask again");
    node.receive(1, heartbeat(ballot(1, 1), 4, 3));
    assert_eq!(node.sent(), [(1, heartbeat_reply(ballot(1, 1), 3, 4))]);
}

#[test]
fn each_slot_is_decided_by_its_own_configuration() {
    let (mut node, b) = leader();
    node.change(1, members(&[1, 4, 5], &[]));
    node.propose(2);
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    node.receive(4, promise(b, 5, vec![], None, 1));
    node.sync();
    for learner in [4, 5] {
        node.receive(learner, accepted(b, &[(2, 3)], 1));
    }
    assert_eq!(node.commit(), 1, "2 to 4 are decided by the old voters");
    choose_through(&mut node, b, 4);
    assert_eq!(version(&node), 1);
    node.propose(3);
    node.sync();
    for old in [2, 3] {
        node.receive(old, accepted(b, &[(5, 5)], 4));
    }
    assert_eq!(node.commit(), 4, "5 is not");
    node.receive(5, accepted(b, &[(5, 5)], 4));
    assert_eq!(node.commit(), 5);
}

#[test]
fn a_learner_counts_towards_no_quorum() {
    let (mut node, b) = leader();
    node.propose(1);
    node.sync();
    for learner in [4, 5, 6] {
        node.receive(learner, accepted(b, &[(1, 1)], 0));
        node.receive(learner, heartbeat_reply(b, 0, 0));
    }
    assert_eq!(node.commit(), 0);
}

#[test]
fn at_most_a_window_of_slots_is_open() {
    let (mut node, b) = leader();
    for sequence in 1..=5 {
        node.propose(sequence);
    }
    assert_eq!((node.last(), node.rejections()), (4, vec![]));
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    assert_eq!(node.last(), 5, "the fifth command has waited");
    node.propose(6);
    assert_eq!(node.last(), 5);
}

#[test]
fn of_two_changes_to_the_same_configuration_the_later_is_void() {
    let mut node = node_of(1, members(&[1, 2, 3], &[4]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let (first, second) = (config_at(1, 0, 2, 1, members(&[1, 2], &[])), config_at(2, 0, 3, 1, members(&[1, 3], &[4])));
    let b = node.ballot();
    node.receive(2, promise(b, 1, vec![first, second], None, 0));
    choose_through(&mut node, b, 4);
    let members = node.engine.status().membership;
    assert_eq!((node.commit(), members.version), (4, 1));
    assert_eq!(members.voters, BTreeSet::from([1, 2].map(NodeId)));
}

#[test]
fn recovery_restores_a_change_that_is_not_in_force() {
    let founders = members(&[1, 2, 3], &[4]);
    let change = config_at(1, 1, 9, 1, members(&[1, 2, 4], &[]));
    let mut from_log = disk(&[(2, 1)], ballot(1, 9), 2);
    from_log.entries.insert(LogIndex(1), change.clone());
    let mut from_tables = from_log.clone();
    let mut applied = AppliedMembership::initial(founders.clone().into());
    let Payload::Membership { membership, .. } = &change.payload else { unreachable!() };
    assert!(applied.apply(LogIndex(1), membership));
    from_tables.members = Some(applied);
    from_tables.applied = LogIndex(2);
    from_tables.trim(LogId { index: LogIndex(2), ballot: ballot(1, 9) });
    for disk in [from_log, from_tables] {
        let mut node = node_of(2, founders.clone(), disk);
        assert_eq!((version(&node), node.engine.status().is_changing), (0, true));
        node.receive(9, accept(ballot(1, 9), vec![entry(3, 1, 9), entry(4, 1, 9)], 4));
        assert_eq!((version(&node), node.engine.status().is_changing), (1, false));
    }
}

#[test]
fn a_snapshot_replaces_the_configuration_and_keeps_changes_accepted_after_it() {
    let mut node = node_of(2, members(&[1, 2, 3], &[]), Disk::default());
    let second = config_at(12, 1, 9, 2, members(&[2], &[]));
    node.receive(9, accept(ballot(1, 9), vec![second, entry(13, 1, 9)], 0));
    let mut membership = AppliedMembership::initial(members(&[1, 2, 3], &[]).into());
    membership.apply(LogIndex(6), &Membership { version: 1, ..members(&[2, 3], &[]) }.into());
    let base = LogId { index: LogIndex(11), ballot: ballot(1, 9) };
    node.step(Input::SnapshotInstalled {
        base,
        log_time: LogTime::default(),
        membership,
        duplicates: Default::default(),
    });
    assert_eq!(version(&node), 1);
    node.receive(9, accept(ballot(1, 9), vec![entry(14, 1, 9), entry(15, 1, 9)], 15));
    assert_eq!(version(&node), 2);
}
