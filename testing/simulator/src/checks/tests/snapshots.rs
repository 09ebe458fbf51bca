//! Trimmed logs and installed snapshots.

use consensus_api::{AppliedMembership, AppliedState, LogId, SnapshotId, SnapshotManifest};

use super::*;
use crate::protocol::{ClaimedBallot, EntryClaim, PromisedSlots};

fn position(index: u64, round: u64) -> LogId {
    LogId { index: LogIndex(index), ballot: Ballot::new(round, ONE) }
}

/// Three chosen entries on the disks of nodes 1 and 2.
fn carried_out(family: Family) -> Scene {
    let mut scene = Scene::new(family);
    for index in 1..=3 {
        scene.carry_out(&entry(index, 1, index)).expect("no violation");
    }
    scene
}

/// A snapshot covers all three entries, and no tail must be kept.
const RETENTION: Retention = Retention { newest: LogIndex(3), older: None, tail_entries: 0, log_from: None };

impl Scene {
    /// Trims node 1's log. `meanwhile` may change the disk at the same time.
    fn trim(&mut self, base: u64, persisted: u64, meanwhile: impl FnOnce(&Disk)) -> Result<(), Violation> {
        self.trim_with(base, persisted, RETENTION, meanwhile)
    }

    /// As [`Scene::trim`], with other limits.
    fn trim_with(
        &mut self,
        base: u64,
        persisted: u64,
        retention: Retention,
        meanwhile: impl FnOnce(&Disk),
    ) -> Result<(), Violation> {
        let disk = &self.disks[0];
        let trim = LogTrim {
            base: position(base, 1),
            retention: Some(retention),
            old_entries: disk.durable_entries(),
            hard_state: disk.durable_hard_state(),
            persisted: LogIndex(persisted),
        };
        disk.trim(trim.base).expect("memory does not fail");
        meanwhile(disk);
        self.checks.trimmed((ONE, disk), &trim)
    }
}

#[test]
fn trimming_chosen_and_durable_entries_is_accepted() {
    assert_eq!(carried_out(PAXOS).trim(3, 3, |_| ()), Ok(()));
}

#[test]
fn trimming_past_the_durable_tables_is_detected() {
    finds(carried_out(PAXOS).trim(3, 2, |_| ()), "trimming");
}

#[test]
fn trimming_one_entry_too_far_is_detected() {
    let (older, log_from) = (Some(LogIndex(2)), Some(LogIndex(2)));
    for (retention, through) in [
        (RETENTION, 3),
        (Retention { newest: LogIndex(2), ..RETENTION }, 2),
        (Retention { tail_entries: 1, ..RETENTION }, 2),
        (Retention { tail_entries: 3, older, ..RETENTION }, 2),
        (Retention { log_from, ..RETENTION }, 2),
    ] {
        assert_eq!(carried_out(PAXOS).trim_with(through, 3, retention, |_| ()), Ok(()), "{retention:?}");
        let mut scene = carried_out(PAXOS);
        scene.carry_out(&entry(4, 1, 4)).expect("no violation");
        finds(scene.trim_with(through + 1, 4, retention, |_| ()), "trimming");
    }
}

#[test]
fn trimming_a_slot_that_is_not_chosen_is_detected() {
    let mut scene = carried_out(PAXOS);
    scene.write(ONE, put(vec![entry(4, 1, 4)])).expect("no violation");
    finds(scene.trim(4, 4, |_| ()), "trimming");
}

#[test]
fn a_trim_that_changes_entries_above_the_base_is_detected() {
    let emptied = |disk: &Disk| disk.reset_to(position(2, 1)).expect("memory does not fail");
    finds(carried_out(PAXOS).trim(2, 3, emptied), "trimming");
}

#[test]
fn dropping_an_accepted_slot_is_detected_in_paxos() {
    let mut scene = carried_out(PAXOS);
    assert!(matches!(scene.write(THREE, put(vec![entry(4, 2, 4)])), Ok(())));
    finds(scene.write(THREE, removal(4)), "accepted slots");
    let mut scene = carried_out(RAFT);
    scene.write(ONE, put(vec![entry(4, 1, 4)])).expect("no violation");
    assert_eq!(scene.write(ONE, removal(4)), Ok(()));
}

#[test]
fn accepting_under_a_lower_ballot_is_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.write(THREE, put_in(5, vec![entry(1, 5, 1)])).expect("no violation");
    finds(scene.write(THREE, put_in(5, vec![entry(1, 4, 2)])), "accepted slots");
}

fn named() -> Option<AppliedMembership> {
    Some(AppliedMembership::initial(Arc::new(founders())))
}

/// Node 2 installs a snapshot of the three entries that node 1 has applied.
fn install(state: AppliedState, membership: Membership) -> Result<(), Violation> {
    let mut scene = carried_out(RAFT);
    let entries: Vec<SharedEntry> = (1..=3).map(|index| entry(index, 1, index)).collect();
    scene.checks.applied(ONE, &entries).expect("no violation");
    let position = position(3, 1);
    let log_time = LogTime::default();
    let manifest = SnapshotManifest { id: SnapshotId(1), position, log_time, membership, files: Vec::new() };
    scene.checks.installed(TWO, &manifest, &state)
}

#[test]
fn a_snapshot_with_a_wrong_membership_is_detected() {
    let state = |membership| AppliedState { position: position(3, 1), membership, ..AppliedState::default() };
    assert_eq!(install(state(named()), founders()), Ok(()));
    for (in_tables, in_manifest) in
        [(None, founders()), (named(), Membership::default()), (None, Membership::default())]
    {
        finds(install(state(in_tables), in_manifest), "installation");
    }
}

#[test]
fn a_snapshot_at_an_index_that_no_node_has_applied_is_detected() {
    let state = AppliedState { position: position(4, 1), membership: named(), ..AppliedState::default() };
    finds(install(state, founders()), "apply order");
}

#[test]
fn an_installation_keeps_the_log_above_unless_raft_had_another_entry_at_its_end() {
    let base = position(3, 2);
    let is_violation = |family, own: Option<u64>, (old_last, new_last)| {
        let old_ballot = own.map(|round| Ballot::new(round, ONE));
        let log = LogAfterInstall { base, old_ballot, old_last: LogIndex(old_last), new_last: LogIndex(new_last) };
        checks(family).log_after_install(ONE, &log).is_err()
    };
    for (family, own, log, is_found) in [
        (RAFT, Some(1), (4, 4), true),
        (RAFT, Some(1), (4, 3), false),
        (RAFT, Some(2), (4, 4), false),
        (RAFT, Some(2), (4, 3), true),
        (RAFT, None, (2, 3), false),
        (PAXOS, Some(1), (4, 4), false),
        (PAXOS, Some(1), (4, 3), true),
        (PAXOS, None, (2, 3), false),
    ] {
        assert_eq!(is_violation(family, own, log), is_found, "{family:?} {own:?} {log:?}");
    }
}

/// Restarts node 1, with an engine whose log ends at `last`.
fn start(scene: &mut Scene, last: u64) -> Result<(), Violation> {
    let status = EngineStatus { last_index: LogIndex(last), ..status(Role::Follower, Ballot::new(9, ONE), 0) };
    scene.checks.started((ONE, &scene.disks[0]), &status, LogIndex::ZERO)
}

#[test]
fn recovery_without_the_end_of_the_log_is_detected() {
    for family in [RAFT, PAXOS] {
        assert_eq!(start(&mut carried_out(family), 3), Ok(()));
        finds(start(&mut carried_out(family), 2), "installation");
    }
}

#[test]
fn recovery_without_an_accepted_slot_is_detected() {
    let mut scene = carried_out(PAXOS);
    scene.disks[0].reset_to(position(2, 1)).expect("memory does not fail");
    finds(start(&mut scene, 3), "accepted slots");
}

/// Recovery must remove the entries above the snapshot if the log had another entry at its last index. That shows if
/// the terms decrease there, or if the log was not trimmed yet. Otherwise it is unknown.
#[test]
fn raft_recovery_with_a_stale_suffix_is_detected() {
    for (own, is_trimmed, is_found) in [(1, true, true), (1, false, true), (5, true, false), (5, false, true)] {
        let mut scene = Scene::new(RAFT);
        scene.write(ONE, put_in(own, vec![entry(1, 1, 1), entry(2, own, 2), entry(3, own, 3)])).expect("no violation");
        let disk = &scene.disks[0];
        let (old_entries, hard_state) = (disk.durable_entries(), disk.durable_hard_state());
        let trim = LogTrim { base: position(2, 3), retention: None, old_entries, hard_state, persisted: LogIndex(2) };
        disk.trim(trim.base).expect("memory does not fail");
        if is_trimmed {
            // The entries are not chosen, which is another violation.
            let _ = scene.checks.trimmed((ONE, disk), &trim);
        }
        let found = start(&mut scene, 3);
        assert_eq!(breaks(&found, "installation"), is_found, "{own} {is_trimmed} {found:?}");
    }
}

#[test]
fn an_incomplete_promise_is_detected() {
    let promise = |first, end: Option<u64>, below, slots: &[(u64, u64)]| {
        let claim = |(index, round): &(u64, u64)| EntryClaim {
            index: LogIndex(*index),
            ballot: ClaimedBallot::AtLeast(Ballot::new(*round, ONE)),
        };
        let below = Ballot::new(below, ONE);
        let promised_slots = Some(PromisedSlots { first: LogIndex(first), end: end.map(LogIndex), below });
        DurableClaims {
            ballot: Some(below),
            entries: slots.iter().map(claim).collect(),
            promised_slots,
            slot_states: Vec::new(),
        }
    };
    let leaves_out = |commit, claims| {
        let mut scene = Scene::new(PAXOS);
        let slots = [(1, 2), (2, 2), (4, 3)];
        scene
            .write(ONE, put_in(5, slots.map(|(slot, round)| entry(slot, round, slot)).to_vec()))
            .expect("no violation");
        breaks(&scene.sent_by(ONE, LogIndex(commit), &claims, None), "accepted slots")
    };
    assert!(!leaves_out(0, promise(1, None, 5, &[(1, 2), (2, 2), (4, 3)])));
    assert!(leaves_out(0, promise(1, None, 5, &[(1, 2), (4, 3)])));
    assert!(leaves_out(0, promise(1, None, 5, &[(1, 2), (2, 2), (4, 2)])), "under a lower ballot");
    assert!(!leaves_out(0, promise(2, Some(4), 5, &[(2, 2)])), "a page in the middle");
    assert!(!leaves_out(0, promise(1, None, 3, &[(1, 2), (2, 2)])), "accepted since");
    assert!(!leaves_out(2, promise(1, None, 5, &[(4, 3)])), "known to be chosen by now");
}

/// Until the engine hears of the snapshot, its writes may follow its own entry there.
#[test]
fn a_stale_suffix_above_a_snapshot_is_detected_once_the_engine_knows_it() {
    for (is_reported, is_found) in [(false, false), (true, true)] {
        let mut scene = Scene::new(RAFT);
        scene.write(THREE, put_in(1, vec![entry(1, 1, 1), entry(2, 1, 2), entry(3, 1, 3)])).expect("no violation");
        let disk = &scene.disks[2];
        let trim = LogTrim {
            base: position(2, 2),
            retention: None,
            old_entries: disk.durable_entries(),
            hard_state: disk.durable_hard_state(),
            persisted: LogIndex(2),
        };
        disk.trim(trim.base).expect("memory does not fail");
        // The entries are not chosen, which is another violation.
        let _ = scene.checks.trimmed((THREE, disk), &trim);
        if is_reported {
            scene.checks.install_reported(THREE, WriteId(1), &AppliedState::default());
        }
        let found = scene.write(THREE, put_in(2, vec![]));
        assert_eq!(breaks(&found, "log matching"), is_found, "{found:?}");
    }
}

/// The engine hears of two snapshots. For the first one it removes all entries above; that write is done when the
/// second is already installed.
#[test]
fn a_removal_stops_at_the_base_of_a_later_snapshot() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put_in(2, vec![entry(1, 1, 1), entry(2, 1, 2), entry(3, 1, 3), entry(4, 2, 4)])).unwrap();
    for base in [position(2, 1), position(3, 1)] {
        let disk = &scene.disks[2];
        let (old_entries, hard_state) = (disk.durable_entries(), disk.durable_hard_state());
        let trim = LogTrim { base, retention: None, old_entries, hard_state, persisted: base.index };
        disk.trim(base).expect("memory does not fail");
        // The entries are not chosen, which is another violation.
        let _ = scene.checks.trimmed((THREE, disk), &trim);
        scene.checks.install_reported(THREE, WriteId(1), &AppliedState::default());
    }
    let removal = Write { id: WriteId(1), remove_from: Some(LogIndex(3)), ..Write::default() };
    assert_eq!(scene.write(THREE, removal), Ok(()));
    assert_eq!(scene.write(THREE, put_in(2, vec![entry(4, 2, 4)])), Ok(()));
}
