//! The scrub finds damage to the tables, the log and the snapshots of an open store.

use std::fs;

use consensus_api::{LogId, LogIndex, LogStore, ScrubStep, SnapshotStore, Store};
use storage_rocks::{RocksStore, has_marked_tables};
use testkit::log_store::{entry, put};

use crate::disk::{Disk, OPTIONS, OWNER, files_of, length};
use crate::snapshot_disk::inspect;
use crate::table_damage::{Damage, corrupt, halve, largest, remove, write_values};

const DAMAGES: [Damage; 3] = [remove, halve, corrupt];

/// Runs a pass. Returns its steps, except for those that only read.
fn scrub(store: &RocksStore) -> Vec<ScrubStep> {
    let (mut pass, mut found) = (store.begin_scrub(), Vec::new());
    while !matches!(found.last(), Some(ScrubStep::Done | ScrubStep::Damaged(_))) {
        match pass.step(store).unwrap() {
            ScrubStep::Read(bytes) => assert!(bytes < 2 << 20, "one step has read {bytes} bytes"),
            step => found.push(step),
        }
    }
    found
}

#[test]
fn a_pass_reads_all_of_an_intact_store_in_small_steps() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write_values(&store, 1..=700);
    let snapshot = store.snapshots().take().unwrap();
    assert_eq!(scrub(&store), [ScrubStep::Done]);
    let counts = store.counts().scrub;
    assert!(counts.passes == 1 && counts.bytes > 700 * 4096 + snapshot.bytes(), "{counts:?}");
}

#[test]
fn damaged_tables_are_found_and_marked() {
    for extension in ["blob", "sst"] {
        for damage in DAMAGES {
            let disk = Disk::default();
            let store = disk.open_store().unwrap();
            write_values(&store, 1..=20);
            damage(&largest(&disk, extension));
            let found = scrub(&store);
            assert!(matches!(found[..], [ScrubStep::Damaged(_)]), "{extension}: {found:?}");
            assert!(has_marked_tables(&disk.path()));
        }
    }
}

#[test]
fn a_damaged_log_is_found_and_marks_no_tables() {
    for damage in DAMAGES {
        let disk = Disk::default();
        let entries = (1..=2000).map(|index| entry(index, 1, "an entry of some bytes"));
        disk.open_store().unwrap().log().write(&[put(1, entries)]).unwrap();
        // A start moves the entries from the write-ahead log to a file.
        let store = disk.open_store().unwrap();
        damage(&files_of(&disk.log_path(), "sst").into_iter().max_by_key(|file| length(file)).unwrap());
        let found = scrub(&store);
        assert!(matches!(found[..], [ScrubStep::Damaged(_)]), "{found:?}");
        assert!(!has_marked_tables(&disk.path()));
    }
}

#[test]
fn a_snapshot_with_damage_to_a_file_of_its_own_is_deleted() {
    for name in ["manifest", "CURRENT"] {
        for damage in DAMAGES {
            let disk = Disk::default();
            let store = disk.open_store().unwrap();
            write_values(&store, 1..=20);
            let id = store.snapshots().take().unwrap().id;
            damage(&disk.path().join("snapshots").join(id.to_string()).join(name));
            let found = scrub(&store);
            assert!(matches!(found[..], [ScrubStep::DamagedSnapshot(_), ScrubStep::Done]), "{name}: {found:?}");
            assert!(store.snapshots().list().unwrap().is_empty() && store.table_damage().is_none());
            assert_eq!(store.counts().scrub.damaged_snapshots, 1);
        }
    }
}

#[test]
fn damage_to_trimmed_entries_that_are_still_in_a_file_is_found() {
    let disk = Disk::default();
    let entries = (1..=4000).map(|index| entry(index, 1, "an entry of some bytes"));
    disk.open_store().unwrap().log().write(&[put(1, entries)]).unwrap();
    let store = disk.open_store().unwrap();
    store.log().trim(LogId { index: LogIndex(3998), ..LogId::default() }).unwrap();
    assert_eq!(scrub(&store), [ScrubStep::Done]);
    corrupt(&files_of(&disk.log_path(), "sst").into_iter().max_by_key(|file| length(file)).unwrap());
    let found = scrub(&store);
    assert!(matches!(found[..], [ScrubStep::Damaged(_)]), "{found:?}");
    drop(store);
    assert_eq!(inspect(&disk.path()).unwrap().damage.len(), 1);
}

#[test]
fn tables_whose_directory_was_removed_are_marked() {
    for was_repaired in [false, true] {
        let disk = Disk::default();
        if was_repaired {
            write_values(&disk.open_store().unwrap(), 1..=20);
            remove(&disk.path().join("tables/CURRENT"));
        }
        let store = RocksStore::open_for_repair(&disk.path(), OWNER, OPTIONS).unwrap();
        assert!(store.repair_tables().unwrap());
        write_values(&store, 1..=20);
        fs::remove_dir_all(disk.path().join(if was_repaired { "tables-000001" } else { "tables" })).unwrap();
        let found = scrub(&store);
        assert!(matches!(found[..], [ScrubStep::Damaged(_)]), "{found:?}");
        assert!(has_marked_tables(&disk.path()));
    }
}
