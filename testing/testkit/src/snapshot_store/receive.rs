//! Tests with interrupted, repeated, replaced and late transfers.

use consensus_api::{LogIndex, SnapshotStore};

use super::{PIECE_BYTES, SnapshotDisk, pair};

/// Checks that an interrupted transfer resumes at the number of bytes already received.
pub fn a_transfer_continues_after_an_interruption<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 80);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let target = disk.open();
    for end in [0, 1, stream.len() / 3, stream.len() / 2, stream.len()] {
        target.receive_until(&manifest, &stream, end);
        assert_eq!(target.store.receive(&manifest).expect("receives"), end as u64);
    }
    assert_eq!(target.batch(), 0, "nothing was installed");
    target.store.install(manifest.id).expect("installs");
    assert_eq!(target.batch(), 80);
}

/// Checks that a transfer completes despite power losses, and never resumes beyond the bytes that were received.
pub fn a_transfer_continues_after_a_restart<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 80);
    let stream = source.stream(&manifest, PIECE_BYTES);
    for end in [stream.len() / 3, stream.len() / 2, stream.len() - 1] {
        let target = disk.open();
        target.receive_until(&manifest, &stream, end);
        disk.crash(target);
        let target = disk.open();
        assert!(target.store.receive(&manifest).expect("receives") <= end as u64);
        disk.close(target);
    }
    let target = disk.open();
    target.receive_until(&manifest, &stream, stream.len());
    target.store.install(manifest.id).expect("installs");
    assert_eq!(target.batch(), 80);
}

/// Checks that a store ignores a piece at an unexpected offset, and returns the offset that it expects.
pub fn bytes_at_another_offset_are_ignored<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 60);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let target = disk.open();
    let middle = stream.len() / 2;
    target.receive_until(&manifest, &stream, middle);
    for offset in [0, 1, middle - 1, middle + 1, stream.len(), stream.len() + 1] {
        let next = target.store.append(manifest.id, offset as u64, &[0xee; 50]).expect("ignores");
        assert_eq!(next, middle as u64, "bytes at {offset}");
    }
    target.receive_until(&manifest, &stream, stream.len());
    target.store.install(manifest.id).expect("installs");
    assert_eq!(target.batch(), 60);
}

/// Checks that starting to receive another snapshot cancels the current transfer.
pub fn a_new_transfer_replaces_the_current_one<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, first, mut disk) = pair(blank, 40);
    let stream = source.stream(&first, PIECE_BYTES);
    source.write(41..=70);
    let second = source.take();
    let target = disk.open();
    target.receive_until(&first, &stream, stream.len() / 2);
    assert_eq!(target.store.receive(&second).expect("receives"), 0);
    assert!(target.store.append(first.id, stream.len() as u64 / 2, &[1]).is_err(), "the transfer was cancelled");
    assert!(target.store.install(first.id).is_err());
    target.install_from(&source, &second);
    assert_eq!(target.batch(), 70);
}

/// Checks that a cancelled transfer starts again at offset zero, and that cancelling without a transfer does nothing.
pub fn a_cancelled_transfer_starts_again<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 60);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let mut target = disk.open();
    target.store.cancel_receive();
    for _ in 0..2 {
        target.receive_until(&manifest, &stream, stream.len());
        target.store.cancel_receive();
        assert!(target.store.append(manifest.id, stream.len() as u64, &[1]).is_err(), "the transfer was cancelled");
        assert!(target.store.install(manifest.id).is_err());
        disk.close(target);
        target = disk.open();
        assert_eq!(target.store.receive(&manifest).expect("receives"), 0, "the partial snapshot must be deleted");
        target.store.cancel_receive();
    }
    target.install_from(&source, &manifest);
    target.store.cancel_receive();
    assert_eq!((target.batch(), target.list()), (60, vec![manifest]));
}

/// Checks that installing an incomplete snapshot fails with an error that is not fatal, and leaves the tables
/// unchanged.
pub fn an_incomplete_snapshot_is_not_installed<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 40);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let target = disk.open();
    target.write(1..=7);
    let error = target.store.install(manifest.id).expect_err("nothing was received");
    assert!(!error.is_fatal());
    target.receive_until(&manifest, &stream, stream.len() - 1);
    let error = target.store.install(manifest.id).expect_err("a byte is missing");
    assert!(!error.is_fatal());
    assert_eq!(target.batch(), 7);
    target.install_from(&source, &manifest);
    assert_eq!(target.batch(), 40);
}

/// Checks that installing a snapshot older than the tables fails with an error that is not fatal, and leaves the tables
/// unchanged.
pub fn an_outdated_snapshot_is_rejected<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 20);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let target = disk.open();
    target.write(1..=21);
    target.receive_until(&manifest, &stream, stream.len());
    let error = target.store.install(manifest.id).expect_err("the snapshot is older than the tables");
    assert!(!error.is_fatal());
    assert_eq!(target.batch(), 21);
    assert_eq!(target.store.installed().expect("reads"), None);
    target.write(22..=25);
    assert_eq!(target.take().position.index, LogIndex(25));
}

/// Checks that installing the same snapshot again succeeds and changes nothing, also after a restart.
pub fn installing_a_snapshot_twice_changes_nothing<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 20);
    let target = disk.open();
    target.install_from(&source, &manifest);
    target.install_from(&source, &manifest);
    assert_eq!((target.batch(), target.list()), (20, vec![manifest.clone()]));
    disk.close(target);
    let target = disk.open();
    target.install_from(&source, &manifest);
    assert_eq!((target.batch(), target.list()), (20, vec![manifest]));
    assert_eq!(disk.orphans(), [""; 0]);
}

/// Checks that after two installations the tables match the second snapshot, and that both snapshots are kept.
pub fn the_last_installed_snapshot_wins<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, first, mut disk) = pair(blank, 20);
    source.write(21..=40);
    let second = source.take();
    let target = disk.open();
    target.install_from(&source, &first);
    target.install_from(&source, &second);
    assert_eq!((target.batch(), target.list()), (40, vec![second.clone(), first]));
    assert_eq!(target.store.installed().expect("reads"), Some(second.position));
    assert_eq!(disk.orphans(), [""; 0]);
}
