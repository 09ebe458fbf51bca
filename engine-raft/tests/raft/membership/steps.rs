//! The entries of a change, and which voters decide in the meantime.

use super::*;

#[test]
fn one_additional_voter_takes_one_entry_that_is_in_force_at_once() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    node.change(2, members(1, &[1, 2, 3, 4], &[]));
    let status = node.engine.status();
    assert_eq!((*status.membership == members(2, &[1, 2, 3, 4], &[]), status.is_changing), (true, true));
    node.sync();
    acknowledge(&mut node, 3, &[2]);
    assert_eq!(node.commit(), 2, "two of four");
    acknowledge(&mut node, 3, &[4]);
    assert_eq!((node.commit(), node.last()), (3, 3), "three of four, including the new one");
    assert!(!node.engine.status().is_changing);
    assert_eq!(node.committed.last().unwrap().payload.request_id(), Some(request(1, 2)));
}

#[test]
fn several_new_voters_take_a_joint_configuration_that_needs_both_majorities() {
    let mut node = leader_of(&[1, 2, 3], &[4, 5]);
    node.change(2, members(1, &[1, 4, 5], &[]));
    let joint = node.membership();
    assert_eq!((ids(&joint.voters), ids(&joint.outgoing), joint.version), (vec![1, 4, 5], vec![1, 2, 3], 2));
    assert_eq!(joint.members.len(), 5, "every voter has an address");
    node.sync();
    acknowledge(&mut node, 3, &[2, 3]);
    assert_eq!(node.commit(), 2, "all old voters, but only one of the new");
    acknowledge(&mut node, 3, &[5]);
    assert_eq!((node.commit(), node.last()), (3, 4), "the second entry follows at once");
    assert_eq!(node.membership(), members(3, &[1, 4, 5], &[]));
    node.sync();
    acknowledge(&mut node, 4, &[2, 3]);
    assert_eq!(node.commit(), 3, "the old voters do not count for the second");
    acknowledge(&mut node, 4, &[4]);
    assert_eq!(node.commit(), 4);
    let completed: Vec<_> = node.committed.iter().map(|entry| entry.payload.request_id()).collect();
    assert_eq!(
        completed,
        [None, Some(request(1, 1)), None, Some(request(1, 2))],
        "only the last entry completes the request"
    );
}

#[test]
fn a_joint_configuration_elects_a_leader_by_both_majorities() {
    let mut joint = members(1, &[1, 4, 5], &[]);
    joint.outgoing = voters(&[1, 2, 3]).voters;
    let mut disk = disk(&[1], ballot(1, 0), 1);
    disk.entries.insert(LogIndex(2), config_entry(2, 1, 9, joint));
    let mut node = RaftNode::with_disk(1, disk);
    node.step(Input::Campaign);
    node.sync();
    assert_eq!(node.sent().iter().map(|(to, _)| *to).collect::<Vec<_>>(), [2, 3, 4, 5]);
    node.receive(2, vote(2, 1, true));
    node.receive(3, vote(2, 1, true));
    assert_eq!(node.role(), Role::Candidate, "three old voters, but only one of the new");
    node.receive(4, vote(2, 1, true));
    assert_eq!(node.role(), Role::Leader);
}

#[test]
fn a_new_leader_completes_a_joint_configuration_once_its_no_op_is_committed() {
    let mut joint = members(1, &[1, 4, 5], &[]);
    joint.outgoing = voters(&[1, 2, 3]).voters;
    let mut disk = disk(&[1], ballot(1, 0), 2);
    disk.entries.insert(LogIndex(2), config_entry(2, 1, 9, joint));
    let mut node = RaftNode::with_disk(1, disk);
    node.step(Input::Campaign);
    node.sync();
    [2, 4].into_iter().for_each(|peer| node.receive(peer, vote(2, 1, true)));
    node.sync();
    node.receive(2, matched(2, 1, 3));
    assert_eq!(
        (node.role(), node.last()),
        (Role::Leader, 3),
        "although the joint configuration was known to be committed"
    );
    node.sent();
    node.receive(4, matched(2, 1, 3));
    assert_eq!((node.commit(), node.membership()), (3, members(2, &[1, 4, 5], &[])));
    let last = sent_payloads(&mut node, 4).pop().unwrap();
    assert_eq!(last.request_id(), Some(request(9, 1_002)), "it completes the original request");
}

#[test]
fn entries_from_before_a_change_are_counted_by_the_new_voters() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.propose(5);
    node.change(2, members(1, &[1, 2], &[]));
    node.sync();
    acknowledge(&mut node, 3, &[3]);
    assert_eq!(node.commit(), 2, "3 was a voter when the entry was appended, but is none now");
    acknowledge(&mut node, 3, &[2]);
    assert_eq!(node.commit(), 3);
}

#[test]
fn a_single_voter_needs_a_second_one_once_it_is_added() {
    let mut node = leader_of(&[1], &[2]);
    node.change(2, members(1, &[1, 2], &[]));
    node.sync();
    assert_eq!(node.commit(), 2);
    acknowledge(&mut node, 3, &[2]);
    assert_eq!(node.commit(), 3);
    node.restart(0);
    node.step(Input::Tick);
    node.sync();
    assert_eq!(node.role(), Role::Follower, "it cannot elect itself either");
}

#[test]
fn a_leader_of_two_removes_the_other_without_its_acknowledgement() {
    let mut node = leader_of(&[1, 2], &[]);
    node.change(2, members(1, &[1], &[]));
    assert_eq!(node.commit(), 2);
    node.sync();
    assert_eq!((node.commit(), node.role()), (3, Role::Leader));
    for _ in 0..100 {
        node.tick(10);
    }
    assert_eq!((node.role(), node.connected_ids()), (Role::Leader, vec![1]), "it needs no answers");
}

#[test]
fn the_last_voter_does_not_replace_a_working_leader_that_was_removed() {
    let mut node = RaftNode::on(config(1), voters(&[1, 2]), Disk::default());
    let leaving = config_entry(1, 1, 2, members(1, &[1], &[]));
    node.receive(2, append(1, 2, log_start(), vec![leaving], 0));
    node.sync();
    node.tick(10);
    assert_eq!((node.role(), node.ballot().round), (Role::Follower, 1), "although it is the only voter");
    let deadline = node.engine.deadline();
    assert!(deadline > node.now && deadline < node.now + std::time::Duration::from_millis(200));
    node.now = deadline;
    node.step(Input::Tick);
    node.sync();
    assert_eq!(node.role(), Role::Leader, "it waits no longer than for any other leader");
}

#[test]
fn the_last_voter_keeps_its_lease_grant_to_a_removed_leader_after_a_restart() {
    let mut settings = config(1);
    settings.timing.lease = Some(LeaseTiming::default());
    let mut node = RaftNode::on(settings, voters(&[1, 2]), Disk::default());
    node.receive(2, heartbeat(1, 2, 0, 0, 1));
    node.receive(2, append(1, 2, log_start(), vec![config_entry(1, 1, 2, members(1, &[1], &[]))], 1));
    node.sync();
    node.restart(0);
    node.step(Input::Tick);
    node.sync();
    assert_ne!(node.role(), Role::Leader, "that leader may rely on its lease");
    node.tick(100);
    node.sync();
    assert_eq!(node.role(), Role::Leader);
}

#[test]
fn a_cluster_grows_from_one_to_five_and_shrinks_again_while_clients_write() {
    let mut cluster = cluster_of(&[1, 2, 3, 4, 5], &[1]);
    cluster.run(20);
    let steps: [(&[u64], &[u64]); 6] = [
        (&[1], &[2, 3]),
        (&[1, 2, 3], &[]),
        (&[1, 2, 3], &[4, 5]),
        (&[1, 2, 3, 4, 5], &[]),
        (&[3, 4, 5], &[1, 2]),
        (&[3, 4, 5], &[]),
    ];
    for (sequence, (voting, learning)) in (10..).zip(steps) {
        let leader = cluster.leader();
        let version = cluster.nodes[&leader].membership().version;
        cluster.node(leader).propose(100 + sequence);
        change_members(&mut cluster, leader, sequence, members(version, voting, learning));
        cluster.run(400);
        let leader = &cluster.nodes[&cluster.leader()];
        assert!(leader.membership().same_members(&members(0, voting, learning)), "{:?}", leader.membership());
        assert!(voting.contains(&leader.id().0));
        let leader = leader.id().0;
        cluster.node(leader).restart(0);
        cluster.run(400);
    }
    let commits: Vec<u64> = [3, 4, 5].map(|id| cluster.nodes[&id].commit()).into();
    assert!(commits.iter().all(|commit| *commit == commits[0]) && commits[0] > 12);
    assert_eq!([1, 2].map(|id| cluster.nodes[&id].role()), [Role::Learner, Role::Learner]);
}
