//! Changes without a window, and no-ops and phase 1 together with a change.

use super::*;

fn is_changing(node: &PaxosNode) -> bool {
    node.engine.status().is_changing
}

#[test]
fn the_no_ops_and_the_prepare_leave_together_with_the_change() {
    let (mut node, b) = leader();
    node.change(1, members(&[1, 4, 5], &[]));
    assert_eq!((node.unsynced.len(), unsynced_puts(&node).len()), (1, 4), "one write fills the window");
    assert_eq!(prepares(&mut node), [(4, 5), (5, 5)], "before that write is durable");
    node.receive(4, promise(b, 5, vec![], None, 0));
    node.sync();
    node.receive(2, accepted(b, &[(1, 4)], 0));
    node.propose(2);
    assert_eq!((version(&node), node.last(), prepares(&mut node)), (1, 5, vec![]));
}

#[test]
fn no_ops_that_the_window_does_not_allow_yet_follow_as_earlier_slots_are_chosen() {
    let (mut node, b) = leader();
    (1..=2).for_each(|sequence| node.propose(sequence));
    node.change(3, members(&[1, 2], &[]));
    assert_eq!(node.last(), 4);
    node.sync();
    node.receive(2, accepted(b, &[(1, 2)], 0));
    assert_eq!((node.commit(), node.last()), (2, 6), "the change in slot 3 is still open");
}

#[test]
fn neither_a_command_nor_a_change_enters_the_slots_of_new_voters_without_their_promises() {
    let (mut node, b) = leader_with_change(members(&[1, 4, 5], &[]));
    let second = || Membership { version: 1, ..members(&[1, 4, 5], &[6]) };
    node.change(2, second());
    choose_through(&mut node, b, 4);
    node.change(3, second());
    assert_eq!(node.rejections(), [Rejection::ChangePending, Rejection::ChangePending]);
    node.propose(4);
    assert_eq!((version(&node), node.last()), (1, 4));
}

#[test]
fn a_value_that_an_early_promise_reports_is_proposed_again() {
    let (mut node, b) = leader();
    node.change(1, members(&[1, 4, 5], &[]));
    let found = entry(5, 0, 2);
    node.receive(4, promise(b, 5, vec![found.clone()], None, 0));
    assert_eq!(node.last(), 4, "the voters of slot 5 are not known yet");
    choose_through(&mut node, b, 4);
    assert_eq!(node.disk.entries[&LogIndex(5)], under(&found, b));
}

#[test]
fn a_change_of_learners_is_in_force_and_complete_once_it_is_chosen() {
    let (mut node, b) = leader();
    node.change(1, members(&[1, 2, 3], &[4]));
    node.sync();
    assert!(is_changing(&node));
    node.receive(2, accepted(b, &[(1, 1)], 0));
    assert_eq!((version(&node), is_changing(&node), node.last(), prepares(&mut node)), (1, false, 1, vec![]));
}

#[test]
fn a_change_of_learners_does_not_end_the_wait_for_the_new_voters() {
    let (mut node, b) = leader_with_change(members(&[1, 2], &[]));
    choose_through(&mut node, b, 4);
    node.change(2, Membership { version: 1, ..members(&[1, 2], &[4]) });
    choose_through(&mut node, b, 5);
    assert_eq!((version(&node), is_changing(&node)), (2, true), "2 may have to learn the first change from 3");
    node.receive(2, accepted(b, &[], 4));
    assert!(!is_changing(&node));
}

/// Node 1 is elected, and inherits these changes in the first slots.
fn heir_of(changes: &[(u64, Membership)]) -> (PaxosNode, Ballot) {
    let mut node = node_of(1, members(&[1, 2, 3], &[4, 5]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    let log = (1..).zip(changes).map(|(slot, (version, target))| config_at(slot, 0, 2, *version, target.clone()));
    node.receive(2, promise(b, 1, log.collect(), None, 0));
    node.sync();
    node.sent();
    (node, b)
}

#[test]
fn a_change_of_voters_directly_after_a_change_of_learners_keeps_its_window() {
    let (mut node, b) = heir_of(&[(1, members(&[1, 2, 3], &[4, 5, 6])), (2, members(&[4, 5, 6], &[]))]);
    node.receive(2, accepted(b, &[(1, 2)], 0));
    node.sync();
    assert_eq!((version(&node), node.last()), (1, 5));
    assert_eq!(prepares(&mut node), [(4, 6), (5, 6), (6, 6)]);
    choose_through(&mut node, b, 5);
    assert_eq!(version(&node), 2);
}

#[test]
fn of_a_change_of_learners_and_one_of_voters_to_the_same_version_the_later_is_void() {
    let (of_learners, of_voters) = (members(&[1, 2, 3], &[4]), members(&[1, 2], &[]));
    for (first, second, last) in [(&of_learners, &of_voters, 2), (&of_voters, &of_learners, 4)] {
        let (mut node, b) = heir_of(&[(1, first.clone()), (1, second.clone())]);
        node.receive(2, accepted(b, &[(1, 2)], 0));
        assert_eq!((version(&node), node.last()), (u64::from(last == 2), last));
        choose_through(&mut node, b, last);
        assert_eq!(node.membership(), Membership { version: 1, ..first.clone() });
    }
}

/// A leader with immediate changes has chosen a change of voters in the slot after a change of learners.
#[test]
fn a_node_without_immediate_changes_counts_the_same_voters() {
    let mut node = textbook_node_of(2, members(&[1, 2, 3], &[]), Disk::default());
    let changes = vec![config_at(1, 1, 1, 1, members(&[1, 2, 3], &[4])), config_at(2, 1, 1, 2, members(&[2, 4], &[]))];
    node.receive(1, accept(ballot(1, 1), changes, 2));
    for slot in 3..=5 {
        assert_eq!(node.membership().voters.len(), 3, "slot {slot}");
        node.receive(1, accept(ballot(1, 1), vec![entry(slot, 1, 1)], slot));
    }
    assert_eq!(node.membership().voters.len(), 2);
}

/// The leader learns in one page that the change was chosen and then undone, so it needs no further promise.
#[test]
fn a_late_promise_for_an_undone_change_is_ignored() {
    let mut log = vec![config_at(1, 0, 2, 1, members(&[1, 4, 5], &[2, 3]))];
    log.extend((2..=4).map(|slot| entry(slot, 0, 2)));
    let mut node = node_of(1, members(&[1, 2, 3], &[4, 5]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.receive(2, promise(b, 1, log.clone(), None, 0));
    node.sync();
    assert!(prepares(&mut node).contains(&(4, 5)));
    log.push(config_at(5, 0, 2, 2, members(&[1, 2, 3], &[4, 5])));
    log.extend((6..=8).map(|slot| entry(slot, 0, 2)));
    node.receive(5, heartbeat_reply(b, 0, 8));
    node.receive(5, learned(log));
    establish(&mut node, &[2]);
    node.propose(1);
    node.sync();
    assert_eq!((version(&node), node.last()), (2, 9));
    let accepted_before_the_prepare = node.disk.entries[&LogIndex(9)].clone();
    node.receive(4, promise(b, 5, vec![accepted_before_the_prepare], None, 0));
    assert_eq!(node.role(), Role::Leader);
}

#[test]
fn a_change_of_learners_completes_at_a_follower_without_immediate_changes() {
    let (mut leader, _) = leader();
    let mut follower = textbook_node_of(2, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    leader.change(1, members(&[1, 2, 3], &[4]));
    for _ in 0..10 {
        leader.tick(10);
        leader.sync();
        leader.sent_to(2).into_iter().for_each(|message| follower.receive(1, message));
        follower.sync();
        follower.sent_to(1).into_iter().for_each(|message| leader.receive(2, message));
    }
    assert_eq!((version(&leader), version(&follower), is_changing(&follower)), (1, 1, false));
}

/// Clients send a command for each slot that is chosen.
#[test]
fn commands_that_have_waited_for_one_change_do_not_block_the_next_forever() {
    let (mut node, b) = leader_with_change(members(&[1, 2], &[]));
    (2..=9).for_each(|sequence| node.propose(sequence));
    let is_proposed = (10..40).any(|sequence| {
        node.sync();
        let slot = node.commit() + 1;
        node.receive(2, accepted(b, &[(slot, slot)], slot - 1));
        node.change(2 * sequence, Membership { version: 1, ..members(&[1, 2], &[4]) });
        node.propose(2 * sequence + 1);
        node.connected_ids().contains(&4)
    });
    assert!(is_proposed);
}

#[test]
fn the_no_ops_of_a_change_stay_one_record_until_they_are_applied() {
    let (mut node, b) = leader();
    node.change(1, members(&[1, 2], &[]));
    let ranges: Vec<_> = node.unsynced[0].entries.ranges().map(|(first, last)| (first.index.0, last.0)).collect();
    assert_eq!(ranges, [(1, 1), (2, 4)]);
    node.receive(2, accepted(b, &[(1, 4)], 0));
    node.engine.step(node.now, Input::Persisted { write: node.unsynced[0].id });
    let committed = node.engine.take_effects().committed;
    assert_eq!(committed.iter().map(|record| record.count()).collect::<Vec<_>>(), [1, 3]);
}
