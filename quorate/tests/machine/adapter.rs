//! The adapter keeps the applied state, the members and the snapshots of an in-memory state machine consistent.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use consensus_api::{
    AppliedState, Ballot, Data, Entry, LogIndex, LogTime, Member, Membership, Payload, RequestId, SnapshotStore,
    StateMachine, StoreId, Table, TableRead,
};
use memory::{MemorySnapshots, MemoryTables};
use quorate::MachineError;
use quorate::store::{Adapter, Reader, read_applied};
use quorate::{BoxError, InMemoryStateMachine, NodeId, RequestError};

/// Holds the last command, and replies with the one before.
#[derive(Default)]
struct Register(Vec<u8>);

impl InMemoryStateMachine for Register {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        assert_ne!(command, b"panic");
        std::mem::replace(&mut self.0, command.to_vec())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        if snapshot == b"unreadable" {
            return Err("unknown version".into());
        }
        self.0 = snapshot.to_vec();
        Ok(())
    }
}

type Machine = Adapter<Register, MemoryTables>;

fn members(version: u64) -> Membership {
    let member = Member { address: "127.0.0.1:1".into(), store: StoreId(1), priority: 0 };
    Membership { version, ..Membership::of_voters([(NodeId(1), member)]) }
}

fn open(tables: &Arc<MemoryTables>) -> Machine {
    Adapter::open(Register::default(), tables.clone(), &members(0)).unwrap()
}

fn apply(machine: &mut Machine, payload: Payload) -> Vec<u8> {
    let index = machine.applied().unwrap().position.index.next();
    let entry = Entry { index, ballot: Ballot::new(1, NodeId(1)), log_time: LogTime { millis: index.0 }, payload };
    machine.apply(&[Arc::new(entry)]).unwrap()[0].to_vec()
}

fn set(machine: &mut Machine, value: &[u8]) -> Vec<u8> {
    apply(machine, Payload::Command { id: RequestId::default(), data: Data(value.to_vec().into()) })
}

/// Returns the part of the applied state that the tables store.
fn stored(machine: &Machine) -> AppliedState {
    AppliedState { state_hash: 0, state_hashed_at: None, ..machine.applied().unwrap() }
}

fn value(reader: &Reader<Register>) -> Result<Vec<u8>, RequestError> {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(reader.read(Register::snapshot))
}

#[test]
fn after_a_power_failure_the_state_and_the_applied_state_are_those_of_the_persisted_index() {
    let tables = Arc::default();
    let mut machine = open(&tables);
    set(&mut machine, b"a");
    apply(&mut machine, Payload::Membership { id: RequestId::default(), membership: Arc::new(members(1)) });
    assert_eq!(machine.persisted().unwrap(), LogIndex::ZERO);
    machine.write_tables().unwrap();
    let saved = stored(&machine);
    assert_eq!(set(&mut machine, b"b"), b"a");
    assert_eq!(machine.persisted().unwrap(), LogIndex(2));

    tables.crash(0);
    let mut restarted = open(&tables);
    assert_eq!(stored(&restarted), saved);
    assert_eq!(saved.membership.unwrap().latest.version, 1);
    assert_eq!(set(&mut restarted, b"b"), b"a");
    assert_eq!(tick(&mut restarted, 1), tick(&mut machine, 1));
    assert_eq!(restarted.applied().unwrap(), machine.applied().unwrap());
}

#[test]
fn an_installed_snapshot_replaces_the_state_for_existing_readers() {
    let tables: [Arc<MemoryTables>; 2] = Default::default();
    let [mut sender, mut receiver] = tables.each_ref().map(open);
    let [source, target] = tables.map(|tables| MemorySnapshots::new(tables, read_applied));
    let reader = receiver.reader();
    set(&mut receiver, b"a");
    set(&mut sender, b"a");
    set(&mut sender, b"b");
    tick(&mut sender, 1);
    sender.write_tables().unwrap();

    let manifest = source.take().unwrap();
    assert_eq!((manifest.position.index, &manifest.membership), (LogIndex(3), &members(0)));
    target.receive(&manifest).unwrap();
    target.append(manifest.id, 0, &source.read(manifest.id, 0, 1 << 20).unwrap().unwrap()).unwrap();
    target.install(manifest.id).unwrap();
    assert_eq!(receiver.reload().unwrap(), sender.applied().unwrap());
    assert_eq!(receiver.persisted().unwrap(), LogIndex(3));
    assert_eq!(value(&reader).unwrap(), b"b");
    let digest = |machine: &mut Machine| machine.digest().unwrap()(&|| false).unwrap().unwrap();
    assert_eq!(digest(&mut receiver), digest(&mut sender));
}

#[test]
fn a_state_that_shrinks_leaves_no_chunks_behind() {
    let tables = Arc::default();
    let mut machine = open(&tables);
    for (bytes, expected_records) in [((2 << 20) + 1, 4), (1 << 20, 2), (1, 2)] {
        let state: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        set(&mut machine, &state);
        machine.flush().unwrap();
        assert!(value(&open(&tables).reader()).unwrap() == state, "{bytes} bytes");
        let mut records = 0;
        let mut count = |_: &[u8], _: &[u8]| {
            records += 1;
            ControlFlow::Continue(())
        };
        tables.scan(Table(0), b"", None, &mut count).unwrap();
        assert_eq!(records, expected_records);
    }
}

/// Applies a tick that advances the log time to this second, and returns the hash of the state and its index.
fn tick(machine: &mut Machine, second: u64) -> (u64, Option<LogIndex>) {
    let (index, log_time) = (machine.applied().unwrap().position.index.next(), LogTime { millis: 1000 * second });
    let entry = Entry { index, ballot: Ballot::new(1, NodeId(1)), log_time, payload: Payload::Tick };
    machine.apply(&[Arc::new(entry)]).unwrap();
    machine.applied().map(|applied| (applied.state_hash, applied.state_hashed_at)).unwrap()
}

#[test]
fn the_state_hash_depends_on_the_state_and_not_on_the_replies() {
    let mut one = open(&Arc::default());
    let mut other = Adapter::open(Register("other".into()), Arc::default(), &members(0)).unwrap();
    assert_ne!(set(&mut one, b"a"), set(&mut other, b"a"));
    assert_eq!(tick(&mut one, 1), tick(&mut other, 1));
    assert_eq!(set(&mut one, b"b"), set(&mut other, b"c"));
    assert_ne!(tick(&mut one, 2), tick(&mut other, 2));
}

#[test]
fn a_large_state_is_hashed_less_often_and_ticks_end_once_it_is_hashed() {
    let mut machine = Adapter::open(Register(vec![0; 9 << 20]), Arc::default(), &members(0)).unwrap();
    assert_eq!(machine.tick_interval(), None);
    set(&mut machine, b"a");
    assert_eq!(tick(&mut machine, 3).1, Some(LogIndex::ZERO));
    assert!(machine.tick_interval().is_some());
    assert_eq!((tick(&mut machine, 4).1, machine.tick_interval()), (None, None));
}

#[test]
fn a_state_that_cannot_be_restored_prevents_the_start() {
    let tables = Arc::default();
    let mut machine = open(&tables);
    set(&mut machine, b"unreadable");
    machine.flush().unwrap();
    let error = Adapter::open(Register::default(), tables, &members(0)).err().unwrap();
    assert!(matches!(error, MachineError::Restore(_)) && error.to_string().contains("unknown version"), "{error}");
}

#[test]
fn a_state_machine_that_has_panicked_is_not_read() {
    let mut machine = open(&Arc::default());
    let reader = machine.reader();
    assert!(catch_unwind(AssertUnwindSafe(|| set(&mut machine, b"panic"))).is_err());
    assert!(matches!(value(&reader), Err(RequestError::Stopped { .. })));
}
