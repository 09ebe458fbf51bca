//! A local snapshot has fast checksums. They find damage, and are replaced before the snapshot leaves the node.

use std::sync::Arc;

use consensus_api::{SnapshotFile, SnapshotManifest, SnapshotStore, Store, Table, TableBatch, Tables};
use ring::digest::{SHA256, digest};
use storage_rocks::{RocksSnapshots, RocksStore, StorageError, check_export};

use crate::disk::Disk;
use crate::garbage::noise;
use crate::snapshot_disk::{corrupt, index_of, write};

fn with_local_snapshot(disk: &Disk) -> (RocksStore, Arc<SnapshotManifest>) {
    let store = disk.open_store().unwrap();
    write(&store, 1..=200);
    let local = store.snapshots().take_local().unwrap();
    (store, local)
}

/// Returns how many files of `manifest` have their SHA-256. They are stored as the snapshot `stored`.
fn files_with_sha256(disk: &Disk, stored: &SnapshotManifest, manifest: &SnapshotManifest) -> usize {
    let directory = disk.path().join("snapshots").join(stored.id.to_string());
    let has_sha256 = |file: &&SnapshotFile| {
        digest(&SHA256, &std::fs::read(directory.join(&file.name)).unwrap()).as_ref() == file.checksum
    };
    manifest.files.iter().filter(has_sha256).count()
}

#[test]
fn a_local_snapshot_gets_sha256_only_for_a_peer_or_a_backup() {
    let disk = Disk::default();
    let (store, local) = with_local_snapshot(&disk);
    assert_eq!(files_with_sha256(&disk, &local, &local), 0);
    let portable = store.snapshots().portable(&local).unwrap().unwrap();
    assert_eq!(files_with_sha256(&disk, &local, &portable), local.files.len());

    let mut backup = Vec::new();
    store.snapshots().export(local.id, &mut backup).unwrap();
    assert_eq!(check_export(&backup[..]).unwrap(), *portable);
    let other_disk = Disk::default();
    let other = other_disk.open_store().unwrap();
    other.snapshots().install(other.snapshots().import(&backup[..]).unwrap().id).unwrap();
    assert_eq!(index_of(&other.tables()), 200);

    // The command line compares the id of a requested snapshot with the id in its download.
    let requested = store.snapshots().take().unwrap();
    assert_eq!(files_with_sha256(&disk, &requested, &requested), requested.files.len());
    assert_eq!(store.snapshots().portable(&requested).unwrap(), Some(requested));
}

#[test]
fn a_large_local_snapshot_gets_its_portable_manifest_in_steps() {
    let disk = Disk::default();
    let (store, mut local) = with_local_snapshot(&disk);
    let value = noise();
    for file in 0..3_u8 {
        let mut batch = TableBatch::default();
        (0..17).for_each(|key| batch.put(Table(0), vec![file, key], value.clone()));
        store.tables().write(batch).unwrap();
        local = store.snapshots().take_local().unwrap();
    }
    let steps: Vec<_> = (0..4).map(|_| store.snapshots().portable(&local).unwrap()).collect();
    assert_eq!(steps[..2], [None, None]);
    assert_eq!(files_with_sha256(&disk, &local, steps[3].as_ref().unwrap()), local.files.len());
}

#[test]
fn a_local_snapshot_survives_a_restart_and_has_the_same_portable_id() {
    let disk = Disk::default();
    let (store, local) = with_local_snapshot(&disk);
    let portable = store.snapshots().portable(&local).unwrap().unwrap();
    drop(store);
    let store = disk.open_store().unwrap();
    assert_eq!(store.snapshots().list().unwrap(), std::slice::from_ref(&local));
    assert_eq!(store.snapshots().portable(&local).unwrap().unwrap(), portable);
}

#[test]
fn no_use_of_a_damaged_local_snapshot_hides_the_damage() {
    type Use = fn(&RocksSnapshots, &Arc<SnapshotManifest>) -> bool;
    let failing_uses: [Use; 4] = [
        |snapshots, local| snapshots.portable(local).is_err(),
        |snapshots, local| snapshots.read(local.id, 0, usize::MAX).is_err(),
        |snapshots, local| snapshots.export(local.id, &mut Vec::new()).is_err(),
        |snapshots, _| snapshots.take().is_err(),
    ];
    for (number, fails) in failing_uses.into_iter().enumerate() {
        let disk = Disk::default();
        let (store, local) = with_local_snapshot(&disk);
        let shared = local.files.iter().filter(|file| file.name.ends_with(".sst")).max_by_key(|file| file.bytes);
        let before: u64 = local.files.iter().take_while(|file| Some(*file) != shared).map(|file| file.bytes).sum();
        corrupt(&disk.path().join("snapshots").join(local.id.to_string()), &local, before + 100);
        assert!(fails(&store.snapshots(), &local), "use {number}");
        assert_eq!(store.snapshots().list().unwrap(), [], "use {number}");
        assert!(store.table_damage().is_some(), "use {number}: the tables share the file");
        let error = store.snapshots().take_local().unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(StorageError::NeedsRepair { .. })), "use {number}: {error}");
    }
}
