//! Backups of earlier builds.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogId, LogIndex, LogTime, NodeId, StateMachine, TableBatch, Tables, codec};
use kv_machine::{
    Changes, KeyRange, KvMachine, RESTORED_REVISIONS_SKIPPED, ScanLimits, count_keys, schema, strip_cluster_state,
};
use storage_memory::MemoryTables;
use twox_hash::XxHash3_64;

use crate::test_kv::{TestKv, data, initial_members, item};

const REVISION: u64 = 9;

fn old_item(session: Option<u128>, value: &[u8], [version, create_revision, mod_revision]: [u64; 3]) -> Vec<u8> {
    let numbers = [version, create_revision, mod_revision].map(u64::to_le_bytes);
    let session = session.map(u128::to_le_bytes);
    let format = if session.is_some() { 2 } else { 1 };
    [&[format][..], numbers.as_flattened(), session.as_ref().map_or(&[], |session| &session[..]), value].concat()
}

fn backup(progress: impl bincode::Encode) -> MemoryTables {
    let position = LogId { index: LogIndex(20), ballot: Ballot::new(3, NodeId(1)) };
    let mut batch = TableBatch::default();
    batch.put(schema::OLD_ITEMS, "b", old_item(None, b"first", [1, 2, 2]));
    batch.put(schema::OLD_ITEMS, "a", old_item(None, &[b'x'; 5_000], [3, 1, REVISION]));
    batch.put(schema::OLD_ITEMS, "lock", old_item(Some(7), b"holder", [1, 4, 4]));
    batch.put(schema::META, schema::PROGRESS_KEY, codec::encode(&progress).unwrap());
    batch.put(schema::META, schema::POSITION_KEY, codec::encode(&position).unwrap());
    batch.put(schema::META, schema::MEMBERS_KEY, codec::encode(&initial_members([1])).unwrap());
    batch.put(schema::SESSIONS, [&[1][..], &[7; 16]].concat(), "an open session");
    batch.put(schema::CHANGES, 9_u64.to_be_bytes().to_vec(), "recent changes");
    let tables = MemoryTables::new();
    tables.write(batch).unwrap();
    tables
}

fn check_restored(backup: MemoryTables) {
    assert_eq!(count_keys(&backup).unwrap(), 3);
    let tables = std::sync::Arc::new(backup);
    strip_cluster_state(tables.clone()).unwrap();
    assert_eq!(count_keys(&*tables).unwrap(), 2);
    let mut kv = TestKv::over(tables.checkpoint());
    assert_eq!((kv.applied_index(), kv.machine.revision()), (LogIndex(20), REVISION + RESTORED_REVISIONS_SKIPPED));
    assert_eq!(kv.item("b"), Some(item("first", 1, 2, 2)));
    assert_eq!(kv.item("a"), Some(item(&"x".repeat(5_000), 3, 1, REVISION)));
    assert_eq!((kv.item("lock"), kv.session_records()), (None, 0));
    let changes = kv.reader().changes(&KeyRange::prefix(""), 1, ScanLimits::default()).unwrap();
    assert!(matches!(changes, Changes::Compacted { .. }), "{changes:?}");
    kv.put("b", "second");
    assert_eq!(kv.value("b"), Some(data("second")));
}

/// The change log begins at change 6; "k" was replaced before, "l" within it, and "m" deleted before.
#[test]
fn a_backup_with_old_items_among_the_changes_can_be_restored() {
    let mut old = TestKv::new();
    for (key, value) in [("k", "1"), ("k", "2"), ("l", "long"), ("m", "1")] {
        old.put(key, &value.repeat(1_000));
    }
    old.delete("m");
    old.put("l", "new");
    old.machine.flush().unwrap();
    let tables = old.tables.clone();
    let mut batch = TableBatch::default();
    batch.delete(schema::META, schema::HISTORY_KEY);
    batch.put(schema::META, "local/history", codec::encode(&(6_u64, 6_u64, 9_000_u64)).unwrap());
    tables.write(batch).unwrap();
    strip_cluster_state(tables.clone()).unwrap();
    let kv = TestKv::over(tables.checkpoint());
    assert_eq!((kv.stored_items(), kv.stored_changes()), (5, 1));
    assert_eq!(kv.value("k"), Some(data(&"2".repeat(1_000))));
    assert_eq!((kv.value("l"), kv.value("m")), (Some(data("new")), None));
}

/// Returns the tables of data format 10 after an mvcc command has put "k" at revision 2, and that revision was
/// compacted. The records are spelled out, so that they do not follow a change of the current format.
fn backup_of_format_10() -> MemoryTables {
    let numbers = [2_u64, 1, 2].map(u64::to_le_bytes);
    let change = [&[3_u8][..], numbers.as_flattened(), &1_u32.to_le_bytes()[..], &b"kv"[..]].concat();
    let hashed = [XxHash3_64::oneshot(b"k"), XxHash3_64::oneshot(b"v"), 1, 2, 2, 0, 0].map(u64::to_le_bytes);
    let items_hash = XxHash3_64::oneshot(hashed.as_flattened());
    let progress = (LogIndex(20), LogTime { millis: 5 }, 77_u64, 2_u64, 1_u64, 1_u64, items_hash);
    let position = codec::encode(&LogId { index: LogIndex(20), ballot: Ballot::new(3, NodeId(1)) }).unwrap();
    let mvcc = (Some(2_u64), true, BTreeMap::from([(NodeId(1), "http://node-1:2379".to_owned())]));
    let mut batch = TableBatch::default();
    batch.put(schema::CHANGES, 1_u64.to_be_bytes().to_vec(), change);
    batch.put(schema::META, "progress", codec::encode(&progress).unwrap());
    batch.put(schema::META, "members", codec::encode(&initial_members([1])).unwrap());
    batch.put(schema::META, "mvcc", codec::encode(&mvcc).unwrap());
    batch.put(schema::META, "local/position", [&[102_u8][..], &position[..]].concat());
    batch.put(schema::META, "local/log-start", codec::encode(&(1_u64, 2_u64, 0_u64)).unwrap());
    batch.put(schema::META, "local/previous", codec::encode(&1_u64).unwrap());
    let tables = MemoryTables::new();
    tables.write(batch).unwrap();
    tables
}

#[test]
fn a_backup_of_format_10_can_be_restored() {
    let tables = std::sync::Arc::new(backup_of_format_10());
    strip_cluster_state(tables.clone()).unwrap();
    let kv = TestKv::over(tables.checkpoint());
    assert_eq!((kv.item("k"), kv.machine.revision()), (Some(item("v", 1, 2, 2)), 2 + RESTORED_REVISIONS_SKIPPED));
    assert_eq!(kv.reader().compacted(), Some(2));
}

#[test]
fn a_backup_without_a_hash_can_be_restored() {
    check_restored(backup((LogIndex(20), LogTime { millis: 5 }, REVISION)));
}

#[test]
fn a_backup_with_recent_changes_in_slices_can_be_restored() {
    check_restored(backup((LogIndex(20), LogTime { millis: 5 }, 77_u64, REVISION)));
}

#[test]
fn a_machine_does_not_open_on_old_tables() {
    let tables = backup((LogIndex(20), LogTime { millis: 5 }, 77_u64, REVISION));
    assert!(KvMachine::open(tables.into()).is_err());
}
