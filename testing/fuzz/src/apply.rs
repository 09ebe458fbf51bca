//! Applies entries to two state machines, which must agree, and bounds the work of each entry.
//!
//! One machine keeps recent changes in memory. The other machine reads every value from its tables, and restarts when
//! the input says so. Each part of an input is one entry:
//!
//! ```text
//!   kind │ flags: restart, copies of the batch │ seconds of log time since the last entry │ payload
//! ```

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Ballot, Data, Entry, LogIndex, LogTime, NodeId, Payload, RequestId, StateMachine};
use kv_api::{BATCH_WRITTEN_BYTES_MAX, Batch, Command, Compare, Operation, Reply, Request, SessionTag, Txn, mvcc};
use kv_machine::{AuthChange, KvMachine};
use serde::Serialize;

use crate::encoding::{SEPARATOR, decode, parts, payload_of, values};
use crate::metered_tables::MeteredTables;
use crate::{Format, Target};

/// The maximum number of bytes that one entry may read from the tables. The state machine allows an entry twice the
/// limit of a batch. The rest covers the results of reads, and the records that a flush moves.
const READ_BYTES_MAX: usize = 4 * BATCH_WRITTEN_BYTES_MAX;
/// Each machine may hold the changes of two entries, in memory and in its tables.
const MEMORY_BYTES_MAX: usize = 12 * BATCH_WRITTEN_BYTES_MAX;
const ENTRIES_MAX: usize = 32;
/// The maximum number of copies of batches in one input, which bounds the input's time.
const COPIES_MAX: usize = 2 * Batch::REQUESTS_MAX;

/// A key that generated commands often name. It starts with a long value, so that short commands can cause much work.
const LONG_KEY: &[u8] = &[1];
const LONG_VALUE_BYTES: usize = 64 << 10;

// The kinds of entries. With any other kind, the payload is the entry's data.
const BATCH: u8 = 0;
const AUTH_CHANGE: u8 = 1;

// The flags of an entry.
const RESTART: u8 = 0x01;
const COPIES_16: u8 = 0xd0;
const COPIES_256: u8 = 0xe0;
const COPIES_4096: u8 = 0xf0;

/// Applies entries to the key-value state machine.
pub static APPLY: Target =
    Target { name: "apply", formats: &[Format { run, seeds, memory_bytes_max: MEMORY_BYTES_MAX }] };

struct Replicas {
    cached: KvMachine,
    uncached: KvMachine,
    /// The tables of `uncached`.
    tables: Arc<MeteredTables>,
    last_index: LogIndex,
    log_time_ms: u64,
    copies_left: usize,
}

fn open_uncached(tables: &Arc<MeteredTables>) -> KvMachine {
    tables.reset();
    let mut machine = KvMachine::open(tables.clone()).expect("a machine opens the tables that it has written");
    machine.limit_unwritten_changes(0);
    machine.limit_recent_changes(0);
    machine.limit_change_log(1 << 10);
    machine
}

impl Replicas {
    fn new() -> Replicas {
        let tables = Arc::new(MeteredTables::new(READ_BYTES_MAX));
        let mut cached = KvMachine::open(Arc::new(MeteredTables::new(usize::MAX))).unwrap();
        cached.limit_change_log(1 << 20);
        let (uncached, last_index) = (open_uncached(&tables), LogIndex::ZERO);
        let mut replicas = Replicas { cached, uncached, tables, last_index, log_time_ms: 0, copies_left: COPIES_MAX };
        let put = Txn::new().then(Operation::put(LONG_KEY, vec![b'v'; LONG_VALUE_BYTES]));
        replicas.apply(Command::Txn(put).encode().unwrap());
        replicas
    }

    /// Applies the next entry to both machines, and returns their reply.
    fn apply(&mut self, data: Bytes) -> Bytes {
        self.last_index = self.last_index.next();
        let (ballot, log_time) = (Ballot::new(1, NodeId(1)), LogTime { millis: self.log_time_ms });
        let payload = Payload::Command { id: RequestId::default(), data: Data(data) };
        let entries = [Arc::new(Entry { index: self.last_index, ballot, log_time, payload })];
        self.tables.reset();
        let mut replies = self.uncached.apply(&entries).expect("no entry stops a replica");
        let others = self.cached.apply(&entries).expect("no entry stops a replica");
        assert!(replies == others, "the replies to entry {} differ", self.last_index);
        replies.remove(0)
    }

    /// Applies the entry that a part of the input describes. Returns false if the part is invalid.
    fn apply_part(&mut self, part: &[u8]) -> bool {
        let Some((&[kind, flags, seconds], payload)) = part.split_first_chunk::<3>() else { return false };
        let Some(data) = self.data_of(kind, flags, payload) else { return false };
        if flags & RESTART != 0 {
            self.uncached = open_uncached(&self.tables);
        }
        self.log_time_ms += 1000 * u64::from(seconds);
        self.apply(data);
        true
    }

    fn data_of(&mut self, kind: u8, flags: u8, payload: &[u8]) -> Option<Bytes> {
        let users = self.cached.reader().auth();
        match kind {
            BATCH => users.encode_batch(&self.with_copies(decode(payload)?, flags)).ok(),
            AUTH_CHANGE => users.encode_change(&decode::<AuthChange>(payload)?).ok(),
            _ => Some(Bytes::copy_from_slice(payload)),
        }
    }

    /// Repeats the requests of a batch, since a fuzzer would rarely build a full batch by itself.
    fn with_copies(&mut self, mut batch: Batch, flags: u8) -> Batch {
        let wanted = match flags & 0xf0 {
            COPIES_16 => 16,
            COPIES_256 => 256,
            COPIES_4096 => 4096,
            _ => return batch,
        };
        let copies = self.copies_left.min(wanted);
        self.copies_left -= copies;
        let count = Batch::REQUESTS_MAX.min(copies * batch.requests.len());
        batch.requests = batch.requests.iter().cycle().take(count).cloned().collect();
        batch
    }
}

fn digest(machine: &mut KvMachine) -> Option<(LogIndex, [u8; 32])> {
    machine.digest().unwrap()(&|| false).unwrap()
}

fn run(input: &[u8]) -> bool {
    let (mut replicas, mut is_valid) = (Replicas::new(), true);
    for part in parts(input).into_iter().take(ENTRIES_MAX) {
        is_valid &= replicas.apply_part(part);
    }
    assert_eq!(replicas.uncached.applied().unwrap(), replicas.cached.applied().unwrap());
    assert_eq!(digest(&mut replicas.uncached), digest(&mut replicas.cached), "the tables differ");
    is_valid
}

fn part(kind: u8, flags: u8, seconds: u8, value: &impl Serialize) -> Vec<u8> {
    [vec![kind, flags, seconds], payload_of(value)].concat()
}

fn batch_of(request: impl Into<Request>) -> Batch {
    let mut batch = Batch::default();
    batch.requests.push(request.into());
    batch
}

fn seeds() -> Vec<Vec<u8>> {
    let mut commands = values::<Command>();
    commands.extend(values::<mvcc::Command>().into_iter().map(Command::from));
    commands.extend(values::<mvcc::LeaseCommand>().into_iter().map(|lease| Command::from(mvcc::Command::Lease(lease))));
    let flags = [0, RESTART, COPIES_16].into_iter().cycle();
    let entry = |(command, flags): (Command, u8)| part(BATCH, flags, 1, &batch_of(command));
    let entries: Vec<Vec<u8>> = commands.into_iter().zip(flags).map(entry).collect();
    let mut seeds: Vec<Vec<u8>> = entries.chunks(10).map(|entries| entries.join(SEPARATOR)).collect();
    for (change, entry) in values::<AuthChange>().iter().zip(&entries).take(8) {
        seeds.push([part(AUTH_CHANGE, 0, 0, change), entry.clone()].join(SEPARATOR));
    }
    seeds.push(session_seed());
    seeds.extend(heavy_read_seeds());
    seeds
}

/// Returns an input that opens a session, repeats a request after a restart, and lets the session expire. Generated
/// requests would hardly ever name an open session.
fn session_seed() -> Vec<u8> {
    let open = batch_of(Command::open_session(10_000));
    let reply = Reply::decode(&Replicas::new().apply(open.encode().unwrap())).unwrap();
    let Reply::SessionOpened { session, .. } = reply else { panic!("no session was opened: {reply:?}") };
    let txn = Txn::new().then(Operation::put_ephemeral("lock", "mine")).then(Operation::get(LONG_KEY));
    let mut request = Request::from(Command::Txn(txn));
    request.session = Some(SessionTag { session, number: 1, acked_below: 0 });
    let write = batch_of(request);
    let writes = [(0, 1), (RESTART, 1), (0, 60)].map(|(flags, seconds)| part(BATCH, flags, seconds, &write));
    [part(BATCH, 0, 0, &open), writes.join(SEPARATOR)].join(SEPARATOR)
}

/// Returns inputs whose transactions would read a gigabyte or more if a read were not charged to the batch.
fn heavy_read_seeds() -> [Vec<u8>; 2] {
    let mut is_not_empty = Compare::value(LONG_KEY, "");
    is_not_empty.relation = kv_api::Relation::Greater;
    let comparisons = (0..128).fold(Txn::new(), |txn, _| txn.when(is_not_empty.clone()));
    // The results exceed their limit, so each copy is rejected after its reads.
    let gets = (0..128).fold(Txn::new(), |txn, _| txn.then(Operation::get(LONG_KEY)));
    [comparisons, gets].map(|txn| part(BATCH, COPIES_256, 0, &batch_of(Command::Txn(txn))))
}
