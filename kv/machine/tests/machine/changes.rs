//! The recent changes, as watches read them.

use std::sync::mpsc::channel;

use consensus_api::{SnapshotStore, StateMachine};
use kv_machine::{Change, ChangePosition, Changes, Command, Expect, KeyRange, Operation, ScanLimits};

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, append, data, entries, item, put, unconditional};

const ALL: ScanLimits = ScanLimits { items_max: usize::MAX, bytes_max: usize::MAX };

fn read(kv: &TestKv, prefix: &str, from: impl Into<ChangePosition>, limits: ScanLimits) -> Changes {
    match kv.reader().changes(&KeyRange::prefix(prefix.to_owned()), from, limits).unwrap() {
        // Most tests do not look at the size of the log.
        Changes::Page { changes, next, more, .. } => Changes::Page { changes, next, more, log_bytes: 0 },
        other => other,
    }
}

/// The last page, which ends before this revision.
fn page(changes: Vec<Change>, next_revision: u64) -> Changes {
    Changes::Page { changes, next: next_revision.into(), more: false, log_bytes: 0 }
}

fn wrote(key: &str, value: &str, version: u64, created: u64, revision: u64) -> Change {
    Change { revision, key: data(key), item: Some(item(value, version, created, revision)) }
}

fn removed(key: &str, revision: u64) -> Change {
    Change { revision, key: data(key), item: None }
}

/// One slice. Revision 1 writes a; 2 writes b; 3 writes a; 4 deletes b and writes c and a.
fn one_slice() -> TestKv {
    let mut kv = TestKv::new();
    let at_once = unconditional(vec![Operation::delete("b"), Operation::put("c", "4"), Operation::put("a", "4")]);
    let commands = [
        put("a", "1", Expect::Any),
        put("b", "2", Expect::Any),
        append("a", "3", Expect::Any),
        Command::Delete { key: data("absent"), expect: Expect::Any },
        at_once,
    ];
    kv.machine.apply(&entries(&commands)).unwrap();
    kv
}

fn all_of_one_slice() -> Vec<Change> {
    vec![
        wrote("a", "1", 1, 1, 1),
        wrote("b", "2", 1, 2, 2),
        wrote("a", "13", 2, 1, 3),
        removed("b", 4),
        wrote("c", "4", 1, 4, 4),
        wrote("a", "4", 3, 1, 4),
    ]
}

#[test]
fn every_change_of_a_slice_is_returned_in_order() {
    assert_eq!(read(&one_slice(), "", 0, ALL), page(all_of_one_slice(), 5));
    assert_eq!(read(&one_slice().restart(), "", 3, ALL), page(all_of_one_slice().split_off(2), 5));
}

#[test]
fn pages_of_any_size_return_each_change_once_and_in_order() {
    let kv = one_slice();
    for prefix in ["", "a", "c", "nothing"] {
        let all: Vec<Change> =
            all_of_one_slice().into_iter().filter(|change| change.key.starts_with(prefix.as_bytes())).collect();
        for items_max in 0..=all.len() + 1 {
            let (mut seen, mut position) = (Vec::new(), ChangePosition::from(1));
            loop {
                let found = read(&kv, prefix, position, ScanLimits { items_max, ..ALL });
                let Changes::Page { changes, next, more, .. } = found else { panic!("{found:?}") };
                assert!(next > position && changes.len() <= items_max.max(1));
                position = next;
                seen.extend(changes);
                if !more {
                    break;
                }
            }
            assert_eq!((&seen, position), (&all, 5.into()), "\"{prefix}\" in pages of {items_max}");
        }
    }
}

#[test]
fn pages_continue_from_the_tables_into_memory() {
    // The last two changes stay in memory. Each value is long enough to have a record of its own.
    let (mut kv, value) = (TestKv::with_memory((0, 12_500)), "x".repeat(5_000));
    let all: Vec<Change> = (1..=5).map(|revision| wrote("k", &value, revision, 1, revision)).collect();
    for _ in &all {
        kv.put("k", &value);
    }
    assert_eq!(read(&kv, "", 2, ALL), page(all[1..].to_vec(), 6));
    assert_eq!(read(&kv, "", 4, ALL), page(all[3..].to_vec(), 6));
}

/// The state machine waits while a page is read from memory.
#[test]
fn a_page_from_memory_scans_a_bounded_number_of_changes_and_ends_between_revisions() {
    let mut kv = TestKv::with_memory((usize::MAX, usize::MAX));
    let hundred_puts = unconditional((0..100).map(|key| Operation::put(data(&key.to_string()), "v")).collect());
    kv.run_batch(vec![hundred_puts.into(); 50]);
    let end = |from: u64| match read(&kv, "1", from, ALL) {
        Changes::Page { next, more, .. } => (next, more),
        other => panic!("{other:?}"),
    };
    assert_eq!([end(1), end(42)], [(42.into(), true), (51.into(), false)]);
    // The changes of other keys are skipped in parts, and the lock is released between the parts.
    assert_eq!(read(&kv, "quiet", 1, ALL), page(Vec::new(), 51));
}

#[test]
fn a_page_may_end_within_a_revision() {
    let kv = one_slice();
    let next = ChangePosition { revision: 4, changes_read: 1 };
    let first = Changes::Page { changes: all_of_one_slice()[..4].to_vec(), next, more: true, log_bytes: 0 };
    assert_eq!(read(&kv, "", 1, ScanLimits { items_max: 4, ..ALL }), first);
    assert_eq!(read(&kv, "", next, ALL), page(all_of_one_slice()[4..].to_vec(), 5));
    let beyond = ChangePosition { revision: 2, changes_read: 9 };
    assert_eq!(read(&kv, "", beyond, ALL), page(all_of_one_slice()[2..].to_vec(), 5), "revision 2 has one change");
}

#[test]
fn a_change_over_the_byte_limit_is_reported_with_its_size() {
    let mut kv = one_slice();
    kv.put("large", &"x".repeat(5000));
    let small = ScanLimits { bytes_max: 4000, ..ALL };
    let Changes::Page { changes, next, more: true, .. } = read(&kv, "", 1, small) else { panic!("no full page") };
    assert_eq!((changes, next), (all_of_one_slice(), 5.into()));
    let Changes::TooLarge { bytes } = read(&kv, "", next, small) else { panic!("not too large") };
    assert!((5000..6000).contains(&bytes), "{bytes}");
    assert_eq!(
        read(&kv, "", next, ScanLimits { bytes_max: bytes, ..ALL }),
        page(vec![wrote("large", &"x".repeat(5000), 1, 5, 5)], 6)
    );
}

/// A watch of a quiet range must report its progress by this measure, because the node removes changes by it.
#[test]
fn a_page_counts_the_bytes_of_changes_outside_of_its_range() {
    let mut kv = TestKv::new();
    let reached = |kv: &TestKv, from: u64| match kv.reader().changes(&KeyRange::prefix("quiet"), from, ALL).unwrap() {
        Changes::Page { changes, next, log_bytes, .. } if changes.is_empty() => (next.revision, log_bytes),
        other => panic!("{other:?}"),
    };
    kv.put("elsewhere", "1");
    let (next, before) = reached(&kv, 1);
    for _ in 0..10 {
        kv.put("elsewhere", &"x".repeat(1000));
    }
    let (next, after) = reached(&kv, next);
    assert_eq!(next, 12);
    assert!((10_000..12_000).contains(&(after - before)), "{before} to {after}");
}

#[test]
fn a_watch_of_a_prefix_skips_other_keys() {
    let kv = one_slice();
    assert_eq!(read(&kv, "c", 1, ALL), page(vec![wrote("c", "4", 1, 4, 4)], 5));
    assert_eq!(read(&kv, "nothing", 1, ALL), page(Vec::new(), 5));
}

#[test]
fn a_page_beyond_the_current_revision_is_empty() {
    let kv = one_slice();
    assert_eq!(read(&kv, "", 5, ALL), page(Vec::new(), 5));
    assert_eq!(read(&kv, "", 9, ALL), page(Vec::new(), 9));
    assert_eq!(read(&TestKv::new(), "", 0, ALL), page(Vec::new(), 1));
}

#[test]
fn the_oldest_changes_are_removed_beyond_the_size_limit() {
    let mut kv = TestKv::new();
    kv.machine.limit_change_log(1_700);
    let value = "x".repeat(100);
    for revision in 1..=50 {
        assert_eq!(kv.machine.revision() + 1, revision);
        kv.put("k", &value);
        kv.machine.flush().unwrap();
        // Ten of 165 bytes, and the newest change.
        let kept = kv.stored_changes();
        // What recovery finds is one segment.
        assert!(kept <= 15 && (kept >= 11 || revision < 11 || (26..37).contains(&revision)), "{kept} at {revision}");
        assert_eq!(kv.stored_items(), 0, "each change was replaced before it left the log");
        if revision == 25 {
            kv = kv.restart();
            kv.machine.limit_change_log(1_700);
        }
    }
    let Changes::Compacted { first_revision } = read(&kv, "", 1, ALL) else { panic!("nothing was removed") };
    assert_eq!(read(&kv, "", first_revision - 1, ALL), Changes::Compacted { first_revision });
    let Changes::Page { changes, more: false, .. } = read(&kv, "", first_revision, ALL) else { panic!("compacted") };
    let revisions: Vec<u64> = changes.iter().map(|change| change.revision).collect();
    assert_eq!(revisions, (first_revision..=50).collect::<Vec<u64>>());
}

#[test]
fn a_deleted_key_leaves_nothing_behind() {
    let mut kv = TestKv::new();
    kv.machine.limit_change_log(0);
    for (key, value) in [("k", "short".to_owned()), ("l", "long".repeat(1_500))] {
        kv.put(key, &value);
        kv.delete(key);
    }
    for value in ["1", "2", "3"] {
        kv.put("last", value);
        kv.machine.flush().unwrap();
        kv = kv.restart();
        kv.machine.limit_change_log(0);
    }
    assert_eq!((kv.stored_changes(), kv.stored_items(), kv.stored_values()), (4, 0, 0));
}

#[test]
fn the_newest_record_is_kept_whatever_its_size() {
    let mut kv = TestKv::new();
    kv.machine.limit_change_log(0);
    kv.put("k", "1");
    kv.put("k", "2");
    assert_eq!(read(&kv, "", 1, ALL), Changes::Compacted { first_revision: 2 });
    assert_eq!(read(&kv, "", 2, ALL), page(vec![wrote("k", "2", 2, 1, 2)], 3));
}

#[test]
fn the_change_log_is_not_part_of_the_digest() {
    let mut short = TestKv::new();
    short.machine.limit_change_log(0);
    let mut long = TestKv::new();
    for kv in [&mut short, &mut long] {
        kv.put("k", "1");
        kv.put("k", "2");
    }
    assert_eq!(short.digest(), long.digest());
}

#[test]
fn a_snapshot_contains_the_change_log() {
    let source = one_slice();
    let mut other = TestKv::new();
    other.put("its own", "x");
    let (sender, receiver) = channel();
    other.machine.on_new_revision(Box::new(move |revision| sender.send(revision).unwrap()));
    let (from, to) = (source.snapshots(), other.snapshots());
    let manifest = transfer_snapshot(&from, &to);
    to.install(manifest.id).unwrap();
    other.machine.reload().unwrap();
    assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [4]);
    assert_eq!(read(&other, "", 1, ALL), page(all_of_one_slice(), 5));
    other.put("d", "5");
    assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [5]);
    assert_eq!(read(&other, "", 5, ALL), page(vec![wrote("d", "5", 1, 5, 5)], 6));
}

#[test]
fn a_new_revision_is_reported_once_its_changes_are_readable() {
    let mut kv = TestKv::new();
    let reader = kv.reader();
    let (sender, receiver) = channel();
    kv.machine.on_new_revision(Box::new(move |revision| {
        match reader.changes(&KeyRange::prefix(""), revision, ALL).unwrap() {
            Changes::Page { changes, .. } => sender.send((revision, changes)).unwrap(),
            other => panic!("{other:?}"),
        }
    }));
    kv.put("k", "1");
    kv.delete("absent");
    kv.put("k", "2");
    let reported: Vec<_> = receiver.try_iter().collect();
    let expected = [(1, vec![wrote("k", "1", 1, 1, 1)]), (2, vec![wrote("k", "2", 2, 1, 2)])];
    assert_eq!(reported, expected);
}

#[test]
fn a_power_failure_loses_the_same_writes_in_the_data_and_the_change_log() {
    let mut kv = TestKv::new();
    for number in 1..=5 {
        kv.put("k", &number.to_string());
    }
    kv.tables.crash(3);
    let mut kv = kv.restart();
    let Changes::Page { changes, next, .. } = read(&kv, "", 1, ALL) else { panic!("compacted") };
    assert_eq!((changes.len(), next), (3, 4.into()));
    kv.put("k", "another");
    assert_eq!(read(&kv, "", 4, ALL), page(vec![wrote("k", "another", 4, 1, 4)], 5));
}
