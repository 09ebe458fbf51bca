//! Tests the non-blocking reads: their results, and that they return while another thread holds a lock.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use consensus_api::{Ballot, Entry, LogIndex, LogTime, NodeId, Payload, RequestId, SharedEntry, StateMachine};
use kv_api::mvcc::{Op, Range};
use kv_api::{Change, Command, Expect, KeyRange};
use memory::MemoryTables;

use crate::KvMachine;
use crate::mvcc::overlay::{Overlay, SHORT_WRITE_CHANGES_MAX};
use crate::sessions::Sessions;

/// Runs `call` on another thread. The timeout only turns a deadlock into a failure.
fn returns<R: Send + 'static>(call: impl FnOnce() -> R + Send + 'static) -> R {
    let (sender, result) = mpsc::channel();
    thread::spawn(move || sender.send(call()));
    result.recv_timeout(Duration::from_secs(60)).unwrap()
}

fn put(key: usize) -> [SharedEntry; 1] {
    let command = Command::Put { key: key.to_string().into_bytes().into(), value: "v".into(), expect: Expect::Any };
    let payload = Payload::Command { id: RequestId::default(), data: command.encode().unwrap().into() };
    [Arc::new(Entry { index: LogIndex(key as u64 + 1), ballot: Ballot::ZERO, log_time: LogTime::default(), payload })]
}

fn machine_with(keys: usize) -> KvMachine {
    let mut machine = KvMachine::open(Arc::new(MemoryTables::new())).unwrap();
    for key in 0..keys {
        machine.apply(&put(key)).unwrap();
    }
    machine
}

#[test]
fn during_a_long_write_a_reader_gets_the_earlier_summary_and_no_items() {
    let mut machine = machine_with(2);
    machine.bootstrap(Arc::default()).unwrap();
    let kv = machine.reader();
    kv.store.write().use_mvcc().client_urls.insert(NodeId(1), "url".into());
    let summary = || {
        let kv = kv.clone();
        returns(move || {
            let sizes = (kv.key_count(), kv.index_bytes(), kv.items_bytes());
            (kv.revision(), sizes, kv.auth(), kv.membership(), kv.uses_mvcc(), kv.client_urls(), kv.compacted())
        })
    };
    let before = summary();
    kv.store.write_long(|state| {
        state.push(Change { revision: 3, key: "0".into(), item: None }, 0);
        assert_eq!(summary(), before);
        let (kv, range) = (kv.clone(), Op::Range(Range::new(KeyRange::key("1"))));
        assert!(returns(move || kv.get_recent(b"0").is_err() && kv.read_recent(&range).is_none()));
        state.push(Change { revision: 3, key: "1".into(), item: None }, 0);
    });
    assert_eq!((kv.revision(), kv.key_count(), kv.get_recent(b"1")), (3, 0, Ok(None)));
}

#[test]
fn a_reader_does_not_queue_behind_a_large_revision() {
    const KEYS: usize = SHORT_WRITE_CHANGES_MAX + 1;
    let kv = machine_with(KEYS).reader();
    let (store, reader) = (kv.store.clone(), kv.clone());
    // The revision cannot finish while this guard is held.
    let state = kv.store.read();
    let applier = thread::spawn(move || {
        let mut overlay = Overlay::new(&store);
        (0..KEYS).for_each(|key| overlay.stage_delete(key.to_string().into(), None));
        overlay.keep_staged(KEYS as u64 + 1, &mut parking_lot::Mutex::new(Sessions::default()).lock());
    });
    let keys_meanwhile = returns(move || {
        while reader.get_recent(b"0").is_ok() {
            thread::yield_now();
        }
        reader.key_count()
    });
    drop(state);
    applier.join().unwrap();
    assert_eq!((keys_meanwhile, kv.key_count()), (KEYS, 0));
}

#[test]
fn a_put_does_not_take_the_fast_path_while_a_reader_locks_the_sessions() {
    let machine = machine_with(0);
    assert!(machine.is_quick(&put(0)));
    let kv = machine.reader();
    let _sessions = kv.sessions.lock();
    assert!(!returns(move || machine.is_quick(&put(0))));
}

#[test]
fn small_recent_changes_stay_within_the_memory_limit() {
    const BYTES_MAX: usize = 10_000;
    let mut machine = machine_with(0);
    machine.limit_recent_changes(BYTES_MAX);
    // Changes leave the memory together with the other changes of their write.
    machine.limit_unwritten_changes(BYTES_MAX / 10);
    (0..1000).for_each(|key| drop(machine.apply(&put(key)).unwrap()));
    machine.write_tables().unwrap();
    let recent = (0..1000).filter(|key| machine.reader().get_recent(key.to_string().as_bytes()).is_ok()).count();
    assert!((1..=BYTES_MAX / size_of::<Change>()).contains(&recent), "{recent}");
}
