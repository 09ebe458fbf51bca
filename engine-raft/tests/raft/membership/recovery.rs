//! Configurations in entries that are overwritten, recovered from disk or replaced by a snapshot.

use super::*;

#[test]
fn an_overwritten_change_restores_the_previous_configuration() {
    let mut node = leader_of(&[1, 2, 3], &[4]);
    node.change(2, members(1, &[2, 3, 4], &[]));
    node.sync();
    assert_eq!(node.connected_ids(), [1, 2, 3, 4]);
    node.receive(2, append(2, 2, log_id(2, 1, 1), vec![entry(3, 2, 2)], 2));
    let status = node.engine.status();
    assert_eq!((node.membership(), status.is_changing), (members(1, &[1, 2, 3], &[4]), false));
    assert_eq!((status.role, node.connected_ids()), (Role::Follower, vec![1, 2, 3, 4]));
    node.sync();
    node.tick(300);
    assert_eq!(node.role(), Role::Candidate, "it is a voter again");
}

#[test]
fn a_removed_member_stays_connected_while_its_removal_may_be_overwritten() {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.change(2, members(1, &[1, 2], &[]));
    node.step(message_from(3, request_vote(2, 3, log_id(1, 1, 1))));
    node.sync();
    node.advance_clock(200);
    node.receive(3, request_vote(2, 3, log_id(9, 9, 9)));
    assert_eq!((node.role(), node.connected_ids()), (Role::Follower, vec![1, 2, 3]), "3 may yet lead");
    node.sync();
    node.restart(0);
    node.step(Input::Tick);
    assert_eq!((node.membership().voters.len(), node.connected_ids()), (2, vec![1, 2, 3]), "even after a restart");
}

#[test]
fn recovery_activates_the_last_configuration_of_the_log() {
    let mut disk = disk(&[1, 1], ballot(1, 0), 2);
    disk.entries.insert(LogIndex(3), config_entry(3, 1, 9, members(1, &[1, 2], &[])));
    disk.entries.insert(LogIndex(4), config_entry(4, 1, 9, members(2, &[1, 2], &[3])));
    disk.applied = LogIndex(3);
    disk.commit = LogIndex(3);
    let mut node = RaftNode::with_disk(1, disk);
    assert_eq!((node.membership(), node.engine.status().is_changing), (members(2, &[1, 2], &[3]), true));
    node.receive(2, append(2, 2, log_id(3, 1, 9), vec![entry(4, 2, 2)], 3));
    assert_eq!(node.membership(), members(1, &[1, 2], &[]), "the committed configuration");
}

#[test]
fn recovery_rejects_configurations_without_consecutive_versions() {
    let mut disk = disk(&[1, 1], ballot(1, 0), 0);
    disk.entries.insert(LogIndex(2), config_entry(2, 1, 9, members(2, &[1, 2], &[])));
    let error = engine_raft::Raft::recover(config(1), disk.recovered(voters(&[1, 2, 3])), Default::default());
    assert!(error.expect_err("refused").to_string().contains("version 2 after version 0"));
}

#[test]
fn a_snapshot_replaces_an_uncommitted_configuration() {
    // S1's configuration at 2 is not committed. Meanwhile the others have committed another entry at 2, and more.
    let mut disk = disk(&[1], ballot(1, 0), 1);
    disk.entries.insert(LogIndex(2), config_entry(2, 1, 1, members(1, &[1, 2], &[])));
    disk.entries.insert(LogIndex(3), entry(3, 1, 1));
    let mut node = RaftNode::with_disk(1, disk);
    assert_eq!(node.membership().voters.len(), 2);
    let mut committed = AppliedMembership::initial(Arc::new(voters(&[1, 2, 3])));
    assert!(committed.apply(LogIndex(2), &Arc::new(members(1, &[1, 2, 3], &[4]))));
    node.install(log_id(3, 2, 2), committed);
    assert_eq!(node.membership(), members(1, &[1, 2, 3], &[4]));
    node.sync();
    node.step(Input::Campaign);
    node.sync();
    node.receive(2, vote(3, 1, true));
    assert_eq!(node.role(), Role::Leader, "two of three");
}

#[test]
fn a_snapshot_keeps_the_configurations_after_it() {
    let mut disk = disk(&[1, 1], ballot(1, 0), 1);
    disk.entries.insert(LogIndex(3), config_entry(3, 1, 1, members(1, &[1, 2], &[])));
    let mut node = RaftNode::with_disk(1, disk);
    node.install(log_id(2, 1, 9), initial_members(&[1, 2, 3]));
    assert_eq!((node.last(), node.membership().voters.len()), (3, 2));
}
