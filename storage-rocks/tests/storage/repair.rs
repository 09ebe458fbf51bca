//! Damaged tables are replaced, and the log and the hard state stay as they are.

use std::fs;
use std::path::PathBuf;

use consensus_api::{
    Ballot, LogId, LogIndex, LogStore, NodeId, REPLACE_NODE, SnapshotStore, Store, Table, TableRead, Write,
    encode_ballot,
};
use storage_rocks::{RocksStore, StorageError, has_marked_tables};
use testkit::log_store::{entry, put};

use crate::disk::{Disk, OPTIONS, OWNER, length, truncate};
use crate::snapshot_disk::{exported, index_of, names};
use crate::table_damage::{Damage, corrupt, halve, largest, remove, write_values};

fn open(disk: &Disk) -> RocksStore {
    RocksStore::open_for_repair(&disk.path(), OWNER, OPTIONS).unwrap()
}

fn vote() -> Ballot {
    Ballot::new(4, NodeId(2))
}

/// Returns a closed store with a vote, and 30 applied entries. It has a snapshot of the first 20 entries, and its log
/// is trimmed up to `base`.
fn store_trimmed_to(base: u64) -> Disk {
    let disk = Disk::default();
    let store = open(&disk);
    let entries = put(1, (1..=30).map(|index| entry(index, 1, "x")));
    store.log().write(&[Write { hard_state: Some(encode_ballot(vote())), ..entries }]).unwrap();
    write_values(&store, 1..=20);
    store.snapshots().take().unwrap();
    write_values(&store, 21..=30);
    store.log().trim(LogId { index: LogIndex(base), ballot: Ballot::new(1, NodeId(7)) }).unwrap();
    drop(store);
    disk
}

fn assert_log_is_intact(store: &RocksStore, base: u64) {
    let log = store.log().recover(usize::MAX).unwrap();
    assert_eq!((log.hard_state, log.tail.len() as u64), (Some(encode_ballot(vote())), 30 - base));
}

fn tables_file(disk: &Disk, prefix: &str) -> PathBuf {
    let directory = disk.path().join("tables");
    directory.join(names(&directory).into_iter().rfind(|name| name.starts_with(prefix)).unwrap())
}

#[test]
fn a_stored_snapshot_replaces_tables_whose_other_files_are_damaged() {
    let cases: [(&str, Damage); 5] =
        [("CURRENT", remove), ("CURRENT", halve), ("CURRENT", corrupt), ("MANIFEST", remove), ("MANIFEST", corrupt)];
    for (prefix, damage) in cases {
        let disk = store_trimmed_to(10);
        damage(&tables_file(&disk, prefix));
        let store = open(&disk);
        assert!(store.table_damage().is_some() && store.repair_tables().unwrap(), "{prefix}");
        assert_eq!((store.table_damage(), index_of(&store.tables())), (None, 20));
        assert_log_is_intact(&store, 10);
        drop(store);
        let tables: Vec<String> = names(&disk.path()).into_iter().filter(|name| name.starts_with("tables")).collect();
        assert_eq!(tables, ["tables-000001"]);
        assert_eq!(open(&disk).table_damage(), None);
    }
}

#[test]
fn tables_that_end_before_the_log_begins_are_replaced() {
    let disk = store_trimmed_to(10);
    fs::remove_dir_all(disk.path().join("tables")).unwrap();
    let store = open(&disk);
    assert!(store.table_damage().unwrap().contains("they end at entry 0"));
    assert!(store.repair_tables().unwrap());
    assert_eq!(index_of(&store.tables()), 20);
}

#[test]
fn a_damaged_pointer_is_replaced() {
    for damage in [remove as Damage, halve, corrupt] {
        let disk = store_trimmed_to(10);
        remove(&tables_file(&disk, "CURRENT"));
        assert!(open(&disk).repair_tables().unwrap());
        damage(&disk.path().join("live"));
        let store = open(&disk);
        assert!(store.table_damage().is_some() && store.repair_tables().unwrap());
        assert_eq!(index_of(&store.tables()), 20);
    }
}

#[test]
fn a_read_that_finds_damage_marks_the_tables_and_gives_one_advice() {
    let disk = store_trimmed_to(10);
    corrupt(&largest(&disk, "blob"));
    let store = open(&disk);
    assert!(store.table_damage().is_none() && !has_marked_tables(&disk.path()));
    let message = store.tables().get(Table(0), b"value 00001").unwrap_err().to_string();
    assert!(message.matches("need a repair").count() == 1 && !message.contains(REPLACE_NODE), "{message}");
    assert!(has_marked_tables(&disk.path()) && store.snapshots().take().is_err());
    drop(store);
    assert!(open(&disk).table_damage().is_some());
}

#[test]
fn blank_tables_replace_damaged_tables_if_the_log_has_all_entries() {
    let disk = store_trimmed_to(0);
    // The snapshot shares this file.
    halve(&largest(&disk, "blob"));
    let store = open(&disk);
    assert!(store.repair_tables().unwrap());
    assert_eq!((store.table_damage(), index_of(&store.tables())), (None, 0));
    assert_log_is_intact(&store, 0);
}

#[test]
fn without_a_usable_snapshot_the_damaged_tables_stay_on_the_disk() {
    let disk = store_trimmed_to(25);
    let file = largest(&disk, "blob");
    remove(&tables_file(&disk, "CURRENT"));
    for _ in 0..2 {
        let store = open(&disk);
        assert!(!store.repair_tables().unwrap(), "the snapshot ends before the log begins");
        assert!(store.table_damage().is_some() && file.exists());
    }
}

#[test]
fn a_snapshot_of_a_peer_must_reach_the_base_and_may_have_another_ballot_there() {
    let disk = store_trimmed_to(25);
    halve(&largest(&disk, "blob"));
    let store = open(&disk);
    let snapshots = store.snapshots();
    let too_old = snapshots.import(&exported(24).1[..]).unwrap();
    snapshots.install(too_old.id).unwrap_err();
    assert!(store.table_damage().is_some());

    let at_the_base = snapshots.import(&exported(25).1[..]).unwrap();
    assert_ne!(store.log().base(), at_the_base.position);
    snapshots.install(at_the_base.id).unwrap();
    drop((snapshots, store));
    let store = open(&disk);
    assert_eq!((store.table_damage(), index_of(&store.tables())), (None, 25));
    assert_eq!(store.log().base(), at_the_base.position);
    assert_log_is_intact(&store, 25);
}

#[test]
fn damaged_tables_without_their_log_are_not_replaced() {
    let disk = store_trimmed_to(0);
    halve(&largest(&disk, "blob"));
    fs::remove_dir_all(disk.log_path()).unwrap();
    fs::remove_dir_all(disk.path().join("snapshots")).unwrap();
    assert!(RocksStore::open_for_repair(&disk.path(), OWNER, OPTIONS).is_err());
}

#[test]
fn damaged_tables_that_are_ahead_of_a_short_log_are_not_replaced() {
    let mut disk = Disk::default();
    let store = open(&disk);
    let wal_bytes = length(&disk.wal());
    store.log().write(&[put(1, (1..=20).map(|index| entry(index, 1, "x")))]).unwrap();
    write_values(&store, 1..=20);
    disk.freeze();
    drop(store);
    truncate(&disk.wal(), wal_bytes);
    halve(&largest(&disk, "blob"));
    for _ in 0..2 {
        let error = RocksStore::open_for_repair(&disk.path(), OWNER, OPTIONS).err().unwrap();
        assert!(matches!(error, StorageError::LostEntries { applied: LogIndex(20), last: LogIndex(0) }), "{error}");
    }
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod power_failure {
    use power_loss::UnsyncedData;

    use super::*;
    use crate::snapshot_disk::{Child, directory_of_child};

    mod long {
        use super::*;

        #[test]
        #[ignore = "make test-long runs it"]
        fn a_repair_continues_after_a_power_failure_at_any_sync() {
            let disk = store_trimmed_to(10);
            remove(&tables_file(&disk, "CURRENT"));
            for sync in 1.. {
                let child = Child::on_a_copy_of(&disk.path());
                child.disk.kill_at_sync(sync).unwrap();
                let survived = child.run("repair::power_failure::child_process_repairs").success();
                child.disk.lose_power(UnsyncedData::Lost).unwrap();
                let store = RocksStore::open_for_repair(&child.path(), OWNER, OPTIONS).unwrap();
                assert!(!survived || store.table_damage().is_none(), "a finished repair is durable");
                assert!(store.repair_tables().unwrap(), "sync {sync}");
                assert_eq!(index_of(&store.tables()), 20, "sync {sync}");
                assert_log_is_intact(&store, 10);
                if survived {
                    break;
                }
            }
        }
    }

    #[test]
    #[ignore = "a child process of another test"]
    fn child_process_repairs() {
        let Some(path) = directory_of_child() else { return };
        let store = RocksStore::open_for_repair(&path, OWNER, OPTIONS).unwrap();
        assert!(store.repair_tables().unwrap());
        std::process::exit(0);
    }
}
