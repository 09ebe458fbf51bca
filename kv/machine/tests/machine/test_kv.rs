//! A state machine over tables in memory, with helpers for the tests.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use consensus_api::{
    AppliedMembership, Ballot, Data, Entry, LogIndex, LogTime, Member, Membership, NodeId, Payload, RequestId,
    SharedEntry, StateMachine, StoreId, Table, TableRead, codec,
};
use kv_machine::{
    Batch, Command, Expect, Item, KvMachine, KvReader, Operation, Replies, Reply, Request, SessionId, SessionTag, Txn,
    read_applied, schema,
};
use memory::{MemorySnapshots, MemoryTables};

pub(crate) struct TestKv {
    pub(crate) tables: Arc<MemoryTables>,
    pub(crate) machine: KvMachine,
    /// The limits on the unwritten changes and on the recent changes, in bytes.
    memory: (usize, usize),
    /// The log time of all entries; without it, one millisecond per entry.
    time: Option<u64>,
    /// The sessions that were opened last under the names 1, 2, …, which tests use in place of their ids; see [`id`].
    pub(crate) sessions: BTreeMap<SessionId, SessionId>,
}

fn open_machine(tables: &Arc<MemoryTables>, (unwritten_bytes_max, recent_bytes_max): (usize, usize)) -> KvMachine {
    let mut machine = KvMachine::open(tables.clone()).unwrap();
    machine.limit_unwritten_changes(unwritten_bytes_max);
    machine.limit_recent_changes(recent_bytes_max);
    machine.cache_values(recent_bytes_max.min(1 << 20));
    machine
}

impl TestKv {
    /// Writes each entry to the tables at once, and reads from there.
    pub(crate) fn new() -> TestKv {
        TestKv::over(MemoryTables::new())
    }

    pub(crate) fn with_memory(memory: (usize, usize)) -> TestKv {
        let tables = Arc::default();
        TestKv { machine: open_machine(&tables, memory), tables, memory, time: None, sessions: BTreeMap::new() }
    }

    pub(crate) fn over(tables: MemoryTables) -> TestKv {
        let tables = Arc::new(tables);
        TestKv { machine: open_machine(&tables, (0, 0)), tables, memory: (0, 0), time: None, sessions: BTreeMap::new() }
    }

    /// Reopens the machine on the same tables.
    pub(crate) fn restart(self) -> TestKv {
        TestKv { machine: open_machine(&self.tables, self.memory), ..self }
    }

    /// Makes the machine the founder of a new cluster, as a restore without a clock does.
    pub(crate) fn restore(self) -> TestKv {
        kv_machine::strip_cluster_state(self.tables.clone()).unwrap();
        let mut kv = self.restart();
        kv.machine.bootstrap(voters([1])).unwrap();
        kv.tables.crash(0);
        kv.restart()
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        self.machine.applied().unwrap().position.index
    }

    pub(crate) fn digest(&mut self) -> [u8; 32] {
        self.machine.digest().unwrap()(&|| false).unwrap().unwrap().1
    }

    pub(crate) fn snapshots(&self) -> MemorySnapshots {
        MemorySnapshots::new(self.tables.clone(), read_applied)
    }

    pub(crate) fn reader(&self) -> KvReader {
        self.machine.reader()
    }

    pub(crate) fn run_bytes(&mut self, bytes: Bytes) -> Reply {
        Reply::decode(&self.apply_next(payload(bytes))).unwrap()
    }

    pub(crate) fn apply_next(&mut self, payload: Payload) -> Bytes {
        let mut next = Entry::clone(&entry(self.applied_index().next().0, payload));
        next.log_time = self.time.map_or(next.log_time, |millis| LogTime { millis });
        let mut replies = self.machine.apply(&[Arc::new(next)]).unwrap();
        assert_eq!(replies.len(), 1);
        replies.remove(0)
    }

    /// Applies a membership entry as the next one.
    pub(crate) fn change_members(&mut self, membership: Arc<Membership>) -> Bytes {
        self.apply_next(Payload::Membership { id: RequestId::default(), membership })
    }

    /// All records except those that each entry changes.
    pub(crate) fn content(&self) -> Vec<(Bytes, Bytes)> {
        let mut content = Vec::new();
        for table in [schema::CHANGES, schema::META, schema::SESSIONS] {
            self.tables
                .scan(table, &[], None, &mut |key, value| {
                    if key != schema::PROGRESS_KEY && key != schema::POSITION_KEY {
                        content.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    }
                    ControlFlow::Continue(())
                })
                .unwrap();
        }
        content
    }

    /// The log time of the last entry, in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        self.machine.applied().unwrap().log_time.millis
    }

    /// Sets the log time of all further entries.
    pub(crate) fn at(&mut self, millis: u64) {
        self.time = Some(millis);
    }

    /// Applies a tick with this log time.
    pub(crate) fn tick(&mut self, millis: u64) {
        self.at(millis);
        self.apply_next(Payload::Tick);
    }

    pub(crate) fn run_batch(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        let requests = requests.into_iter().map(|request| with_session_ids(request, &self.sessions)).collect();
        let batch = Batch { requests }.encode().unwrap();
        let replies = Replies::decode(&self.apply_next(payload(batch))).unwrap().replies;
        for reply in &replies {
            if let Reply::SessionOpened { session, .. } = reply {
                self.sessions.insert(name(*session), *session);
            }
        }
        replies
    }

    pub(crate) fn request(&mut self, tag: SessionTag, command: Command) -> Reply {
        self.run_batch(vec![Request { session: Some(tag), command }]).remove(0)
    }

    pub(crate) fn open(&mut self, session: u128, ttl_ms: u64) -> Reply {
        self.run(open(session, ttl_ms))
    }

    pub(crate) fn keep_alive(&mut self, session: u128) -> Reply {
        self.run(Command::KeepAlive { session: id(session), ttl_ms: None, acked_below: 0 })
    }

    /// The number of records in the table of sessions.
    pub(crate) fn session_records(&self) -> usize {
        self.records(schema::SESSIONS).len()
    }

    /// The number of stored changes in the change log or beyond it.
    pub(crate) fn stored_changes(&self) -> usize {
        let start = self.log_start();
        self.stored_numbers().iter().filter(|number| **number >= start).count()
    }

    /// The number of stored changes that have left the change log, and are not dropped.
    pub(crate) fn stored_items(&self) -> usize {
        self.stored_numbers().len() - self.stored_changes()
    }

    /// The size of all blocks of changes.
    pub(crate) fn blocks_bytes(&self) -> usize {
        self.records(schema::CHANGES).iter().map(|(_, block)| block.len()).sum()
    }

    fn log_start(&self) -> u64 {
        let start = self.tables.get(schema::META, schema::HISTORY_KEY).unwrap();
        start.map_or(1, |start| codec::decode::<(u64, u64, u64)>(&start).unwrap().0)
    }

    /// The numbers of the changes in the blocks, without the dropped changes.
    fn stored_numbers(&self) -> Vec<u64> {
        let (mut numbers, marks) = (Vec::new(), self.marks());
        for (mut key, mut block) in self.records(schema::CHANGES) {
            let last = key.get_u64();
            let members = marks.get(&last).copied().unwrap_or(block.get_u64_le());
            numbers.extend((0..64).filter(|bit| members & (1 << bit) != 0).map(|bit| last - bit));
        }
        numbers
    }

    /// The blocks that hold dropped changes, each with the set of its other changes.
    pub(crate) fn marks(&self) -> BTreeMap<u64, u64> {
        schema::read_marks(&*self.tables).unwrap()
    }

    /// The number of long values in the tables.
    pub(crate) fn stored_values(&self) -> usize {
        self.records(schema::VALUES).len()
    }

    /// The keys of a table, each with its value.
    pub(crate) fn records(&self, table: Table) -> Vec<(Bytes, Bytes)> {
        let mut records = Vec::new();
        self.tables
            .scan(table, &[], None, &mut |key, value| {
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })
            .unwrap();
        records
    }

    pub(crate) fn run(&mut self, command: Command) -> Reply {
        self.run_batch(vec![command.into()]).remove(0)
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) -> Reply {
        self.run(put(key, value, Expect::Any))
    }

    pub(crate) fn delete(&mut self, key: &str) -> Reply {
        self.run(Command::Delete { key: data(key), expect: Expect::Any })
    }

    pub(crate) fn item(&self, key: &str) -> Option<Item> {
        let item = self.reader().get(key.as_bytes()).unwrap()?;
        Some(Item { session: item.session.map(name), ..item })
    }

    pub(crate) fn value(&self, key: &str) -> Option<Data> {
        self.item(key).map(|item| item.value)
    }
}

/// The name of a session: the random half of its id, which tests choose.
pub(crate) fn id(session: u128) -> SessionId {
    SessionId(session)
}

/// Replaces the names of sessions by their ids.
pub(crate) fn with_session_ids(mut request: Request, ids: &BTreeMap<SessionId, SessionId>) -> Request {
    let replace = |id: &mut SessionId| *id = ids.get(id).copied().unwrap_or(*id);
    request.session.iter_mut().for_each(|tag| replace(&mut tag.session));
    if let Command::KeepAlive { session, .. } | Command::CloseSession { session } = &mut request.command {
        replace(session);
    }
    request
}

fn name(session: SessionId) -> SessionId {
    SessionId(session.0 & u128::from(u64::MAX))
}

pub(crate) fn open(session: u128, ttl_ms: u64) -> Command {
    open_from(1, session, ttl_ms)
}

/// Opens a session for the client with this address.
pub(crate) fn open_from(client: u32, session: u128, ttl_ms: u64) -> Command {
    Command::OpenSession { ttl_ms, client: IpAddr::V4(Ipv4Addr::from(client)), nonce: session as u64 }
}

pub(crate) fn tag(session: u128, number: u64, acked_below: u64) -> SessionTag {
    SessionTag { session: id(session), number, acked_below }
}

pub(crate) fn data(text: &str) -> Data {
    Data(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) fn put(key: &str, value: &str, expect: Expect) -> Command {
    Command::Put { key: data(key), value: data(value), expect }
}

pub(crate) fn append(key: &str, suffix: &str, expect: Expect) -> Command {
    Command::Append { key: data(key), suffix: data(suffix), expect }
}

/// A transaction without conditions.
pub(crate) fn unconditional(then: Vec<Operation>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

pub(crate) fn item(value: &str, version: u64, create_revision: u64, mod_revision: u64) -> Item {
    Item { value: data(value), version, create_revision, mod_revision, session: None }
}

pub(crate) fn payload(bytes: Bytes) -> Payload {
    Payload::Command { id: RequestId::default(), data: Data(bytes) }
}

pub(crate) fn entry(index: u64, payload: Payload) -> SharedEntry {
    let ballot = Ballot::new(1, NodeId(1));
    Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime { millis: index }, payload })
}

/// The commands as entries from index 1 on.
pub(crate) fn entries(commands: &[Command]) -> Vec<SharedEntry> {
    (1..).zip(commands).map(|(index, command)| entry(index, payload(command.encode().unwrap()))).collect()
}

pub(crate) fn voters(nodes: impl IntoIterator<Item = u64>) -> Arc<Membership> {
    let member = |node| Member { address: format!("node-{node}:7000"), store: StoreId(u128::from(node)), priority: 0 };
    Arc::new(Membership::of_voters(nodes.into_iter().map(|node| (NodeId(node), member(node)))))
}

pub(crate) fn initial_members(nodes: impl IntoIterator<Item = u64>) -> AppliedMembership {
    AppliedMembership::initial(voters(nodes))
}

/// A membership of these voters, with this version.
pub(crate) fn membership(version: u64, nodes: &[u64]) -> Arc<Membership> {
    Arc::new(Membership { version, ..Membership::clone(&voters(nodes.iter().copied())) })
}
