//! Restoring a snapshot file creates a complete data directory for a new cluster, or none.

use std::error::Error;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use consensus_api::{
    AppliedState, Ballot, EngineName, LogId, LogIndex, LogStore, SnapshotManifest, SnapshotStore, Store, StoreOwner,
    Table, TableBatch, TableRead, Tables,
};
use power_loss::UnsyncedData;
use storage_rocks::{Restore, RocksStore, RocksTables, StorageError, check_export, read_export};
use tempfile::TempDir;

use crate::disk::{Disk, OPTIONS, OWNER, open};
use crate::snapshot_disk::{Child, applied, directory_of_child, exported, input_file, names, put_applied, write};

const RESTORED: LogId = LogId { index: LogIndex(30), ballot: Ballot::ZERO };

fn strip_cluster_state(tables: Arc<RocksTables>) -> Result<(), Box<dyn Error + Send + Sync>> {
    let AppliedState { position, log_time, .. } = applied(&*tables)?;
    let mut batch = TableBatch::default();
    let position = LogId { ballot: Ballot::ZERO, ..position };
    put_applied(&mut batch, &AppliedState { position, log_time, ..AppliedState::default() });
    tables.write(batch)?;
    Ok(tables.flush()?)
}

fn restore() -> Restore<'static> {
    Restore { owner: OWNER, tables: OPTIONS.tables, applied, strip_cluster_state }
}

/// Checks that the directory contains the whole snapshot, and a log that begins after it.
fn check(path: &Path, manifest: &SnapshotManifest, owner: StoreOwner) -> RocksStore {
    let store = RocksStore::open(path, owner, OPTIONS).unwrap();
    let found = applied(&*store.tables()).unwrap();
    assert_eq!((found.position, found.membership), (RESTORED, None));
    for number in 1..=30 {
        assert!(store.tables().get(Table(0), format!("key {number:05}").as_bytes()).unwrap().is_some());
    }
    assert_eq!(store.log().base(), RESTORED);
    let recovered = store.log().recover(1 << 20).unwrap();
    assert!(recovered.tail.is_empty() && recovered.hard_state.is_none());
    assert_eq!((store.ident().initial.restored_from, store.ident().cluster), (Some(manifest.id), None));
    let snapshots = store.snapshots();
    assert_eq!((snapshots.list().unwrap().len(), snapshots.installed().unwrap()), (0, None));
    store
}

#[test]
fn a_restored_directory_has_the_tables_but_no_state_of_the_old_cluster() {
    let (manifest, file) = exported(30);
    let root = TempDir::new().unwrap();
    let other = StoreOwner { engine: EngineName::new("two"), ..OWNER };
    for (name, owner) in [("a", OWNER), ("b", other)] {
        let restored = Restore { owner, ..restore() }.run(&file[..], &root.path().join(name)).unwrap();
        assert_eq!(restored, manifest);
    }
    assert_eq!(names(root.path()), ["a", "b"]);
    let a = check(&root.path().join("a"), &manifest, OWNER);
    let b = check(&root.path().join("b"), &manifest, other);
    assert_ne!(a.ident().store, b.ident().store, "each directory has its own store id");
}

#[test]
fn existing_data_are_never_overwritten() {
    let (manifest, file) = exported(30);
    let root = TempDir::new().unwrap();
    let target = root.path().join("new/parent/node");
    restore().run(&file[..], &target).unwrap();
    let again = restore().run(&file[..], &target).unwrap_err();
    assert!(matches!(again, StorageError::TargetNotEmpty { .. }), "{again}");
    check(&target, &manifest, OWNER);
    let plain = root.path().join("file");
    fs::write(&plain, "x").unwrap();
    assert!(matches!(restore().run(&file[..], &plain), Err(StorageError::NotADirectory { .. })));
    let empty = root.path().join("empty");
    fs::create_dir(&empty).unwrap();
    restore().run(&file[..], &empty).unwrap();
    check(&empty, &manifest, OWNER);
}

#[test]
fn remains_of_an_earlier_attempt_are_replaced_unless_in_use() {
    let (manifest, file) = exported(30);
    let root = TempDir::new().unwrap();
    let (target, work) = (root.path().join("node"), root.path().join("node.restoring"));
    let running = open(&work);
    assert!(matches!(restore().run(&file[..], &target), Err(StorageError::InUse { .. })));
    drop(running);
    fs::write(work.join("left over"), "x").unwrap();
    restore().run(&file[..], &target).unwrap();
    assert_eq!(names(root.path()), ["node"]);
    check(&target, &manifest, OWNER);
}

#[test]
fn two_processes_cannot_restore_to_the_same_directory() {
    let (manifest, file) = exported(30);
    let root = TempDir::new().unwrap();
    let target = root.path().join("node");
    let lock = fs::File::create(root.path().join("node.restoring.lock")).unwrap();
    lock.lock().unwrap();
    assert!(matches!(restore().run(&file[..], &target), Err(StorageError::InUse { .. })));
    assert_eq!(names(root.path()), ["node.restoring.lock"], "nothing was started");
    drop(lock);
    let outcomes = thread::scope(|scope| {
        let one = scope.spawn(|| restore().run(&file[..], &target));
        [restore().run(&file[..], &target), one.join().unwrap()]
    });
    let mut refusals = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let error = refusals.next().expect("one of them fails");
    assert!(matches!(error, StorageError::InUse { .. } | StorageError::TargetNotEmpty { .. }), "{error}");
    assert!(refusals.next().is_none(), "the other one succeeds");
    assert_eq!(names(root.path()), ["node"]);
    check(&target, &manifest, OWNER);
}

#[test]
fn links_and_mount_points_are_rejected_first() {
    let (_, file) = exported(30);
    let root = TempDir::new().unwrap();
    fs::create_dir(root.path().join("elsewhere")).unwrap();
    symlink(root.path().join("elsewhere"), root.path().join("link")).unwrap();
    symlink(root.path().join("nowhere"), root.path().join("dangling")).unwrap();
    for target in [root.path().join("link"), root.path().join("link/"), root.path().join("dangling"), "/proc".into()] {
        let error = restore().run(&file[..], &target).unwrap_err();
        assert!(matches!(error, StorageError::TargetNotReplaceable { .. }), "{error}");
        assert!(error.to_string().contains("subdirectory"), "{error}");
    }
    assert_eq!(names(root.path()), ["dangling", "elsewhere", "link"]);
}

/// A state machine that reports a wrong applied index.
fn applied_and_one_more(tables: &dyn TableRead) -> Result<AppliedState, Box<dyn Error + Send + Sync>> {
    let mut found = applied(tables)?;
    found.position.index = found.position.index.next();
    Ok(found)
}

#[test]
fn a_file_whose_tables_contradict_its_manifest_is_rejected() {
    let disk = Disk::default();
    let store = disk.open_with(applied_and_one_more);
    write(&store, 1..=30);
    let snapshots = store.snapshots();
    let mut file = Vec::new();
    snapshots.export(snapshots.take().unwrap().id, &mut file).unwrap();
    check_export(&file[..]).expect("the checksums are right");
    let shown = read_export(&file[..], OPTIONS.tables, applied, |_, _| ()).unwrap_err();
    assert!(matches!(shown, StorageError::BadExport { .. }), "{shown}");
    let root = TempDir::new().unwrap();
    let restored = restore().run(&file[..], &root.path().join("node")).unwrap_err();
    assert!(matches!(restored, StorageError::DamagedSnapshot { .. }), "{restored}");
    for error in [shown, restored] {
        assert!(error.to_string().contains("applied entry 30"), "{error}");
    }
    assert_eq!(names(root.path()), [""; 0]);
}

#[test]
fn a_truncated_or_corrupt_file_leaves_nothing_behind() {
    let (manifest, file) = exported(30);
    let root = TempDir::new().unwrap();
    let target = root.path().join("node");
    let error = |file: &[u8]| {
        let restored = restore().run(file, &target).unwrap_err();
        let shown = read_export(file, OPTIONS.tables, applied, |_, _| ()).unwrap_err();
        for error in [restored, shown] {
            assert!(matches!(error, StorageError::BadExport { .. }), "{error}");
        }
        assert_eq!(names(root.path()), [""; 0]);
    };
    let head = file.len() - usize::try_from(manifest.bytes()).unwrap();
    let mut ends: Vec<usize> = vec![0, 7, 15, 16, head / 2, head, head + 1, file.len() - 1];
    let mut offset = head as u64;
    for length in manifest.files.iter().map(|file| file.bytes) {
        ends.extend([offset + length / 2, offset + length].map(|end| usize::try_from(end).unwrap()));
        offset += length;
    }
    ends.iter().filter(|end| **end < file.len()).for_each(|end| error(&file[..*end]));
    for at in [0, 8, 12, 16, head / 2, head - 1].into_iter().chain((head..file.len()).step_by(1999)) {
        let mut corrupt = file.clone();
        corrupt[at] ^= 0x04;
        error(&corrupt);
    }
    let mut longer = file;
    longer.push(0);
    error(&longer);
}

#[test]
fn tables_can_be_read_without_a_restore() {
    let (manifest, file) = exported(30);
    let shown = read_export(&file[..], OPTIONS.tables, applied, |shown, tables| {
        assert_eq!(*shown, manifest);
        applied(tables).unwrap()
    });
    assert_eq!(*shown.unwrap().membership.unwrap().latest, manifest.membership);
}

#[test]
#[ignore = "a child process of other tests"]
fn child_process_restores() {
    let Some(path) = directory_of_child() else { return };
    let file = fs::File::open(input_file(&path)).unwrap();
    restore().run(file, &path.join("node")).unwrap();
    std::process::exit(0);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_power_failure_leaves_a_complete_directory_or_none() {
        let (manifest, file) = exported(30);
        let blank = TempDir::new().unwrap();
        fs::write(blank.path().join("something"), "x").unwrap();
        let mut seen = Vec::new();
        for sync in 1.. {
            let child = Child::on_a_copy_of(blank.path());
            fs::write(input_file(&child.path()), &file).unwrap();
            child.disk.kill_at_sync(sync).unwrap();
            let survived = child.run("restore::child_process_restores").success();
            child.disk.lose_power(UnsyncedData::Lost).unwrap();
            let target = child.path().join("node");
            seen.push(target.exists());
            if !target.exists() {
                restore().run(&file[..], &target).unwrap();
            }
            check(&target, &manifest, OWNER);
            if survived {
                break;
            }
        }
        seen.dedup();
        assert_eq!(seen, [false, true]);
    }
}
