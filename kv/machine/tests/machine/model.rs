//! Property tests: for every sequence of requests the machine agrees with a simple model, however the log is cut into
//! slices, and whatever crashes and snapshots happen in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Data, Entry, LogTime, Payload, SharedEntry, SnapshotStore, StateMachine, codec};
use kv_machine::{
    Batch, Change, ChangePosition, Changes, Command, Compare, Expect, Item, KeyRange, Operation, OperationResult,
    Relation, Replies, Reply, Request, ScanItem, ScanLimits, SessionId, Target, Txn,
};
use proptest::prelude::*;

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, entry, id, open, payload, tag, with_session_ids};

struct Session {
    ttl_ms: u64,
    last_active: u64,
    acked_below: u64,
    replies: Vec<(u64, Reply)>,
}

/// The model: a map, and lists that are searched linearly.
#[derive(Default)]
struct Model {
    items: BTreeMap<Bytes, Item>,
    sessions: BTreeMap<SessionId, Session>,
    revision: u64,
    now: u64,
    changes: Vec<Change>,
}

impl Model {
    fn run(&mut self, entry: &Entry) -> Option<Vec<Reply>> {
        self.now = self.now.max(entry.log_time.millis);
        loop {
            let deadlines = self.sessions.iter().map(|(id, session)| (session.last_active + session.ttl_ms, *id));
            match deadlines.min() {
                Some((deadline, session)) if deadline < self.now => self.end(session),
                _ => break,
            }
        }
        let Payload::Command { data, .. } = &entry.payload else { return None };
        let requests = Batch::decode(data).unwrap().requests;
        let places = place_of(entry.index.0)..;
        Some(places.zip(&requests).map(|(place, request)| self.request(place, request)).collect())
    }

    fn end(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        let is_owned = |item: &Item| item.session == Some(session);
        let keys: Vec<Bytes> = self.items.iter().filter(|(_, item)| is_owned(item)).map(|it| it.0.clone()).collect();
        keys.iter().for_each(|key| self.set(key, None));
        self.revision = self.next_revision();
    }

    fn request(&mut self, place: u64, Request { session, command }: &Request) -> Reply {
        match (command, session) {
            (Command::OpenSession { ttl_ms, nonce, .. }, _) => {
                let (session, ttl_ms) = (SessionId::new(place, *nonce), *ttl_ms);
                let blank = Session { ttl_ms, last_active: self.now, acked_below: 1, replies: Vec::new() };
                self.sessions.insert(session, blank);
                Reply::SessionOpened { session, ttl_ms }
            }
            (Command::KeepAlive { session, ttl_ms, acked_below }, _) => {
                let now = self.now;
                let Some(session) = self.sessions.get_mut(session) else { return Reply::SessionExpired };
                session.last_active = now;
                session.ttl_ms = ttl_ms.unwrap_or(session.ttl_ms);
                session.acked_below = session.acked_below.max(*acked_below);
                Reply::KeptAlive { ttl_ms: session.ttl_ms, next_number: place }
            }
            (Command::CloseSession { session }, _) => {
                let existed = self.sessions.contains_key(session);
                if existed {
                    self.end(*session);
                }
                Reply::SessionClosed { existed, revision: self.revision }
            }
            (command, None) => self.execute(command, None),
            (command, Some(tag)) => {
                let now = self.now;
                let Some(session) = self.sessions.get_mut(&tag.session) else { return Reply::SessionExpired };
                session.last_active = now;
                session.acked_below = session.acked_below.max(tag.acked_below);
                if tag.number < session.acked_below {
                    return Reply::Forgotten;
                }
                if let Some((_, first)) = session.replies.iter().find(|(number, _)| *number == tag.number) {
                    return first.clone();
                }
                let reply = self.execute(command, Some(tag.session));
                self.sessions.get_mut(&tag.session).unwrap().replies.push((tag.number, reply.clone()));
                reply
            }
        }
    }

    /// Executes a command, or restores the state from before.
    fn execute(&mut self, command: &Command, session: Option<SessionId>) -> Reply {
        let (items, changes) = (self.items.clone(), self.changes.len());
        match self.attempt(command, session) {
            Ok(reply) => {
                self.revision = self.next_revision();
                reply
            }
            Err(refusal) => {
                self.items = items;
                self.changes.truncate(changes);
                refusal
            }
        }
    }

    fn attempt(&mut self, command: &Command, session: Option<SessionId>) -> Result<Reply, Reply> {
        let (key, expect, operation) = match command {
            Command::Txn(txn) => return self.transact(txn, session),
            Command::Mvcc(_) => unreachable!("these have their own model"),
            Command::Put { key, value, expect } => (key, expect, Operation::put(key.clone(), value.clone())),
            Command::PutEphemeral { key, value, expect } => {
                (key, expect, Operation::put_ephemeral(key.clone(), value.clone()))
            }
            Command::Append { key, suffix, expect } => (key, expect, Operation::append(key.clone(), suffix.clone())),
            Command::Delete { key, expect } => (key, expect, Operation::delete(key.clone())),
            Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => {
                unreachable!("not a write")
            }
        };
        let (version, mod_revision) = self.items.get(&key.0).map_or((0, 0), |item| (item.version, item.mod_revision));
        if ![Expect::Any, Expect::Version(version), Expect::ModRevision(mod_revision)].contains(expect) {
            return Err(Reply::Mismatch { version, mod_revision });
        }
        match self.operate(&operation, session)? {
            OperationResult::Deleted { deleted } => Ok(Reply::Deleted { deleted, revision: self.next_revision() }),
            OperationResult::Written { version } => Ok(Reply::Written { version, revision: self.next_revision() }),
            other => unreachable!("{other:?}"),
        }
    }

    fn transact(&mut self, txn: &Txn, session: Option<SessionId>) -> Result<Reply, Reply> {
        if [&txn.then, &txn.otherwise].into_iter().any(|branch| writes_twice(branch)) {
            return Err(Reply::Malformed);
        }
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        let results = branch.iter().map(|operation| self.operate(operation, session)).collect::<Result<_, _>>()?;
        Ok(Reply::Txn { succeeded, revision: self.next_revision(), results })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let item = self.items.get(&compare.key.0);
        // Compare every property as a list of numbers, unlike the machine.
        let numbers = |value: Option<&[u8]>| value.map(|bytes| bytes.iter().map(|b| u64::from(*b)).collect::<Vec<_>>());
        let (left, right) = match &compare.target {
            Target::Version(n) => (Some(vec![item.map_or(0, |item| item.version)]), Some(vec![*n])),
            Target::CreateRevision(n) => (Some(vec![item.map_or(0, |item| item.create_revision)]), Some(vec![*n])),
            Target::ModRevision(n) => (Some(vec![item.map_or(0, |item| item.mod_revision)]), Some(vec![*n])),
            Target::Value(value) => (numbers(item.map(|item| &item.value[..])), numbers(value.as_deref())),
        };
        match compare.relation {
            Relation::Equal => left == right,
            Relation::NotEqual => left != right,
            Relation::Less => left < right,
            Relation::Greater => left > right,
        }
    }

    fn operate(&mut self, operation: &Operation, session: Option<SessionId>) -> Result<OperationResult, Reply> {
        let written = |version| Ok(OperationResult::Written { version });
        match operation {
            Operation::Get { key } => {
                let found = self.items.get(&key.0).cloned();
                Ok(OperationResult::Got { item: found.map(|item| ScanItem { key: key.clone(), item }) })
            }
            Operation::Put { key, value } => written(self.write(&key.0, value.clone(), None)),
            Operation::PutEphemeral { .. } if session.is_none() => Err(Reply::SessionNeeded),
            Operation::PutEphemeral { key, value } => written(self.write(&key.0, value.clone(), session)),
            Operation::Append { key, suffix } => {
                let before = self.items.get(&key.0).map_or(Vec::new(), |item| item.value.to_vec());
                written(self.write(&key.0, [&before[..], suffix].concat().into(), None))
            }
            Operation::Delete { key } => {
                let deleted = self.items.contains_key(&key.0);
                if deleted {
                    self.set(&key.0, None);
                }
                Ok(OperationResult::Deleted { deleted })
            }
            Operation::Scan { start, end, limit } => {
                let inside = |key: &Bytes| *key >= start.0 && end.as_ref().is_none_or(|end| *key < end.0);
                let all = self.items.iter().filter(|(key, _)| inside(key));
                let all: Vec<ScanItem> =
                    all.map(|(key, item)| ScanItem { key: Data(key.clone()), item: item.clone() }).collect();
                let more = all.len() > *limit as usize;
                Ok(OperationResult::Scanned { items: all.into_iter().take(*limit as usize).collect(), more })
            }
        }
    }

    fn write(&mut self, key: &Bytes, value: Data, session: Option<SessionId>) -> u64 {
        let mod_revision = self.revision + 1;
        let before = self.items.get(key);
        let version = before.map_or(0, |item| item.version) + 1;
        let create_revision = before.map_or(mod_revision, |item| item.create_revision);
        self.set(key, Some(Item { value, version, create_revision, mod_revision, session }));
        version
    }

    fn set(&mut self, key: &Bytes, item: Option<Item>) {
        match item.clone() {
            Some(item) => self.items.insert(key.clone(), item),
            None => self.items.remove(key),
        };
        self.changes.push(Change { revision: self.revision + 1, key: Data(key.clone()), item });
    }

    /// The revision after the latest change.
    fn next_revision(&self) -> u64 {
        self.changes.last().map_or(self.revision, |last| last.revision.max(self.revision))
    }
}

fn writes_twice(branch: &[Operation]) -> bool {
    let mut seen = BTreeSet::new();
    branch.iter().any(|operation| match operation {
        Operation::Get { .. } | Operation::Scan { .. } => false,
        Operation::Put { key, .. }
        | Operation::PutEphemeral { key, .. }
        | Operation::Append { key, .. }
        | Operation::Delete { key } => !seen.insert(&key.0),
    })
}

fn key() -> impl Strategy<Value = Data> {
    // Few keys, so that commands collide. Some are prefixes of others.
    prop::sample::select(vec!["a", "aa", "ab", "b", "c"]).prop_map(Data::from)
}

fn value() -> impl Strategy<Value = Data> {
    prop::collection::vec(any::<u8>(), 0..4).prop_map(Data::from)
}

fn expect() -> impl Strategy<Value = Expect> {
    prop_oneof![
        3 => Just(Expect::Any),
        1 => (0..4_u64).prop_map(Expect::Version),
        1 => (0..20_u64).prop_map(Expect::ModRevision),
    ]
}

fn compare() -> impl Strategy<Value = Compare> {
    let target = prop_oneof![
        (0..4_u64).prop_map(Target::Version),
        (0..20_u64).prop_map(Target::CreateRevision),
        (0..20_u64).prop_map(Target::ModRevision),
        prop::option::of(value()).prop_map(Target::Value),
    ];
    let relation = prop::sample::select(vec![Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
    (key(), target, relation).prop_map(|(key, target, relation)| Compare { key, target, relation })
}

fn operation() -> impl Strategy<Value = Operation> {
    let scan = (key(), prop::option::of(key()), 0..4_u32);
    prop_oneof![
        key().prop_map(|key| Operation::Get { key }),
        (key(), value()).prop_map(|(key, value)| Operation::Put { key, value }),
        (key(), value()).prop_map(|(key, value)| Operation::PutEphemeral { key, value }),
        (key(), value()).prop_map(|(key, suffix)| Operation::Append { key, suffix }),
        key().prop_map(|key| Operation::Delete { key }),
        scan.prop_map(|(start, end, limit)| Operation::Scan { start, end, limit }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let branch = || prop::collection::vec(operation(), 0..5);
    prop_oneof![
        3 => (key(), value(), expect()).prop_map(|(key, value, expect)| Command::Put { key, value, expect }),
        3 => (key(), value(), expect()).prop_map(|(key, value, expect)| Command::PutEphemeral { key, value, expect }),
        2 => (key(), value(), expect()).prop_map(|(key, suffix, expect)| Command::Append { key, suffix, expect }),
        2 => (key(), expect()).prop_map(|(key, expect)| Command::Delete { key, expect }),
        3 => (prop::collection::vec(compare(), 0..3), branch(), branch())
            .prop_map(|(compare, then, otherwise)| Command::Txn(Txn { compare, then, otherwise })),
    ]
}

/// Few sessions with few request numbers, so that duplicates occur. The numbers are on both sides of a page boundary.
fn request() -> impl Strategy<Value = Request> {
    let session = || 1..4_u128;
    let place = (session(), 58..70_u64, 0..64_u64).prop_map(|(session, number, acked)| tag(session, number, acked));
    prop_oneof![
        2 => (session(), 1_000..3_000_u64)
            .prop_map(|(session, ttl_ms)| open(session, ttl_ms).into()),
        2 => (session(), prop::option::of(1_000..3_000_u64), 0..64_u64).prop_map(|(session, ttl_ms, acked_below)| {
            Command::KeepAlive { session: id(session), ttl_ms, acked_below }.into()
        }),
        9 => (place, command()).prop_map(|(tag, command)| Request { session: Some(tag), command }),
        2 => command().prop_map(Request::from),
        1 => session().prop_map(|session| Command::CloseSession { session: id(session) }.into()),
    ]
}

/// The place in the log of the first request of an entry.
fn place_of(index: u64) -> u64 {
    index * Batch::REQUESTS_MAX as u64
}

/// Replaces the names of sessions by the ids that the cluster gives them.
fn named_sessions(index: u64, requests: Vec<Request>, ids: &mut BTreeMap<SessionId, SessionId>) -> Vec<Request> {
    let named = |(place, request): (u64, Request)| {
        if let Command::OpenSession { nonce, .. } = request.command {
            ids.insert(id(nonce.into()), SessionId::new(place, nonce));
        }
        with_session_ids(request, ids)
    };
    (place_of(index)..).zip(requests).map(named).collect()
}

/// Entries whose time mostly advances a little, sometimes a lot, and sometimes goes back.
fn log() -> impl Strategy<Value = Vec<SharedEntry>> {
    let step = prop_oneof![6 => 0..100_i64, 2 => 500..2_500_i64, 1 => -300..0_i64];
    let requests = prop_oneof![6 => prop::collection::vec(request(), 1..6), 1 => Just(Vec::new())];
    prop::collection::vec((step, requests), 1..40).prop_map(|steps| {
        let mut millis = 1_000;
        let mut ids = BTreeMap::new();
        let entries = (1..).zip(steps).map(|(index, (step, requests))| {
            millis += step;
            let requests = named_sessions(index, requests, &mut ids);
            let tick = requests.is_empty();
            let batch = || payload(Batch { requests }.encode().unwrap());
            let next = Entry::clone(&entry(index, if tick { Payload::Tick } else { batch() }));
            Arc::new(Entry { log_time: LogTime { millis: millis.max(0).unsigned_abs() }, ..next })
        });
        entries.collect()
    })
}

#[derive(Clone, Copy, Debug)]
enum Between {
    Nothing,
    Restart,
    /// A power failure that keeps this many of the unflushed batches.
    Crash(usize),
    /// Another machine continues from a snapshot of this one.
    Snapshot,
}

fn between() -> impl Strategy<Value = Between> {
    prop_oneof![
        3 => Just(Between::Nothing),
        1 => Just(Between::Restart),
        1 => (0..4_usize).prop_map(Between::Crash),
        1 => Just(Between::Snapshot),
    ]
}

impl Between {
    fn run(self, kv: TestKv) -> TestKv {
        match self {
            Between::Nothing => kv,
            Between::Restart => kv.restart(),
            Between::Crash(kept) => {
                kv.tables.crash(kept);
                kv.restart()
            }
            Between::Snapshot => {
                let mut other = TestKv::new();
                let stores = [&kv, &other].map(TestKv::snapshots);
                let manifest = transfer_snapshot(&stores[0], &stores[1]);
                stores[1].install(manifest.id).unwrap();
                other.machine.reload().unwrap();
                other
            }
        }
    }
}

/// Applies the log in slices of these lengths, repeatedly, with an event between any two. Entries that are applied
/// again must have the same reply.
fn apply(log: &[SharedEntry], slices: &[(usize, Between)], memory: (usize, usize)) -> (TestKv, Vec<Bytes>) {
    let mut kv = TestKv::with_memory(memory);
    let mut replies: Vec<Bytes> = Vec::new();
    for (step, (length, between)) in slices.iter().cycle().enumerate() {
        let at = kv.applied_index().0 as usize;
        let end = log.len().min(at + length);
        for (offset, reply) in kv.machine.apply(&log[at..end]).unwrap().into_iter().enumerate() {
            match replies.get(at + offset) {
                Some(first) => assert_eq!(*first, reply, "entry {} was answered differently", at + offset + 1),
                None => replies.push(reply),
            }
        }
        if end == log.len() {
            break;
        }
        // Bound the crashes, or the loop might never end.
        kv = if step < 60 { between.run(kv) } else { kv };
    }
    (kv, replies)
}

fn changes(kv: &TestKv, limits: ScanLimits) -> Vec<Change> {
    let (mut all, mut from) = (Vec::new(), ChangePosition::from(1));
    while from.revision <= kv.machine.revision() {
        match kv.reader().changes(&KeyRange::prefix(""), from, limits).unwrap() {
            Changes::Page { changes, next, .. } => {
                assert!(next > from, "a watch would make no progress");
                assert!(changes.iter().all(|change| (from.revision..=next.revision).contains(&change.revision)));
                all.extend(changes);
                from = next;
            }
            other => panic!("{other:?}"),
        }
    }
    all
}

/// Changes that are never written on their own, at once, or now and then; some of them stay in memory.
fn memory() -> impl Strategy<Value = (usize, usize)> {
    prop_oneof![Just((usize::MAX, 0)), Just((0, 0)), (0..2_000_usize, 0..2_000_usize)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn replies_and_changes_match_a_simple_model(
        log in log(),
        slices in prop::collection::vec((1..8_usize, between()), 1..6),
        memory in memory(),
        items_max in 0..6_usize,
    ) {
        let (kv, replies) = apply(&log, &slices, memory);
        let mut model = Model::default();
        for (entry, reply) in log.iter().zip(&replies) {
            let expected = model.run(entry);
            let found = (!reply.is_empty()).then(|| Replies::decode(reply).unwrap().replies);
            prop_assert_eq!(found, expected, "{:?}", entry);
        }
        let page = kv.reader().scan(&KeyRange::prefix(""), Default::default()).unwrap();
        let items: BTreeMap<Bytes, Item> = page.items.into_iter().map(|found| (found.key.0, found.item)).collect();
        prop_assert_eq!(items, model.items);
        prop_assert_eq!(page.revision, model.revision);
        let limits = ScanLimits { items_max, ..ScanLimits::default() };
        prop_assert_eq!(changes(&kv, limits), model.changes);
    }

    #[test]
    fn slices_crashes_and_snapshots_do_not_change_the_result(
        log in log(),
        slices in prop::collection::vec((1..8_usize, between()), 1..6),
        memory in memory(),
    ) {
        let (mut kv, replies) = apply(&log, &slices, memory);
        let (mut whole, expected) = apply(&log, &[(log.len(), Between::Nothing)], (0, 0));
        prop_assert_eq!(replies, expected);
        prop_assert_eq!(kv.digest(), whole.digest());
        prop_assert_eq!(kv.machine.tick_interval(), whole.machine.tick_interval());
        prop_assert_eq!(kv.restart().machine.tick_interval(), whole.machine.tick_interval());
    }

    #[test]
    fn arbitrary_bytes_never_stop_the_machine(bytes in prop::collection::vec(any::<u8>(), 1..64), framed in any::<bool>()) {
        let payload = codec::encode(&RawBytes(bytes.clone())).unwrap();
        let mut kv = TestKv::new();
        kv.run_bytes(if framed { payload } else { bytes.into() });
        prop_assert_eq!(kv.applied_index().0, 1);
    }

    #[test]
    fn commands_round_trip_through_their_encoding(command in command()) {
        prop_assert_eq!(Batch::decode(&command.encode().unwrap()).unwrap().requests, [Request::from(command)]);
    }
}

/// Encodes bytes without a length, to get any payload into a frame.
struct RawBytes(Vec<u8>);

impl serde::Serialize for RawBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple;

        let mut bytes = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| bytes.serialize_element(byte))?;
        bytes.end()
    }
}
