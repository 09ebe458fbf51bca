//! A write-ahead log that is removed, emptied or cut short is detected, even without a clean stop.

use std::fs;
use std::path::Path;

use consensus_api::{LogId, LogIndex, LogStore, REPLACE_NODE, ScrubStep, Store};
use testkit::log_store::{entry, put};

use crate::disk::{Disk, length, truncate};
use crate::snapshot_disk::inspect;
use crate::table_damage::{Damage, halve, remove};

fn empty(path: &Path) {
    truncate(path, 0);
}

/// Leaves only an older file, as if the newest of several files were missing.
fn leave_an_older_file(path: &Path) {
    remove(path);
    fs::write(path.with_file_name("000001.log"), "").unwrap();
}

/// Returns a store whose process was killed in its second run, after five writes.
fn killed() -> Disk {
    let mut disk = Disk::default();
    drop(disk.open_store().unwrap());
    let log = disk.open_log().unwrap();
    (1..=5).for_each(|index| log.write(&[put(index, [entry(index, 1, "x")])]).unwrap());
    let note = fs::read(disk.log_path().join("last-synced")).unwrap();
    disk.freeze();
    fs::write(disk.log_path().join("last-synced"), note).unwrap();
    disk
}

fn assert_refused(disk: &Disk, reason: &str) {
    let damage = inspect(&disk.path()).unwrap().damage;
    assert!(damage.iter().any(|text| text.contains(reason)), "{damage:?}");
    for _ in 0..2 {
        let message = disk.open_store().err().expect("an error").to_string();
        assert!(message.contains(reason) && message.ends_with(REPLACE_NODE), "{message}");
    }
}

#[test]
fn the_loss_of_synced_batches_is_detected_after_a_kill() {
    for damage in [remove as Damage, empty, halve, leave_an_older_file] {
        let disk = killed();
        assert_eq!(inspect(&disk.path()).unwrap().damage, [""; 0]);
        damage(&disk.wal());
        assert_refused(&disk, "has lost the synced batches");
    }
}

#[test]
fn a_missing_write_ahead_log_is_detected_without_the_note() {
    let disk = killed();
    remove(&disk.log_path().join("last-synced"));
    remove(&disk.wal());
    assert_refused(&disk, "has lost its write-ahead log");
}

#[test]
fn the_scrub_finds_a_write_ahead_log_that_was_removed_or_emptied() {
    for damage in [remove as Damage, empty] {
        let disk = Disk::default();
        let store = disk.open_store().unwrap();
        damage(&disk.wal());
        store.log().write(&[put(1, [entry(1, 1, "x")])]).unwrap();
        let step = store.begin_scrub().step(&store).unwrap();
        assert!(matches!(&step, ScrubStep::Damaged(text) if text.ends_with(REPLACE_NODE)), "{step:?}");
    }
}

#[test]
fn the_scrub_accepts_padding_but_replaces_a_write_ahead_log_whose_last_batches_are_zeros() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    let scrub = || {
        let mut pass = store.begin_scrub();
        while matches!(pass.step(&store).unwrap(), ScrubStep::Read(_)) {}
    };
    let (wal, before) = (disk.wal(), length(&disk.wal()));
    (1..=5).for_each(|index| store.log().write(&[put(index, [entry(index, 1, "x")])]).unwrap());
    scrub();
    assert_eq!(disk.wal(), wal);
    let padded = fs::metadata(&wal).unwrap().len();
    [before, padded].into_iter().for_each(|bytes| truncate(&wal, bytes));
    scrub();
    assert_ne!(disk.wal(), wal);
}

#[test]
fn the_empty_write_ahead_log_after_a_compaction_is_no_damage() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    store.log().write(&[put(1, (1..=5).map(|index| entry(index, 1, "x")))]).unwrap();
    store.log().trim(LogId { index: LogIndex(3), ..LogId::default() }).unwrap();
    store.compact_log().unwrap();
    assert_eq!(length(&disk.wal()), 0);
    assert_eq!(store.begin_scrub().step(&store).unwrap(), ScrubStep::Read(0));
}
