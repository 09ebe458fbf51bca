//! Turns any [`Protocol`] into an [`Engine`].
//!
//! ```text
//!   Propose · Read · admin requests ──▶ this node leads?  yes ──▶ append · ReadIndex ──▶ ┌──────────┐
//!                                               │ no                                     │ Protocol │
//!                                               └──▶ ForwardQueue ──▶ the leader         └──────────┘
//!   Message · Tick · Persisted · … ─────────────────────────────────────────────────────────▶ │
//!                                                                                             │ take_output
//!   committed entries ◀── ApplyQueue ◀── writes, commit index ◀───────────────────────────────┘
//! ```

mod admin;
mod confirmation;
mod deferred;
mod direct_acks;
mod hedged;
mod kept_commands;
mod leadership;
mod local_reads;
mod log_time;
mod reads;
mod requests;

use consensus_api::{
    AppliedMembership, Ballot, Diagnostics, DuplicateFilter, Effects, Engine, EngineConfig, EngineError, EngineOption,
    EngineSet, EngineStatus, Era, Input, Leadership, LogId, LogIndex, LogTime, MonoTime, Outgoing, Protocol,
    ProtocolInput, ProtocolOutput, ReadMode, Recovered, Rejection, RoleChange, Rollback,
};
use serde::{Deserialize, Serialize};

use self::confirmation::Confirmations;
use self::deferred::DeferredCommands;
use self::direct_acks::DirectAcks;
use self::hedged::HedgedCommands;
use self::kept_commands::KeptCommands;
use self::leadership::{ApplyWait, CommitWait, Health, Placement, QuorumProbe, Suspicion, Transfers, Trials, Uplinks};
pub use self::leadership::{CRASH_HINTS, REPLACE_SLOW_LEADER, SLOW_DISK_HANDOVER};
use self::local_reads::LocalReads;
use self::reads::ReadBatches;
use crate::apply_queue::ApplyQueue;
use crate::detector::DiskActivity;
use crate::direct_acks::Acknowledgement;
use crate::election_guard::timing_with;
use crate::forwarding::{AdminRequest, ForwardQueue, Forwarded, RequestDedup};
use crate::local_reads::{LocalReadsMessage, Settings};
use crate::log_clock::LogClock;
use crate::probe::Probe;

/// The options that every protocol has.
const SHARED_OPTIONS: &[EngineOption] = &[
    consensus_api::ADMISSION,
    consensus_api::SHARED_ENTRIES,
    consensus_api::GATHERING,
    consensus_api::MESSAGE_BYTES_MAX,
    consensus_api::UNCOMMITTED_ENTRIES_MAX,
    consensus_api::INFLIGHT_MESSAGES_MAX,
    SLOW_DISK_HANDOVER,
    REPLACE_SLOW_LEADER,
    CRASH_HINTS,
];

/// The messages between the nodes of an engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EngineMessage<M> {
    /// A message of the wrapped protocol.
    Protocol(M),
    /// A forwarded request or its response.
    Forwarded(Forwarded),
    /// A probe or its report.
    Probe(Probe),
    /// A direct acknowledgement.
    Acknowledgement(Acknowledgement),
    /// A message of local reads.
    LocalReads(LocalReadsMessage),
}

/// A [`Protocol`] with request routing, deduplication, read batching and an apply queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ProtocolEngine<P: Protocol> {
    protocol: P,
    config: EngineConfig,
    now: MonoTime,
    // When the protocol was last stepped.
    stepped_at: MonoTime,
    // The leadership after the last step, and whether the engine of its era routes commands itself.
    leadership: Leadership,
    appends_at_any_node: bool,
    // Whether the protocol was last told that the disk is stalled.
    was_disk_stalled: bool,
    forward_queue: ForwardQueue,
    kept: KeptCommands,
    deferred: DeferredCommands,
    confirmations: Confirmations,
    hedged: HedgedCommands,
    // The requests that this node has seen as the leader of a ballot. Kept after it has stepped down.
    seen: (Ballot, RequestDedup),
    // The value of `seen` from an earlier era. After a switch, this node may lead again before the requests of a
    // distant follower arrive.
    seen_before_switch: Option<(Ballot, RequestDedup)>,
    reads: ReadBatches,
    reads_repeated_at: MonoTime,
    // These two are `None` while their options are off.
    direct_acks: Option<Box<DirectAcks>>,
    local_reads: Option<Box<LocalReads>>,
    transfers: Transfers,
    placement: Placement,
    trials: Trials,
    uplinks: Uplinks,
    health: Health,
    commit_wait: Option<CommitWait>,
    apply_wait: Option<ApplyWait>,
    quorum_probe: Option<QuorumProbe>,
    suspicion: Option<Suspicion>,
    disk: DiskActivity,
    clock: LogClock,
    apply_queue: ApplyQueue,
    // The last trimmed index.
    compacted: LogIndex,
    // Whether the protocol may have output. An `Applied` input alone produces none.
    has_output: bool,
    effects: Effects<EngineMessage<P::Message>>,
    reported: RoleChange,
}

impl<P: Protocol> Engine for ProtocolEngine<P> {
    type Message = EngineMessage<P::Message>;

    const ENGINES: EngineSet = EngineSet::new(P::ENGINES).with_shared_options(SHARED_OPTIONS);

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let limits = consensus_api::limits_with(config.limits, &config.options);
        let config = EngineConfig { limits, timing: timing_with(config.timing, &config.options), ..config };
        let (applied, compacted, log) = (recovered.applied.index, recovered.base.index, &recovered.log);
        if !Self::ENGINES.can_switch() && (recovered.membership.era > Era::FIRST || !log.stop_signs.is_empty()) {
            return Err(EngineError::Switched);
        }
        let mut clock = LogClock::new(recovered.log_time, &config.timing, now);
        log.tail.iter().for_each(|entry| clock.observe_entry(entry, now));
        let apply_queue = ApplyQueue::recovered(applied, log.ballots.last().unwrap_or_default(), &log.tail);
        let hedged = HedgedCommands::after(recovered.duplicates.clone());
        let protocol = P::recover(config.clone(), recovered, now)?;
        let leadership = protocol.leadership();
        let reported = RoleChange { role: leadership.role, leader: leadership.leader, ballot: leadership.ballot };
        // A protocol without elections may lead from the start. Otherwise the stored ballot belongs to an earlier boot.
        let leads_in = if reported.leader == Some(config.node) { reported.ballot } else { Ballot::ZERO };
        let mut engine = ProtocolEngine {
            now,
            stepped_at: now,
            leadership,
            appends_at_any_node: false,
            was_disk_stalled: false,
            forward_queue: ForwardQueue::default(),
            kept: KeptCommands::default(),
            deferred: DeferredCommands::default(),
            confirmations: Confirmations::default(),
            hedged,
            seen: (leads_in, RequestDedup::default()),
            seen_before_switch: None,
            reads: ReadBatches::default(),
            reads_repeated_at: now,
            direct_acks: crate::direct_acks::enabled_by(&config.options).map(|_| Box::default()),
            local_reads: Settings::of(&config).map(|settings| Box::new(LocalReads::new(settings, applied, now))),
            transfers: Transfers::default(),
            placement: Placement::default(),
            trials: Trials::default(),
            uplinks: Uplinks::default(),
            health: Health::default(),
            commit_wait: None,
            apply_wait: None,
            quorum_probe: None,
            suspicion: None,
            disk: DiskActivity::default(),
            clock,
            apply_queue,
            compacted,
            has_output: true,
            effects: Effects::default(),
            reported,
            protocol,
            config,
        };
        engine.follow_era();
        engine.follow_leader();
        Ok(engine)
    }

    fn step(&mut self, now: MonoTime, input: Input<Self::Message>) {
        self.now = self.now.max(now);
        if self.rollback().is_some() {
            return;
        }
        self.has_output |= !matches!(input, Input::Applied { .. } | Input::WallClock { .. });
        if matches!(input, Input::Propose { .. } | Input::Read { .. }) {
            self.health.count_request();
        }
        match input {
            Input::Tick => self.step_protocol(ProtocolInput::Tick),
            Input::Message { from, message: EngineMessage::Protocol(message) } => {
                self.step_protocol(ProtocolInput::Message { from, message });
                if self.leadership.leader == Some(from) {
                    self.repeat_reads();
                    self.query_late_commands(from);
                }
            }
            Input::Message { from, message: EngineMessage::Forwarded(forwarded) } => self.on_forwarded(from, forwarded),
            Input::Message { from, message: EngineMessage::Probe(probe) } => self.on_probe(from, probe),
            Input::Message { from, message: EngineMessage::Acknowledgement(ack) } => self.on_acknowledgement(from, ack),
            Input::Message { from, message: EngineMessage::LocalReads(message) } => {
                self.local_reads.iter_mut().for_each(|local| local.on_message(from, message, self.now));
            }
            Input::WallClock { time, error_max } => {
                self.local_reads.iter_mut().for_each(|local| local.clock.record(self.now, time, error_max));
            }
            Input::Propose { id, data } => self.on_propose(id, data),
            Input::Abandon { ids, fence } => self.on_abandon(&ids, fence),
            Input::Read { id, mode } => self.on_read(id, mode),
            Input::SetTickInterval { every } => self.clock.set_tick_interval(every),
            Input::ChangeMembership { id, target, is_forced } => {
                self.on_admin_request(id, AdminRequest::ChangeMembership { target, is_forced });
            }
            Input::TransferLeadership { id, to } => self.on_admin_request(id, AdminRequest::TransferLeadership(to)),
            Input::SwitchEngine { id, to } => self.on_admin_request(id, AdminRequest::SwitchEngine(to)),
            Input::Campaign => self.on_campaign(),
            Input::CrashHint { peer } => self.on_crash_hint(peer),
            Input::Persisted { write } => {
                self.apply_queue.persisted(write);
                self.disk.record_persisted(write, self.now);
                self.deferred.begin_slice();
                self.count_own_acks(write);
                self.step_protocol(ProtocolInput::Persisted { write });
            }
            Input::Applied { through } => self.apply_queue.applied_through(through),
            Input::EntriesRead { id, entries } if self.apply_queue.owns(id) => {
                self.apply_queue.entries_read(id, entries, &mut self.effects.committed);
            }
            Input::EntriesRead { id, entries } => self.step_protocol(ProtocolInput::EntriesRead { id, entries }),
            Input::SnapshotInstalled { base, log_time, membership, duplicates } => {
                self.on_snapshot_installed(base, log_time, membership, duplicates);
            }
            Input::Trimmed { base } => {
                self.compact_through(base.index);
                self.step_protocol(ProtocolInput::Trimmed { base });
            }
        }
    }

    fn take_effects(&mut self) -> Effects<Self::Message> {
        assert_eq!(self.rollback(), None, "a member has lost durable state");
        let output = if std::mem::take(&mut self.has_output) { self.take_output() } else { ProtocolOutput::default() };
        let ProtocolOutput { write, commit_index, mut log_read, snapshots, connected_peers, .. } = output;
        self.apply_queue.commit_through(commit_index);
        self.effects.reads_ready.extend(self.reads.complete_delegated(self.apply_queue.committed()));
        self.report_confirmed();
        self.release_held_entries();
        log_read.extend(self.apply_queue.emit(&self.config.limits, &mut self.effects.committed));
        self.report_position();
        self.serve_local_reads();
        self.effects
            .committed
            .iter()
            .for_each(|record| self.clock.observe_committed(record.first().log_time, self.now));
        self.filter_committed();
        self.reject_commands_of_earlier_eras();
        Effects {
            write,
            messages: std::mem::take(&mut self.effects.messages),
            committed: std::mem::take(&mut self.effects.committed),
            reads_ready: std::mem::take(&mut self.effects.reads_ready),
            rejected: std::mem::take(&mut self.effects.rejected),
            log_read,
            snapshots,
            role: self.effects.role.take(),
            connected_peers,
        }
    }

    fn deadline(&self) -> MonoTime {
        // Reads that have waited behind an overdue batch start with the next output.
        let of_reads = if self.reads.is_waiting() { self.now } else { MonoTime::NEVER };
        self.protocol
            .deadline()
            .min(of_reads)
            .min(self.tick_deadline())
            .min(self.transfer_deadline())
            .min(self.confirmations.deadline())
            .min(self.quorum_probe_deadline())
            .min(self.suspicion_deadline())
            .min(self.local_reads.as_ref().map_or(MonoTime::NEVER, |local| local.deadline()))
    }

    fn status(&self) -> EngineStatus {
        self.protocol.status()
    }

    fn diagnostics(&self) -> Diagnostics {
        Diagnostics { local_reads: self.local_reads.as_ref().map(|local| local.state()), ..self.describe_placement() }
    }

    fn needs_wall_clock(&self) -> bool {
        self.local_reads.is_some()
    }

    fn rollback(&self) -> Option<Rollback> {
        self.protocol.rollback()
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns the wrapped protocol, for inspection.
    pub fn protocol(&self) -> &P {
        &self.protocol
    }

    fn on_snapshot_installed(
        &mut self,
        base: LogId,
        log_time: LogTime,
        membership: AppliedMembership,
        duplicates: DuplicateFilter,
    ) {
        if base.index <= self.compacted || base.index < self.apply_queue.applied() {
            return;
        }
        self.compact_through(base.index);
        self.clock.observe_snapshot(log_time, self.now);
        self.apply_queue.restart_after(base.index);
        self.local_reads.iter_mut().for_each(|local| local.hold.release_through(base.index));
        // These entries precede the snapshot.
        self.effects.committed.clear();
        self.kept.outbox.on_snapshot(&duplicates);
        let before = std::mem::replace(&mut self.hedged, HedgedCommands::after(duplicates.clone()));
        // After the step, the list would lack a command that the protocol has just decided above a StopSign, where it is void.
        self.hedged.keep_pending(&before, base.index, self.protocol.undecided_commands());
        self.step_protocol(ProtocolInput::SnapshotInstalled { base, membership, duplicates });
    }

    fn compact_through(&mut self, base: LogIndex) {
        self.compacted = self.compacted.max(base);
        self.direct_acks.iter_mut().for_each(|acks| acks.entries.trim(base));
    }

    /// Takes the protocol's output, and processes its messages and reads.
    fn take_output(&mut self) -> ProtocolOutput<P::Message> {
        self.commit_acknowledged();
        self.start_late_local_reads();
        if self.reads.is_waiting() {
            for (context, mode) in self.reads.start(self.now) {
                if mode != ReadMode::Quorum {
                    self.note_read_floor(context);
                }
                self.step_protocol(ProtocolInput::ReadIndex { context, mode });
            }
        }
        if self.is_leader() {
            // The commands that still have to wait are appended with a later output.
            let _ = self.append_earlier_commands();
        }
        let mut output = self.protocol.take_output();
        // An era may have ended.
        self.follow_leadership();
        self.forward_requests();
        if !output.messages.is_empty() {
            self.send_messages(std::mem::take(&mut output.messages));
        }
        if let Some(acks) = &mut self.direct_acks {
            acks.delay_reads(&mut output.read_states, output.commit_index);
        }
        if !output.read_states.is_empty() {
            self.on_read_states(std::mem::take(&mut output.read_states));
        }
        if let Some(commits) = &mut self.trials.commits {
            commits.on_output(output.write.as_ref(), output.commit_index, self.now);
        }
        if let Some(write) = &output.write {
            if write.hard_state.is_some() {
                self.apply_queue.ballot_written(write.id, self.protocol.leadership().ballot);
            }
            self.apply_queue.written(write);
            self.acknowledge_write(write);
            self.uplinks.on_write(write);
            self.find_confirmation_tick(write);
            self.disk.record_write(write.id, self.now);
            self.clock.observe_write(write, self.now);
        }
        self.report_role();
        output
    }

    fn send_messages(&mut self, messages: Vec<Outgoing<P::Message>>) {
        let messages = messages.into_iter().map(|outgoing| outgoing.map(EngineMessage::Protocol));
        if self.effects.messages.is_empty() {
            // `collect` reuses the allocation if the element sizes allow it.
            self.effects.messages = messages.collect();
        } else {
            self.effects.messages.extend(messages);
        }
    }

    fn engines(&self) -> EngineSet {
        self.config.order(Self::ENGINES)
    }

    fn is_leader(&self) -> bool {
        self.leadership.leader == Some(self.config.node)
    }

    fn is_disk_stalled(&self) -> bool {
        self.now >= self.disk.stalls_at(&self.config.timing)
    }

    fn step_protocol(&mut self, input: ProtocolInput<P::Message>) {
        self.stepped_at = self.now;
        let is_stalled = self.is_disk_stalled();
        if std::mem::replace(&mut self.was_disk_stalled, is_stalled) || is_stalled {
            self.protocol.step(self.now, ProtocolInput::DiskStalled { is_stalled });
        }
        if self.appends_at_any_node {
            self.protocol.step(self.now, ProtocolInput::Clock { log_time: self.clock.stamp(self.now) });
        }
        self.protocol.step(self.now, input);
        self.follow_leadership();
        self.check_quorum_probe();
        self.check_suspicion();
        self.check_leadership();
        self.advance_log_time();
    }

    /// Gives the protocol the current time before a request is handled, so that a leader that was paused steps down
    /// first. Does nothing if no time has passed.
    fn observe_time(&mut self) {
        if self.now > self.stepped_at {
            self.step_protocol(ProtocolInput::Tick);
        }
    }

    /// After a change of leader or round, rejects the reads and admin requests that were meant for the old leader.
    fn follow_leadership(&mut self) {
        let before = std::mem::replace(&mut self.leadership, self.protocol.leadership());
        let Leadership { leader, ballot, .. } = self.leadership;
        if (before.leader, before.ballot.round) == (leader, ballot.round) {
            return;
        }
        leader.into_iter().for_each(|leader| self.judge_trial(leader));
        let abandoned = self.forward_queue.abandon(leader);
        self.effects.rejected.extend(abandoned);
        self.reads.end_delegation(self.config.limits.reads_max);
        for id in self.deferred.admin.take().map(|(id, _)| id).into_iter().chain(self.confirmations.abort()) {
            self.reject_if_failed(id, Err(Rejection::NotLeader { leader }));
        }
        if before.ballot.round != ballot.round {
            // Their origins send them to the next leader.
            self.deferred = DeferredCommands::default();
        }
        let is_new_era = before.ballot.era() != ballot.era();
        if is_new_era {
            self.follow_era();
            self.end_kept_commands(before.ballot.era());
            self.suspicion = None;
        }
        self.follow_leader();
        if is_new_era || before.leader == Some(self.config.node) {
            self.transfers = Transfers::default();
            self.placement.forget_candidates();
            self.trials.commits = None;
            (self.commit_wait, self.apply_wait) = (None, None);
            self.abandon_reads(is_new_era);
        }
        // A leader that resumes keeps its ballot, so copies of the requests that it has seen may still arrive.
        if self.is_leader() && self.seen.0 != ballot {
            let seen = std::mem::replace(&mut self.seen, (ballot, RequestDedup::default()));
            self.seen_before_switch = Some(seen).filter(|(led_in, _)| led_in.era() < ballot.era());
        }
    }

    /// Adopts the properties of the current era's engine.
    fn follow_era(&mut self) {
        let engine = self.engines().in_era(self.leadership.ballot.era());
        self.appends_at_any_node = engine.appends_at_any_node;
        self.apply_queue.set_ignores_noops(engine.has_implicit_noops);
    }

    /// Directs the kept commands to the current leader, and runs the clock if that is this node.
    fn follow_leader(&mut self) {
        if let Some(leader) = self.leadership.leader {
            self.kept.follow(Ballot::new(self.leadership.ballot.round, leader));
        }
        self.run_clock();
    }

    fn report_role(&mut self) {
        let change =
            RoleChange { role: self.leadership.role, leader: self.leadership.leader, ballot: self.leadership.ballot };
        if self.reported != change {
            self.reported = change;
            self.effects.role = Some(change);
        }
    }
}
