//! Damage to the files of the tables is found at the start, by an inspection, and before a snapshot is used.

use std::fs;
use std::path::{Path, PathBuf};

use consensus_api::{SeededRandom, SnapshotManifest, SnapshotStore, Store, Table, Tables, codec};
use storage_rocks::{RocksStore, StorageError, check_export, has_marked_tables, read_export};

use crate::disk::{Disk, OPTIONS, files_of, invert, length, truncate};
use crate::snapshot_disk::{applied, inspect, numbered};

/// A way to damage a file.
pub(crate) type Damage = fn(&Path);

pub(crate) fn remove(path: &Path) {
    fs::remove_file(path).unwrap();
}

pub(crate) fn halve(path: &Path) {
    truncate(path, length(path) / 2);
}

/// Changes a byte near the start, which belongs to the first records of a large file.
pub(crate) fn corrupt(path: &Path) {
    let at = (length(path) / 2).min(100);
    invert(path, at, at + 1);
}

/// Writes and flushes these batches. Each has a value that is large enough for a blob file.
pub(crate) fn write_values(store: &RocksStore, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        let (mut batch, mut random) = (numbered(number), SeededRandom::new(number));
        let value: Vec<u8> = (0..4096).map(|_| random.below(256) as u8).collect();
        batch.put(Table(0), format!("value {number:05}"), value);
        store.tables().write(batch).unwrap();
    }
    store.tables().flush().unwrap();
}

/// Returns the largest file of the first tables with this extension.
pub(crate) fn largest(disk: &Disk, extension: &str) -> PathBuf {
    files_of(&disk.path().join("tables"), extension).into_iter().max_by_key(|file| length(file)).unwrap()
}

#[test]
fn a_missing_or_short_value_file_is_found_at_the_start() {
    for damage in [remove as Damage, halve] {
        let disk = Disk::default();
        write_values(&disk.open_store().unwrap(), 1..=20);
        let file = largest(&disk, "blob");
        damage(&file);
        let error = disk.open_store().err().unwrap();
        assert!(matches!(&error, StorageError::IncompleteFile { path, .. } if *path == file), "{error}");
    }
}

#[test]
fn an_inspection_finds_any_damage_to_a_file_of_the_tables() {
    for extension in ["blob", "sst"] {
        for damage in [remove as Damage, halve, corrupt] {
            let disk = Disk::default();
            write_values(&disk.open_store().unwrap(), 1..=20);
            assert_eq!(inspect(&disk.path()).unwrap().damage, [""; 0]);
            damage(&largest(&disk, extension));
            let found = inspect(&disk.path()).unwrap().damage;
            assert!(!found.is_empty(), "{extension}");
            assert!(!found.iter().any(|text| text.contains("remove this node")), "a start repairs this: {found:?}");
        }
    }
}

#[test]
fn no_snapshot_is_taken_of_a_short_value_file() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write_values(&store, 1..=20);
    halve(&largest(&disk, "blob"));
    let error = store.snapshots().take().unwrap_err();
    assert!(error.to_string().contains(".blob has"), "{error}");
    assert!(store.snapshots().list().unwrap().is_empty());
}

/// Takes a snapshot after a value was damaged, so that the checksums of its files match.
fn snapshot_of_a_damaged_value(disk: &Disk, store: &RocksStore) -> SnapshotManifest {
    write_values(store, 1..=20);
    corrupt(&largest(disk, "blob"));
    SnapshotManifest::clone(&store.snapshots().take().unwrap())
}

#[test]
fn a_snapshot_with_a_damaged_value_is_not_exported() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let (taken, mut file) = (snapshot_of_a_damaged_value(&disk, &store), Vec::new());
    let error = store.snapshots().export(taken.id, &mut file).unwrap_err();
    assert!(matches!(error, StorageError::DamagedSnapshot { .. }), "{error}");
    assert!(check_export(&file[..]).is_err(), "the exported part is invalid");
}

#[test]
fn an_export_that_fails_at_a_damaged_value_marks_the_tables() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let taken = snapshot_of_a_damaged_value(&disk, &store);
    assert!(!has_marked_tables(&disk.path()));
    store.snapshots().export(taken.id, &mut std::io::sink()).unwrap_err();
    assert!(store.table_damage().is_some() && has_marked_tables(&disk.path()));
}

#[test]
fn a_transfer_that_fails_at_a_damaged_file_marks_the_tables_only_if_they_share_the_file() {
    for is_shared in [true, false] {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        write_values(&store, 1..=20);
        let id = store.snapshots().take().unwrap().id;
        let own_file = disk.path().join("snapshots").join(id.to_string()).join("CURRENT");
        let file = if is_shared { largest(&disk, "blob") } else { own_file };
        corrupt(&file);
        let error = store.snapshots().read(id, 0, 1 << 20).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(StorageError::DamagedSnapshot { .. })), "{error}");
        assert_eq!((store.table_damage().is_some(), has_marked_tables(&disk.path())), (is_shared, is_shared));
    }
}

#[test]
fn a_failed_installation_at_a_peer_marks_the_tables_only_if_they_are_damaged() {
    for is_damaged in [true, false] {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        write_values(&store, 1..=20);
        if is_damaged {
            corrupt(&largest(&disk, "blob"));
        }
        let snapshots = store.snapshots();
        snapshots.take().unwrap();
        snapshots.report_failed_install();
        assert_eq!((snapshots.take().is_err(), has_marked_tables(&disk.path())), (is_damaged, is_damaged));
    }
}

#[test]
fn a_snapshot_file_with_a_damaged_value_is_neither_accepted_nor_installed() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let taken = snapshot_of_a_damaged_value(&disk, &store);
    // An export would refuse to write this file.
    let (manifest, mut file) =
        (codec::encode(&(None::<consensus_api::ClusterId>, &taken)).unwrap(), b"quorate\0".to_vec());
    file.extend(8_u32.to_le_bytes());
    file.extend(u32::try_from(manifest.len()).unwrap().to_le_bytes());
    file.extend_from_slice(&manifest);
    file.extend_from_slice(&store.snapshots().read(taken.id, 0, 1 << 20).unwrap().unwrap());
    assert_eq!(check_export(&file[..]).unwrap(), taken);

    let error = read_export(&file[..], OPTIONS.tables, applied, |_, _| ()).unwrap_err();
    assert!(matches!(error, StorageError::BadExport { .. }), "{error}");
    let other_disk = Disk::default();
    let other = other_disk.open_store().unwrap();
    other.snapshots().import(&file[..]).unwrap();
    let error = other.snapshots().install(taken.id).unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(StorageError::DamagedSnapshot { .. })), "{error}");
}

#[test]
fn a_snapshot_and_a_scrub_find_damage_to_the_manifest_of_open_tables() {
    for (damage, is_scrub) in [(corrupt as Damage, false), (corrupt, true), (halve, false), (remove, false)] {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        write_values(&store, 1..=20);
        let tables = disk.path().join("tables");
        damage(&tables.join(fs::read_to_string(tables.join("CURRENT")).unwrap().trim_end()));
        if is_scrub {
            assert!(matches!(store.begin_scrub().step(&store).unwrap(), consensus_api::ScrubStep::Damaged(_)));
        } else {
            store.snapshots().take().unwrap_err();
            assert_eq!(store.counts().failed_snapshots, 1);
        }
        assert!(has_marked_tables(&disk.path()));
    }
}

#[test]
fn the_remains_of_a_failed_snapshot_do_not_block_the_next() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write_values(&store, 1..=20);
    fs::create_dir_all(disk.path().join("snapshots/taking.tmp/part")).unwrap();
    store.snapshots().take().unwrap();
}
