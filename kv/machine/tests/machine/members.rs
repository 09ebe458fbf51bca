//! The membership is part of the replicated state.

use std::sync::Arc;

use consensus_api::restore::NUMBERS_SKIPPED;
use consensus_api::{
    AppliedMembership, Ballot, Entry, LogIndex, Membership, NodeId, Payload, RequestId, SnapshotStore, StateMachine,
    VOID_REPLY,
};
use kv_machine::{Changes, KeyRange, KvError, ScanLimits, strip_cluster_state};

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, entry, initial_members, membership, voters};

fn members_of(kv: &TestKv) -> AppliedMembership {
    kv.machine.applied().unwrap().membership.unwrap()
}

/// Starts with node 1 as the only member, then applies one membership entry for each change.
fn kv_with_changes(changes: &[(u64, &[u64])]) -> TestKv {
    let mut kv = TestKv::new();
    kv.machine.bootstrap(voters([1])).unwrap();
    for (version, nodes) in changes {
        assert_eq!(kv.change_members(membership(*version, nodes)), b"".as_ref());
    }
    kv
}

#[test]
fn the_initial_members_are_set_once_and_durably() {
    let mut kv = TestKv::new();
    assert_eq!(kv.machine.applied().unwrap().membership, None);
    kv.machine.bootstrap(voters([1, 2, 3])).unwrap();
    kv.tables.crash(0);
    let mut kv = kv.restart();
    assert_eq!(kv.machine.applied().unwrap().membership, Some(initial_members([1, 2, 3])));
    kv.machine.bootstrap(voters([1, 2, 3])).unwrap();
    assert!(matches!(kv.machine.bootstrap(voters([1, 2])), Err(KvError::AlreadyBootstrapped)));
}

#[test]
fn a_machine_that_has_applied_entries_cannot_be_bootstrapped() {
    let mut kv = TestKv::new();
    kv.put("k", "v");
    assert!(matches!(kv.machine.bootstrap(voters([1])), Err(KvError::AlreadyBootstrapped)));
}

#[test]
fn stripping_the_cluster_state_keeps_the_data_and_allows_another_bootstrap() {
    let digest_after_second_bootstrap = |ballot: u64| {
        let mut kv = TestKv::new();
        kv.machine.bootstrap(voters([1, 2, 3])).unwrap();
        kv.put("k", "v");
        let last = Entry { ballot: Ballot::new(ballot, NodeId(1)), ..Entry::clone(&entry(2, Payload::Noop)) };
        kv.machine.apply(&[Arc::new(last)]).unwrap();
        let before = kv.machine.applied().unwrap();
        strip_cluster_state(kv.tables.clone()).unwrap();
        kv.tables.crash(0);
        let mut kv = kv.restart();
        let after = kv.machine.applied().unwrap();
        assert_eq!((after.position.index, after.log_time), (before.position.index, before.log_time));
        assert_eq!((after.position.ballot, after.membership), (Ballot::ZERO, None));
        kv.machine.bootstrap(voters([4, 5])).unwrap();
        assert!(matches!(kv.machine.bootstrap(voters([6])), Err(KvError::AlreadyBootstrapped)));
        kv.tables.crash(0);
        let mut kv = kv.restart();
        assert_eq!(kv.machine.applied().unwrap().membership, Some(initial_members([4, 5])));
        assert_eq!(kv.machine.revision(), NUMBERS_SKIPPED + 1);
        kv.digest()
    };
    assert_eq!(digest_after_second_bootstrap(1), digest_after_second_bootstrap(7), "old ballots do not matter");
}

#[test]
fn a_repeated_bootstrap_skips_no_further_revisions() {
    let mut kv = TestKv::new();
    kv.put("k", "in the backup");
    strip_cluster_state(kv.tables.clone()).unwrap();
    let mut revisions = Vec::new();
    for unix_us in [1_800_000_000_000_000, 1_900_000_000_000_000] {
        kv = kv.restart();
        kv.machine.bootstrap_at(voters([1]), unix_us).unwrap();
        revisions.push(kv.machine.revision());
    }
    assert_eq!(revisions, [32_774_400_000_000; 2]);
}

#[test]
fn a_restored_cluster_refuses_to_watch_from_later_revisions_of_the_old_one() {
    let mut kv = TestKv::new();
    kv.put("k", "in the backup");
    strip_cluster_state(kv.tables.clone()).unwrap();
    let mut kv = kv.restart();
    kv.machine.bootstrap(voters([1])).unwrap();
    let changes =
        |kv: &TestKv, from: u64| kv.reader().changes(&KeyRange::prefix(""), from, ScanLimits::default()).unwrap();
    for first_revision in [NUMBERS_SKIPPED + 2, NUMBERS_SKIPPED + 3] {
        // The old cluster has gone on after the backup.
        for from in [2, 102, NUMBERS_SKIPPED] {
            assert!(matches!(changes(&kv, from), Changes::Compacted { .. }), "{from}");
        }
        let Changes::Page { changes: found, next, more: true, .. } = changes(&kv, 1) else { panic!("no page") };
        assert_eq!((found.len(), next.revision), (1, 2), "this change is in the backup, and the next page is refused");
        kv.put("k", "new");
        assert_eq!(kv.machine.revision(), first_revision);
    }
}

#[test]
fn a_membership_entry_sets_the_latest_and_the_previous_members() {
    let kv = kv_with_changes(&[(1, &[1, 2]), (2, &[2, 3])]).restart();
    let (latest, previous) = (membership(2, &[2, 3]), Some(membership(1, &[1, 2])));
    let members = members_of(&kv);
    assert_eq!(members, AppliedMembership { latest, since: LogIndex(2), previous, ..members.clone() });
}

#[test]
fn a_membership_entry_with_a_wrong_version_is_void() {
    let mut kv = kv_with_changes(&[(1, &[1, 2])]);
    let (before, content) = (members_of(&kv), kv.content());
    for (version, nodes) in [(1, [1, 3]), (3, [1, 2]), (0, [1, 2])] {
        assert_eq!(kv.change_members(membership(version, &nodes)), VOID_REPLY);
        assert_eq!((members_of(&kv), kv.content()), (before.clone(), content.clone()));
    }
    assert_eq!(members_of(&kv.restart()), before);
}

#[test]
fn a_stop_sign_ends_the_era_if_it_names_the_current_members() {
    let mut kv = kv_with_changes(&[]);
    let stop_sign = |version, nodes: &[u64]| Payload::StopSign {
        id: RequestId::default(),
        engine: consensus_api::EngineName::new("next"),
        membership: membership(version, nodes),
        position: 2,
    };
    assert_eq!(kv.apply_next(stop_sign(1, &[1, 2])), VOID_REPLY);
    assert_eq!(kv.change_members(membership(1, &[1, 2])), b"".as_ref());
    assert_eq!(kv.apply_next(stop_sign(0, &[1])), VOID_REPLY);
    assert_eq!(kv.apply_next(stop_sign(1, &[1, 2])), b"".as_ref());
    let members = members_of(&kv.restart());
    assert_eq!((members.latest, members.previous), (membership(1, &[1, 2]), None));
    assert_eq!((members.era.number, members.era.position, members.era_base), (1, 2, LogIndex(4)));
}

#[test]
fn concurrent_changes_in_one_slice_apply_only_once() {
    let mut kv = kv_with_changes(&[]);
    let entries = [(1, vec![1, 2]), (1, vec![1, 3]), (2, vec![1, 4])];
    let entries: Vec<_> = (1..)
        .zip(entries)
        .map(|(index, (version, nodes))| entry(index, membership_entry(membership(version, &nodes))))
        .collect();
    assert_eq!(kv.machine.apply(&entries).unwrap(), [b"".as_ref(), VOID_REPLY, b"".as_ref()]);
    let (latest, previous) = (membership(2, &[1, 4]), Some(membership(1, &[1, 2])));
    let members = members_of(&kv.restart());
    assert_eq!(members, AppliedMembership { latest, since: LogIndex(3), previous, ..members.clone() });
}

#[test]
fn the_digest_covers_the_latest_and_previous_members_and_their_index() {
    let same = |one: &[(u64, &[u64])], idle| {
        let mut kv = kv_with_changes(one);
        (0..idle).for_each(|_| drop(kv.apply_next(Payload::Noop)));
        kv.digest()
    };
    assert_eq!(same(&[(1, &[1, 2])], 1), same(&[(1, &[1, 2])], 1));
    assert_ne!(same(&[(1, &[1, 2])], 1), same(&[(1, &[1, 3])], 1));
    assert_ne!(same(&[(1, &[1, 2]), (2, &[1])], 0), same(&[(1, &[1, 3]), (2, &[1])], 0));
    let mut later = kv_with_changes(&[]);
    later.apply_next(Payload::Noop);
    later.change_members(membership(1, &[1, 2]));
    assert_ne!(later.digest(), same(&[(1, &[1, 2])], 1));
}

#[test]
fn a_membership_change_lost_in_a_power_failure_is_replayed() {
    let mut kv = kv_with_changes(&[]);
    kv.machine.flush().unwrap();
    kv.change_members(membership(1, &[1, 2]));
    kv.tables.crash(0);
    let mut kv = kv.restart();
    let applied = kv.applied_index();
    assert_eq!((applied, members_of(&kv)), (LogIndex::ZERO, initial_members([1])));
    kv.change_members(membership(1, &[1, 2]));
    assert_eq!(members_of(&kv).latest, membership(1, &[1, 2]));
}

#[test]
fn a_checkpoint_contains_a_membership_that_is_not_in_force_yet() {
    let mut kv = kv_with_changes(&[(1, &[1, 2])]);
    let copy = TestKv::over(kv.tables.checkpoint());
    assert_eq!(members_of(&copy), members_of(&kv));
    let window = 4;
    assert_eq!(members_of(&copy).effective_from(window), LogIndex(5));
    assert_eq!(**members_of(&copy).config_at(LogIndex(4), window), *voters([1]));
    assert_eq!(*members_of(&copy).config_at(LogIndex(5), window), membership(1, &[1, 2]));
    kv.change_members(membership(2, &[2]));
    assert_eq!(members_of(&copy).latest.version, 1, "a checkpoint does not change");
}

#[test]
fn a_snapshot_contains_the_latest_and_the_previous_members() {
    let mut source = kv_with_changes(&[(1, &[1, 2]), (2, &[1, 2, 3])]);
    let mut other = TestKv::new();
    other.machine.bootstrap(voters([1])).unwrap();
    let (from, to) = (source.snapshots(), other.snapshots());
    let manifest = transfer_snapshot(&from, &to);
    assert_eq!(manifest.membership, *membership(2, &[1, 2, 3]));
    to.install(manifest.id).unwrap();
    assert_eq!(other.machine.reload().unwrap().membership, Some(members_of(&source)));
    assert_eq!(other.digest(), source.digest());
    assert_eq!(other.change_members(membership(2, &[4])), VOID_REPLY, "version 2 was used already");
    assert_eq!(other.change_members(membership(3, &[4])), b"".as_ref());
}

fn membership_entry(membership: Arc<Membership>) -> Payload {
    Payload::Membership { id: RequestId::default(), membership }
}
