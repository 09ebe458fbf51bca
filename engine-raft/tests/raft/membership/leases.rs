//! Leases and check-quorum during a change.

use super::*;

#[test]
fn a_membership_change_recounts_the_lease() {
    let mut settings = config(1);
    settings.timing.lease = Some(LeaseTiming::default());
    let mut node = leader_with(settings, &[1, 2, 3], &[4]);
    node.tick(10);
    let round = last_read_round(&mut node);
    node.receive(3, granting_reply(1, 1, round, 100));
    let is_served = |node: &mut RaftNode, sequence| {
        node.step(Input::Read { id: request(1, sequence), mode: ReadMode::Lease });
        node.reads_ready.iter().any(|ready| ready.id == request(1, sequence))
    };
    assert!(is_served(&mut node, 11));
    node.change(2, members(1, &[1, 2, 3, 4], &[]));
    assert!(!is_served(&mut node, 12), "two of four");
    node.receive(4, granting_reply(1, 1, round, 100));
    assert!(is_served(&mut node, 13));
}

#[test]
fn a_new_voter_has_an_election_timeout_to_respond() {
    let mut node = leader_of(&[1], &[2]);
    node.tick(300);
    acknowledge(&mut node, 2, &[2]);
    node.tick(90);
    node.change(2, members(1, &[1, 2], &[]));
    assert_eq!(node.rejections(), []);
    node.tick(90);
    assert_eq!(node.role(), Role::Leader, "although no peer has answered for longer");
    node.tick(10);
    assert_eq!(node.role(), Role::Follower);
}
