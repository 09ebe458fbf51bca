//! Minimal components for a replica: an engine of one node, a log and a state machine in memory, no network.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::*;
use engine_core::log_writer::LogWriter;
use replica::{NoSnapshots, Parts, Replica, ReplicaConfig, SnapshotSettings};

use crate::gated::Gate;

/// An engine of a single node, where every durable entry is committed. The command `panic` breaks an invariant, and
/// 5,000 no-ops precede the command `no-ops`. A leader transfer sends a snapshot instead, and a tick interval causes one tick at once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Solo {
    node: NodeId,
    last: LogIndex,
    commit: LogIndex,
    handed_out: LogIndex,
    writer: LogWriter,
    open: Vec<SharedEntry>,
    reads: Vec<RequestId>,
    rejected: Vec<Rejected>,
    leads: bool,
    base: LogIndex,
    snapshots: Vec<SendSnapshot>,
    membership: Arc<Membership>,
    /// A membership that is in force once this entry is committed.
    changing: Option<(LogIndex, Arc<Membership>)>,
}

impl Engine for Solo {
    type Message = u8;
    const ENGINES: EngineSet = EngineSet::new(&[EngineInfo::new("solo")]);

    fn recover(config: EngineConfig, recovered: Recovered, _: MonoTime) -> Result<Solo, EngineError> {
        let last = recovered.log.ballots.last().unwrap_or(recovered.base.index);
        let open = recovered.log.tail.into_iter().filter(|entry| entry.index > recovered.applied.index).collect();
        Ok(Solo {
            node: config.node,
            last,
            commit: last,
            handed_out: recovered.applied.index,
            writer: LogWriter::default(),
            open,
            reads: Vec::new(),
            rejected: Vec::new(),
            leads: true,
            base: recovered.base.index,
            snapshots: Vec::new(),
            membership: recovered.membership.latest,
            changing: None,
        })
    }

    fn step(&mut self, _: MonoTime, input: Input<u8>) {
        match input {
            Input::Propose { id, data } => self.propose(id, data),
            Input::Read { id, mode: ReadMode::Log } => self.propose(id, Data::default()),
            Input::Read { id, mode: ReadMode::Quorum } => {
                self.rejected.push(Rejected { id, reason: Rejection::Unsupported { what: "this".into() } });
            }
            Input::Read { id, .. } => self.reads.push(id),
            Input::SetTickInterval { every: Some(_) } => self.append(Payload::Tick),
            Input::Persisted { write } => {
                self.writer.persisted(write);
                self.commit = self.writer.first_volatile().map_or(self.last, LogIndex::previous);
            }
            Input::Campaign => self.leads = !self.leads,
            Input::Applied { through } => {
                assert!(through <= self.handed_out, "{through} applied, but {} was handed out", self.handed_out);
            }
            Input::Trimmed { base } => {
                assert!(base.index <= self.handed_out, "trimmed past what is applied");
                self.base = self.base.max(base.index);
            }
            Input::SnapshotInstalled { base, .. } => {
                assert!(base.index > self.handed_out, "an older one was installed");
                (self.base, self.commit, self.handed_out) = (base.index, base.index, base.index);
                self.last = self.last.max(base.index);
                self.open.retain(|entry| entry.index > base.index);
            }
            Input::TransferLeadership { to: Some(to), .. } => {
                self.snapshots.push(SendSnapshot { to, at_least: LogIndex(1) });
            }
            Input::ChangeMembership { id, target, .. } => self.change(id, &target),
            Input::TransferLeadership { id, .. } => {
                self.rejected.push(Rejected { id, reason: Rejection::Unsupported { what: "this".into() } });
            }
            _ => {}
        }
    }

    fn take_effects(&mut self) -> Effects<u8> {
        let committed: Vec<SharedEntry> =
            self.open.iter().filter(|entry| entry.index <= self.commit).cloned().collect();
        self.open.retain(|entry| entry.index > self.commit);
        if let Some(entry) = committed.last() {
            self.handed_out = entry.index;
        }
        let mut connected_peers = None;
        if let Some((_, members)) = self.changing.take_if(|(index, _)| *index <= self.commit) {
            connected_peers = Some(members.clone());
            self.membership = members;
        }
        let reads = std::mem::take(&mut self.reads).into_iter();
        Effects {
            connected_peers,
            write: self.writer.take(self.commit),
            committed: consensus_api::records(&committed).collect(),
            reads_ready: reads.map(|id| ReadReady { id, index: self.commit }).collect(),
            rejected: std::mem::take(&mut self.rejected),
            snapshots: std::mem::take(&mut self.snapshots),
            role: Some(RoleChange { role: Role::Leader, leader: self.leader(), ballot: Ballot::new(1, self.node) }),
            ..Effects::default()
        }
    }

    fn deadline(&self) -> MonoTime {
        MonoTime::NEVER
    }

    fn status(&self) -> EngineStatus {
        EngineStatus {
            role: Role::Leader,
            leader: self.leader(),
            ballot: Ballot::new(1, self.node),
            commit_index: self.commit,
            last_index: self.last,
            base_index: self.base,
            membership: self.membership.clone(),
            is_changing: self.changing.is_some(),
            progress: BTreeMap::new(),
        }
    }
}

impl Solo {
    /// Each node takes proposals for itself, but the first voter is the leader whose tables count.
    fn leader(&self) -> Option<NodeId> {
        self.membership.voters.first().copied()
    }

    fn propose(&mut self, id: RequestId, data: Data) {
        assert!(data.0 != "panic", "asked to panic");
        if data.0 == "no-ops" {
            (0..5000).for_each(|_| self.append(Payload::Noop));
        }
        if self.leads {
            self.append(Payload::Command { id, data });
        } else {
            self.rejected.push(Rejected { id, reason: Rejection::NoLeader });
        }
    }

    fn change(&mut self, id: RequestId, target: &Membership) {
        let checked = match &self.changing {
            Some(_) => Err(Rejection::ChangePending),
            None => membership_change::check(&self.membership, target),
        };
        if let Err(reason) = checked {
            return self.rejected.push(Rejected { id, reason });
        }
        let membership = Arc::new(Membership { version: target.version + 1, ..target.clone() });
        self.append(Payload::Membership { id, membership: membership.clone() });
        self.changing = Some((self.last, membership));
    }

    fn append(&mut self, payload: Payload) {
        self.last = self.last.next();
        let (index, ballot, log_time) = (self.last, Ballot::new(1, self.node), LogTime::default());
        let entry = Arc::new(Entry { index, ballot, log_time, payload });
        self.writer.put(entry.clone());
        self.open.push(entry);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub &'static str);

impl From<Failure> for StoreError {
    fn from(error: Failure) -> StoreError {
        StoreError::recoverable(error)
    }
}

/// A log in memory whose writes can be blocked or fail.
#[derive(Default)]
pub struct MemoryLog {
    entries: Mutex<BTreeMap<LogIndex, SharedEntry>>,
    base: Mutex<LogId>,
    pub writes: Gate,
    pub fails: AtomicBool,
}

impl LogStore for MemoryLog {
    fn base(&self) -> LogId {
        *self.base.lock().unwrap()
    }

    fn recover(&self, _: usize) -> Result<RecoveredLog, StoreError> {
        let tail: Vec<SharedEntry> = self.entries.lock().unwrap().values().cloned().collect();
        let mut recovered = RecoveredLog { tail, ..RecoveredLog::default() };
        for entry in &recovered.tail {
            recovered.ballots.set(entry.index, entry.ballot);
        }
        Ok(recovered)
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.writes.pass();
        if self.fails.load(Ordering::SeqCst) {
            return Err(Failure("the disk is on fire").into());
        }
        let mut entries = self.entries.lock().unwrap();
        let below = writes.iter().flat_map(|write| &write.entries).any(|entry| entry.index <= self.base().index);
        assert!(!below, "written below the base");
        entries.extend(writes.iter().flat_map(|write| &write.entries).map(|entry| (entry.index, entry.clone())));
        Ok(())
    }

    fn read(&self, range: RangeInclusive<LogIndex>, _: usize) -> Result<Vec<SharedEntry>, StoreError> {
        Ok(self.entries.lock().unwrap().range(range).map(|(_, entry)| entry.clone()).collect())
    }

    fn trim(&self, base: LogId) -> Result<(), StoreError> {
        if base.index > self.base().index {
            *self.base.lock().unwrap() = base;
            self.entries.lock().unwrap().retain(|index, _| *index > base.index);
        }
        Ok(())
    }

    fn reset_to(&self, _: LogId) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A state machine that returns the number of commands so far. The command `fail` makes it fail.
#[derive(Default)]
pub struct Counter {
    pub count: u64,
    pub applied: AppliedState,
    pub flushed: Arc<AtomicBool>,
    pub flush_fails: bool,
    pub panics: bool,
    pub entries_per_batch: Option<usize>,
    /// Requests ticks once it has applied this many entries.
    pub ticks_after: Option<u64>,
    pub ticks: Arc<AtomicU64>,
    /// Digests can be paused here.
    pub digests: Arc<Gate>,
    /// The steps of a write to the tables can be paused here. Each write takes two steps.
    pub write_steps: Arc<Gate>,
    /// Has a table writer, which fails at once.
    pub table_writer_fails: bool,
    /// Never waits for a disk.
    pub is_quick: bool,
    /// The number of batches that the applier's thread has applied.
    pub batches_of_thread: Arc<AtomicU64>,
}

impl StateMachine for Counter {
    fn applied(&self) -> Result<AppliedState, StoreError> {
        Ok(self.applied.clone())
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        Ok(LogIndex::ZERO)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        assert!(!self.panics, "asked to panic");
        let is_thread = std::thread::current().name() == Some("applier");
        self.batches_of_thread.fetch_add(u64::from(is_thread), Ordering::SeqCst);
        let mut replies = Vec::new();
        for entry in entries.iter().take(self.entries_per_batch.unwrap_or(usize::MAX)) {
            if let Some(data) = entry.payload.command()
                && data.0 == "fail"
            {
                return Err(Failure("the tables are gone").into());
            }
            self.count += 1;
            self.ticks.fetch_add(u64::from(entry.payload == Payload::Tick), Ordering::SeqCst);
            // Its replies are numbers, whatever the entry.
            let _action = self.applied.advance(entry);
            replies.push(Bytes::from(self.count.to_string()));
        }
        Ok(replies)
    }

    fn is_quick(&self, _: &[SharedEntry]) -> bool {
        self.is_quick
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.ticks_after.filter(|from| self.count >= *from).map(|_| Duration::from_secs(1))
    }

    fn table_writer(&mut self) -> Option<TableWriter> {
        self.table_writer_fails.then(|| -> TableWriter { Box::new(|| Err(Failure("no free space").into())) })
    }

    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        let gate = self.write_steps.clone();
        Ok(Box::new(move || {
            gate.pass();
            Ok(gate.begun().is_multiple_of(2))
        }))
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if self.flush_fails {
            return Err(Failure("no free space").into());
        }
        self.flushed.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        Ok(self.applied.clone())
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        let digest = (self.applied.position.index, [u8::try_from(self.count).unwrap_or(u8::MAX); 32]);
        let gate = self.digests.clone();
        Ok(Box::new(move |is_cancelled| {
            gate.pass_unless(is_cancelled);
            Ok((!is_cancelled()).then_some(digest))
        }))
    }
}

/// A transport without peers.
#[derive(Default)]
pub struct NoNetwork {
    closed: tokio::sync::Notify,
}

#[async_trait]
impl Transport for NoNetwork {
    fn send(&self, _: NodeId, _: Lane, _: Bytes) {}

    async fn receive(&self, _: &mut Vec<Incoming>) -> bool {
        self.closed.notified().await;
        false
    }

    fn set_membership(&self, _: &Membership) {}

    async fn close(&self) {
        self.closed.notify_one();
    }
}

pub fn engine_config(node: NodeId) -> EngineConfig {
    EngineConfig {
        node,
        store: None,
        boot: 1,
        seed: 1,
        timing: Timing::default(),
        limits: Limits::default(),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
        first_engine: None,
    }
}

/// The configuration of a node that is the only member.
pub fn config(node: NodeId, requests_max: usize, snapshots: SnapshotSettings) -> ReplicaConfig {
    let member = Member { address: "nowhere:1".into(), store: StoreId(1), priority: 0 };
    let founders = Membership::of_voters([(node, member)]);
    ReplicaConfig { engine: engine_config(node), founders, requests_max, snapshots }
}

/// Starts a replica that takes this many requests at a time.
pub fn start(log: &Arc<MemoryLog>, machine: Counter, requests_max: usize) -> Replica {
    try_start(log, machine, requests_max).unwrap()
}

pub fn try_start(
    log: &Arc<MemoryLog>,
    machine: Counter,
    requests_max: usize,
) -> Result<Replica, replica::ReplicaError> {
    let config = config(NodeId(1), requests_max, SnapshotSettings::on_demand());
    let transport = Arc::new(NoNetwork::default());
    let parts = Parts::new(log.clone(), transport, machine, Arc::new(NoSnapshots));
    replica::start::<Solo>(config, parts)
}

/// No passing test waits this long.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);
