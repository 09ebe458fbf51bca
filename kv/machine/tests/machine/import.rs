//! Imports: the store is empty or complete after every step, restart and snapshot.

use consensus_api::{Ballot, LogTime, NodeId, SnapshotStore, StateMachine, codec};
use kv_machine::mvcc::{self, EventQuery, LeaseCommand, LeaseId, Op, Outcome, Range, Rejection};
use kv_machine::{
    AUTH_CHANGED_REPLY, AuthChange, ImportError, ImportReply, ImportRequest, ImportStep, ImportedLease, Item, KeyRange,
    KvLimits, Quantity, Reply, ScanItem, ScanLimits,
};

use crate::recording_tables::RecordingTables;
use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, data, item, payload};

const REVISION: u64 = 900;
const LEASE: LeaseId = LeaseId(7);
/// Keeps all changes in memory until the tables must be written.
const LAZY: (usize, usize) = (usize::MAX, usize::MAX);

/// Returns a short, a long and a leased item, whose revisions do not follow the order of the keys.
fn source() -> Vec<ScanItem> {
    let leased = Item { session: Some(LEASE.as_owner()), ..item("leased", 1, 40, 40) };
    [("a", item("short", 3, 20, 800)), ("b", item(&"long".repeat(1500), 2, 5, 6)), ("c", leased)]
        .map(|(key, item)| ScanItem { key: data(key), item })
        .to_vec()
}

fn steps() -> Vec<ImportStep> {
    let leases = vec![ImportedLease { id: LEASE.0, ttl_s: 60, remaining_s: 10 }];
    vec![
        ImportStep::Begin,
        ImportStep::Add { offset: 0, items: source()[..2].to_vec() },
        ImportStep::Add { offset: 2, items: source()[2..].to_vec() },
        ImportStep::Finish { keys: 3, revision: REVISION, leases },
    ]
}

fn run(kv: &mut TestKv, id: u64, step: &ImportStep) -> Result<ImportReply, ImportError> {
    let entry = kv.reader().auth().encode_import(&ImportRequest { id, step: step.clone() }).unwrap();
    codec::decode(&kv.apply_next(payload(entry))).unwrap()
}

fn run_all(kv: &mut TestKv, id: u64, steps: &[ImportStep]) {
    for step in steps {
        run(kv, id, step).unwrap();
    }
}

fn items(kv: &TestKv) -> Vec<ScanItem> {
    kv.reader().scan(&KeyRange::default(), ScanLimits::default()).unwrap().items
}

fn all_keys() -> KeyRange {
    KeyRange { start: "\0".into(), end: None }
}

#[track_caller]
fn assert_empty(kv: &TestKv) {
    assert_eq!((items(kv), kv.reader().leases(), kv.reader().revision()), (Vec::new(), Vec::new(), 0));
}

#[track_caller]
fn assert_complete(kv: &TestKv) {
    assert_eq!((items(kv), kv.reader().revision(), kv.reader().compacted()), (source(), REVISION, Some(REVISION)));
    let lease = kv.reader().lease(LEASE, true).unwrap();
    assert_eq!((lease.granted_s, lease.keys), (60, vec![data("c")]));
    assert_eq!((kv.stored_changes(), kv.stored_items(), kv.stored_values()), (0, 3, 1));
}

#[test]
fn an_import_is_invisible_until_its_last_step_and_continues_after_restarts_and_repeated_steps() {
    let mut kv = TestKv::with_memory(LAZY);
    for step in steps() {
        assert_empty(&kv);
        let reply = run(&mut kv, 1, &step).unwrap();
        kv = kv.restart();
        assert_eq!(run(&mut kv, 1, &step), Ok(reply));
    }
    run_all(&mut kv, 1, &steps());
    run(&mut kv, 1, &ImportStep::Cancel).unwrap();
    assert_complete(&kv);
}

#[test]
fn a_second_attempt_works_after_an_interruption_at_any_step() {
    for done in 0..steps().len() {
        let mut kv = TestKv::new();
        run_all(&mut kv, 1, &steps()[..done]);
        let mut kv = kv.restart();
        assert_empty(&kv);
        run_all(&mut kv, 2, &steps()[..2]);
        assert_eq!(run(&mut kv, 1, &steps()[2]), Err(ImportError::Discarded));
        run_all(&mut kv, 2, &steps()[2..]);
        assert_complete(&kv.restart());
    }
}

#[test]
fn a_replica_that_installs_a_snapshot_at_any_step_agrees_with_the_others() {
    for done in 1..=steps().len() {
        let (mut leader, mut lagging) = (TestKv::new(), TestKv::with_memory(LAZY));
        run_all(&mut leader, 1, &steps()[..done]);
        leader.machine.write_tables().unwrap();
        let snapshots = lagging.snapshots();
        snapshots.install(transfer_snapshot(&leader.snapshots(), &snapshots).id).unwrap();
        lagging.machine.reload().unwrap();
        for kv in [&mut leader, &mut lagging] {
            run_all(kv, 1, &steps()[done..]);
            assert_complete(kv);
            kv.put("a", "next");
        }
        assert_eq!(leader.digest(), lagging.digest());
    }
}

#[test]
fn a_write_of_a_client_discards_an_unfinished_import_on_every_replica() {
    let (value, mut digests) = ("own".repeat(1500), Vec::new());
    for mut kv in [TestKv::new(), TestKv::with_memory(LAZY)] {
        run_all(&mut kv, 1, &steps()[..3]);
        assert_eq!(kv.put("a", &value), Reply::Written { version: 1, revision: 1 });
        assert_eq!(run(&mut kv, 1, &steps()[3]), Err(ImportError::Discarded));
        assert_eq!(run(&mut kv, 2, &ImportStep::Begin), Err(ImportError::NotEmpty));
        digests.push(kv.digest());
        let kv = kv.restart();
        assert_eq!(items(&kv), [ScanItem { key: data("a"), item: item(&value, 1, 1, 1) }]);
        assert_eq!((kv.stored_items(), kv.stored_values()), (0, 1));
    }
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn a_cancelled_import_leaves_no_records() {
    let mut kv = TestKv::new();
    run_all(&mut kv, 1, &steps()[..3]);
    run(&mut kv, 1, &ImportStep::Cancel).unwrap();
    assert_eq!((kv.stored_items(), kv.stored_values(), kv.reader().import_bytes(1, true).unwrap()), (0, 0, None));
}

#[test]
fn keys_that_were_deleted_before_an_import_do_not_return() {
    for mut kv in [TestKv::new(), TestKv::with_memory(LAZY)] {
        kv.machine.limit_change_log(1);
        run_all(&mut kv, 1, &steps()[..3]);
        kv.put("x", &"old".repeat(1500));
        kv.put("y", "old");
        kv.delete("x");
        kv.delete("y");
        run_all(&mut kv, 2, &steps());
        assert_complete(&kv);
        assert_complete(&kv.restart());
    }
}

#[test]
fn older_revisions_are_compacted_and_later_writes_continue_the_versions() {
    let mut kv = TestKv::new();
    run_all(&mut kv, 1, &steps());
    assert_eq!(kv.put("a", "next"), Reply::Written { version: 4, revision: REVISION + 1 });
    let reader = kv.restart().reader();
    let events = |from_revision| {
        let query = EventQuery {
            keys: all_keys(),
            from_revision,
            changes_passed: 0,
            with_previous: true,
            events_max: 9,
            bytes_max: 9999,
        };
        reader.events(&query).unwrap()
    };
    assert_eq!(events(800).err(), Some(Rejection::Compacted { first_revision: REVISION }));
    assert_eq!(events(REVISION).err(), Some(Rejection::Compacted { first_revision: REVISION + 1 }));
    assert_eq!(events(REVISION + 1).unwrap().events[0].previous, Some(item("short", 3, 20, 800)));
    let range = |revision: u64| {
        let range = Op::Range(Range { revision: revision.cast_signed(), ..Range::new(all_keys()) });
        reader.read(&range).unwrap().map(|reply| reply.outcome)
    };
    assert_eq!(range(REVISION), Ok(Outcome::Range { items: source(), more: false, count: 3 }));
    assert_eq!(range(REVISION - 1), Err(Rejection::Compacted { first_revision: REVISION }));
}

#[test]
fn an_imported_lease_has_its_remaining_time_until_it_is_renewed() {
    for is_renewed in [false, true] {
        let mut kv = TestKv::new();
        let expire_at = |kv: &mut TestKv, millis: u64| {
            kv.at(millis);
            let expire = LeaseCommand::Expire { leader: Ballot::new(1, NodeId(1)), due_before: LogTime { millis } };
            kv.run(mvcc::Command::Lease(expire).into());
            kv.value("c").is_some()
        };
        kv.at(100);
        run_all(&mut kv, 1, &steps());
        assert!(expire_at(&mut kv, 100));
        let mut kv = kv.restart();
        assert_eq!(kv.reader().lease(LEASE, false).unwrap().remaining_ms, 10_000);
        if is_renewed {
            kv.run(mvcc::Command::Lease(LeaseCommand::Renew { lease: LEASE }).into());
        }
        let exists = [10_100, 10_101, 60_100, 60_101].map(|millis| expire_at(&mut kv, millis));
        assert_eq!(exists, [true, is_renewed, is_renewed, false]);
    }
}

#[test]
fn an_invalid_step_is_rejected_and_changes_nothing() {
    let mut kv = TestKv::new();
    run_all(&mut kv, 1, &steps()[..3]);
    let add = |offset, key: &str, item| ImportStep::Add { offset, items: vec![ScanItem { key: data(key), item }] };
    for step in [
        add(3, "c", item("twice", 1, 1, 1)),
        add(4, "d", item("after a gap", 1, 1, 1)),
        add(3, "d", item("no version", 0, 1, 1)),
        ImportStep::Finish { keys: 2, revision: REVISION, leases: Vec::new() },
    ] {
        assert!(matches!(run(&mut kv, 1, &step), Err(ImportError::Invalid(_))), "{step:?}");
    }
    let limit = KvLimits::APPLIED.value_bytes_max as u64;
    let too_large = ImportError::TooLarge { key: "d".into(), what: Quantity::ValueBytes, found: limit + 1, limit };
    assert_eq!(run(&mut kv, 1, &add(3, "d", item(&"v".repeat(limit as usize + 1), 1, 1, 1))), Err(too_large));
    let no_lease = ImportStep::Finish { keys: 3, revision: REVISION, leases: Vec::new() };
    let missing = ImportError::Lease { id: LEASE.0, rejection: Rejection::LeaseNotFound };
    assert_eq!(run(&mut kv, 1, &no_lease), Err(missing));
    assert_empty(&kv);
    run_all(&mut kv, 1, &steps()[3..]);
    assert_complete(&kv);
}

#[test]
fn a_step_is_void_if_the_users_have_changed() {
    let mut kv = TestKv::new();
    let users = kv.reader().auth();
    kv.apply_next(payload(users.encode_change(&AuthChange::SetEnabled(true)).unwrap()));
    let begin = users.encode_import(&ImportRequest { id: 1, step: ImportStep::Begin }).unwrap();
    assert_eq!(kv.apply_next(payload(begin)), AUTH_CHANGED_REPLY);
}

#[test]
fn a_crash_while_an_import_is_discarded_in_parts_leaves_the_same_state() {
    let (tables, mut kv) = (std::sync::Arc::new(RecordingTables::default()), TestKv::new());
    kv.machine = kv_machine::KvMachine::open(tables.clone()).unwrap();
    run_all(&mut kv, 1, &steps()[..3]);
    run(&mut kv, 1, &ImportStep::Finish { keys: 3, revision: REVISION, leases: Vec::new() }).unwrap_err();
    let (before, last_step) = (tables.batches(), kv.applied_index());
    kv.put("own", "value");
    let digest = kv.digest();
    assert_eq!(tables.batches() - before, 3, "the blocks, the long values and the put");
    for kept in before..tables.batches() {
        let mut kv = TestKv::over(tables.after_crash(kept));
        assert_eq!(kv.applied_index(), last_step);
        assert_empty(&kv);
        kv.put("own", "value");
        assert_eq!((kv.digest(), kv.stored_changes(), kv.stored_values()), (digest, 1, 0));
    }
}

#[test]
fn the_estimate_of_the_index_includes_the_keys_of_leases() {
    let mut kv = TestKv::new();
    let items = (0..4000).map(|key| ScanItem { key: data(&format!("{key:08}")), ..source().remove(2) }).collect();
    run_all(&mut kv, 1, &[ImportStep::Begin, ImportStep::Add { offset: 0, items }]);
    let (_, estimate) = kv.reader().import_bytes(1, true).unwrap().unwrap();
    let leases = vec![ImportedLease { id: LEASE.0, ttl_s: 60, remaining_s: 10 }];
    run(&mut kv, 1, &ImportStep::Finish { keys: 4000, revision: REVISION, leases }).unwrap();
    let actual = kv.reader().index_bytes() as u64;
    assert!(estimate.abs_diff(actual) < actual / 10, "{estimate} for {actual}");
}
