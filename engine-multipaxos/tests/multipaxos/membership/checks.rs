//! Changes that a leader rejects for now.

use super::*;

#[test]
fn a_change_is_rejected_until_the_inherited_slots_are_chosen() {
    let mut node = node_of(1, members(&[1, 2, 3], &[4]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.receive(2, promise(b, 1, vec![entry(1, 0, 2)], None, 0));
    node.change(1, members(&[1, 2, 3, 4], &[]));
    assert_eq!(node.rejections(), [Rejection::NotReady]);
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    establish(&mut node, &[2]);
    node.receive(4, heartbeat_reply(b, 0, 1));
    node.change(2, members(&[1, 2, 3, 4], &[]));
    assert_eq!((node.rejections(), node.last()), (vec![], 5), "the change and its no-ops");
}

#[test]
fn a_second_change_is_rejected_until_the_first_is_in_force() {
    let (mut node, b) = textbook_leader();
    let target = |version| Membership { version, ..members(&[1, 2, 3], &[4]) };
    node.change(1, target(0));
    node.change(2, target(0));
    assert_eq!(node.rejections(), [Rejection::ChangePending], "it is open");
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    node.change(3, target(1));
    assert_eq!(node.rejections(), [Rejection::ChangePending], "it is chosen and not in force");
    node.sync();
    node.receive(2, accepted(b, &[(2, 3)], 0));
    node.sync();
    node.receive(2, accepted(b, &[(4, 4)], 0));
    node.change(4, target(0));
    assert_eq!(node.rejections(), [Rejection::MembershipChanged { expected: 0, current: 1 }]);
    node.change(5, target(1));
    assert_eq!((node.rejections(), node.last()), (vec![], 5));
}

#[test]
fn an_open_change_of_an_earlier_leader_is_not_pending() {
    let open_change = config_at(1, 1, 9, 1, members(&[1], &[]));
    let mut follower = node_of(3, members(&[1, 2, 3], &[]), Disk::default());
    follower.receive(9, accept(ballot(1, 9), vec![open_change.clone()], 0));
    assert!(follower.engine.status().is_changing);
    follower.receive(2, heartbeat(ballot(2, 2), 0, 1));
    assert!(!follower.engine.status().is_changing);

    // 2 and 3 promise before its own promise is durable.
    let mut disk = disk(&[(2, 1), (3, 1), (4, 1)], ballot(1, 9), 0);
    disk.entries.insert(LogIndex(1), open_change);
    let mut node = node_of(1, members(&[1, 2, 3], &[]), disk);
    node.step(Input::Campaign);
    let b = node.ballot();
    for voter in [2, 3] {
        node.receive(voter, promise(b, 1, vec![], None, 0));
    }
    assert_eq!((node.role(), node.engine.status().is_changing), (Role::Leader, false));
    establish(&mut node, &[2]);
    node.change(1, members(&[1, 2], &[]));
    assert_eq!(node.rejections(), []);
}
