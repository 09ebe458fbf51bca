//! A data directory belongs to one node, one engine and one cluster, and is used by one process at a time.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use consensus_api::{EngineName, NodeId, Store, StoreOwner};
use storage_rocks::{RocksStore, StorageError, StoreOptions};
use tempfile::TempDir;
use testkit::store;

use crate::disk::{Disk, OPTIONS, OWNER};

fn open_error(path: &Path, owner: StoreOwner) -> StorageError {
    RocksStore::open(path, owner, OPTIONS).err().expect("an error")
}

#[test]
fn a_store_keeps_its_identity() {
    let disk = Disk::default();
    store::keeps_its_identity(|open: Option<RocksStore>| {
        drop(open);
        disk.open_store().unwrap()
    });
    assert_ne!(Disk::default().open_store().unwrap().ident().store, disk.open_store().unwrap().ident().store);
}

#[test]
fn a_crash_does_not_undo_a_counted_boot() {
    let mut disk = Disk::default();
    let _running = disk.open_store().unwrap();
    disk.freeze();
    assert_eq!(disk.open_store().unwrap().ident().boots, 2);
}

#[test]
fn another_node_or_engine_is_rejected_without_a_change() {
    let disk = Disk::default();
    let boots = disk.open_store().unwrap().ident().boots;
    let path = disk.path();
    let error = open_error(&path, StoreOwner { node: NodeId(2), ..OWNER });
    assert!(matches!(error, StorageError::OtherNode { found: NodeId(1), expected: NodeId(2), .. }), "{error}");
    let error = open_error(&path, StoreOwner { engine: EngineName::new("two"), ..OWNER });
    assert!(matches!(error, StorageError::OtherEngine { .. }), "{error}");
    assert!(error.to_string().contains("engine one, not two"), "{error}");
    assert_eq!(disk.open_store().unwrap().ident().boots, boots + 1);
}

#[test]
fn a_directory_is_locked_until_all_parts_are_dropped() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    assert!(matches!(open_error(&disk.path(), OWNER), StorageError::InUse { .. }));
    // The store's lock is released, but the log is still open.
    let log = store.log();
    drop(store);
    assert!(matches!(open_error(&disk.path(), OWNER), StorageError::InUse { .. }));
    drop(log);
    disk.open_store().unwrap();
}

#[test]
fn a_file_is_rejected() {
    let root = TempDir::new().unwrap();
    let file = root.path().join("file");
    fs::write(&file, "hello").unwrap();
    assert!(matches!(open_error(&file, OWNER), StorageError::NotADirectory { .. }));
    assert!(matches!(open_error(&file.join("below"), OWNER), StorageError::NotADirectory { .. }));
}

#[test]
fn a_directory_with_other_files_is_rejected_and_unchanged() {
    let root = TempDir::new().unwrap();
    fs::write(root.path().join("thesis.tex"), "hello").unwrap();
    let error = open_error(root.path(), OWNER);
    assert!(matches!(error, StorageError::NotADataDirectory { .. }), "{error}");
    assert!(error.to_string().contains("thesis.tex"), "{error}");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}

#[test]
fn an_interrupted_creation_is_completed() {
    let root = TempDir::new().unwrap();
    fs::create_dir(root.path().join("log")).unwrap();
    fs::write(root.path().join("lock"), "").unwrap();
    RocksStore::open(root.path(), OWNER, OPTIONS).unwrap();
}

#[test]
fn a_read_only_directory_is_rejected() {
    let root = TempDir::new().unwrap();
    let path = root.path().join("data");
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o500)).unwrap();
    if fs::write(path.join("probe"), "").is_ok() {
        // This user may ignore permissions.
        return;
    }
    let error = open_error(&path, OWNER);
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
}

#[test]
fn an_unknown_table_is_rejected() {
    let disk = Disk::default();
    drop(disk.open_store().unwrap());
    let fewer = StoreOptions { tables: &["data"], ..OPTIONS };
    let error = RocksStore::open(&disk.path(), OWNER, fewer).err().expect("an error");
    assert!(matches!(error, StorageError::UnknownTable { .. }), "{error}");
    let more = StoreOptions { tables: &["data", "meta", "extra"], ..OPTIONS };
    RocksStore::open(&disk.path(), OWNER, more).unwrap();
}

#[test]
fn the_store_remembers_the_highest_version_of_the_users() {
    let disk = Disk::default();
    assert_eq!(disk.open_store().unwrap().users_version(), 0);
    for version in [300, 7] {
        disk.open_store().unwrap().record_users_version(version).unwrap();
    }
    for _restart in 0..2 {
        assert_eq!(disk.open_store().unwrap().users_version(), 300);
    }
}
