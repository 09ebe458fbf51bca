//! Measures the log on the disk that holds the target folder: appending batches with and without a sync each, reading
//! back, and trimming.

use std::time::{Duration, Instant};

use consensus_api::{EngineName, LogId, LogIndex, LogStore, NodeId, SharedEntry, Store, StoreOwner, Write, WriteId};
use criterion::{BenchmarkId, Criterion, Throughput};
use engine_benches::entries::commands;
use kv_machine::{read_applied, schema};
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};
use tempfile::TempDir;

const VALUE_BYTES: usize = 256;
/// The log is trimmed after this many entries, outside the measured time.
const LOG_ENTRIES_MAX: u64 = 65_536;
/// The number of entries in one read or trim.
const RANGE: u64 = 1_000;

struct Log {
    store: RocksStore,
    next: LogIndex,
    write: WriteId,
    _directory: TempDir,
}

impl Log {
    fn blank(sync: bool) -> Log {
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let owner = StoreOwner::new(NodeId(1), EngineName::new("raft"));
        let options =
            StoreOptions { sync, tables: &schema::TABLES, applied: read_applied, memory_bytes: MEMORY_BYTES_DEFAULT };
        let store = RocksStore::open(directory.path(), owner, options).unwrap();
        Log { store, next: LogIndex(1), write: WriteId(0), _directory: directory }
    }

    fn following(&self, count: u64) -> Vec<SharedEntry> {
        commands(self.next.0, count, VALUE_BYTES)
    }

    fn append(&mut self, entries: Vec<SharedEntry>) {
        self.next = entries.last().unwrap().index.next();
        self.write = WriteId(self.write.0 + 1);
        self.store.log().write(&[Write { id: self.write, entries: entries.into(), ..Write::default() }]).unwrap();
    }

    fn trim(&self) {
        let ballot = commands(1, 1, 0)[0].ballot;
        self.store.log().trim(LogId { index: self.next.previous(), ballot }).unwrap();
    }
}

pub(crate) fn run(criterion: &mut Criterion) {
    append(criterion);
    log_read(criterion);
    trim(criterion);
}

fn append(criterion: &mut Criterion) {
    for (name, sync) in [("storage/append", true), ("storage/append-without-sync", false)] {
        let mut group = criterion.benchmark_group(name);
        for batch in [1, 64, 512] {
            group.throughput(Throughput::Elements(batch));
            let mut log = None;
            group.bench_function(BenchmarkId::from_parameter(batch), |bencher| {
                let log = log.get_or_insert_with(|| Log::blank(sync));
                bencher.iter_custom(|iterations| {
                    let mut took = Duration::ZERO;
                    for _ in 0..iterations {
                        let entries = log.following(batch);
                        let since = Instant::now();
                        log.append(entries);
                        took += since.elapsed();
                        if log.next.0 - log.store.log().base().index.0 > LOG_ENTRIES_MAX {
                            log.trim();
                        }
                    }
                    took
                });
            });
        }
        group.finish();
    }
}

fn log_read(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("storage/read-back");
    group.throughput(Throughput::Elements(RANGE));
    let (mut log, mut first) = (None, 1);
    group.bench_function(BenchmarkId::from_parameter(RANGE), |bencher| {
        let log = log.get_or_insert_with(|| {
            let mut log = Log::blank(false);
            (0..16).for_each(|_| log.append(log.following(RANGE)));
            log
        });
        bencher.iter(|| {
            let read = log.store.log().read(LogIndex(first)..=LogIndex(first + RANGE - 1), usize::MAX).unwrap();
            assert_eq!(read.len() as u64, RANGE);
            first = (first + RANGE) % (15 * RANGE);
            read
        });
    });
    group.finish();
}

fn trim(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("storage/trim");
    group.throughput(Throughput::Elements(RANGE));
    let mut log = None;
    group.bench_function(BenchmarkId::from_parameter(RANGE), |bencher| {
        let log = log.get_or_insert_with(|| Log::blank(false));
        bencher.iter_custom(|iterations| {
            let mut took = Duration::ZERO;
            for _ in 0..iterations {
                log.append(log.following(RANGE));
                let since = Instant::now();
                log.trim();
                took += since.elapsed();
            }
            took
        });
    });
    group.finish();
}
