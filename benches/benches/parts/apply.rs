//! Measures the state machine alone: it applies committed entries to tables in memory and to tables in RocksDB. As in
//! production, the tables' batches are not synced, because the log is.
//!
//! `entries` applies N entries in one step, each with one request. `requests` applies one entry with N requests.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::{Data, EngineName, NodeId, SharedEntry, StateMachine, Store, StoreOwner};
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput};
use engine_benches::entries::command;
use kv_api::{
    Batch, Command, Compare, Expect, Operation, Relation, Replies, Reply, Request, SessionId, SessionTag, Target, Txn,
};
use kv_machine::{KvMachine, read_applied, schema};
use memory::MemoryTables;
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};
use tempfile::TempDir;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// The session that the first request of the first entry opens.
const SESSION: SessionId = SessionId((Batch::REQUESTS_MAX as u128) << 64);
const HOUR_MS: u64 = 3_600_000;

struct World {
    machine: KvMachine,
    next: u64,
    _directory: Option<TempDir>,
}

impl World {
    fn in_memory() -> World {
        World { machine: KvMachine::open(Arc::new(MemoryTables::new())).unwrap(), next: 1, _directory: None }
    }

    fn on_disk() -> World {
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let owner = StoreOwner::new(NodeId(1), EngineName::new("raft"));
        let options = StoreOptions {
            sync: true,
            tables: &schema::TABLES,
            applied: read_applied,
            memory_bytes: MEMORY_BYTES_DEFAULT,
        };
        let store = RocksStore::open(directory.path(), owner, options).unwrap();
        World { machine: KvMachine::open(store.tables()).unwrap(), next: 1, _directory: Some(directory) }
    }

    fn entry(&mut self, requests: Vec<Request>) -> SharedEntry {
        let entry = command(self.next, Batch { requests }.encode().unwrap());
        self.next += 1;
        entry
    }

    /// Returns `count` entries, each with one request from `make`.
    fn entries(&mut self, count: u64, make: fn(u64) -> Request) -> Vec<SharedEntry> {
        (0..count).map(|_| self.entry(vec![make(self.next)])).collect()
    }

    /// Returns one entry with `count` requests.
    fn packed(&mut self, count: u64, make: fn(u64) -> Request) -> Vec<SharedEntry> {
        let requests = (0..count).map(|place| make(self.next * count + place)).collect();
        vec![self.entry(requests)]
    }

    /// Applies all entries, possibly in several steps. Returns the last reply.
    fn apply(&mut self, entries: &[SharedEntry]) -> Bytes {
        let (mut rest, mut last) = (entries, Bytes::new());
        while !rest.is_empty() {
            let mut replies = self.machine.apply(rest).unwrap();
            rest = &rest[replies.len()..];
            last = replies.pop().unwrap();
        }
        last
    }
}

fn value() -> Bytes {
    vec![7; VALUE_BYTES].into()
}

fn key(number: u64) -> Bytes {
    format!("key{:012}", number % KEYS).into()
}

fn put(number: u64) -> Request {
    Command::Put { key: Data(key(number)), value: Data(value()), expect: Expect::Any }.into()
}

/// Writes two keys. A third key decides the branch.
fn txn(number: u64) -> Request {
    let write = |number| Operation::Put { key: Data(key(number)), value: Data(value()) };
    let both = || vec![write(number), write(number + 1)];
    let compare = vec![Compare { key: Data(key(number + 2)), target: Target::Version(0), relation: Relation::Equal }];
    Command::Txn(Txn { compare, then: both(), otherwise: both() }).into()
}

/// Returns a put in the session, which confirms that the reply to the previous put has arrived.
fn put_in_session(number: u64) -> Request {
    let tag = SessionTag { session: SESSION, number, acked_below: number };
    Request { session: Some(tag), ..put(number) }
}

fn is_done(reply: &Reply) -> bool {
    matches!(reply, Reply::Written { .. } | Reply::Txn { .. })
}

fn with_session(mut world: World) -> World {
    let client = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let open = world.entry(vec![Command::OpenSession { ttl_ms: HOUR_MS, client, nonce: 0 }.into()]);
    let reply = Reply::decode(&world.apply(&[open])).unwrap();
    assert_eq!(reply, Reply::SessionOpened { session: SESSION, ttl_ms: HOUR_MS });
    world
}

type Prepare = fn(&mut World, u64) -> Vec<SharedEntry>;

fn measure(
    group: &mut BenchmarkGroup<'_, WallTime>,
    (name, count): (&str, u64),
    blank: fn() -> World,
    prepare: Prepare,
) {
    group.throughput(Throughput::Elements(count));
    let mut world = None;
    group.bench_function(BenchmarkId::new(name, count), |bencher| {
        let world = world.get_or_insert_with(|| with_session(blank()));
        bencher.iter_custom(|iterations| {
            let mut took = Duration::ZERO;
            for _ in 0..iterations {
                let entries = prepare(world, count);
                let since = Instant::now();
                let reply = world.apply(&entries);
                took += since.elapsed();
                assert!(Replies::decode(&reply).unwrap().replies.iter().all(is_done), "a request was not applied");
            }
            took
        });
    });
}

fn over(criterion: &mut Criterion, tables: &str, blank: fn() -> World) {
    let mut group = criterion.benchmark_group(format!("apply/{tables}"));
    for count in [1, 64, 512] {
        measure(&mut group, ("puts/entries", count), blank, |world, count| world.entries(count, put));
    }
    for count in [64, 512] {
        measure(&mut group, ("puts/requests", count), blank, |world, count| world.packed(count, put));
    }
    measure(&mut group, ("txns/entries", 64), blank, |world, count| world.entries(count, txn));
    measure(&mut group, ("session-puts/entries", 64), blank, |world, count| world.entries(count, put_in_session));
    group.finish();
}

pub(crate) fn run(criterion: &mut Criterion) {
    over(criterion, "memory", World::in_memory);
    over(criterion, "rocksdb", World::on_disk);
}
