//! The table writer: entries are applied while it writes and rewrites the tables.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{SnapshotStore, StateMachine, StoreError, Table, TableBatch, TableRead, Tables, Visit};
use kv_machine::{Command, Expect, KeyRange, KvMachine, ScanLimits, applied_state, mvcc, schema};
use memory::MemoryTables;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, append, data, entries, put};

const THREAD: &str = "table-writer";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Tables whose writes can be held and can fail.
#[derive(Default)]
struct GatedTables {
    inner: Arc<MemoryTables>,
    gate: Mutex<Gate>,
    changed: Condvar,
    fails: AtomicBool,
}

#[derive(Default)]
struct Gate {
    is_held: bool,
    is_waiting: bool,
    /// The names of the threads that have written.
    writers: BTreeSet<String>,
}

impl GatedTables {
    fn hold(&self, is_held: bool) {
        self.gate.lock().unwrap().is_held = is_held;
        self.changed.notify_all();
    }

    fn wait_for_held_write(&self) {
        let waited = self.changed.wait_timeout_while(self.gate.lock().unwrap(), TIMEOUT, |gate| !gate.is_waiting);
        assert!(waited.unwrap().0.is_waiting, "no write is held");
    }
}

impl TableRead for GatedTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.inner.scan(table, start, end, visit)
    }
}

impl Tables for GatedTables {
    fn view(&self) -> Box<dyn TableRead + '_> {
        self.inner.view()
    }

    fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
        let mut gate = self.gate.lock().unwrap();
        gate.writers.insert(thread::current().name().unwrap_or_default().to_owned());
        gate.is_waiting = gate.is_held;
        self.changed.notify_all();
        let (mut gate, waited) = self.changed.wait_timeout_while(gate, TIMEOUT, |gate| gate.is_held).unwrap();
        assert!(!waited.timed_out(), "the test waits for a write that it holds");
        gate.is_waiting = false;
        if self.fails.swap(false, Ordering::SeqCst) {
            return Err(StoreError::fatal("the disk is full"));
        }
        self.inner.write(batch)
    }

    fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get_persisted(table, key)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }
}

/// Returns a machine that queues a write after each entry, and whose table writer runs on a thread.
fn with_thread() -> (TestKv, Arc<GatedTables>, JoinHandle<Result<(), StoreError>>) {
    let (mut kv, tables) = (TestKv::new(), Arc::new(GatedTables::default()));
    (kv.machine, kv.tables) = (KvMachine::open(tables.clone()).unwrap(), tables.inner.clone());
    kv.machine.limit_unwritten_changes(0);
    kv.machine.limit_recent_changes(0);
    let writer = thread::Builder::new().name(THREAD.into()).spawn(kv.machine.table_writer().unwrap()).unwrap();
    (kv, tables, writer)
}

fn written_index(tables: &GatedTables) -> u64 {
    applied_state(&*tables.view()).unwrap().position.index.0
}

#[test]
fn entries_are_applied_and_read_during_a_write_until_the_queue_is_full() {
    let (mut kv, tables, writer) = with_thread();
    let (reader, value) = (kv.reader(), "v".repeat(1 << 20));
    tables.hold(true);
    (0..3).for_each(|key| drop(kv.put(&key.to_string(), &value)));
    tables.wait_for_held_write();
    assert_eq!((kv.value("0"), written_index(&tables)), (Some(data(&value)), 0));
    thread::scope(|scope| {
        scope.spawn(|| {
            for key in 3..10 {
                kv.put(&key.to_string(), &value);
                assert!(kv.applied_index().0 - written_index(&tables) < 4, "more than 4 MiB are queued");
            }
        });
        while reader.revision() < 4 {
            thread::yield_now();
        }
        tables.hold(false);
    });
    kv.machine.flush().unwrap();
    assert_eq!(kv.machine.persisted().unwrap().0, 10);
    assert!(tables.gate.lock().unwrap().writers.iter().eq([THREAD]));
    drop(kv);
    writer.join().unwrap().unwrap();
}

#[test]
fn entries_are_applied_during_every_step_of_a_defragmentation() {
    let (mut kv, tables, _writer) = with_thread();
    kv.machine.limit_unwritten_changes(64 << 10);
    let is_secret = |(_, block): &(Bytes, Bytes)| block.windows(9).any(|bytes| bytes == b"#########");
    let has_secret = |kv: &TestKv| kv.records(schema::CHANGES).iter().any(is_secret);
    (0..400).for_each(|key| drop(kv.put(&key.to_string(), &if key % 2 == 0 { "#" } else { "v" }.repeat(4000))));
    kv.machine.write_tables().unwrap();
    (0..400).step_by(2).for_each(|key| drop(kv.delete(&key.to_string())));
    kv.run(mvcc::Command::Compact { revision: kv.machine.revision().cast_signed() }.into());
    kv.machine.write_tables().unwrap();
    assert!(has_secret(&kv));
    kv.reader().request_purge_of_compacted();
    let mut steps = 0;
    loop {
        tables.hold(true);
        let step = kv.machine.begin_write_tables().unwrap();
        tables.wait_for_held_write();
        steps += 1;
        kv.put("meanwhile", &steps.to_string());
        assert_eq!(kv.value("1"), Some(data(&"v".repeat(4000))));
        tables.hold(false);
        if step().unwrap() {
            break;
        }
    }
    assert!(steps > 2 && !has_secret(&kv) && kv.reader().was_purge_complete(), "{steps} steps");
    assert!(tables.gate.lock().unwrap().writers.iter().eq([THREAD]));
}

#[test]
fn after_a_failed_write_no_later_write_reaches_the_tables() {
    let (mut kv, tables, writer) = with_thread();
    tables.hold(true);
    tables.fails.store(true, Ordering::SeqCst);
    kv.put("a", "1");
    kv.put("b", "2");
    let step = kv.machine.begin_write_tables().unwrap();
    tables.hold(false);
    for error in [writer.join().unwrap().unwrap_err(), step().unwrap_err(), kv.machine.flush().unwrap_err()] {
        assert!(error.to_string().contains("the disk is full"), "{error}");
    }
    assert_eq!(written_index(&tables), 0);
}

#[test]
fn no_queued_write_reaches_the_tables_of_an_installed_snapshot() {
    let (mut source, mut kv) = (TestKv::new(), TestKv::new());
    (0..5).for_each(|key| drop(source.put(&key.to_string(), "value")));
    kv.machine.limit_queued_writes(usize::MAX);
    kv.put("its own", "value");
    let snapshots = kv.snapshots();
    let manifest = transfer_snapshot(&source.snapshots(), &snapshots);
    kv.machine.prepare_install().unwrap();
    snapshots.install(manifest.id).unwrap();
    kv.machine.reload().unwrap();
    assert_eq!(kv.digest(), source.digest());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Recovery compares all items with their number and hash in the progress record.
    #[test]
    fn any_order_of_entries_writes_purges_and_power_failures_leaves_the_same_items(
        steps in vec((0..20_u8, prop_oneof![Just(0_usize), Just(1), 2..1500_usize, Just(5000)], 0..40_usize), 1..150),
        history_bytes in 0..10_000_u64,
        unwritten_bytes in 0..5_000_usize,
    ) {
        let command = |(at, (key, bytes, _)): (i64, &(u8, usize, usize))| match bytes {
            0 => Command::Delete { key: data(&key.to_string()), expect: Expect::Any },
            1 => mvcc::Command::Compact { revision: at / 3 }.into(),
            _ if key % 4 == 0 => append(&(key / 8).to_string(), &at.to_string().repeat(*bytes), Expect::Any),
            _ => put(&key.to_string(), &"v".repeat(*bytes), Expect::Any),
        };
        let items = |kv: &TestKv| kv.reader().scan(&KeyRange::default(), ScanLimits::default()).unwrap().items;
        let log = entries(&(0..).zip(&steps).map(command).collect::<Vec<_>>());
        let (mut steady, mut kv, mut task) = (TestKv::new(), TestKv::with_memory((unwritten_bytes, 0)), None);
        for (at, (.., action)) in steps.iter().enumerate() {
            kv.machine.limit_change_log(history_bytes);
            kv.machine.limit_queued_writes(20_000);
            steady.machine.apply(&log[at..=at]).unwrap();
            kv.machine.apply(&log[kv.applied_index().0 as usize..=at]).unwrap();
            prop_assert_eq!(items(&kv), items(&steady));
            match action {
                0 => kv.reader().request_purge(),
                1 | 2 => kv.reader().request_purge_of_compacted(),
                3..12 => match task.take() {
                    None => task = Some(kv.machine.begin_write_tables().unwrap()),
                    Some(task) => drop(task().unwrap()),
                },
                12 => {
                    kv.tables.crash(at);
                    (kv, task) = (kv.restart(), None);
                }
                _ => kv.machine.step_table_writer().unwrap(),
            }
        }
        kv.machine.apply(&log[kv.applied_index().0 as usize..]).unwrap();
        kv.machine.write_tables().unwrap();
        let mut kv = kv.restart();
        prop_assert_eq!((kv.digest(), items(&kv)), (steady.digest(), items(&steady)));
    }
}
