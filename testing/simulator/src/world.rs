//! The world: nodes, their network and virtual time. It executes one event after another and checks the invariants
//! after each.
//!
//! ```text
//!   event queue ──earliest──▶ node ──▶ effects ──▶ new events: syncs, deliveries, applied entries, …
//!                              └─▶ checks, trace
//! ```
//!
//! A script or a schedule lets time pass, or executes single events. Crashes and cuts are in
//! [`faults`](crate::World::crash).

mod admin_ops;
mod applier;
mod catch_up_time;
mod clock;
mod connectivity;
mod counted_tables;
mod cpu;
mod effects;
mod event_queue;
mod expiry;
mod expiry_task;
mod fast_path;
mod fault_injector;
mod faults;
pub(crate) mod health;
mod node;
mod recorder;
pub(crate) mod request_log;
mod responses;
mod snapshots;
mod store;
mod wall_clock;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    Data, EngineConfig, EngineOptions, EngineStatus, Input, Limits, LogIndex, Member, Membership, MonoTime, NodeId,
    OptionValue, RequestId, Role, SeededRandom, StateMachine, StoreId, Timing, WriteQuorum,
};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_core::local_reads::{LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS};
use engine_multipaxos::options::{IMMEDIATE_CHANGES, RECONFIGURATION_WINDOW};
use replica::SnapshotSettings;

use self::clock::{Clock, PPM_MAX};
pub use self::cpu::CpuCost;
use self::event_queue::{EventQueue, QueueKey, Scope, Task};
use self::fault_injector::ActiveFaults;
pub use self::faults::{PacketFilter, Survivors};
use self::node::{Process, SimulatedNode, first_store};
use self::request_log::RequestLog;
pub(crate) use self::responses::Api;
use self::responses::PendingRead;
pub use self::responses::Response;
pub use self::wall_clock::{WallClock, WallClocks};
use crate::checks::{Checks, IdentifiedDisk, Identity, IssuedRequest, Violation};
use crate::disk::Disk;
use crate::faults::atlas::FaultAtlas;
use crate::network::Network;
pub use crate::network::{LinkFaults, Shape, SpanUs};
use crate::protocol::{AnyMessage, EngineKind, Invariants, SimulatedEngine};
use crate::recording::Recorder;
use crate::trace::{Counts, Event, Trace};

#[derive(Clone, Debug)]
pub struct WorldConfig {
    /// The number of initial voters. Their ids start at 1.
    pub nodes: u64,
    /// The number of additional nodes that are not members yet.
    pub spare_nodes: u64,
    pub seed: u64,
    pub timing: Timing,
    pub limits: Limits,
    pub options: EngineOptions,
    pub write_quorum: WriteQuorum,
    /// A node that commits without waiting for other nodes, if its engine has flexible quorums. This is unsafe on
    /// purpose: the other nodes still elect a leader by majority.
    pub commits_alone: Option<NodeId>,
    pub links: LinkFaults,
    pub sync: SpanUs,
    /// The duration of internal work: applying entries, reading the log, gathering a batch.
    pub local: SpanUs,
    pub cpu: CpuCost,
    /// The share of inputs, in permille, after which a node waits for more input before it dispatches its effects.
    pub batching_permille: u64,
    pub clock_offset_max: Duration,
    /// The maximum clock drift, in parts per million. With leases or local reads, the drift is limited to their bound.
    pub drift_ppm_max: u64,
    pub wall_clocks: WallClocks,
    /// A node that has the option `direct-acks` off, whatever the other nodes have.
    pub without_direct_acks: Option<NodeId>,
    pub snapshots: SnapshotSettings,
    /// The bytes of recent changes that state machines keep for watches. Snapshots contain these changes.
    pub history_bytes: u64,
    /// Whether state machines delay writing applied changes to their tables, each with its own limits.
    pub tables_lag: bool,
    /// Whether nodes apply a few small entries without the applier, as the driver does.
    pub fast_path: bool,
    /// Whether replies and stores are compared with a reference model. The model covers only the commands of the
    /// simulator's own clients.
    pub checks_store: bool,
    /// The share of snapshot chunks that are corrupted in transit, in permille.
    pub corrupt_chunks_permille: u64,
    /// Removes the guards outside the engines: a store starts on an old copy of its files, and log output that nobody
    /// reads blocks its node.
    pub unguarded: bool,
    /// Whether the nodes' periodic measurements and clock readings are sent. A script leaves them out, which keeps its
    /// transcript to the messages of the protocol. Random runs always have them.
    pub delivers_monitoring: bool,
    /// While all disks are slow, one write in this many takes three syncs. Zero turns that off.
    pub sync_spike_every: u64,
    pub trace_max: usize,
}

impl Default for WorldConfig {
    /// Returns a configuration of three nodes without delays or faults.
    fn default() -> WorldConfig {
        WorldConfig {
            nodes: 3,
            spare_nodes: 0,
            seed: 1,
            timing: Timing::default(),
            limits: Limits::default(),
            options: EngineOptions::default(),
            write_quorum: WriteQuorum::Majority,
            commits_alone: None,
            links: LinkFaults::default(),
            sync: SpanUs::default(),
            local: SpanUs::default(),
            cpu: CpuCost::default(),
            batching_permille: 0,
            clock_offset_max: Duration::ZERO,
            drift_ppm_max: 0,
            wall_clocks: WallClocks::default(),
            without_direct_acks: None,
            snapshots: SnapshotSettings::on_demand(),
            history_bytes: 1_000,
            tables_lag: false,
            fast_path: false,
            checks_store: false,
            corrupt_chunks_permille: 0,
            unguarded: false,
            delivers_monitoring: false,
            sync_spike_every: 0,
            trace_max: 100_000,
        }
    }
}

impl WorldConfig {
    /// Sets α, the number of slots after which a membership change takes effect in Multi-Paxos.
    pub fn with_window(mut self, slots: u64) -> WorldConfig {
        self.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(slots));
        self
    }

    pub(crate) fn write_quorum_of(&self, node: NodeId) -> WriteQuorum {
        if self.commits_alone == Some(node) { WriteQuorum::from_size(Some(1)) } else { self.write_quorum }
    }

    /// Switches local reads on, with the hold H and the bound δ on the skew of the clocks.
    pub fn with_local_reads(mut self, hold_ms: u64, skew_ms: u64) -> WorldConfig {
        self.options.set(&LOCAL_READS_HOLD_MS, OptionValue::Number(hold_ms));
        self.options.set(&LOCAL_READS_CLOCK_SKEW_MS, OptionValue::Number(skew_ms));
        self
    }

    /// Switches direct acknowledgements on.
    pub fn with_direct_acks(mut self) -> WorldConfig {
        self.options.set(&DIRECT_ACKS, OptionValue::Bool(true));
        self
    }

    fn options_of(&self, node: NodeId) -> EngineOptions {
        let mut options = self.options.clone();
        if self.without_direct_acks == Some(node) {
            options.set(&DIRECT_ACKS, OptionValue::Bool(false));
        }
        options
    }

    pub fn all_nodes(&self) -> u64 {
        self.nodes + self.spare_nodes
    }

    pub fn founders(&self) -> Membership {
        Membership::of_voters((1..=self.nodes).map(NodeId).map(|node| (node, member(node, first_store(node)))))
    }

    /// Limits a clock's drift to the bound that leases and local reads assume.
    pub(crate) fn within_bound(&self, ppm: i64) -> i64 {
        let of_local_reads = (self.options.number(&LOCAL_READS_HOLD_MS) > 0).then(Default::default);
        let bound = self.timing.lease.or(of_local_reads).map_or(i64::MAX, |lease| lease.clock_drift_ppm.into());
        ppm.clamp(-bound, bound)
    }
}

pub(crate) fn member(node: NodeId, store: StoreId) -> Member {
    Member { address: format!("node-{node}:1"), store, priority: 0 }
}

pub(crate) fn disks(nodes: &BTreeMap<NodeId, SimulatedNode>) -> Vec<IdentifiedDisk<'_>> {
    nodes.values().flat_map(SimulatedNode::disks).collect()
}

/// More events than this at one instant count as an endless loop.
const EVENTS_PER_INSTANT_MAX: u32 = 200_000;

#[derive(Debug)]
pub struct World {
    pub(crate) engine: EngineKind,
    pub(crate) config: WorldConfig,
    pub(crate) now: MonoTime,
    pub(crate) random: SeededRandom,
    pub(crate) nodes: BTreeMap<NodeId, SimulatedNode>,
    pub(crate) network: Network,
    pub(crate) queue: EventQueue,
    pub(crate) checks: Checks,
    invariants: Invariants,
    wall_clocks: BTreeMap<NodeId, WallClock>,
    pub(crate) trace: Trace,
    pub(crate) recorder: Option<Box<Recorder>>,
    pub(crate) atlas: FaultAtlas,
    pub(crate) faults: ActiveFaults,
    pub(crate) pending_reads: BTreeMap<RequestId, PendingRead>,
    pub(crate) request_log: RequestLog,
    renewals: expiry::Renewals,
    pub(crate) requested_memberships: Vec<Arc<Membership>>,
    /// The number of chosen membership changes that have been traced.
    pub(crate) memberships_traced: usize,
    pub(crate) responses: Option<Vec<Response>>,
    events_this_instant: u32,
}

/// Draws a clock's offset and drift.
fn draw_clock(config: &WorldConfig, random: &mut SeededRandom) -> Clock {
    let offset_max_us = u64::try_from(config.clock_offset_max.as_micros()).unwrap_or(u64::MAX);
    let offset = Duration::from_micros(random.below(offset_max_us.saturating_add(1)));
    let drift_ppm = match config.within_bound(i64::try_from(config.drift_ppm_max).unwrap_or(PPM_MAX)).min(PPM_MAX) {
        0 => 0,
        most => i64::try_from(random.below(2 * most.unsigned_abs() + 1)).unwrap_or(0) - most,
    };
    Clock::new(offset, drift_ppm)
}

impl World {
    /// Starts all nodes with empty disks.
    pub fn new<P: SimulatedEngine>(config: WorldConfig) -> Result<World, Violation> {
        World::of(EngineKind::of::<P>(), config)
    }

    pub(crate) fn of(engine: EngineKind, config: WorldConfig) -> Result<World, Violation> {
        World::with(engine, config)
    }

    fn with(engine: EngineKind, config: WorldConfig) -> Result<World, Violation> {
        let mut random = SeededRandom::new(config.seed);
        let ids: Vec<NodeId> = (1..=config.all_nodes()).map(NodeId).collect();
        let nodes = ids.iter().map(|id| (*id, SimulatedNode::new(*id, draw_clock(&config, &mut random))));
        let mut world = World {
            engine,
            now: MonoTime::default(),
            nodes: nodes.collect(),
            network: Network::new(config.all_nodes(), config.links),
            queue: EventQueue::new(),
            checks: Checks::new(engine.families, config.founders(), config.options.number(&RECONFIGURATION_WINDOW))
                .of_engines(engine.engines),
            trace: Trace::new(config.trace_max),
            recorder: None,
            invariants: Invariants::new(),
            wall_clocks: BTreeMap::new(),
            atlas: FaultAtlas::new(config.founders(), config.write_quorum),
            requested_memberships: Vec::new(),
            memberships_traced: 0,
            faults: ActiveFaults::default(),
            pending_reads: BTreeMap::new(),
            request_log: RequestLog::default(),
            renewals: expiry::Renewals::default(),
            responses: None,
            events_this_instant: 0,
            random,
            config,
        };
        world.checks.set_write_quorum(world.config.write_quorum);
        world.checks.set_immediate_changes(world.config.options.is_on(&IMMEDIATE_CHANGES));
        if world.config.checks_store {
            world.checks.enable_store_model();
        }
        for id in ids {
            world.start(id)?;
        }
        Ok(world)
    }

    pub(crate) fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let founders = self.config.founders();
        let store = self.store(id);
        let config = EngineConfig {
            node: id,
            store,
            boot: 0,
            seed: self.random.next_u64(),
            timing: self.config.timing.clone(),
            limits: self.config.limits.clone(),
            write_quorum: self.config.write_quorum_of(id),
            options: self.config.options_of(id),
            first_engine: None,
        };
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if let Err(error) = node.start(self.engine, config, founders, &self.config, now) {
            return self.handle_failed_start(id, &error);
        }
        self.atlas.mark_up(id);
        self.check_start(id)?;
        // The last process may have crashed between a snapshot and the trim.
        self.plan_trim(id)?;
        self.update_tick_interval(id);
        self.dispatch(id)
    }

    fn check_start(&mut self, id: NodeId) -> Result<(), Violation> {
        if let Some((node, applied)) = self.nodes.get(&id).zip(self.applied(id)) {
            self.checks.log_recovered((id, &node.disk), applied);
        }
        self.check_decisions(id)?;
        let Some(node) = self.nodes.get(&id) else { return Ok(()) };
        if let Some((status, process)) = node.status().zip(node.process.as_ref()) {
            self.checks.started((id, &node.disk), &status, process.core.applied())?;
            let state = process.machine.applied();
            let state = state.map_err(|error| Violation::engine(id, error))?;
            self.checks.membership_recovered((id, &node.disk), &state)?;
        }
        self.compare_store(id)
    }

    pub fn now(&self) -> MonoTime {
        self.now
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub fn status(&self, node: NodeId) -> Option<EngineStatus> {
        self.nodes.get(&node)?.status()
    }

    pub fn applied(&self, node: NodeId) -> Option<LogIndex> {
        self.process(node).map(|process| process.core.applied())
    }

    pub(crate) fn identity(&self, node: NodeId) -> Identity {
        (node, self.store(node).unwrap_or_default())
    }

    /// Returns the store ids of both ends, or ids that match no disk if the nodes are not connected.
    pub(crate) fn connection_stores(&self, from: NodeId, to: NodeId) -> (StoreId, StoreId) {
        if self.is_connected(from, to) { self.stores(from, to) } else { (StoreId::default(), StoreId::default()) }
    }

    pub(crate) fn stores(&self, from: NodeId, to: NodeId) -> (StoreId, StoreId) {
        (self.identity(from).1, self.identity(to).1)
    }

    pub fn store(&self, node: NodeId) -> Option<StoreId> {
        self.nodes.get(&node).map(|node| node.store)
    }

    pub fn disk(&self, node: NodeId) -> Option<&Disk> {
        self.nodes.get(&node).map(|node| &node.disk)
    }

    pub fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    pub fn counts(&self) -> Counts {
        let mut counts = self.trace.counts().clone();
        counts.hedged_copies = self.checks.decisions.copies();
        counts.hedges_won = self.checks.decisions.hedges_won();
        counts
    }

    pub fn acknowledged_at(&self, id: RequestId) -> Option<LogIndex> {
        self.checks.requests.acknowledged_at(id)
    }

    pub fn is_rejected(&self, id: RequestId) -> bool {
        self.checks.requests.is_rejected(id)
    }

    pub fn last_acknowledged(&self) -> LogIndex {
        self.checks.requests.last_acknowledged()
    }

    pub fn last_committed(&self) -> LogIndex {
        self.checks.last_committed()
    }

    /// Returns the running leader with the highest ballot.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |node: &SimulatedNode| node.status().filter(|status| status.role == Role::Leader);
        self.nodes.values().filter_map(|node| Some((leads(node)?.ballot, node.id))).max().map(|(_, id)| id)
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        self.process(node).is_some_and(|process| !process.paused)
    }

    pub(crate) fn process(&self, node: NodeId) -> Option<&Process> {
        self.nodes.get(&node)?.process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, node: NodeId) -> Option<&mut Process> {
        self.nodes.get_mut(&node)?.process.as_mut()
    }

    pub(crate) fn record(&mut self, event: Event) {
        self.record_event(&event);
        if let Event::Proposed(id, _) = &event {
            self.renewals.on_sent(*id, self.now);
        }
        self.request_log.observe(self.now, &event, &mut self.checks.exemptions);
        self.trace.record(self.now, event);
    }
}

impl World {
    /// Runs all events up to this time.
    pub fn run_until(&mut self, until: MonoTime) -> Result<(), Violation> {
        while self.run_next(until, Scope::Everything)? {}
        self.now = self.now.max(until);
        Ok(())
    }

    /// Like [`World::run_until`], but stops at the first response to a client.
    pub fn run_until_response(&mut self, until: MonoTime) -> Result<(), Violation> {
        while self.responses.as_ref().is_none_or(Vec::is_empty) {
            if !self.run_next(until, Scope::Everything)? {
                self.now = self.now.max(until);
                break;
            }
        }
        Ok(())
    }

    /// Like [`World::run_until`], but stops as soon as `is_done` holds.
    pub(crate) fn run_until_done(&mut self, until: MonoTime, is_done: &dyn Fn(&Self) -> bool) -> Result<(), Violation> {
        while !is_done(self) {
            if !self.run_next(until, Scope::Everything)? {
                self.now = self.now.max(until);
                break;
            }
        }
        Ok(())
    }

    /// Returns whether no message is in flight and no node has work left, apart from its timers.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.first(Scope::Everything).is_none()
    }

    /// Advances time for the nodes' timers only. Packets stay in flight.
    pub fn elapse(&mut self, span: Duration) -> Result<(), Violation> {
        let until = self.now + span;
        while self.run_next(until, Scope::Internal)? {}
        self.now = until;
        Ok(())
    }

    /// Runs all events that are due without letting time pass.
    pub fn stabilize(&mut self) -> Result<(), Violation> {
        self.run_due(Scope::Everything)
    }

    /// Runs the due events inside the nodes: applying entries and reading logs.
    pub fn run_internal_events(&mut self) -> Result<(), Violation> {
        self.run_due(Scope::Internal)
    }

    fn run_due(&mut self, scope: Scope) -> Result<(), Violation> {
        while let Some(key) = self.queue.first(scope)
            && key.0 <= self.now
        {
            self.perform(key)?;
        }
        Ok(())
    }

    /// Runs the earliest event or timer up to this time. Returns false if there is none.
    fn run_next(&mut self, until: MonoTime, scope: Scope) -> Result<bool, Violation> {
        let task = self.queue.first(scope);
        let due = |node: &SimulatedNode| {
            node.wakes_at().into_iter().chain(node.next_transfer()).chain(node.next_poll()).min()
        };
        let timer = self.nodes.values().filter_map(|node| Some((due(node)?.max(self.now), node.id))).min();
        match (task, timer) {
            (Some(key), timer) if key.0 <= until && timer.is_none_or(|(due, _)| key.0 <= due) => {
                self.perform(key)?;
            }
            (_, Some((due, node))) if due <= until => {
                self.advance_to(due);
                self.wake(node)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn advance_to(&mut self, time: MonoTime) {
        if time > self.now {
            self.now = time;
            self.events_this_instant = 0;
        }
    }

    fn perform(&mut self, key: QueueKey) -> Result<(), Violation> {
        self.advance_to(key.0);
        let Some(task) = self.queue.take(key) else { return Ok(()) };
        self.count_event(task.node())?;
        if let Some(process) = self.nodes.get_mut(&task.node()).and_then(|node| node.process.as_mut())
            && process.paused
        {
            process.held.push(task);
            return Ok(());
        }
        self.hold_while_busy(task).map_or(Ok(()), |task| self.run_task(task))
    }

    pub(crate) fn run_task(&mut self, task: Task) -> Result<(), Violation> {
        let node = task.node();
        let Some(task) = self.hold_write(node, task) else { return Ok(()) };
        let is_current = |world: &World, boot| world.nodes.get(&node).is_some_and(|node| node.boot == boot);
        match task {
            Task::Deliver(packet) => self.deliver(packet),
            Task::DeliverTransfer(packet) => self.deliver_transfer(packet),
            Task::Sync { boot, .. } if is_current(self, boot) => self.finish_sync(node),
            Task::Apply { boot, .. } if is_current(self, boot) => self.apply(node),
            Task::LogRead { boot, .. } if is_current(self, boot) => self.log_read(node),
            Task::Dispatch { boot, .. } if is_current(self, boot) => self.dispatch(node),
            Task::CpuFree { boot, .. } if is_current(self, boot) => self.free_cpu(node, boot),
            Task::Request { boot, request, .. } if is_current(self, boot) => self.input(node, request.0, request.1),
            Task::TakeSnapshot { boot, .. } if is_current(self, boot) => self.take_snapshot(node),
            Task::SnapshotReport { boot, .. } if is_current(self, boot) => self.handle_snapshot_report(node),
            // The event belongs to an earlier process.
            _ => Ok(()),
        }
    }

    fn wake(&mut self, node: NodeId) -> Result<(), Violation> {
        let next_transfer = self.nodes.get(&node).and_then(SimulatedNode::next_transfer);
        if next_transfer.is_some_and(|due| due <= self.now) {
            self.count_event(node)?;
            return self.run_transfers(node);
        }
        if self.nodes.get(&node).and_then(SimulatedNode::next_poll).is_some_and(|due| due <= self.now) {
            return self.poll_expiry(node);
        }
        self.tick(node)
    }

    pub fn tick(&mut self, node: NodeId) -> Result<(), Violation> {
        self.count_event(node)?;
        self.input(node, Event::Ticked(node), Input::Tick)
    }

    fn count_event(&mut self, node: NodeId) -> Result<(), Violation> {
        self.events_this_instant += 1;
        if self.events_this_instant <= EVENTS_PER_INSTANT_MAX {
            return Ok(());
        }
        Err(Violation::engine(node, "loops forever without advancing the time"))
    }
}

impl World {
    /// Proposes a command at a node. Returns `None` if the node is down or paused.
    pub fn propose(&mut self, node: NodeId, data: Bytes) -> Result<Option<RequestId>, Violation> {
        let Some(id) = self.issue_request(node, Some(data.clone())) else { return Ok(None) };
        let cause = Event::Proposed(id, data.clone());
        self.request(id, cause, Input::Propose { id, data: Data(data) })?;
        Ok(Some(id))
    }

    /// Proposes commands at a node, which handles them as one batch.
    pub fn propose_together(&mut self, node: NodeId, batch: Vec<Bytes>) -> Result<(), Violation> {
        for data in batch {
            let Some(id) = self.issue_request(node, Some(data.clone())) else { return Ok(()) };
            let cause = Event::Proposed(id, data.clone());
            self.step(node, cause, Input::Propose { id, data: Data(data) });
        }
        self.dispatch(node)
    }

    pub fn campaign(&mut self, node: NodeId) -> Result<(), Violation> {
        self.input(node, Event::Campaigned(node), Input::Campaign)
    }

    /// Passes a client's request to its node, as soon as the node is not busy.
    pub(crate) fn request(&mut self, id: RequestId, cause: Event, input: Input<AnyMessage>) -> Result<(), Violation> {
        let boot = self.nodes.get(&id.origin).map_or(0, |node| node.boot);
        let task = Task::Request { node: id.origin, boot, request: Box::new((cause, input)) };
        self.hold_while_busy(task).map_or(Ok(()), |task| self.run_task(task))
    }

    /// Returns the id of a request that is not a proposal, or `None` if the node is down or paused.
    pub(crate) fn next_request(&mut self, id: NodeId) -> Option<RequestId> {
        self.issue_request(id, None)
    }

    fn issue_request(&mut self, id: NodeId, command: Option<Bytes>) -> Option<RequestId> {
        let request = IssuedRequest { committed: self.last_committed(), command };
        self.process_mut(id).filter(|process| !process.paused).map(|process| process.next_request(id, request))
    }
}
