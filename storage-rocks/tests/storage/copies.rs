//! Copies of a data directory, and directories that a crash or a power failure has left.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use consensus_api::{HistoryUpdate, LogStore, Store};
use power_loss::UnsyncedData;
use storage_rocks::{RocksStore, StorageError};
use tempfile::TempDir;

use crate::disk::{Disk, OPTIONS, OWNER, copy_files, invert, length, open};
use crate::snapshot_disk::{Child, directory_of_child, inspect};

fn error_of(path: &Path) -> StorageError {
    RocksStore::open(path, OWNER, OPTIONS).err().expect("an error")
}

/// A copy as a user makes it.
fn copy_of(disk: &Disk) -> PathBuf {
    let copy = disk.path().with_extension("copy");
    copy_files(&disk.path(), &copy);
    copy
}

#[test]
fn a_copy_of_a_running_or_crashed_node_is_never_started() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let copy = copy_of(&disk);
    for _ in 0..2 {
        let error = error_of(&copy);
        assert!(matches!(error, StorageError::UnsafeCopy { .. }), "{error}");
        assert!(error.to_string().contains("join under a new id"), "{error}");
    }
    let found = inspect(&copy).unwrap();
    assert!(matches!(&found.damage[..], [only] if only.contains("is a copy")), "{:?}", found.damage);
    drop(store);
    disk.open_store().expect("the original can start");
}

#[test]
fn a_copy_of_a_closed_directory_can_start() {
    let disk = Disk::default();
    let original = disk.open_store().unwrap().ident();
    let copy = copy_of(&disk);
    assert_eq!(inspect(&copy).unwrap().damage, [""; 0]);
    let moved = open(&copy).ident();
    assert_eq!((moved.store, moved.boots), (original.store, 2));
    assert_eq!(open(&copy).ident().boots, 3);
}

#[test]
fn a_directory_can_start_in_place_after_a_power_failure() {
    let child = Child::on_a_copy_of(TempDir::new().unwrap().path());
    for boots in 1..=3 {
        assert!(child.run("copies::child_process_opens_a_new_directory").success());
        child.disk.lose_power(UnsyncedData::Lost).unwrap();
        assert_eq!(inspect(&child.path().join("a/b/c")).unwrap().ident.unwrap().boots, boots);
    }
}

/// The process ends without closing the store.
#[test]
#[ignore = "a child process of another test"]
fn child_process_opens_a_new_directory() {
    let Some(path) = directory_of_child() else { return };
    // All four directories are new at the first start, and their names must be durable.
    let _store = open(&path.join("a/b/c"));
    std::process::exit(0);
}

#[test]
fn a_store_that_is_marked_as_outdated_never_starts_again() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    store.mark_outdated().unwrap();
    drop(store);
    for path in [disk.path(), copy_of(&disk)] {
        let error = error_of(&path);
        assert!(matches!(error, StorageError::OutdatedStore { .. }), "{error}");
    }
}

#[test]
fn a_stamp_alone_costs_no_sync_and_runs_are_stored_with_one() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let syncs_of = |runs: Option<&'static str>, stamp: &'static str| {
        let (before, update) =
            (store.counts().log.syncs, HistoryUpdate { runs: runs.map(Into::into), stamp: stamp.into() });
        store.log().write_with_history(&[], &update).unwrap();
        store.counts().log.syncs - before
    };
    assert_eq!([syncs_of(Some("runs"), "first"), syncs_of(None, "a long stamp"), syncs_of(None, "last")], [1, 0, 0]);
    drop(store);
    let stored = disk.open_store().unwrap().log().history().unwrap().unwrap();
    assert_eq!((stored.runs, stored.stamps), (Some("runs".into()), vec!["first".into(), "last".into()]));
}

#[test]
fn a_damaged_note_does_not_prevent_a_start() {
    for note in ["log.manifest", "last-run", "log/last-seen", "log/last-synced"] {
        let disk = Disk::default();
        disk.open_store().unwrap().log().write_with_history(&[], &HistoryUpdate::default()).unwrap();
        let path = disk.path().join(note);
        invert(&path, length(&path) / 2, length(&path) / 2 + 1);
        assert_eq!(inspect(&disk.path()).unwrap().damage, [""; 0], "{note}");
        let store = disk.open_store().unwrap();
        assert!(store.ident().boots == 2 && store.log().history().is_ok(), "{note}");
    }
}

#[test]
fn other_users_cannot_access_a_data_directory() {
    let disk = Disk::default();
    let mode = || fs::metadata(disk.path()).unwrap().permissions().mode() & 0o777;
    drop(disk.open_store().unwrap());
    assert_eq!(mode(), 0o700);
    fs::set_permissions(disk.path(), fs::Permissions::from_mode(0o755)).unwrap();
    drop(disk.open_store().unwrap());
    assert_eq!(mode(), 0o700, "a directory that others could read");
}
