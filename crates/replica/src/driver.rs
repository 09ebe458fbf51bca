//! The task that owns the engine.
//!
//! ```text
//!   clients ───▶┐                        ┌──▶ writer thread ──▶ Persisted ──┐
//!   peers ─────▶├─▶ step × n ─▶ take ────┼──▶ transport                     │
//!   threads ───▶┘     ▲                  ├──▶ applier thread ─▶ Applied ────┤
//!                     │                  └──▶ reader thread ──▶ EntriesRead ┤
//!                     └─────────────────────────────────────────────────────┘
//! ```
//!
//! The task steps the engine through all queued inputs, and then dispatches the effects in the order of
//! [`crate::core`]. There is no linger timer: inputs form a batch while the disk is busy, and an idle system responds
//! at once.

mod peers;
mod rollback;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus_api::{
    AppliedMembership, ClockState, Diagnostics, Engine, EngineName, EngineSet, EngineStatus, Input, LogId, LogIndex,
    LogRead, Membership, MonoTime, NodeId, Outgoing, ReadMode, Record, Rejected, Rejection, RequestId, Role,
    RoleChange, SendSnapshot, SharedEntry, Transport, Write,
};
use parking_lot::Mutex;
use runtime::worker;
use tokio::sync::{Notify, mpsc, watch};

pub(crate) use self::rollback::Held;
use crate::Divergence;
use crate::applier::{self, Applier, ApplierJob};
use crate::clock;
use crate::completions::{Completion, SnapshotReply};
use crate::consistency_check::{AppliedHash, ConsistencyCheck, SEND_INTERVAL};
use crate::core::{ActionHandler, Core};
use crate::counters::Counters;
use crate::early_reply::{EarlyReplyMessage, WantedReplies};
use crate::error::FatalError;
use crate::lookahead::Unapplied;
use crate::milestones::Milestones;
use crate::pending::{Pending, Response};
use crate::pressure::{Gauges, PressureMonitor, WAIT_TARGET};
use crate::quorum_silence::QuorumSilence;
use crate::receiver::PeerMessage;
use crate::role_metrics;
use crate::rollback_check::RollbackCheck;
use crate::snapshots::SnapshotHandle;
use crate::timer::Timer;
use crate::versions::Versions;
use crate::watchdog::{Iteration, Watchdog};
use crate::writer::{LogChange, QuickLog};

/// A request of the [`Replica`](crate::Replica) handle.
pub(crate) enum Request {
    Propose { id: RequestId, data: bytes::Bytes, deadline: MonoTime },
    ProposeWithEarlyReply { id: RequestId, data: bytes::Bytes, deadline: MonoTime },
    Read { id: RequestId, mode: ReadMode },
    ChangeMembership { id: RequestId, target: Arc<Membership>, is_forced: bool },
    TransferLeadership { id: RequestId, to: Option<NodeId> },
    SwitchEngine { id: RequestId, to: EngineName },
    Campaign,
    AnnounceMilestone,
    Snapshot(SnapshotReply),
    Stop,
}

/// The maximum number of inputs of one kind per batch.
const INPUTS_PER_BATCH_MAX: usize = 8192;
/// The task runs at least this often, which shows that it is alive.
const WAIT_MAX: Duration = Duration::from_secs(1);
const DIAGNOSTICS_INTERVAL: Duration = Duration::from_millis(250);

/// The engine's task, with its channels.
pub(crate) struct Driver<E: Engine> {
    pub(crate) node: NodeId,
    pub(crate) engines: EngineSet,
    pub(crate) core: Core<E>,
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) inbox: mpsc::Receiver<PeerMessage<E::Message>>,
    pub(crate) completions: mpsc::UnboundedReceiver<Completion>,
    pub(crate) changes: worker::Sender<LogChange>,
    pub(crate) quick_log: Option<QuickLog>,
    pub(crate) applier: Arc<Mutex<Applier>>,
    /// The result of entries that this task applied itself, kept until it is reported to the engine.
    pub(crate) applied_here: Option<AppliedHash>,
    /// This is `None` if the state machine has no lookahead.
    pub(crate) unapplied: Option<Unapplied>,
    pub(crate) jobs: worker::Sender<ApplierJob>,
    pub(crate) log_reads: worker::Sender<LogRead>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) pending: Arc<Pending>,
    pub(crate) shared: SharedStatus,
    pub(crate) pressure: PressureMonitor,
    pub(crate) silence: QuorumSilence,
    pub(crate) snapshots: SnapshotHandle,
    pub(crate) consistency: ConsistencyCheck,
    pub(crate) rollbacks: RollbackCheck,
    pub(crate) held: Held<E::Message>,
    /// When the engine was last stepped.
    pub(crate) stepped_at: MonoTime,
    /// When the hashes and the summary of the log were last sent.
    pub(crate) hashes_sent_at: MonoTime,
    pub(crate) diagnostics_due: MonoTime,
    pub(crate) wall_clock: clock::WallClockReader,
}

/// The maximum size of the entries that wait for this node's disk; above it, the node rejects its own clients'
/// proposals. A quorum may make progress without this disk. An engine that bounds its unwritten entries rejects
/// earlier, and also rejects forwarded proposals.
const UNSYNCED_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub(crate) struct StatusSnapshot {
    pub(crate) engine: EngineStatus,
    pub(crate) applied_index: LogIndex,
    pub(crate) snapshot_index: LogIndex,
}

/// The engine's state, readable without its task.
#[derive(Clone)]
pub(crate) struct SharedStatus {
    pub(crate) status: Arc<watch::Sender<StatusSnapshot>>,
    pub(crate) role: Arc<watch::Sender<RoleChange>>,
    /// Wakes the requests that wait for a leader in their order of arrival. The order of `role` is random.
    pub(crate) role_changed: Arc<Notify>,
    pub(crate) is_quorum_silent: watch::Sender<bool>,
    /// When this node lost its leader, unless it has a leader or has never had one.
    pub(crate) leader_lost_at: Arc<Mutex<Option<MonoTime>>>,
    pub(crate) applied_membership: Arc<Mutex<Option<AppliedMembership>>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) wanted_replies: Arc<WantedReplies>,
    pub(crate) gauges: Arc<Gauges>,
    pub(crate) diagnostics: Arc<Mutex<Arc<Diagnostics>>>,
    pub(crate) milestones: Arc<Milestones>,
    pub(crate) versions: Arc<Versions>,
}

impl SharedStatus {
    pub(crate) fn of<E: Engine>(node: NodeId, core: &Core<E>, snapshot_index: LogIndex) -> SharedStatus {
        let engine = core.engine().status();
        let role = RoleChange { role: engine.role, leader: engine.leader, ballot: engine.ballot };
        SharedStatus::new(node, StatusSnapshot { engine, applied_index: core.applied(), snapshot_index }, role)
    }

    pub(crate) fn new(node: NodeId, status: StatusSnapshot, role: RoleChange) -> SharedStatus {
        let (status, role) = (watch::Sender::new(status), watch::Sender::new(role));
        let (status, role) = (Arc::new(status), Arc::new(role));
        let (applied_membership, counters, watchdog, gauges, versions) = Default::default();
        SharedStatus {
            status,
            role,
            role_changed: Arc::default(),
            is_quorum_silent: watch::Sender::default(),
            leader_lost_at: Arc::default(),
            diagnostics: Arc::default(),
            milestones: Arc::default(),
            applied_membership,
            counters,
            watchdog,
            wanted_replies: Arc::new(WantedReplies::new(node)),
            gauges,
            versions,
        }
    }

    pub(crate) fn publish_role(&self, change: RoleChange) {
        let before = self.role.send_replace(change);
        if before.leader.is_some() || change.leader.is_some() {
            *self.leader_lost_at.lock() = change.leader.is_none().then(clock::now);
        }
        self.role_changed.notify_waiters();
    }

    pub(crate) fn read(&self) -> StatusSnapshot {
        self.status.borrow().clone()
    }
}

impl<E: Engine> Driver<E> {
    /// Runs until a shutdown (`Ok`) or a fatal error (its reason).
    pub(crate) async fn run(mut self) -> Result<(), FatalError> {
        let mut timer = Timer::new();
        self.poll_rollback_check(clock::now())?;
        loop {
            let since = clock::now();
            self.shared.watchdog.engine.set(Some(since));
            let deadline = self.core.engine().deadline().min(self.silence.deadline()).min(self.rollbacks.deadline());
            let wait = deadline.min(self.pressure.deadline()).since(since).min(WAIT_MAX);
            let mut batch: Vec<Input<E::Message>> = Vec::new();
            let mut stop = false;
            let iteration = tokio::select! {
                biased;
                Some(completion) = self.completions.recv() => {
                    batch.extend(self.on_completion(completion)?);
                    Iteration::EngineReport
                }
                Some(message) = self.inbox.recv() => {
                    batch.extend(self.on_peer_message(message)?);
                    Iteration::EngineMessage
                }
                request = self.requests.recv() => {
                    match request.unwrap_or(Request::Stop) {
                        Request::Stop => stop = true,
                        request => batch.extend(self.on_request(request)),
                    }
                    Iteration::EngineRequest
                }
                () = timer.wait(wait) => {
                    batch.push(Input::Tick);
                    Iteration::EngineTimer
                }
            };
            self.shared.counters.pending_messages.store(self.inbox.len() as u64, Ordering::Relaxed);
            stop |= self.drain_inputs(&mut batch)?;
            if stop {
                return self.store_last_stamp();
            }
            // Read the clock after the whole batch has arrived, so that the engine notices a pause of the process
            // before it responds to anything.
            let now = self.read_clocks();
            self.step(now, batch).await?;
            // After a pause of the process, a request may come before the timer that is overdue.
            let began = now.min(since + wait);
            self.shared.watchdog.end(iteration, began);
        }
    }

    /// Returns the monotonic time. An engine that needs the wall clock gets its reading first.
    fn read_clocks(&mut self) -> MonoTime {
        if !self.core.engine().needs_wall_clock() {
            return clock::now();
        }
        let (now, reading) = self.wall_clock.read();
        self.core.step(now, reading);
        now
    }

    /// Steps the engine through the inputs, and dispatches the effects.
    async fn step(&mut self, now: MonoTime, batch: Vec<Input<E::Message>>) -> Result<(), FatalError> {
        self.stepped_at = now;
        // Evidence goes to the disk before a client learns of the result that rests on it.
        self.poll_rollback_check(now)?;
        let abandoned = self.pending.take_abandoned(now);
        if !abandoned.is_empty() {
            self.core.step(now, Input::Abandon { ids: abandoned.clone(), fence: self.pending.next_id() });
        }
        for input in batch {
            match &input {
                Input::Propose { id, .. } if abandoned.binary_search(id).is_ok() => continue,
                Input::Persisted { write } => {
                    self.pressure.unsynced.on_persisted(*write, now);
                    self.rollbacks.on_persisted(*write);
                }
                Input::Message { from, .. } => {
                    self.silence.on_message(*from);
                    self.pressure.on_heard(*from, now);
                }
                // A sole voter needs no peer to serve, but its learners may know that it is an old copy.
                Input::Propose { id, .. } | Input::Read { id, .. } if self.rollbacks.is_waiting() => {
                    self.pending.respond([(*id, Response::Rejected(Rejection::NoLeader))]);
                    continue;
                }
                Input::Propose { id, .. } if self.pressure.unsynced.bytes() > UNSYNCED_BYTES_MAX => {
                    self.pending.respond([(*id, Response::Rejected(Rejection::Busy))]);
                    continue;
                }
                _ => {}
            }
            let sender = if let Input::Message { from, .. } = input { from } else { self.node };
            self.core.step(now, input);
            if let Some(rollback) = self.core.engine().rollback() {
                return Err(Divergence::of_rollback(rollback, sender).into());
            }
        }
        loop {
            let actions = self.core.take();
            // Publish the status before any response, so that a client that learns of a result finds it in the status.
            self.shared.status.send_replace(StatusSnapshot {
                engine: self.core.engine().status(),
                applied_index: self.core.applied(),
                snapshot_index: self.snapshots.policy.last(),
            });
            if let Err(reason) = actions.dispatch(self) {
                return Err(self.fatal_report().await.unwrap_or(reason));
            }
            let Some(applied) = self.applied_here.take() else { break };
            if let Some(input) = self.on_completion(Completion::Applied(applied))? {
                self.core.step(now, input);
            }
            if !self.core.has_waiting_reads() {
                // No read is waiting, so these effects can be dispatched with the next batch.
                self.shared.status.send_modify(|status| status.applied_index = self.core.applied());
                break;
            }
        }
        self.after_step(now);
        Ok(())
    }

    /// Publishes the driver's own measurements, and starts the periodic work that is due.
    fn after_step(&mut self, now: MonoTime) {
        let is_silent = self.silence.check(self.node, &self.shared.status.borrow().engine.membership, now);
        self.shared
            .is_quorum_silent
            .send_if_modified(|was_silent| std::mem::replace(was_silent, is_silent) != is_silent);
        self.shared.watchdog.disk.set(self.pressure.unsynced.oldest());
        self.shared.counters.pending_writes.store(self.pressure.unsynced.len() as u64, Ordering::Relaxed);
        self.unapplied.iter_mut().for_each(|unapplied| unapplied.on_applied(self.core.applied()));
        if self.pressure.is_due(now) {
            self.look_ahead(now);
            self.pressure.sample(&self.shared.status.borrow().engine, &*self.transport, &self.shared.gauges, now);
        }
        if self.snapshots.policy.is_due(now, self.core.applied()) {
            self.snapshots.take(None);
        }
        self.snapshots.send_replies();
        if now.since(self.hashes_sent_at) >= SEND_INTERVAL {
            self.hashes_sent_at = now;
            self.send_reports();
            self.snapshots.policy.stagger(self.node, &self.shared.status.borrow().engine.membership);
        }
        if now >= self.diagnostics_due {
            self.diagnostics_due = now + DIAGNOSTICS_INTERVAL;
            self.publish_diagnostics();
        }
    }

    /// Gives the early replies that the lookahead has, if the state machine's queue is full.
    fn look_ahead(&mut self, now: MonoTime) {
        let is_full = self.shared.gauges.read(now).state_machine > WAIT_TARGET;
        if let Some(unapplied) = self.unapplied.as_mut().filter(|_| is_full) {
            let (entries, replies) = unapplied.replies(|id| self.shared.wanted_replies.contains(id));
            self.shared.wanted_replies.send(&*self.transport, &entries, &replies);
            self.pending.respond_applied(&entries, replies);
        }
    }

    fn publish_diagnostics(&self) {
        let diagnostics = Arc::new(self.core.engine().diagnostics());
        let before = std::mem::replace(&mut *self.shared.diagnostics.lock(), diagnostics.clone());
        let clock_of = |it: &Diagnostics| it.local_reads.map(|local| local.clock);
        match clock_of(&diagnostics).filter(|clock| clock_of(&before) != Some(*clock)) {
            Some(ClockState::Trusted) => tracing::info!("the clock is trusted, so reads are local"),
            None | Some(ClockState::Starting) => {}
            Some(clock) => tracing::warn!(
                clock = clock.name(),
                "the clock is not trusted, so local reads ask a quorum; check that a time daemon keeps the clock's error \
                 below half of local-reads-clock-skew-ms"
            ),
        }
    }

    /// Returns the reason that a thread reported for exiting. Its channel closes shortly before the report arrives, and
    /// only the report names the cause, such as a full disk.
    async fn fatal_report(&mut self) -> Option<FatalError> {
        while let Some(completion) = self.completions.recv().await {
            if let Completion::Fatal(reason) = completion {
                return Some(reason);
            }
        }
        None
    }

    /// Adds all waiting inputs to the batch. Returns whether a stop is among them.
    fn drain_inputs(&mut self, batch: &mut Vec<Input<E::Message>>) -> Result<bool, FatalError> {
        for _ in 0..INPUTS_PER_BATCH_MAX {
            let Ok(completion) = self.completions.try_recv() else { break };
            batch.extend(self.on_completion(completion)?);
        }
        for _ in 0..INPUTS_PER_BATCH_MAX {
            let Ok(message) = self.inbox.try_recv() else { break };
            batch.extend(self.on_peer_message(message)?);
        }
        self.release_held(batch)?;
        for _ in 0..INPUTS_PER_BATCH_MAX {
            match self.requests.try_recv() {
                Ok(Request::Stop) => return Ok(true),
                Ok(request) => batch.extend(self.on_request(request)),
                Err(_) => break,
            }
        }
        Ok(false)
    }

    /// Converts a thread's report to an input, if the engine needs one. Returns a fatal report as the error.
    fn on_completion(&mut self, completion: Completion) -> Result<Option<Input<E::Message>>, FatalError> {
        match completion {
            Completion::Persisted(write) => return Ok(Some(Input::Persisted { write })),
            Completion::RunsStored => self.on_runs_stored(),
            Completion::Applied(applied) => {
                let through = applied.index;
                self.consistency.hashes.add(applied);
                self.snapshots.installations.applied(through);
                return Ok(Some(Input::Applied { through }));
            }
            Completion::EntriesRead(id, entries) => return Ok(Some(Input::EntriesRead { id, entries })),
            Completion::Trimmed(base) => return Ok(Some(self.on_log_trimmed(base))),
            Completion::TrimWanted(position) if self.snapshots.installations.may_trim(position) => {
                self.trim(position)?
            }
            Completion::TrimWanted(_) => {}
            Completion::SnapshotFinished { outcome, replies } => {
                self.snapshots.on_finished(clock::now(), outcome, replies)
            }
            Completion::Installed(state) => {
                self.consistency.restart((&state).into());
                self.snapshots.policy.taken(state.position.index);
                self.trim(state.position)?;
                self.snapshots.installations.installed(state);
            }
            Completion::TickInterval(every) => return Ok(Some(Input::SetTickInterval { every })),
            Completion::Fatal(reason) => return Err(reason),
        }
        Ok(None)
    }

    fn send_to_applier(&mut self, generation: u64, entries: Vec<SharedEntry>) -> Result<(), FatalError> {
        if entries.is_empty() {
            return Ok(());
        }
        self.unapplied.iter_mut().for_each(|unapplied| unapplied.extend(&entries));
        self.jobs.send(ApplierJob::Apply { generation, entries }).map_err(|_| thread_ended("applier"))
    }

    fn trim(&self, position: LogId) -> Result<(), FatalError> {
        self.change_log(LogChange::Trim(position))
    }

    fn change_log(&self, change: LogChange) -> Result<(), FatalError> {
        match &self.quick_log {
            Some(log) => log.change(change, &self.shared.counters),
            None => self.changes.send(change).map_err(|_| thread_ended("writer")),
        }
    }

    /// Returns the engine's input after the log was trimmed to `base`, for an installed or a local snapshot.
    fn on_log_trimmed(&mut self, base: LogId) -> Input<E::Message> {
        tracing::debug!(base = base.index.0, "log trimmed");
        let current = || self.core.engine().status().membership;
        self.snapshots.installations.trimmed(base, current)
    }

    /// Converts a client's request to an input, if the engine needs one.
    fn on_request(&mut self, request: Request) -> Option<Input<E::Message>> {
        Some(match request {
            Request::Propose { id, deadline, .. } | Request::ProposeWithEarlyReply { id, deadline, .. }
                if !self.pending.begin_proposal(id, deadline) =>
            {
                return None;
            }
            Request::Propose { id, data, .. } => Input::Propose { id, data: consensus_api::Data(data) },
            Request::ProposeWithEarlyReply { id, data, .. } => {
                self.shared.wanted_replies.add(id);
                let leader = self.shared.role.borrow().leader;
                if let Some(leader) = leader.filter(|leader| *leader != self.node) {
                    EarlyReplyMessage::Wanted(id).send(&*self.transport, leader);
                }
                Input::Propose { id, data: consensus_api::Data(data) }
            }
            Request::Read { id, mode } => Input::Read { id, mode },
            Request::ChangeMembership { id, target, is_forced } => Input::ChangeMembership { id, target, is_forced },
            Request::TransferLeadership { id, to } => Input::TransferLeadership { id, to },
            Request::SwitchEngine { id, to } => Input::SwitchEngine { id, to },
            Request::Campaign => Input::Campaign,
            Request::AnnounceMilestone => {
                self.send_milestone();
                return None;
            }
            Request::Snapshot(reply) => {
                self.snapshots.take(Some(reply));
                return None;
            }
            // The callers handle it.
            Request::Stop => return None,
        })
    }
}

fn thread_ended(worker: &'static str) -> FatalError {
    FatalError::WorkerEnded { worker }
}

impl<E: Engine> ActionHandler<E::Message> for Driver<E> {
    type Error = FatalError;

    fn change_role(&mut self, change: RoleChange) -> Result<(), FatalError> {
        let before = *self.shared.role.borrow();
        let era = change.ballot.era();
        if era != before.ballot.era() {
            tracing::info!(engine = %self.engines.in_era(era).name, era = era.number, "engine switched");
        }
        let role = role_metrics::name(self.node, &before, &change);
        tracing::info!(role, leader = change.leader.map(|node| node.0), ballot = %change.ballot, "role");
        role_metrics::count(&self.shared.counters, &before, &change);
        if let Some(lost) = before.leader.filter(|leader| change.leader != Some(*leader)) {
            self.snapshots.on_leader_lost(lost);
        }
        self.silence.restart(change.role == Role::Leader && self.engines.in_era(era).appends_at_any_node, clock::now());
        self.shared.publish_role(change);
        Ok(())
    }

    fn change_connected_peers(&mut self, connected_peers: &Membership) -> Result<(), FatalError> {
        tracing::info!(members = ?connected_peers.members.keys().map(|node| node.0).collect::<Vec<_>>(), "peers changed");
        self.transport.set_membership(connected_peers);
        self.snapshots.change_peers(connected_peers);
        self.forget_former_peers(connected_peers);
        Ok(())
    }

    fn write(&mut self, write: Write) -> Result<(), FatalError> {
        self.pressure.unsynced.on_written(write.id, write.entries.size_bytes(), clock::now());
        self.write_stamped(write)
    }

    fn send(&mut self, messages: Vec<Outgoing<E::Message>>) -> Result<(), FatalError> {
        self.send_stamped(messages);
        Ok(())
    }

    fn apply(&mut self, records: Vec<Record>) -> Result<(), FatalError> {
        self.snapshots.policy.count(&records);
        if let Some(last) = records.last() {
            self.shared.gauges.on_committed(last.last_index(), self.stepped_at);
        }
        let generation = self.snapshots.installations.generation();
        let mut entries = Vec::with_capacity(records.len());
        for record in records {
            if record.is_run() {
                self.send_to_applier(generation, std::mem::take(&mut entries))?;
                self.jobs
                    .send(ApplierJob::ApplyNoops { generation, run: record })
                    .map_err(|_| thread_ended("applier"))?;
            } else {
                entries.push(record.into_first());
            }
        }
        let is_next = entries.first().is_some_and(|entry| entry.index == self.core.applied().next());
        if is_next {
            self.applied_here = applier::try_apply(&self.applier, generation, &mut entries)?;
        }
        self.send_to_applier(generation, entries)
    }

    fn serve(&mut self, reads: Vec<RequestId>) -> Result<(), FatalError> {
        let applied = self.core.applied();
        self.pending.respond(reads.into_iter().map(|id| (id, Response::Ready(applied))));
        Ok(())
    }

    fn reject(&mut self, rejected: Vec<Rejected>) -> Result<(), FatalError> {
        self.pending.respond(rejected.into_iter().map(|rejected| (rejected.id, Response::Rejected(rejected.reason))));
        Ok(())
    }

    fn log_read(&mut self, read: LogRead) -> Result<(), FatalError> {
        self.log_reads.send(read).map_err(|_| thread_ended("reader"))
    }

    fn send_snapshot(&mut self, request: SendSnapshot) -> Result<(), FatalError> {
        self.snapshots.send(request);
        Ok(())
    }
}
