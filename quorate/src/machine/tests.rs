//! The adapter keeps the applied state, the sessions, the version and the state consistent.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod batches;
mod empty_ranges;
mod records;
mod restarts;
mod sessions;

use std::io::{Read, Write};
use std::ops::ControlFlow;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use consensus_api::{
    AppliedState, Ballot, Data, Entry, LogIndex, LogTime, Member, Membership, NodeId, Payload, RequestError, RequestId,
    SharedEntry, SnapshotStore, StateMachine, StoreId, Table, TableRead, codec,
};
use memory::{MemorySnapshots, MemoryTables};

use super::*;

/// Holds the last command, and replies with the one before.
#[derive(Clone, Default)]
struct Register<const VERSION: u32 = 1> {
    text: String,
    hash_time: Duration,
    /// `save` meets the test here twice, except with the initial state.
    gate: Option<Arc<Barrier>>,
}

impl<const V: u32> InMemoryStateMachine for Register<V> {
    type Command = String;
    type Reply = String;

    const VERSION: u32 = V;

    fn apply(&mut self, command: String, context: Context) -> String {
        assert_ne!(command, "panic", "as ordered");
        if command == "context" {
            return format!("{} {} {}", context.index, context.log_time.millis, context.version);
        }
        std::mem::replace(&mut self.text, command)
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        std::thread::sleep(self.hash_time);
        fingerprint(&self.text)
    }
}

impl<const V: u32> Snapshot for Register<V> {
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError> {
        to.write_all(self.text.as_bytes())?;
        self.gate.iter().filter(|_| !self.text.is_empty()).for_each(|gate| _ = [gate.wait(), gate.wait()]);
        if self.text.ends_with("unsavable") { Err("out of order".into()) } else { Ok(()) }
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        self.text = std::io::read_to_string(from)?;
        if self.text == "unreadable" { Err("unknown format".into()) } else { Ok(()) }
    }
}

fn members(version: u64) -> Membership {
    let member = Member { address: "127.0.0.1:1".into(), store: StoreId(1), priority: 0 };
    Membership { version, ..Membership::of_voters([(NodeId(1), member)]) }
}

struct Node<M = Register> {
    adapter: Adapter,
    reader: Reader<M>,
    /// The log time of the next entry.
    millis: u64,
}

fn try_open<M: Machine>(machine: M, tables: &Arc<MemoryTables>) -> Result<Node<M>, MachineError> {
    let reader = Reader::new(machine);
    let adapter = Adapter::open(reader.clone(), tables.clone(), "".as_ref())?.begin(None, &members(0))?;
    Ok(Node { adapter, reader, millis: 1 })
}

fn open(tables: &Arc<MemoryTables>) -> Node {
    try_open(Register::default(), tables).unwrap()
}

fn keyed(key: &str, command: &impl serde::Serialize) -> Envelope {
    let (session, command) = (SessionId::Key(key.into()), rmp_serde::to_vec_named(command).unwrap().into());
    Envelope { version: 1, session, number: 1, acked_below: 1, ttl_ms: 0, created: LogTime::default(), command }
}

fn payload(envelope: &Envelope) -> Payload {
    Payload::Command { id: RequestId::default(), data: Data(codec::encode(envelope).unwrap()) }
}

fn reply(text: &str) -> Option<Data> {
    Some(encoding::encode(&text.to_owned()).unwrap().into())
}

impl<M: Machine> Node<M> {
    fn entries(&self, payloads: impl IntoIterator<Item = Payload>) -> Vec<SharedEntry> {
        let (ballot, log_time) = (Ballot::new(1, NodeId(1)), LogTime { millis: self.millis });
        let indexes = (self.adapter.applied().unwrap().position.index.0 + 1..).map(LogIndex);
        indexes.zip(payloads).map(|(index, payload)| Arc::new(Entry { index, ballot, log_time, payload })).collect()
    }

    fn try_apply(&mut self, payload: Payload) -> Result<bytes::Bytes, MachineError> {
        let applied = self.adapter.apply(&self.entries([payload]));
        applied
            .map(|mut replies| replies.remove(0))
            .map_err(|error| error.downcast().unwrap_or_else(MachineError::Tables))
    }

    fn submit(&mut self, envelope: &Envelope) -> Outcome {
        Outcome::decode(self.try_apply(payload(envelope)).unwrap())
    }

    /// Executes a new command.
    fn run(&mut self, command: M::Input) -> M::Output {
        let key = self.adapter.applied().unwrap().position.index.to_string();
        let outcome = self.submit(&Envelope { created: LogTime { millis: self.millis }, ..keyed(&key, &command) });
        let Outcome::Executed(Some(reply)) = outcome else { panic!("{outcome:?}") };
        encoding::decode(&reply.0).unwrap()
    }

    /// Applies a tick that advances the log time to this second, and returns the hash of the state and its index.
    fn tick(&mut self, second: u64) -> (u64, Option<LogIndex>) {
        self.millis = 1000 * second;
        self.try_apply(Payload::Tick).unwrap();
        self.adapter.applied().map(|applied| (applied.state_hash, applied.state_hashed_at)).unwrap()
    }

    /// Returns the part of the applied state that the tables store.
    fn stored(&self) -> AppliedState {
        AppliedState { state_hash: 0, state_hashed_at: None, ..self.adapter.applied().unwrap() }
    }
}

impl<const V: u32> Node<Register<V>> {
    fn set(&mut self, text: &str) -> String {
        self.run(text.to_owned())
    }

    fn text(&self) -> Result<String, RequestError> {
        futures_util::FutureExt::now_or_never(self.reader.lock()).unwrap().map(|machine| machine.text.clone())
    }
}

fn record_count(tables: &MemoryTables, table: Table) -> usize {
    let mut records = 0;
    let mut count = |_: &[u8], _: &[u8]| {
        records += 1;
        ControlFlow::Continue(())
    };
    tables.scan(table, b"", None, &mut count).unwrap();
    records
}

#[test]
fn after_a_power_failure_the_state_and_the_applied_state_are_those_of_the_persisted_index() {
    let tables = Arc::default();
    let mut node = open(&tables);
    node.set("a");
    node.try_apply(Payload::Membership { id: RequestId::default(), membership: Arc::new(members(1)) }).unwrap();
    assert_eq!(node.adapter.persisted().unwrap(), LogIndex::ZERO);
    node.adapter.write_tables().unwrap();
    let saved = node.stored();
    assert_eq!(node.set("b"), "a");
    assert_eq!(node.adapter.persisted().unwrap(), LogIndex(2));

    tables.crash(0);
    let mut restarted = open(&tables);
    assert_eq!(restarted.stored(), saved);
    assert_eq!(saved.membership.unwrap().latest.version, 1);
    assert_eq!(restarted.set("b"), "a");
    assert_eq!(restarted.tick(1), node.tick(1));
    assert_eq!(restarted.adapter.applied().unwrap(), node.adapter.applied().unwrap());
}

#[test]
fn an_installed_snapshot_replaces_the_state_for_existing_readers() {
    let tables: [Arc<MemoryTables>; 2] = Default::default();
    let [mut sender, mut receiver] = tables.each_ref().map(open);
    let [source, target] = tables.map(|tables| MemorySnapshots::new(tables, read_applied));
    receiver.set("a");
    sender.set("a");
    sender.set("b");
    sender.tick(1);
    sender.adapter.write_tables().unwrap();

    let manifest = source.take().unwrap();
    assert_eq!((manifest.position.index, &manifest.membership), (LogIndex(3), &members(0)));
    target.receive(&manifest).unwrap();
    target.append(manifest.id, 0, &source.read(manifest.id, 0, 1 << 20).unwrap().unwrap()).unwrap();
    target.install(manifest.id).unwrap();
    assert_eq!(receiver.adapter.reload().unwrap(), sender.adapter.applied().unwrap());
    assert_eq!(receiver.adapter.persisted().unwrap(), LogIndex(3));
    assert_eq!(receiver.text().unwrap(), "b");
    let digest = |node: &mut Node| node.adapter.digest().unwrap()(&|| false).unwrap().unwrap();
    assert_eq!(digest(&mut receiver), digest(&mut sender));
}

#[test]
fn a_state_that_shrinks_leaves_no_chunks_behind() {
    let tables = Arc::default();
    let mut node = open(&tables);
    for (bytes, expected_records) in [((2 << 20) + 1, 7), (1 << 20, 5), (1, 5)] {
        let state: String = ('a'..='w').cycle().take(bytes).collect();
        node.set(&state);
        node.adapter.flush().unwrap();
        assert!(open(&tables).text().unwrap() == state, "{bytes} bytes");
        assert_eq!(record_count(&tables, tables::STATE), expected_records);
    }
}

#[test]
fn commands_continue_while_a_snapshot_is_written_and_are_not_in_it() {
    let (tables, gate) = (Arc::default(), Arc::new(Barrier::new(2)));
    let mut node = try_open(Register::<1> { gate: Some(gate.clone()), ..Register::default() }, &tables).unwrap();
    node.set("a");
    let writer = std::thread::spawn(node.adapter.begin_write_tables().unwrap());
    gate.wait();
    assert_eq!(node.set("b"), "a");
    gate.wait();
    assert!(writer.join().unwrap().unwrap());
    let restarted = open(&tables);
    assert_eq!((restarted.text().unwrap(), restarted.stored().position.index), ("a".into(), LogIndex(1)));
}

#[test]
fn a_save_that_breaks_off_keeps_the_earlier_state_and_is_not_followed_by_another() {
    let tables = Arc::default();
    let mut node = open(&tables);
    node.set("a");
    node.adapter.flush().unwrap();
    node.set(&("x".repeat(3 << 20) + "unsavable"));
    assert!(node.adapter.flush().unwrap_err().to_string().contains("out of order"));
    node.set("b");
    node.adapter.flush().unwrap_err();

    let mut restarted = open(&tables);
    assert_eq!(restarted.set("c"), "a");
    restarted.adapter.flush().unwrap();
    assert_eq!((open(&tables).text().unwrap(), record_count(&tables, tables::STATE)), ("c".into(), 5));
}

#[test]
fn the_state_hash_depends_on_the_state_and_not_on_the_replies() {
    let mut one = open(&Arc::default());
    let mut other = try_open(Register::<1> { text: "other".into(), ..Register::default() }, &Arc::default()).unwrap();
    assert_ne!(one.set("a"), other.set("a"));
    assert_eq!(one.tick(1), other.tick(1));
    assert_eq!(one.set("b"), other.set("c"));
    assert_ne!(one.tick(2), other.tick(2));
}

#[test]
fn a_slow_hash_is_computed_less_often_on_another_thread_and_ticks_end_once_it_is_known() {
    let slow = Register::<1> { hash_time: Duration::from_millis(100), ..Register::default() };
    let mut node = try_open(slow, &Arc::default()).unwrap();
    assert_eq!(node.adapter.tick_interval(), None);
    let blank = node.tick(0).0;
    node.set("a");
    assert_eq!([node.tick(7), node.tick(1024)], [(blank, Some(LogIndex(1))); 2]);
    node.set("b");
    node.adapter.prepare_install().unwrap();
    assert_eq!(node.tick(1025), (fingerprint("a").unwrap(), Some(LogIndex(4))));
    assert!(node.adapter.tick_interval().is_some());
    node.tick(2048);
    node.adapter.prepare_install().unwrap();
    assert_eq!((node.tick(2049), node.adapter.tick_interval()), ((fingerprint("b").unwrap(), None), None));
}

#[test]
fn a_state_that_cannot_be_restored_prevents_the_start() {
    let tables = Arc::default();
    let mut node = open(&tables);
    node.set("unreadable");
    node.adapter.flush().unwrap();
    let error = try_open(Register::<1>::default(), &tables).err().unwrap();
    assert!(matches!(error, MachineError::Restore(_)) && error.to_string().contains("unknown format"), "{error}");
}

#[test]
fn a_panic_names_its_entry_and_its_message_and_the_state_is_not_read_again() {
    let mut node = open(&Arc::default());
    node.set("a");
    let error = node.try_apply(payload(&keyed("k", &"panic"))).unwrap_err();
    assert!(matches!(&error, MachineError::Panicked { index: LogIndex(2), message } if message.contains("as ordered")));
    assert!(matches!(node.text(), Err(RequestError::Stopped { .. })));
}

#[test]
fn the_context_has_the_highest_version_so_far_and_an_earlier_build_rejects_that_state() {
    let tables = Arc::default();
    let mut node = try_open(Register::<2>::default(), &tables).unwrap();
    assert_eq!(node.set("context"), "1 1 1");
    node.adapter.flush().unwrap();
    open(&tables);
    node.millis = 7;
    assert_eq!(node.submit(&Envelope { version: 2, ..keyed("k", &"context") }), Outcome::Executed(reply("2 7 2")));
    node.adapter.flush().unwrap();
    assert_eq!(try_open(Register::<2>::default(), &tables).unwrap().set("context"), "3 7 2");
    let error = try_open(Register::<1>::default(), &tables).err().unwrap();
    assert!(matches!(error, MachineError::TooNew { index: LogIndex(2), required: 2, supported: 1 }), "{error}");
}

#[test]
fn a_node_halts_before_a_command_that_is_too_new_or_that_it_cannot_decode() {
    for later in [Envelope { version: 2, ..keyed("l", &"b") }, keyed("l", &17)] {
        let mut node = open(&Arc::default());
        let entries = node.entries([payload(&keyed("k", &"a")), payload(&later), Payload::Tick]);
        assert_eq!(node.adapter.apply(&entries).unwrap().len(), 1);
        match (node.try_apply(payload(&later)).unwrap_err(), later.version) {
            (MachineError::TooNew { index, .. }, 2) | (MachineError::UnknownCommand { index, .. }, 1) => {
                assert_eq!(index.0, 2)
            }
            (error, _) => panic!("{error}"),
        }
        assert_eq!((node.text().unwrap(), node.stored().position.index), ("a".into(), LogIndex(1)));
    }
}

#[test]
fn bytes_that_are_no_envelope_change_nothing() {
    let mut node = open(&Arc::default());
    let raw = Payload::Command { id: RequestId::default(), data: "a".into() };
    for payload in [raw, payload(&Envelope { number: 0, acked_below: 0, ..keyed("k", &"a") })] {
        assert_eq!(Outcome::decode(node.try_apply(payload).unwrap()), Outcome::Invalid);
    }
    assert_eq!(node.text().unwrap(), "");
}
