//! Large entries are stored once, in the files of the write-ahead log, which the archive keeps until they are trimmed.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus_api::{
    Data, Entry, LogId, LogIndex, LogStore, Payload, REPLACE_NODE, RequestId, ScrubStep, SharedEntry, Store, Write,
};
use storage_rocks::{RocksLog, RocksStore, StorageError};
use testkit::log_store::{LogStoreFactory, WrittenPart, entry, put};

use crate::disk::{Disk, files_of, invert, length};
use crate::snapshot_disk::inspect;
use crate::table_damage::{Damage, halve, remove};

const NO_LIMIT: usize = 1 << 30;
/// An entry of this size spans several blocks of a file.
const BYTES: usize = 100_000;

pub(crate) fn sized(index: u64, round: u8, bytes: usize) -> SharedEntry {
    let data: Vec<u8> = (0..bytes as u64).map(|at| ((at + index) % 251) as u8 ^ round).collect();
    let payload = Payload::Command { id: RequestId::default(), data: Data::from(data) };
    Arc::new(Entry { payload, ..Entry::clone(&entry(index, 1, "")) })
}

fn large(index: u64) -> SharedEntry {
    sized(index, 0, BYTES)
}

fn write_each(log: &RocksLog, indexes: impl IntoIterator<Item = u64>) {
    indexes.into_iter().for_each(|index| log.write(&[put(index, [large(index)])]).unwrap());
}

pub(crate) fn base(index: u64) -> LogId {
    LogId { index: LogIndex(index), ..LogId::default() }
}

fn archived(disk: &Disk) -> Vec<PathBuf> {
    files_of(&disk.log_path().join("archive"), "log")
}

#[track_caller]
pub(crate) fn assert_holds(log: &RocksLog, expected: impl IntoIterator<Item = SharedEntry>) {
    let found = log.read(LogIndex(1)..=LogIndex(u64::MAX), NO_LIMIT).unwrap();
    let indexes: Vec<u64> = found.iter().map(|entry| entry.index.0).collect();
    assert!(found == expected.into_iter().collect::<Vec<_>>(), "found {indexes:?}");
}

/// Returns a closed store with one archived file for each list of indexes. Each start begins a new file.
fn with_files(files: &[&[u64]]) -> Disk {
    let disk = Disk::default();
    for indexes in files {
        write_each(&disk.open_log().unwrap(), indexes.iter().copied());
    }
    drop(disk.open_log().unwrap());
    assert_eq!(archived(&disk).len(), files.len());
    disk
}

fn scrub(store: &RocksStore) -> ScrubStep {
    let mut pass = store.begin_scrub();
    loop {
        match pass.step(store).unwrap() {
            ScrubStep::Read(_) => {}
            step => return step,
        }
    }
}

#[test]
fn large_entries_in_several_files_are_stored_once_and_survive_a_crash() {
    const ENTRIES: u64 = 200;
    let mut disk = Disk::without_sync();
    let log = disk.open_log().unwrap();
    for first in (1..=ENTRIES).step_by(4) {
        log.write(&[put(first, (first..first + 4).map(large))]).unwrap();
    }
    // The entries fill two files and begin a third, unless the flush of the first file is still running. RocksDB checks
    // the size of the files before it takes its lock. If a flush ends in between, a short file follows the full file.
    let archived_files = archived(&disk).len();
    assert!((2..=5).contains(&archived_files), "{archived_files} files");
    assert_holds(&log, (1..=ENTRIES).map(large));
    let files = [archived(&disk), files_of(&disk.log_path(), "log"), files_of(&disk.log_path(), "sst")].concat();
    let sizes: BTreeMap<u64, u64> =
        files.iter().filter_map(|path| fs::metadata(path).ok()).map(|file| (file.ino(), file.len())).collect();
    assert!(sizes.values().sum::<u64>() < ENTRIES * BYTES as u64 * 101 / 100, "{sizes:?}");
    disk.crash(log);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.entries, found.damage.len()), (ENTRIES, 0));
    assert_holds(&disk.open_log().unwrap(), (1..=ENTRIES).map(large));
}

#[test]
fn large_entries_are_replaced_and_removed_like_small_entries() {
    let disk = with_files(&[&[1, 2, 3, 4, 5]]);
    let log = disk.open_log().unwrap();
    log.write(&[put(6, [sized(2, 1, 2000), sized(3, 1, 10)])]).unwrap();
    log.write(&[Write { remove_from: Some(LogIndex(4)), ..put(7, [sized(4, 2, BYTES)]) }]).unwrap();
    let expected = [large(1), sized(2, 1, 2000), sized(3, 1, 10), sized(4, 2, BYTES)];
    assert_holds(&log, expected.clone());
    drop(log);
    assert_holds(&disk.open_log().unwrap(), expected);
}

#[test]
fn a_torn_batch_is_never_read_in_place_of_a_later_batch() {
    for reached in [WrittenPart::Nothing, WrittenPart::FirstHalf, WrittenPart::Garbled] {
        let mut disk = Disk::default();
        let log = disk.open_log().unwrap();
        write_each(&log, [1]);
        log.write(&[put(2, [entry(2, 1, "small")])]).unwrap();
        disk.crash_during(log, &[put(3, [sized(3, 9, BYTES)])], reached);
        write_each(&disk.open_log().unwrap(), [3, 4]);
        assert_holds(&disk.open_log().unwrap(), [large(1), entry(2, 1, "small"), large(3), large(4)]);
    }
}

#[test]
fn a_crash_before_the_link_loses_no_entry() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    write_each(&log, [1]);
    disk.crash(log);
    remove(&archived(&disk)[0]);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.entries, found.damage.len()), (1, 0));
    for _ in 0..2 {
        assert_holds(&disk.open_log().unwrap(), [large(1)]);
    }
}

#[test]
fn a_compaction_after_a_failed_link_leaves_the_log_intact() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    store.log().write(&[put(1, [entry(1, 1, "small")])]).unwrap();
    store.log().trim(base(1)).unwrap();
    fs::remove_dir_all(disk.log_path().join("archive")).unwrap();
    store.log().write(&[put(2, [large(2)])]).unwrap_err();
    store.compact_log().unwrap();
    drop(store);
    assert_holds(&disk.open_log().unwrap(), [large(2)]);
}

/// A power failure can bring back a deleted file, without the bytes of a failed sync.
#[test]
fn a_start_makes_its_own_copy_of_the_write_ahead_log_and_keeps_it() {
    let disk = Disk::default();
    write_each(&disk.open_log().unwrap(), [1]);
    let (original, saved) = (disk.wal(), disk.path().with_extension("saved"));
    fs::hard_link(&original, &saved).unwrap();
    drop(disk.open_log().unwrap());
    halve(&saved);
    fs::rename(&saved, &original).unwrap();
    assert_holds(&disk.open_log().unwrap(), [large(1)]);
}

fn corrupt_the_middle(path: &Path) {
    invert(path, length(path) / 2, length(path) / 2 + 1);
}

#[test]
fn a_missing_short_or_damaged_file_is_found_by_the_scrub_an_inspection_and_a_start() {
    let cases: [(Damage, usize); 4] = [(remove, 0), (remove, 1), (halve, 0), (corrupt_the_middle, 1)];
    for (damage, file) in cases {
        let disk = with_files(&[&[1], &[2]]);
        let store = disk.open_store().unwrap();
        assert_eq!(scrub(&store), ScrubStep::Done);
        damage(&archived(&disk)[file]);
        assert!(matches!(scrub(&store), ScrubStep::Damaged(_)));
        drop(store);
        assert_eq!(inspect(&disk.path()).unwrap().damage.len(), 1);
        let error = disk.open_log().unwrap().recover(0).unwrap_err();
        assert!(
            matches!(
                error.downcast_ref(),
                Some(StorageError::IncompleteFile { .. } | StorageError::DamagedRecord { .. })
            ),
            "{error}"
        );
        assert!(error.to_string().ends_with(REPLACE_NODE), "{error}");
    }
}

#[test]
fn a_trim_deletes_exactly_the_files_without_a_remaining_entry() {
    let disk = with_files(&[&[1, 6], &[2, 3], &[5, 4]]);
    let log = disk.open_log().unwrap();
    for (index, files) in [(2, 3), (4, 2), (5, 1), (6, 0)] {
        log.trim(base(index)).unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        while archived(&disk).len() > files && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(archived(&disk).len(), files, "after a trim through {index}");
        assert_holds(&log, (index + 1..=6).map(large));
    }
}

#[test]
fn the_current_file_is_kept_again_after_a_reset_has_released_it() {
    let disk = with_files(&[&[1]]);
    let log = disk.open_log().unwrap();
    write_each(&log, [2, 9]);
    log.reset_to(base(4)).unwrap();
    assert!(archived(&disk).is_empty());
    write_each(&log, [5]);
    assert_holds(&log, [large(5)]);
    drop(log);
    assert_holds(&disk.open_log().unwrap(), [large(5)]);
}

#[test]
fn a_start_deletes_a_file_that_an_interrupted_trim_has_left() {
    let disk = with_files(&[&[1]]);
    let file = archived(&disk).remove(0);
    let bytes = fs::read(&file).unwrap();
    disk.open_log().unwrap().trim(base(1)).unwrap();
    fs::write(&file, bytes).unwrap();
    drop(disk.open_log().unwrap());
    assert!(archived(&disk).is_empty());
}

#[test]
fn a_compaction_frees_trimmed_entries_that_share_a_file_with_remaining_entries() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    write_each(&store.log(), 1..=5);
    store.log().trim(base(4)).unwrap();
    store.compact_log().unwrap();
    assert_eq!((archived(&disk).len(), length(&disk.wal())), (0, 0));
    write_each(&store.log(), [6]);
    drop(store);
    assert_holds(&disk.open_log().unwrap(), [large(5), large(6)]);
}

#[test]
fn reads_during_writes_trims_and_compactions_return_consecutive_intact_entries() {
    let disk = Disk::without_sync();
    let store = disk.open_store().unwrap();
    let log = store.log();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 1..=60 {
                log.write(&[put(index, [sized(index, 0, 2000)])]).unwrap();
                match index % 12 {
                    4 => log.trim(base(index)).unwrap(),
                    8 => log.trim(base(index - 2)).unwrap(),
                    10 => store.compact_log().unwrap(),
                    _ => {}
                }
            }
        });
        while !writer.is_finished() {
            let found = log.read(LogIndex(1)..=LogIndex(u64::MAX), NO_LIMIT).unwrap();
            let first = found.first().map_or(0, |entry| entry.index.0);
            assert!(found.iter().zip(first..).all(|(entry, index)| *entry == sized(index, 0, 2000)));
        }
    });
    assert_holds(&log, (55..=60).map(|index| sized(index, 0, 2000)));
}
