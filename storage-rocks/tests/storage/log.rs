//! The log passes the common log store tests, and detects every kind of damage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus_api::codec::VALUE_BYTES_MAX;
use consensus_api::{Data, Entry, LogCounts, LogId, LogIndex, LogStore, Payload, RequestId, Write};
use rocksdb::{DB, Options};
use storage_rocks::StorageError;
use testkit::log_store;
use testkit::log_store::{LogStoreFactory, entry, put};

use crate::disk::{Disk, files_of, length};
use crate::snapshot_disk::inspect;

const NO_LIMIT: usize = 1 << 30;

fn open_raw(disk: &Disk) -> DB {
    DB::open_cf(&Options::default(), disk.log_path(), ["default", "entries"]).unwrap()
}

fn key(index: u64) -> Vec<u8> {
    index.to_be_bytes().to_vec()
}

/// Writes one entry at a time; returns the length of the write-ahead log after each.
fn write_entries(log: &impl LogStore, disk: &Disk, writes: u64) -> Vec<usize> {
    let write = |index| {
        log.write(&[put(index, [entry(index, 1, "an entry of some bytes")])]).unwrap();
        usize::try_from(length(&disk.wal())).unwrap()
    };
    (1..=writes).map(write).collect()
}

/// A disk with a log of `writes` entries, closed or crashed, and the end of each entry in the write-ahead log. Opening
/// the store is batch 1, so entry `n` is in batch `n + 1`.
fn log_of(writes: u64, is_closed: bool) -> (Disk, Vec<usize>) {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    let ends = write_entries(&log, &disk, writes);
    if is_closed {
        disk.close(log)
    } else {
        disk.crash(log)
    }
    (disk, ends)
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

#[test]
fn it_passes_the_log_store_tests() {
    log_store::run_all(Disk::default);
}

#[test]
fn a_delayed_write_takes_longer_and_is_durable() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    let delay = Duration::from_millis(5);
    log.delay_writes(delay);
    let since = Instant::now();
    write_entries(&log, &disk, 3);
    assert!(since.elapsed() >= 3 * delay);
    disk.crash(log);
    assert_eq!(disk.open_log().unwrap().read(LogIndex(1)..=LogIndex(9), NO_LIMIT).unwrap().len(), 3);
}

/// Damages the write-ahead log. The batches end at these offsets.
type Damage = fn(&mut Vec<u8>, &[usize]);

#[test]
fn a_missing_synced_batch_is_detected_at_every_start() {
    let cases: [(&str, (u64, bool), Damage, u64); 4] = [
        ("damage before the last batch", (5, false), |wal, ends| invert(&mut wal[ends[1] + 20..ends[1] + 24]), 4),
        // Blocks that were never written contain zeros.
        ("a block of zeros", (43, false), |wal, ends| wal[ends[40]..ends[41]].fill(0), 43),
        ("a batch cut out", (4, false), |wal, ends| drop(wal.drain(ends[0]..ends[1])), 3),
        ("the last entry of a stopped log", (3, true), |wal, ends| invert(&mut wal[ends[1] + 60..ends[2]]), 4),
    ];
    for (what, (writes, is_closed), damage, missing) in cases {
        let (disk, ends) = log_of(writes, is_closed);
        edit(&disk.wal(), |wal| damage(wal, &ends));
        for _ in 0..2 {
            let error = disk.open_log().err().expect("an error");
            assert!(matches!(error, StorageError::LostBatches { first, .. } if first == missing), "{what}: {error}");
        }
    }
}

#[test]
fn a_last_batch_that_has_replaced_only_a_part_of_the_padding_is_removed() {
    let tears: [Damage; 3] = [
        |wal, ends| wal[ends[1]..].fill(0),
        |wal, ends| wal[ends[1] + 30..].fill(0),
        |wal, ends| wal[ends[1]..ends[1] + 30].fill(0),
    ];
    for (number, tear) in tears.into_iter().enumerate() {
        let (disk, ends) = log_of(3, false);
        assert!(fs::read(disk.wal()).unwrap().len() > ends[2] + 4096, "the file has padding");
        edit(&disk.wal(), |wal| tear(wal, &ends));
        assert_eq!(disk.open_log().unwrap().recover(NO_LIMIT).unwrap().tail.len(), 2, "tear {number}");
    }
}

#[test]
fn a_write_ahead_log_that_is_cut_short_after_a_clean_stop_is_detected() {
    let (disk, ends) = log_of(5, true);
    edit(&disk.wal(), |wal| wal.truncate(ends[1]));
    assert!(inspect(&disk.path()).unwrap().damage.iter().any(|text| text.contains("synced batches 4 to 6")));
    for _ in 0..2 {
        let error = disk.open_log().err().expect("an error");
        assert!(matches!(error, StorageError::LostBatches { first: 4, through: 6, .. }), "{error}");
    }
}

/// The manifest of the log's RocksDB.
fn manifest_of(disk: &Disk) -> PathBuf {
    let current = fs::read_to_string(disk.log_path().join("CURRENT")).unwrap();
    disk.log_path().join(current.trim_end())
}

/// Appends a record of which only the header and the length were saved.
fn tear(manifest: &Path) {
    edit(manifest, |bytes| {
        bytes.extend([1, 2, 3, 4, 50, 0, 1]);
        bytes.extend([0; 50]);
    });
}

#[test]
fn a_torn_manifest_loses_no_entry_and_hides_no_missing_batch() {
    let (disk, ends) = log_of(5, false);
    tear(&manifest_of(&disk));
    assert!(
        DB::open_cf(&Options::default(), disk.log_path(), ["default", "entries"]).is_err(),
        "the damage prevents opening"
    );
    edit(&disk.wal(), |wal| invert(&mut wal[ends[1] + 20..ends[1] + 24]));
    let error = disk.open_log().err().expect("an error");
    assert!(matches!(error, StorageError::LostBatches { first: 4, through: 5, .. }), "{error}");
    edit(&disk.wal(), |wal| invert(&mut wal[ends[1] + 20..ends[1] + 24]));
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.entries, found.damage.len()), (5, 0), "what the next start repairs is no damage");
    assert_eq!(disk.open_log().unwrap().recover(NO_LIMIT).unwrap().tail.len(), 5);
}

/// Only this record names the file with the entries from before the restart. The marks of their batches are in another
/// file.
#[test]
fn a_synced_manifest_record_is_never_cut_off() {
    let (mut disk, _) = log_of(3, true);
    let log = disk.open_log().unwrap();
    log.write(&[put(9, [entry(4, 1, "x")])]).unwrap();
    disk.crash(log);
    let manifest = manifest_of(&disk);
    let sound = fs::read(&manifest).unwrap();
    let damages: [fn(&mut Vec<u8>); 3] = [
        |bytes| *bytes.last_mut().unwrap() ^= 1,
        |bytes| bytes.truncate(bytes.len() - 1),
        |bytes| bytes.extend_from_within(..9),
    ];
    for (damage, is_fatal) in damages.into_iter().zip([true, true, false]) {
        let mut bytes = sound.clone();
        damage(&mut bytes);
        fs::write(&manifest, bytes).unwrap();
        let outcome = disk.open_log();
        if is_fatal {
            assert!(matches!(outcome.err(), Some(StorageError::DamagedManifest { .. })));
        } else {
            assert_eq!(
                outcome.unwrap().recover(NO_LIMIT).unwrap().tail.len(),
                4,
                "data after the synced length may be torn"
            );
        }
    }
}

#[test]
fn every_damaged_byte_of_an_earlier_batch_is_detected() {
    let (disk, ends) = log_of(4, false);
    for at in ends[0]..ends[1] {
        edit(&disk.wal(), |wal| wal[at] = !wal[at]);
        assert!(inspect(&disk.path()).unwrap().damage.iter().any(|text| text.contains("synced")), "byte {at}");
        edit(&disk.wal(), |wal| wal[at] = !wal[at]);
    }
    assert_eq!(inspect(&disk.path()).unwrap().damage, [""; 0]);
}

#[test]
fn a_gap_between_table_files_and_write_ahead_log_is_detected() {
    let (mut disk, _) = log_of(3, true);
    let flushed = inspect(&disk.path()).unwrap().last_batch;
    // The second start has flushed all earlier batches.
    let log = disk.open_log().unwrap();
    let ends = write_entries(&log, &disk, 3);
    disk.crash(log);
    edit(&disk.wal(), |wal| drop(wal.drain(..ends[0])));
    let error = disk.open_log().err().expect("an error");
    assert!(matches!(error, StorageError::LostBatches { first, .. } if first == flushed + 1), "{error}");
}

#[test]
fn damage_to_the_last_batch_of_a_closed_log_loses_no_entry() {
    let (disk, ends) = log_of(3, true);
    edit(&disk.wal(), |wal| invert(&mut wal[ends[2] + 8..]));
    let log = disk.open_log().unwrap();
    assert_eq!(log.recover(NO_LIMIT).unwrap().tail.len(), 3, "only the closing batch was damaged");
}

#[test]
fn a_damaged_file_is_an_error_and_never_a_missing_entry() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    log.write(&[put(1, (1..=2000).map(|index| entry(index, 1, "an entry of some bytes")))]).unwrap();
    disk.close(log);
    let log = disk.open_log().unwrap();
    disk.close(log);
    let files = files_of(&disk.log_path(), "sst");
    edit(files.iter().max_by_key(|file| length(file)).unwrap(), |file| {
        let middle = file.len() / 2;
        invert(&mut file[middle..middle + 16]);
    });
    let outcome = disk.open_log().and_then(|log| Ok(log.recover(NO_LIMIT)?));
    assert!(matches!(outcome, Err(StorageError::Rocks { .. })), "{outcome:?}");
    let message = outcome.unwrap_err().to_string();
    assert!(message.ends_with(consensus_api::REPLACE_NODE) && !message.contains("restart"), "{message}");
    assert!(!inspect(&disk.path()).unwrap().damage.is_empty());
}

/// Replaces the record of the second entry.
fn replace_second(disk: &Disk, record: impl FnOnce(&DB) -> Vec<u8>) {
    let raw = open_raw(disk);
    let record = record(&raw);
    raw.put_cf(raw.cf_handle("entries").unwrap(), key(2), record).unwrap();
}

fn record(raw: &DB, index: u64) -> Vec<u8> {
    raw.get_cf(raw.cf_handle("entries").unwrap(), key(index)).unwrap().unwrap()
}

#[test]
fn a_damaged_record_is_rejected() {
    let (disk, _) = log_of(3, true);
    replace_second(&disk, |raw| {
        let mut record = record(raw, 2);
        *record.last_mut().unwrap() ^= 1;
        record
    });
    let log = disk.open_log().unwrap();
    assert!(matches!(log.recover(NO_LIMIT).map_err(StorageError::from), Err(StorageError::DamagedRecord { .. })));
    assert!(matches!(
        log.read(LogIndex(1)..=LogIndex(3), NO_LIMIT).map_err(StorageError::from),
        Err(StorageError::DamagedRecord { .. })
    ));
    assert_eq!(log.read(LogIndex(3)..=LogIndex(3), NO_LIMIT).unwrap().len(), 1);
}

#[test]
fn a_record_of_another_index_or_store_is_rejected() {
    let (disk, _) = log_of(3, true);
    replace_second(&disk, |raw| record(raw, 1));
    let error = disk.open_log().unwrap().recover(NO_LIMIT).unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(StorageError::MisplacedRecord { .. })), "{error}");
    assert!(error.to_string().contains("entry 2") && error.to_string().contains("entry 1"), "{error}");

    let (other, _) = log_of(3, true);
    replace_second(&disk, |_| record(&open_raw(&other), 2));
    assert!(matches!(
        disk.open_log().unwrap().recover(NO_LIMIT).map_err(StorageError::from),
        Err(StorageError::MisplacedRecord { .. })
    ));
}

#[test]
fn a_database_without_its_current_file_is_not_recreated() {
    let (disk, _) = log_of(3, true);
    fs::remove_file(disk.log_path().join("CURRENT")).unwrap();
    assert_eq!(disk.open_log().unwrap().read(LogIndex(1)..=LogIndex(9), usize::MAX).unwrap().len(), 3);
    fs::remove_file(disk.log_path().join("CURRENT")).unwrap();
    fs::remove_file(disk.path().join("log.manifest")).unwrap();
    assert!(matches!(disk.open_log().err(), Some(StorageError::MissingCurrentFile { .. })));
}

#[test]
fn no_write_is_accepted_after_a_failed_one() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    write_entries(&log, &disk, 2);
    let payload = Payload::Command { id: RequestId::default(), data: Data::from(vec![0; VALUE_BYTES_MAX + 1]) };
    let too_large = Arc::new(Entry { payload, ..(*entry(3, 1, "")).clone() });
    let error = log.write(&[put(3, [too_large])]).unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(StorageError::NotEncodable { .. })) && error.is_fatal(), "{error}");
    assert!(matches!(
        log.write(&[put(4, [entry(4, 1, "x")])]).map_err(StorageError::from),
        Err(StorageError::EarlierWriteFailed)
    ));
    assert!(matches!(
        log.trim(LogId { index: LogIndex(1), ..LogId::default() }).map_err(StorageError::from),
        Err(StorageError::EarlierWriteFailed)
    ));
    disk.close(log);
    assert_eq!(disk.open_log().unwrap().recover(NO_LIMIT).unwrap().tail.len(), 2);
}

#[test]
fn long_truncations_and_trims_keep_the_other_entries() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    log.write(&[put(1, (1..=9000).map(|index| entry(index, 1, "x")))]).unwrap();
    log.write(&[Write { remove_from: Some(LogIndex(3001)), ..put(2, [entry(4000, 2, "y")]) }]).unwrap();
    log.trim(LogId { index: LogIndex(2998), ..LogId::default() }).unwrap();
    disk.close(log);
    let log = disk.open_log().unwrap();
    let found: Vec<u64> = log.recover(NO_LIMIT).unwrap().tail.iter().map(|entry| entry.index.0).collect();
    assert_eq!(found, [2999, 3000, 4000]);
}

/// The differences since `before`: syncs, writes, entries, bytes, rewritten entries, rewritten bytes.
fn since(before: LogCounts, now: LogCounts) -> [u64; 6] {
    let numbers = |counts: LogCounts| {
        let LogCounts { syncs, writes, entries, bytes, rewritten_entries, rewritten_bytes } = counts;
        [syncs, writes, entries, bytes, rewritten_entries, rewritten_bytes]
    };
    let (before, now) = (numbers(before), numbers(now));
    std::array::from_fn(|at| now[at] - before[at])
}

#[test]
fn a_group_of_writes_is_one_batch_with_at_most_one_sync() {
    for (disk, syncs) in [(Disk::default(), 1), (Disk::without_sync(), 0)] {
        let log = disk.open_log().unwrap();
        let before = log.counts();
        log.write(&[put(1, [entry(1, 1, "four")]), put(2, [entry(2, 1, "four"), entry(3, 1, "sixsix")])]).unwrap();
        assert_eq!(since(before, log.counts()), [syncs, 1, 3, 14, 0, 0]);
    }
}

#[test]
fn replacing_an_entry_counts_as_a_rewrite_even_after_a_restart_or_removal() {
    let disk = Disk::default();
    let log = disk.open_log().unwrap();
    log.write(&[put(1, [entry(1, 1, "a"), entry(2, 1, "b"), entry(3, 1, "c"), entry(6, 1, "f")])]).unwrap();
    drop(log);

    let log = disk.open_log().unwrap();
    log.recover(1 << 20).unwrap();
    let before = log.counts();
    // Fills a gap, so it is not a rewrite.
    log.write(&[put(2, [entry(4, 2, "new")])]).unwrap();
    // A conflict: the old entries are removed and replaced.
    let conflict = put(3, [entry(3, 2, "four"), entry(4, 2, "four")]);
    log.write(&[Write { remove_from: Some(LogIndex(3)), ..conflict }]).unwrap();
    assert_eq!(since(before, log.counts()), [2, 2, 3, 11, 2, 8]);
    log.reset_to(LogId { index: LogIndex(1), ..LogId::default() }).unwrap();
    let before = log.counts();
    log.write(&[put(4, [entry(2, 2, "b")])]).unwrap();
    assert_eq!(since(before, log.counts())[4], 0, "a restarted log rewrites nothing");
}

#[test]
fn files_stay_small_over_a_million_entries_with_trims() {
    const ENTRIES: u64 = 1_000_000;
    const BATCH: u64 = 500;
    const TRIM_EACH: u64 = 10_000;
    const TAIL: u64 = 10_000;
    /// Two files of the write-ahead log, one of which is being flushed, and some batches more.
    const WAL_BYTES_MAX: u64 = 40 << 20;
    /// Flushed data that are not compacted with their deletions yet.
    const FILES_BYTES_MAX: u64 = 48 << 20;

    let mut disk = Disk::without_sync();
    let log = disk.open_log().unwrap();
    let (mut wal_max, mut files_max) = (0, 0);
    let mut trims = Vec::new();
    let begun = Instant::now();
    for first in (1..=ENTRIES).step_by(BATCH as usize) {
        let last = first + BATCH - 1;
        log.write(&[put(first, (first..=last).map(|index| entry(index, 1, "a small command of some forty bytes")))])
            .unwrap();
        if last.is_multiple_of(TRIM_EACH) && last > TAIL {
            let at = Instant::now();
            log.trim(LogId { index: LogIndex(last - TAIL), ..LogId::default() }).unwrap();
            trims.push(at.elapsed());
            // A compaction may delete a file after it was listed.
            let bytes = |path: &std::path::PathBuf| path.metadata().map_or(0, |file| file.len());
            let sum = |extension| files_of(&disk.log_path(), extension).iter().map(bytes).sum::<u64>();
            (wal_max, files_max) = (wal_max.max(sum("log")), files_max.max(sum("sst")));
        }
    }
    trims.sort();
    let (median, last) = (trims[trims.len() / 2], trims[trims.len() - 1]);
    let total: Duration = trims.iter().sum();
    println!(
        "at most {} KiB of write-ahead log, {} KiB of files; {} trims: median {median:?}, longest {last:?}, {total:?} of {:?}",
        wal_max >> 10,
        files_max >> 10,
        trims.len(),
        begun.elapsed()
    );
    assert!(wal_max < WAL_BYTES_MAX, "{wal_max} bytes of write-ahead log");
    assert!(files_max < FILES_BYTES_MAX, "{files_max} bytes of files");
    disk.close(log);
    let log = disk.open_log().unwrap();
    let recovered = log.recover(1 << 30).unwrap();
    assert_eq!((log.base().index, recovered.tail.len() as u64), (LogIndex(ENTRIES - TAIL), TAIL));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "make test-long runs it"]
    fn without_sync_only_whole_writes_are_lost() {
        log_store::run_all(Disk::without_sync);
    }
}
