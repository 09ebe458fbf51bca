//! The sync of a received file fails, and the transfer is repeated. The installed snapshot must survive a power failure.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use consensus_api::{Data, SnapshotManifest, SnapshotStore, Store, codec};
use power_loss::UnsyncedData;

use crate::disk::{Disk, open};
use crate::snapshot_disk::{Child, directory_of_child, index_of, input_file, synchronize, wait_for_parent, write};

const BATCHES: u64 = 20;
const BEFORE_LAST_BYTE: &str = "only the last byte is missing";
const AFTER_LAST_BYTE: &str = "all bytes are received";

fn receive_twice(restarts: bool) {
    let Some(path) = directory_of_child() else { return };
    let (manifest, Data(bytes)): (SnapshotManifest, Data) =
        codec::decode(&fs::read(input_file(&path)).unwrap()).unwrap();
    let (mut store, last) = (open(&path), bytes.len() - 1);
    store.snapshots().receive(&manifest).unwrap();
    store.snapshots().append(manifest.id, 0, &bytes[..last]).unwrap();
    // The syncs of the earlier files run in the background, and should not get the failure.
    std::thread::sleep(Duration::from_millis(500));
    wait_for_parent(BEFORE_LAST_BYTE);
    // If one does, this call may report it.
    let _ = store.snapshots().append(manifest.id, last as u64, &bytes[last..]);
    wait_for_parent(AFTER_LAST_BYTE);
    if restarts {
        drop(store);
        store = open(&path);
    } else {
        store.snapshots().install(manifest.id).unwrap_err();
    }
    let offset = store.snapshots().receive(&manifest).unwrap();
    store.snapshots().append(manifest.id, offset, &bytes[offset as usize..]).unwrap();
    store.snapshots().install(manifest.id).unwrap();
}

fn the_snapshot_survives(test: &str) {
    let (source, target) = (Disk::default(), Disk::default());
    let store = source.open_store().unwrap();
    write(&store, 1..=BATCHES);
    let (manifest, mut bytes) = (store.snapshots().take().unwrap(), Vec::new());
    while (bytes.len() as u64) < manifest.bytes() {
        bytes.extend(store.snapshots().read(manifest.id, bytes.len() as u64, 1 << 20).unwrap().unwrap());
    }
    drop(target.open_store().unwrap());
    let child = Child::on_a_copy_of(&target.path());
    fs::write(input_file(&child.path()), codec::encode(&(&*manifest, Data::from(bytes))).unwrap()).unwrap();
    let mut process = child.command(test).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    synchronize(&mut process, BEFORE_LAST_BYTE, || child.disk.fail_next_sync().unwrap());
    synchronize(&mut process, AFTER_LAST_BYTE, || {
        while !child.disk.has_sync_failed() {
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    assert!(process.wait().unwrap().success());
    child.disk.lose_power(UnsyncedData::Lost).unwrap();

    let store = open(&child.path());
    assert_eq!(index_of(&store.tables()), BATCHES);
    store.snapshots().export(manifest.id, &mut std::io::sink()).unwrap();
}

#[test]
fn a_second_installation_does_not_use_a_file_whose_sync_has_failed() {
    the_snapshot_survives("failed_snapshot_sync::child_process_installs_twice");
}

#[test]
fn a_resumed_transfer_does_not_use_a_file_whose_sync_has_failed() {
    the_snapshot_survives("failed_snapshot_sync::child_process_restarts");
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_installs_twice() {
    receive_twice(false);
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_restarts() {
    receive_twice(true);
}
