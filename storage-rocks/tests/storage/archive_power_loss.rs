//! The power fails at each sync of a process that starts, fills several files of the write-ahead log with large
//! entries, trims and compacts. It then fails again during the next start.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use consensus_api::{LogStore, SharedEntry, Store};
use power_loss::UnsyncedData;
use storage_rocks::{RocksStore, StoreOptions};
use testkit::log_store::put;

use crate::archive::{assert_holds, base, sized};
use crate::disk::{Disk, OPTIONS, OWNER, files_of, open};
use crate::snapshot_disk::{Child, directory_of_child};

/// The small entries of one batch fill a write buffer of the child, so the next batch begins a new file.
const BATCH_ENTRIES: u64 = 100;
/// The first batch is written before the child starts.
const BATCHES: u64 = 4;
/// This index lies between two large entries of one file.
const TRIMMED: u64 = 2 * BATCH_ENTRIES + BATCH_ENTRIES / 2;
const ACKNOWLEDGED: &str = "a batch is acknowledged";
/// The second power failure comes at one of this many first syncs of a start.
const START_SYNCS: u64 = 20;
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Returns an entry, which is large if it is the first or the last entry of its batch.
fn entry_at(index: u64) -> SharedEntry {
    sized(index, 0, if index % BATCH_ENTRIES <= 1 { 20_000 } else { 850 })
}

fn write_batch(store: &RocksStore, number: u64) {
    let indexes = (number - 1) * BATCH_ENTRIES + 1..=number * BATCH_ENTRIES;
    store.log().write(&[put(number, indexes.map(entry_at))]).unwrap();
}

fn write_trim_and_compact(sync: bool) {
    let Some(path) = directory_of_child() else { return };
    let store = RocksStore::open(&path, OWNER, StoreOptions { sync, memory_bytes: 1 << 20, ..OPTIONS }).unwrap();
    for number in 2..=BATCHES {
        write_batch(&store, number);
        if sync {
            println!("{ACKNOWLEDGED}");
        }
    }
    assert_eq!(files_of(&path.join("log/archive"), "log").len() as u64, BATCHES, "each batch has its own file");
    store.log().trim(base(TRIMMED)).unwrap();
    store.compact_log().unwrap();
}

/// Runs the child `test` on a copy of `disk` until its `sync`-th sync, and checks the log. Returns whether the child
/// has finished before that sync.
fn lose_power_at(disk: &Disk, test: &str, sync: u64, unsynced: UnsyncedData) -> bool {
    let child = Child::on_a_copy_of(&disk.path());
    child.disk.kill_at_sync(sync).unwrap();
    let output = child.command(test).output().unwrap();
    assert!(output.status.code().is_none_or(|code| code == 0), "sync {sync}: {output:?}");
    let acknowledged = 1 + String::from_utf8_lossy(&output.stdout).matches(ACKNOWLEDGED).count() as u64;
    child.disk.lose_power(unsynced).unwrap();
    if sync > START_SYNCS {
        child.disk.kill_at_sync(sync % START_SYNCS + 1).unwrap();
        child.run("archive_power_loss::child_process_starts");
        child.disk.lose_power(unsynced).unwrap();
    }

    println!("sync {sync}, {unsynced:?}");
    let store = open(&child.path());
    let log = store.log();
    let (trimmed, last) = (log.base().index.0, log.recover(0).unwrap().tail.last().unwrap().index.0);
    assert!(last.is_multiple_of(BATCH_ENTRIES) && last >= acknowledged * BATCH_ENTRIES, "the log ends at {last}");
    if trimmed > 0 || output.status.success() {
        assert_eq!((trimmed, last), (TRIMMED, BATCHES * BATCH_ENTRIES));
    }
    assert_holds(&log, (trimmed + 1..=last).map(entry_at));
    output.status.success()
}

/// Tries all syncs on two threads: the odd syncs with the first kind of loss, and the even syncs with the second kind.
fn lose_power_at_each_sync(test: &str, losses: [fn(u64) -> UnsyncedData; 2]) {
    let disk = &Disk::default();
    write_batch(&disk.open_store().unwrap(), 1);
    std::thread::scope(|scope| {
        for (first, loss) in (1_u64..).zip(losses) {
            scope.spawn(move || {
                let finished = (first..300).step_by(2).find(|sync| lose_power_at(disk, test, *sync, loss(*sync)));
                assert!(finished.is_some_and(|sync| sync > START_SYNCS), "finished at {finished:?}");
            });
        }
    });
}

fn lost(_sync: u64) -> UnsyncedData {
    UnsyncedData::Lost
}

#[test]
fn no_acknowledged_entry_is_lost_at_any_sync() {
    lose_power_at_each_sync("archive_power_loss::child_process_writes", [lost, UnsyncedData::Torn]);
}

#[test]
fn without_sync_only_whole_batches_at_the_end_are_lost_at_any_sync() {
    lose_power_at_each_sync("archive_power_loss::child_process_writes_without_sync", [lost, lost]);
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_writes() {
    write_trim_and_compact(true);
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_writes_without_sync() {
    write_trim_and_compact(false);
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_starts() {
    drop(directory_of_child().map(|path| open(&path)));
}

#[test]
fn a_batch_that_begins_a_new_file_waits_for_one_sync() {
    let disk = Disk::default();
    write_batch(&disk.open_store().unwrap(), 1);
    let child = Child::on_a_copy_of(&disk.path());
    let mut command = child.command("archive_power_loss::child_process_writes_on_request");
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut acknowledgements = lines.map(Result::unwrap).filter(|line| line.contains(ACKNOWLEDGED));
    acknowledgements.next().unwrap();
    child.disk.delay_syncs(SLOW_SYNC).unwrap();
    let since = Instant::now();
    drop(process.stdin.take());
    acknowledgements.next().unwrap();
    let took = since.elapsed();
    child.disk.delay_syncs(Duration::ZERO).unwrap();
    assert!(process.wait().unwrap().success());
    assert!((SLOW_SYNC..2 * SLOW_SYNC).contains(&took), "{took:?}");
}

#[test]
#[ignore = "a child process of another test"]
fn child_process_writes_on_request() {
    let Some(path) = directory_of_child() else { return };
    let store = RocksStore::open(&path, OWNER, StoreOptions { sync: true, memory_bytes: 1 << 20, ..OPTIONS }).unwrap();
    for number in [2, 3] {
        write_batch(&store, number);
        println!("{ACKNOWLEDGED}");
        std::io::stdin().lines().for_each(drop);
    }
    assert_eq!(files_of(&path.join("log/archive"), "log").len(), 3, "each batch has its own file");
}
