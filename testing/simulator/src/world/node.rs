//! A node: its disk and tables, and the current process, if one runs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    EngineConfig, EngineStatus, LogIndex, LogRead, Membership, MonoTime, NodeId, RequestId, Role, SharedEntry,
    SnapshotStore, StateMachine, StoreId, StoreStart, Tables, Write, WriteId, codec, records,
};
use kv_machine::{Item, KvError, KvMachine, read_applied, schema};
use memory::{MemorySnapshots, MemoryTables};

use crate::checks::{Identity, IssuedRequest};
use crate::disk::Disk;
use crate::protocol::{AnyCore, EngineKind, Recovery};
use crate::world::WorldConfig;
use crate::world::applier::Job;
use crate::world::clock::Clock;
use crate::world::connectivity::Connectivity;
use crate::world::counted_tables::CountedTables;
use crate::world::cpu::Busy;
use crate::world::event_queue::Task;
use crate::world::expiry_task::PendingExpiry;
use crate::world::fault_injector::ArmedCrash;
use crate::world::snapshots::{SnapshotState, TrimRequest};

#[derive(Debug)]
pub(crate) struct SimulatedNode {
    pub(crate) id: NodeId,
    /// The number of the node's current or last process. It tags the simulator's events, and no node can read it.
    pub(crate) boot: u64,
    /// The number of starts that the disk has counted.
    stored_boots: u64,
    pub(crate) disk: Disk,
    pub(crate) tables: Arc<MemoryTables>,
    pub(crate) snapshots: Arc<MemorySnapshots>,
    /// The id of the node's disk. A replacement disk has a new id.
    pub(crate) store: StoreId,
    /// Replaced disks: entries that they accepted still count.
    pub(crate) replaced_disks: Vec<(StoreId, Disk)>,
    /// A copy of the node's log, tables and boot count, from which it may restart.
    copy: Option<(Disk, Arc<MemoryTables>, u64)>,
    pub(crate) clock: Clock,
    pub(crate) slowness: Slowness,
    /// Whether recovery has found permanent damage.
    pub(crate) has_unusable_disk: bool,
    pub(crate) armed: Option<ArmedCrash>,
    pub(crate) process: Option<Process>,
}

const STORE_ID_STEP: u128 = 100;

pub(crate) fn first_store(id: NodeId) -> StoreId {
    StoreId(u128::from(id.0))
}

/// Factors by which work and syncs are slowed down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slowness {
    pub(crate) work: u32,
    pub(crate) sync: u32,
}

impl Slowness {
    pub(crate) const NONE: Slowness = Slowness { work: 1, sync: 1 };
}

#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) core: Box<dyn AnyCore>,
    pub(crate) machine: KvMachine,
    /// The node's tables, as `machine` accesses them.
    pub(crate) tables: Arc<CountedTables>,
    /// The last entry that the current dispatch has applied on the fast path. The engine does not know of it yet.
    pub(crate) applied_on_fast_path: Option<LogIndex>,
    pub(crate) boot_id: u64,
    /// The requests of this process, in the order of their sequence numbers.
    requests: Vec<IssuedRequest>,
    /// Writes that the engine has issued and the disk has not performed.
    pub(crate) writes: VecDeque<Write>,
    /// Whether the engine has effects that were not dispatched.
    pub(crate) has_pending_effects: bool,
    last_write: WriteId,
    /// Pending trims, each with the last write before it.
    pub(crate) trims: VecDeque<(WriteId, TrimRequest)>,
    /// The number of writes in the current sync.
    pub(crate) syncing: Option<usize>,
    pub(crate) jobs: VecDeque<Job>,
    /// The tick interval that the engine was last given.
    pub(crate) tick_interval: Option<Duration>,
    /// When the timers of the sessions and leases advance next.
    pub(crate) polls_at: MonoTime,
    pub(crate) expiries: Vec<PendingExpiry>,
    pub(crate) messages_received: u64,
    pub(crate) generation: u64,
    pub(crate) snapshots: SnapshotState,
    pub(crate) log_reads: VecDeque<LogRead>,
    /// Whether the process is suspended, as by SIGSTOP.
    pub(crate) paused: bool,
    /// Events that wait until the process resumes.
    pub(crate) held: Vec<Task>,
    pub(crate) busy: Option<Busy>,
    /// Writes that wait until the hung disk responds.
    pub(crate) held_by_disk: Vec<Task>,
    pub(crate) connectivity: Connectivity,
    pub(crate) reported: (Role, Option<NodeId>),
}

/// Draws how much of its changes a state machine keeps only in memory, not in its tables: nothing, a little or
/// everything. Returns the limits of the unwritten changes, of the recent changes and of the queued writes.
fn memory_of(seed: u64) -> [usize; 3] {
    [seed, seed / 4, seed / 16].map(|choice| [0, 300, 3_000, 1 << 20][choice as usize % 4])
}

impl SimulatedNode {
    pub(crate) fn new(id: NodeId, clock: Clock) -> SimulatedNode {
        let tables: Arc<MemoryTables> = Arc::default();
        SimulatedNode {
            id,
            boot: 0,
            stored_boots: 0,
            disk: Disk::new(),
            snapshots: Arc::new(MemorySnapshots::new(tables.clone(), read_applied)),
            tables,
            store: first_store(id),
            replaced_disks: Vec::new(),
            copy: None,
            clock,
            slowness: Slowness::NONE,
            has_unusable_disk: false,
            armed: None,
            process: None,
        }
    }

    pub(crate) fn wipe(&mut self) {
        assert!(self.process.is_none(), "the disk of node {} is wiped while its process runs", self.id);
        let old = std::mem::take(&mut self.disk);
        self.replaced_disks.push((self.store, old));
        self.store.0 += STORE_ID_STEP;
        self.stored_boots = 0;
        self.has_unusable_disk = false;
        self.tables = Arc::default();
        self.snapshots = Arc::new(MemorySnapshots::new(self.tables.clone(), read_applied));
    }

    pub(crate) fn copy_files(&mut self) {
        self.copy = Some((self.disk.copy(), Arc::new(self.tables.checkpoint()), self.stored_boots));
    }

    /// Replaces the node's files with the earlier copy. If `is_noticed`, the store detects this and refuses to start.
    pub(crate) fn go_back(&mut self, is_noticed: bool) {
        assert!(self.process.is_none(), "the files of node {} are replaced while its process runs", self.id);
        let Some((disk, tables, boots)) = self.copy.take() else { return };
        self.stored_boots = boots;
        self.disk.go_back(&disk, is_noticed);
        if !is_noticed {
            self.snapshots = Arc::new(MemorySnapshots::new(tables.clone(), read_applied));
            self.tables = tables;
        }
    }

    /// All disks that the node has had.
    pub(crate) fn disks(&self) -> impl Iterator<Item = (Identity, &Disk)> {
        let all = self.replaced_disks.iter().map(|(store, disk)| (*store, disk)).chain([(self.store, &self.disk)]);
        all.map(|(store, disk)| ((self.id, store), disk))
    }

    pub(crate) fn local(&self, now: MonoTime) -> MonoTime {
        self.clock.local(now)
    }

    /// Returns the world time at which the engine's next timer expires. Returns `None` while effects are pending: the
    /// driver checks its timers only after it has dispatched them.
    pub(crate) fn timer_expires_at(&self) -> Option<MonoTime> {
        let process = self.process.as_ref().filter(|process| !process.paused && !process.has_pending_effects)?;
        let deadline = process.core.deadline();
        (deadline < MonoTime::NEVER).then(|| self.clock.world(deadline))
    }

    /// As [`SimulatedNode::timer_expires_at`], but `None` while the node is busy.
    pub(crate) fn wakes_at(&self) -> Option<MonoTime> {
        self.process.as_ref().filter(|process| process.busy.is_none())?;
        self.timer_expires_at()
    }

    pub(crate) fn next_poll(&self) -> Option<MonoTime> {
        let process = self.process.as_ref().filter(|process| !process.paused && process.tick_interval.is_some())?;
        Some(process.polls_at)
    }

    pub(crate) fn next_transfer(&self) -> Option<MonoTime> {
        let process = self.process.as_ref().filter(|process| !process.paused)?;
        let deadline = process.snapshots.manager.deadline();
        (deadline < MonoTime::NEVER).then(|| self.clock.world(deadline))
    }

    pub(crate) fn status(&self) -> Option<EngineStatus> {
        self.process.as_ref().map(|process| process.core.status())
    }

    /// Returns a key's value as the node's process sees it, or else as stored in the node's tables.
    pub(crate) fn peek(&self, key: &[u8]) -> Result<Option<Item>, KvError> {
        match &self.process {
            Some(process) => process.machine.reader().get(key),
            None => KvMachine::open(self.tables.clone())?.reader().get(key),
        }
    }

    pub(crate) fn persisted(&self) -> LogIndex {
        let record = self.tables.get_persisted(schema::META, schema::PROGRESS_KEY).ok().flatten();
        let progress = record.and_then(|bytes| codec::decode::<schema::Progress>(&bytes).ok());
        progress.map_or(LogIndex::ZERO, |progress| progress.index)
    }

    pub(crate) fn start(
        &mut self,
        engine: EngineKind,

        mut config: EngineConfig,
        founders: Membership,
        world: &WorldConfig,
        now: MonoTime,
    ) -> Result<(), replica::ReplicaError> {
        assert!(self.process.is_none(), "node {} is already running", self.id);
        self.boot += 1;
        self.stored_boots += 1;
        // The process number stands in for a random number, so that all engines get the same ids.
        let start = StoreStart { store: self.store, boots: self.stored_boots, incarnation: self.boot };
        // The first process of each node has a short id, which keeps transcripts readable.
        let boot_id = if self.boot == 1 { 1 } else { start.boot_id() };
        config.boot = boot_id;
        let failed = |error: KvError| replica::ReplicaError::Machine(error.into());
        let tables = Arc::new(CountedTables::new(self.tables.clone()));
        let mut machine = KvMachine::open(tables.clone()).map_err(failed)?;
        machine.limit_change_log(world.history_bytes);
        let [unwritten_bytes_max, recent_bytes_max, queued_bytes_max] =
            if world.tables_lag { memory_of(config.seed) } else { [0; 3] };
        machine.limit_queued_writes(queued_bytes_max);
        machine.limit_unwritten_changes(unwritten_bytes_max);
        machine.limit_recent_changes(recent_bytes_max);
        if machine.applied().map_err(replica::ReplicaError::Machine)?.position.index == LogIndex::ZERO {
            // As in the service: the tables, and so every snapshot, hold the membership from the first start on.
            machine.bootstrap(Arc::new(founders.clone())).map_err(failed)?;
        }
        let installed = self.snapshots.installed().map_err(|error| replica::ReplicaError::Snapshots(error.into()))?;
        let recovery =
            Recovery { config, founders, log: &self.disk, machine: &machine, installed, now: self.local(now) };
        let core = (engine.recover)(recovery)?;
        let (status, applied) = (core.status(), core.applied());
        self.process = Some(Process {
            core,
            machine,
            tables,
            applied_on_fast_path: None,
            boot_id,
            requests: Vec::new(),
            writes: VecDeque::new(),
            has_pending_effects: false,
            last_write: WriteId(0),
            trims: VecDeque::new(),
            syncing: None,
            jobs: VecDeque::new(),
            tick_interval: None,
            polls_at: MonoTime::default(),
            expiries: Vec::new(),
            messages_received: 0,
            generation: 0,
            snapshots: SnapshotState::new(&world.snapshots, &self.snapshots, applied),
            log_reads: VecDeque::new(),
            paused: false,
            held: Vec::new(),
            busy: None,
            held_by_disk: Vec::new(),
            connectivity: Connectivity::new(&status.membership),
            reported: (status.role, status.leader),
        });
        Ok(())
    }
}

impl Process {
    pub(crate) fn next_request(&mut self, origin: NodeId, request: IssuedRequest) -> RequestId {
        self.requests.push(request);
        RequestId { origin, boot: self.boot_id, sequence: self.requests.len() as u64 }
    }

    pub(crate) fn request(&self, sequence: u64) -> Option<&IssuedRequest> {
        self.requests.get(usize::try_from(sequence.checked_sub(1)?).ok()?)
    }

    /// Takes the oldest `count` writes, and returns them with the id of the last write.
    pub(crate) fn take_writes(&mut self, count: usize) -> Option<(Vec<Write>, WriteId)> {
        let count = count.min(self.writes.len());
        let group: Vec<Write> = self.writes.drain(..count).collect();
        let last = group.last()?.id;
        Some((group, last))
    }

    /// Puts back writes that the disk did not perform.
    pub(crate) fn return_writes(&mut self, group: Vec<Write>) {
        for write in group.into_iter().rev() {
            self.writes.push_front(write);
        }
    }

    pub(crate) fn queue(&mut self, write: Write) {
        self.last_write = write.id;
        self.writes.push_back(write);
    }

    pub(crate) fn next_write(&self) -> WriteId {
        WriteId(self.last_write.0 + 1)
    }

    /// Returns the log's entry at `index`, after applying the pending writes to the `durable` entry.
    pub(crate) fn entry_at(&self, index: LogIndex, durable: Option<&SharedEntry>) -> Option<SharedEntry> {
        self.writes.iter().fold(durable.cloned(), |entry, write| {
            let entry = entry.filter(|_| write.remove_from.is_none_or(|from| from > index));
            write.entries.iter().find(|put| put.index == index).cloned().or(entry)
        })
    }

    /// Returns how many of the oldest `count` writes come before the next trim.
    pub(crate) fn group_len(&self, count: usize) -> usize {
        let after = self.trims.front().map(|(after, _)| *after);
        self.writes.iter().take(count).take_while(|write| after.is_none_or(|after| write.id <= after)).count()
    }

    /// Returns the next trim if all writes before it are done.
    pub(crate) fn next_trim(&mut self) -> Option<TrimRequest> {
        let first = self.writes.front().map(|write| write.id);
        self.trims.front().filter(|(after, _)| first.is_none_or(|first| first > *after))?;
        self.trims.pop_front().map(|(_, wanted)| wanted)
    }

    pub(crate) fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, KvError> {
        if let Some(run) = records(entries).next().filter(|run| run.is_run() && run.count() == entries.len()) {
            self.machine.apply_noops(run)?;
            return Ok(vec![Bytes::new(); entries.len()]);
        }
        let replies = self.machine.apply(entries)?;
        assert_eq!(entries.len(), replies.len(), "the state machine must give one reply for each entry");
        Ok(replies)
    }

    pub(crate) fn applied_by_tables(&self) -> LogIndex {
        self.machine.applied().map(|state| state.position.index).unwrap_or_default()
    }

    pub(crate) fn digest(&mut self) -> Result<(LogIndex, [u8; 32]), KvError> {
        Ok(self.machine.digest()?(&|| false)?.unwrap_or_else(|| unreachable!("it was not cancelled")))
    }
}
