//! Snapshots pass the common snapshot store tests, and survive power failures at every sync and full disks.

use std::cell::RefCell;
use std::fs;
use std::process::Stdio;
use std::sync::Arc;

use consensus_api::{
    AppliedState, LogIndex, LogStore, SnapshotId, SnapshotManifest, SnapshotStore, Store, StoreError, Table, TableRead,
    Tables, codec,
};
use power_loss::UnsyncedData;
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksTables, StorageError, check_export};
use testkit::log_store::LogStoreFactory;
use testkit::snapshot_store;

use crate::disk::{Disk, length, open, truncate};
use crate::snapshot_disk::{
    APPLIED, Child, META, applied, corrupt, directory_of_child, exported, index_of, input_file, inspect, names,
    numbered, synchronize, wait_for_parent, write,
};

#[test]
fn it_passes_the_snapshot_store_tests() {
    snapshot_store::run_all(Disk::default);
}

/// Fills the write buffer of one table, and then writes batch 2 to the other table only. That starts a flush, which is
/// still running when this function returns.
fn write_during_a_flush(tables: &RocksTables) {
    let mut large = numbered(1);
    large.put(Table(0), "large", vec![7; MEMORY_BYTES_DEFAULT / 2]);
    tables.write(large).unwrap();
    let mut small = numbered(2);
    small.changes.retain(|(table, _, _)| *table == META);
    tables.write(small).unwrap();
}

#[test]
fn a_snapshot_during_a_flush_has_the_last_batch() {
    for _ in 0..5 {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        write_during_a_flush(&store.tables());
        assert_eq!(store.snapshots().take().unwrap().position.index, LogIndex(2));
    }
}

#[test]
fn a_flush_during_a_flush_persists_the_last_batch() {
    for _ in 0..5 {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        let tables = store.tables();
        write_during_a_flush(&tables);
        tables.flush().unwrap();
        assert_eq!(tables.get_persisted(META, APPLIED).unwrap(), tables.get(META, APPLIED).unwrap());
    }
}

#[test]
#[ignore = "a child process of other tests"]
fn child_process_installs() {
    let Some(path) = directory_of_child() else { return };
    let manifest: SnapshotManifest = codec::decode(&fs::read(input_file(&path)).unwrap()).unwrap();
    let store = open(&path);
    let snapshots = store.snapshots();
    assert_eq!(snapshots.receive(&manifest).unwrap(), manifest.bytes(), "it was received completely");
    // A reader keeps the old tables, so that no sync during their removal hides a missing one.
    let tables = store.tables();
    let _reading = tables.view();
    snapshots.install(manifest.id).unwrap();
    std::process::exit(0);
}

#[test]
#[ignore = "a child process of other tests"]
fn child_process_imports() {
    let Some(path) = directory_of_child() else { return };
    let store = open(&path);
    let tables = store.tables();
    let _reading = tables.view();
    let manifest = store.snapshots().import(fs::File::open(input_file(&path)).unwrap()).unwrap();
    store.snapshots().install(manifest.id).unwrap();
    std::process::exit(0);
}

#[test]
#[ignore = "a child process of other tests"]
fn child_process_takes_a_snapshot() {
    let Some(path) = directory_of_child() else { return };
    let store = open(&path);
    write(&store, index_of(&store.tables()) + 1..=40);
    store.snapshots().take().unwrap();
}

#[test]
fn a_full_disk_prevents_only_snapshots() {
    let child = Child::on_a_copy_of(tempfile::TempDir::new().unwrap().path());
    fs::write(input_file(&child.path()), exported(80).1).unwrap();
    let mut command = child.command("snapshots::child_process_on_a_full_disk");
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    synchronize(&mut process, "may be full", || child.disk.fill().unwrap());
    synchronize(&mut process, "may have room", || child.disk.free_capacity().unwrap());
    assert!(process.wait().unwrap().success());
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_on_a_full_disk() {
    let Some(path) = directory_of_child() else { return };
    let import = input_file(&path);
    let store = open(&path);
    let snapshots = store.snapshots();
    write(&store, 1..=20);
    let first = snapshots.take().unwrap();
    write(&store, 21..=40);
    wait_for_parent("may be full");
    for _ in 0..3 {
        let error = snapshots.take().unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(StorageError::Io { .. })) && !error.is_fatal(), "{error}");
        assert!(error.to_string().contains("space"), "{error}");
        let error = snapshots.import(fs::File::open(&import).unwrap()).unwrap_err();
        let error = StoreError::from(error);
        assert!(matches!(error.downcast_ref(), Some(StorageError::Io { .. })) && !error.is_fatal(), "{error}");
    }
    assert_eq!(snapshots.list().unwrap(), std::slice::from_ref(&first));
    assert_eq!(names(&path.join("snapshots")), [first.id.to_string()]);
    write(&store, 41..=60);
    assert_eq!(index_of(&store.tables()), 60);
    wait_for_parent("may have room");
    assert_eq!(snapshots.take().unwrap().position.index, LogIndex(60));
    let manifest = snapshots.import(fs::File::open(&import).unwrap()).unwrap();
    snapshots.install(manifest.id).unwrap();
    assert_eq!(index_of(&store.tables()), 80);
}

#[test]
fn an_exported_snapshot_can_be_imported_and_installed() {
    let (manifest, file) = exported(30);
    assert_eq!(check_export(&file[..]).unwrap(), manifest);
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let snapshots = store.snapshots();
    // First a truncated file, then the complete one.
    snapshots.import(&file[..file.len() / 2]).unwrap_err();
    assert_eq!(snapshots.import(&file[..]).unwrap(), manifest);
    assert_eq!(snapshots.import(&file[..]).unwrap(), manifest, "importing twice is allowed");
    snapshots.install(manifest.id).unwrap();
    assert_eq!(index_of(&store.tables()), 30);
    let mut again = Vec::new();
    snapshots.export(manifest.id, &mut again).unwrap();
    assert!(again == file, "every node exports the same file");
    let missing = snapshots.export(SnapshotId(7), &mut again).unwrap_err();
    assert!(matches!(missing, StorageError::MissingSnapshot { .. }));
}

/// Calls a function before the first write.
struct Interrupted<F: FnMut()>(Vec<u8>, F);

impl<F: FnMut()> std::io::Write for Interrupted<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.is_empty() {
            (self.1)();
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_snapshot_is_kept_while_it_is_exported() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let snapshots = store.snapshots();
    write(&store, 1..=5);
    let oldest = snapshots.take().unwrap();
    let mut out = Interrupted(Vec::new(), || {
        for number in 6..=8 {
            write(&store, [number]);
            snapshots.take().unwrap();
        }
        assert_eq!(snapshots.list().unwrap().len(), 3, "the two newest, and the pinned one");
    });
    snapshots.export(oldest.id, &mut out).unwrap();
    assert_eq!(check_export(&out.0[..]).unwrap(), *oldest);
    let kept: Vec<u64> = snapshots.list().unwrap().iter().map(|kept| kept.position.index.0).collect();
    assert_eq!(kept, [8, 7]);
    assert_eq!(names(&disk.path().join("snapshots")).len(), 2);
}

#[test]
fn damage_during_an_export_is_an_error() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let snapshots = store.snapshots();
    write(&store, 1..=5);
    let taken = snapshots.take().unwrap();
    let place = disk.path().join("snapshots").join(taken.id.to_string());
    let mut out = Interrupted(Vec::new(), || corrupt(&place, &taken, taken.bytes() - 1));
    let error = snapshots.export(taken.id, &mut out).unwrap_err();
    assert!(matches!(error, StorageError::DamagedSnapshot { .. }), "{error}");
    assert!(check_export(&out.0[..]).is_err(), "the exported part is invalid");
}

#[test]
fn a_truncated_or_corrupt_file_is_rejected_with_the_reason() {
    let (manifest, file) = exported(30);
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let snapshots = store.snapshots();
    let error = |file: &[u8]| {
        let error = check_export(file).unwrap_err();
        assert!(matches!(error, StorageError::BadExport { .. }), "{error}");
        snapshots.import(file).unwrap_err();
        error.to_string()
    };
    let head = file.len() - usize::try_from(manifest.bytes()).unwrap();
    for end in (0..head + 64).step_by(7).chain([file.len() / 2, file.len() - 1]) {
        assert!(error(&file[..end]).contains("ends within"), "cut off at {end}");
    }
    for at in (0..head).step_by(7).chain((head..file.len()).step_by(997)) {
        let mut corrupted = file.clone();
        corrupted[at] ^= 0x20;
        error(&corrupted);
    }
    for version in [7, 10] {
        let mut other = file.clone();
        other[8] = version;
        assert!(
            error(&other)
                .contains(&format!("version {version}, but this build reads versions 8 to 9; restore it with"))
        );
    }
    let mut longer = file.clone();
    longer.push(0);
    assert!(error(&longer).contains("follows"));
    assert!(error(b"<!DOCTYPE html> and so on").contains("magic bytes"));
    assert_eq!(store.tables().get(crate::snapshot_disk::META, b"applied").unwrap(), None, "the tables are unchanged");
    assert_eq!(names(&disk.path().join("snapshots")), [""; 0]);
}

#[test]
fn an_export_names_its_cluster_and_an_export_without_one_stays_readable() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write(&store, 1..=9);
    let manifest = store.snapshots().take().unwrap();
    for cluster in [Some(consensus_api::ClusterId(7)), None] {
        let mut file = Vec::new();
        store.snapshots().export_with_cluster(cluster, manifest.id, &mut file).unwrap();
        let expected = cluster.map(|cluster| storage_rocks::ExportOrigin { cluster, index: manifest.position.index });
        assert_eq!(storage_rocks::read_export_origin(&file[..]).unwrap(), expected);
        assert_eq!(check_export(&file[..]).unwrap(), *manifest);
    }
}

#[test]
fn a_snapshot_requires_members() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    assert!(matches!(store.snapshots().take().map_err(StorageError::from), Err(StorageError::NoMembers)));
}

#[test]
fn an_unchanged_state_is_not_taken_again() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write(&store, 1..=9);
    let first = store.snapshots().take().unwrap();
    assert_eq!(store.snapshots().take().unwrap(), first);
    assert_eq!(store.snapshots().list().unwrap().len(), 1);
}

#[test]
fn an_installation_is_reported_until_the_log_is_trimmed() {
    let (_, file) = exported(30);
    let mut disk = Disk::default();
    let store = disk.open_store().unwrap();
    let manifest = store.snapshots().import(&file[..]).unwrap();
    store.snapshots().install(manifest.id).unwrap();
    assert_eq!(store.snapshots().installed().unwrap(), Some(manifest.position));
    store.log().trim(manifest.position).unwrap();
    assert_eq!(store.snapshots().installed().unwrap(), None);
    disk.freeze();
    drop(store);
    assert_eq!(disk.open_store().unwrap().snapshots().installed().unwrap(), None);
}

/// A data directory with an installed snapshot at entry 30.
fn installed() -> Disk {
    let (_, file) = exported(30);
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let manifest = store.snapshots().import(&file[..]).unwrap();
    store.snapshots().install(manifest.id).unwrap();
    disk
}

#[test]
fn a_pointer_to_missing_tables_is_an_error() {
    let disk = installed();
    assert!(!disk.path().join("tables").exists(), "the old tables are gone");
    let error = || disk.open_store().err().unwrap();
    let pointer = fs::read(disk.path().join("live")).unwrap();
    fs::remove_file(disk.path().join("live")).unwrap();
    assert!(matches!(error(), StorageError::MissingTables { .. }));
    fs::write(disk.path().join("live"), &pointer[..pointer.len() - 1]).unwrap();
    assert!(matches!(error(), StorageError::DamagedRecord { .. }));
    fs::write(disk.path().join("live"), &pointer).unwrap();
    fs::rename(disk.path().join("tables-000001"), disk.path().join("tables-000002")).unwrap();
    assert!(matches!(error(), StorageError::MissingTables { .. }));
    fs::rename(disk.path().join("tables-000002"), disk.path().join("tables-000001")).unwrap();
    assert_eq!(index_of(&disk.open_store().unwrap().tables()), 30);
}

#[test]
fn inspection_shows_snapshots_and_their_damage() {
    let disk = installed();
    let store = disk.open_store().unwrap();
    write(&store, 31..=50);
    let newest = store.snapshots().take().unwrap();
    drop(store);
    let found = inspect(&disk.path()).unwrap();
    let shown: Vec<_> = found.snapshots.iter().map(|found| (found.position.index.0, found.sound)).collect();
    assert_eq!((shown, found.damage.len()), (vec![(50, true), (30, true)], 0));
    assert_eq!((found.snapshots[0].id, found.snapshots[0].bytes), (newest.id, newest.bytes()));
    assert_eq!((found.installed.unwrap().index, found.tables), (LogIndex(30), vec!["data".into(), "meta".into()]));

    let place = disk.path().join("snapshots").join(newest.id.to_string());
    corrupt(&place, &newest, newest.bytes() - 1);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!(found.snapshots.iter().map(|found| found.sound).collect::<Vec<_>>(), [false, true]);
    assert!(
        found.damage[0].contains(&newest.id.to_string()) && found.damage[0].contains("checksum"),
        "{:?}",
        found.damage
    );

    let file = place.join(&newest.files.last().unwrap().name);
    truncate(&file, length(&file) - 1);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.snapshots.len(), found.damage.len()), (1, 1));
    let store = disk.open_store().unwrap();
    assert_eq!(store.snapshots().list().unwrap().len(), 1, "an incomplete snapshot is deleted");
}

#[test]
fn a_snapshot_shares_files_with_the_tables() {
    let mut disk = Disk::default();
    let store = disk.open_store().unwrap();
    write(&store, 1..=200);
    let first = store.snapshots().take().unwrap();
    write(&store, 201..=210);
    let second = store.snapshots().take().unwrap();
    let tables = |manifest: &SnapshotManifest| {
        let files = manifest.files.iter().filter(|file| file.name.ends_with(".sst"));
        files.map(|file| file.name.clone()).collect::<Vec<_>>()
    };
    let shared: Vec<_> = tables(&second).into_iter().filter(|name| tables(&first).contains(name)).collect();
    assert!(!shared.is_empty());
    for name in shared {
        use std::os::unix::fs::MetadataExt;
        let inode = |directory: String| fs::metadata(disk.path().join(directory).join(&name)).unwrap().ino();
        let place = |manifest: &SnapshotManifest| inode(format!("snapshots/{}", manifest.id));
        assert_eq!(place(&first), place(&second));
        assert_eq!(place(&first), inode("tables".into()));
    }
    let log = store.log();
    drop((store, log));
    disk.freeze();
    assert_eq!(LogStoreFactory::open(&mut disk).unwrap().base().index, LogIndex::ZERO);
}

thread_local! {
    /// Tables that are written to while their applied state is read.
    static WRITTEN_MEANWHILE: RefCell<Option<Arc<RocksTables>>> = const { RefCell::new(None) };
}

/// Reads the state twice, as a state machine with two records would, and writes a batch between the reads.
fn applied_twice(tables: &dyn TableRead) -> Result<AppliedState, Box<dyn std::error::Error + Send + Sync>> {
    let first = applied(tables)?;
    if let Some(written) = WRITTEN_MEANWHILE.take() {
        written.write(numbered(first.position.index.0 + 1))?;
    }
    if applied(tables)? == first { Ok(first) } else { Err("the two reads differ".into()) }
}

#[test]
fn the_applied_state_is_read_consistently() {
    let disk = Disk::default();
    let store = disk.open_with(applied_twice);
    write(&store, 1..=20);
    WRITTEN_MEANWHILE.set(Some(store.tables()));
    let taken = store.snapshots().take().unwrap();
    assert!(WRITTEN_MEANWHILE.take().is_none() && taken.position.index == LogIndex(21));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_power_failure_during_an_import_leaves_the_old_or_the_new_tables() {
        let (_, file) = exported(40);
        let blank = Disk::default();
        write(&blank.open_store().unwrap(), 1..=10);
        let mut seen = Vec::new();
        for sync in 1.. {
            let child = Child::on_a_copy_of(&blank.path());
            fs::write(input_file(&child.path()), &file).unwrap();
            child.disk.kill_at_sync(sync).unwrap();
            let survived = child.run("snapshots::child_process_imports").success();
            child.disk.lose_power(UnsyncedData::Lost).unwrap();
            let store = open(&child.path());
            let snapshots = store.snapshots();
            seen.push(index_of(&store.tables()));
            for manifest in snapshots.list().unwrap() {
                snapshots.export(manifest.id, &mut std::io::sink()).unwrap();
            }
            let manifest = snapshots.import(&file[..]).unwrap();
            snapshots.install(manifest.id).unwrap();
            assert_eq!(index_of(&store.tables()), 40);
            if survived {
                break;
            }
        }
        seen.dedup();
        assert_eq!(seen, [10, 40]);
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_power_failure_leaves_a_complete_snapshot_or_none() {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        write(&store, 1..=20);
        store.snapshots().take().unwrap();
        drop(store);
        let mut seen = Vec::new();
        for sync in 1.. {
            let child = Child::on_a_copy_of(&disk.path());
            child.disk.kill_at_sync(sync).unwrap();
            let survived = child.run("snapshots::child_process_takes_a_snapshot").success();
            child.disk.lose_power(UnsyncedData::Lost).unwrap();
            let store = open(&child.path());
            let snapshots = store.snapshots();
            let kept = snapshots.list().unwrap();
            assert!(
                index_of(&store.tables()) >= 20 && kept.iter().any(|manifest| manifest.position.index == LogIndex(20))
            );
            for manifest in &kept {
                snapshots.export(manifest.id, &mut std::io::sink()).unwrap();
            }
            assert_eq!(names(&child.path().join("snapshots")).len(), kept.len(), "nothing else is left");
            seen.push(kept.len());
            if survived {
                break;
            }
        }
        assert!(seen.is_sorted() && seen.first() == Some(&1) && seen.last() == Some(&2), "{seen:?}");
    }
}
