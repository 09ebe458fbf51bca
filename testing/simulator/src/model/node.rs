//! A node of the model: the driver's core with an engine, a disk, and the pending writes. Its behaviour is a function
//! of its state and the event.

mod snapshots;

use std::any::Any;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    AppliedMembership, AppliedState, Ballot, Data, EngineConfig, EngineError, EngineOptions, Input, Limits, MonoTime,
    NodeId, OptionKind, OptionValue, Outgoing, Payload, ReadMode, Record, Recovered, RequestId, Role, SharedEntry,
    Timing, Write, WriteQuorum,
};
use engine_core::EngineMessage;
use engine_multipaxos::options::RECONFIGURATION_WINDOW;
use engine_quepaxa::message::{Body, Message};
use engine_quepaxa::options::HEDGING_DELAY_US;
use engine_quepaxa::proposal::ValueId;
use replica::core::Core;

use self::snapshots::SnapshotSource;
use crate::disk::durable_state::DurableState;
use crate::model::changes::founders;
use crate::model::history::{HistoryUpdate, Invariant};
use crate::model::{Bug, Checkable, Scope};
use crate::protocol::Family;

pub(crate) const NODES_MAX: usize = 4;

const ELECTION_STEPS_MAX: usize = 1_000;

/// The hedging delay. All other timers are far longer.
const HEDGING_DELAY: Duration = Duration::from_micros(1);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Envelope<M> {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: M,
}

#[derive(Clone, Debug)]
pub(crate) enum Event<M> {
    Campaign,
    Propose(u8),
    Read,
    /// The change at this position in the scope.
    Change(u8),
    Deliver(Arc<Envelope<M>>),
    Sync,
    /// A power failure and a restart.
    Crash,
    /// The hedging delay expires.
    Hedge,
    TakeSnapshot,
    Install(Arc<AppliedState>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ModelNode<P: Checkable> {
    id: NodeId,
    boot: u64,
    now: MonoTime,
    // `None` after the engine has failed or rejected its disk.
    core: Option<Core<P>>,
    disk: DurableState,
    pending: VecDeque<Write>,
    // The state machine. It advances only in a scope with snapshots, since nothing else reads it.
    machine: AppliedState,
    // The durable state machine. The log is trimmed up to here.
    snapshot: Arc<AppliedState>,
    snapshot_source: SnapshotSource,
}

pub(crate) struct Reaction<P: Checkable> {
    pub(crate) node: ModelNode<P>,
    pub(crate) sent: Vec<Envelope<P::Message>>,
    pub(crate) update: HistoryUpdate,
}

impl<P: Checkable> ModelNode<P> {
    pub(crate) fn blank(id: NodeId, scope: &Scope) -> Result<ModelNode<P>, EngineError> {
        let membership = Some(AppliedMembership::initial(Arc::new(founders(scope))));
        let machine = AppliedState { membership, ..AppliedState::default() };
        let mut node = ModelNode {
            id,
            boot: 0,
            now: MonoTime::default(),
            core: None,
            disk: DurableState::default(),
            pending: VecDeque::new(),
            snapshot: Arc::new(machine.clone()),
            machine,
            snapshot_source: SnapshotSource::Own,
        };
        node.start(scope)?;
        Ok(node)
    }

    pub(crate) fn disk(&self) -> &DurableState {
        &self.disk
    }

    /// Whether this node leads, has committed all its entries, and has at least `count` changes in force.
    pub(crate) fn has_changed_members(&self, count: usize) -> bool {
        let mut status = self.core.iter().map(|core| core.engine().status());
        status.any(|it| {
            it.role == Role::Leader
                && it.commit_index == it.last_index
                && !it.membership.is_joint()
                && it.membership.version >= count as u64
        })
    }

    /// The node's reaction to an event. A failed assertion ends the engine and counts as a violation.
    pub(crate) fn step(&self, event: Event<P::Message>, scope: &Scope) -> Reaction<P> {
        let promised = self.disk.ballot();
        // The engine is dropped after a panic, so its state cannot be seen half changed.
        let step = catch_unwind(AssertUnwindSafe(|| {
            let mut step = Step::new(self.clone(), scope);
            step.apply_event(event);
            step.reaction
        }));
        let mut reaction = step.unwrap_or_else(|_| {
            let mut update = HistoryUpdate::default();
            update.violations.insert(Invariant::NoFailure);
            Reaction { node: ModelNode { core: None, ..self.clone() }, sent: Vec::new(), update }
        });
        if is_lowered::<P>(promised, reaction.node.disk.ballot()) {
            reaction.update.violations.insert(Invariant::DurableBallots);
        }
        reaction
    }

    /// Returns the id of a command or a change. Only QuePaxa reads its boot count; a constant gives the other engines
    /// fewer states.
    fn request_id(&self, sequence: u64) -> RequestId {
        RequestId { origin: self.id, boot: if P::FAMILY == Family::QuePaxa { self.boot } else { 1 }, sequence }
    }

    /// Starts a process from the disk. The state machine is rebuilt from the snapshot and the log.
    fn start(&mut self, scope: &Scope) -> Result<(), EngineError> {
        self.boot += 1;
        self.core = None;
        self.restore_snapshot();
        let recovered = Recovered {
            base: self.disk.base,
            applied: self.machine.position,
            log_time: self.machine.log_time,
            membership: self.applied_members(),
            duplicates: self.machine.duplicates.clone(),
            log: self.disk.recover(usize::MAX),
        };
        let engine = P::recover(config::<P>(self.id, self.boot, scope), recovered, self.now)?;
        self.core = Some(Core::new(engine, self.machine.position.index));
        Ok(())
    }
}

/// Lets node 1 campaign, and delivers all messages in order until none is left. Returns the updates of the history.
pub(crate) fn elect_first_node<P: Checkable>(nodes: &mut [ModelNode<P>], scope: &Scope) -> Vec<HistoryUpdate> {
    // The followers need a heartbeat to know that the leader is alive.
    let scope = Scope { slow_disks: 0, all_messages: true, bug: None, last_step: u8::MAX, ..scope.clone() };
    let (mut events, mut updates) = (VecDeque::from([(0, Event::Campaign)]), Vec::new());
    while let Some((at, event)) = events.pop_front() {
        let Reaction { node, sent, update } = nodes[at].step(event, &scope);
        nodes[at] = node;
        events.extend(sent.into_iter().map(|it| (it.to.0 as usize - 1, Event::Deliver(Arc::new(it)))));
        updates.push(update);
        assert!(updates.len() < ELECTION_STEPS_MAX, "the messages of the first election do not end");
    }
    updates
}

/// Whether the message is a request of QuePaxa for a step after the scope's last step.
fn exceeds_last_step(message: &dyn Any, scope: &Scope) -> bool {
    match message.downcast_ref::<EngineMessage<Message>>() {
        Some(EngineMessage::Protocol(Message { body: Body::Record(requests), .. })) => {
            requests.iter().any(|(_, request)| request.step.0 > u64::from(scope.last_step))
        }
        _ => false,
    }
}

/// Returns the responses to Multi-Paxos' `NewLeader` messages if the search leaves these out. Each exchange would multiply the
/// states, and the invariants of this model do not depend on it. `spec/MultiPaxos.tla` checks it.
fn assumed_acknowledgements<P: Checkable>(messages: &[Outgoing<P::Message>], scope: &Scope) -> Vec<Input<P::Message>> {
    use engine_multipaxos::Message::{NewLeader, NewLeaderAck};
    let response = |outgoing: &Outgoing<P::Message>| {
        let EngineMessage::Protocol(NewLeader(fact)) = (&outgoing.message as &dyn Any).downcast_ref()? else {
            return None;
        };
        let ack: Box<dyn Any> = Box::new(EngineMessage::Protocol(NewLeaderAck(fact.ballot)));
        Some(Input::Message { from: outgoing.to, message: *ack.downcast().ok()? })
    };
    messages.iter().filter(|_| !scope.all_messages).filter_map(response).collect()
}

/// Whether the message announces that a slot of QuePaxa has decided a value for which `is_wanted` holds.
pub(crate) fn announces_decision(message: &dyn Any, is_wanted: impl Fn(ValueId) -> bool) -> bool {
    match message.downcast_ref::<EngineMessage<Message>>() {
        Some(EngineMessage::Protocol(Message { body: Body::Decided(_, slots), .. })) => {
            slots.iter().any(|(_, value)| is_wanted(*value))
        }
        _ => false,
    }
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Whether the ballot on disk decreased, or, in Raft, a vote changed.
fn is_lowered<P: Checkable>(before: Ballot, after: Ballot) -> bool {
    let voted = before.node != NodeId::NONE && P::FAMILY == Family::Raft;
    after < before || (voted && after.round == before.round && after.node != before.node)
}

/// Returns an engine configuration whose timeouts never expire, because elections are actions.
fn config<P: Checkable>(node: NodeId, boot: u64, scope: &Scope) -> EngineConfig {
    let timing = Timing::default().with(|timing| {
        timing.heartbeat_interval = Duration::from_secs(1);
        timing.election_timeout = Duration::MAX;
        timing.pre_vote = false;
        timing.check_quorum = false;
        timing.lease = None;
    });
    let uses_majority = scope.bug == Some(Bug::DisjointQuorums) && node == NodeId(2);
    let write_quorum = WriteQuorum::from_size(scope.write_quorum.filter(|_| !uses_majority));
    let (limits, mut options) = (Limits::default(), EngineOptions::default());
    for option in P::ENGINES.options().iter().filter(|it| scope.textbook && matches!(it.kind, OptionKind::Bool { .. }))
    {
        options.set(option, OptionValue::Bool(false));
    }
    options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(scope.window));
    options.set(&HEDGING_DELAY_US, OptionValue::Number(HEDGING_DELAY.as_micros() as u64));
    EngineConfig { node, store: None, boot, seed: 0, timing, limits, write_quorum, options, first_engine: None }
}

struct Step<'a, P: Checkable> {
    scope: &'a Scope,
    reaction: Reaction<P>,
}

impl<'a, P: Checkable> Step<'a, P> {
    fn new(node: ModelNode<P>, scope: &'a Scope) -> Step<'a, P> {
        Step { scope, reaction: Reaction { node, sent: Vec::new(), update: HistoryUpdate::default() } }
    }

    fn apply_event(&mut self, event: Event<P::Message>) {
        match event {
            Event::Campaign => self.input(Input::Campaign),
            Event::Propose(number) => self.propose(number),
            Event::Read => self.read(),
            Event::Change(position) => self.change(position),
            Event::Deliver(envelope) => {
                self.input(Input::Message { from: envelope.from, message: envelope.message.clone() });
            }
            Event::Sync => self.sync(),
            Event::Crash => self.crash(),
            Event::Hedge => self.hedge(),
            Event::TakeSnapshot => self.take_snapshot(),
            Event::Install(snapshot) => self.install(snapshot),
        }
        self.run_actions();
        if let Some(core) = &mut self.reaction.node.core {
            core.merge_held(digest);
        }
        let status = self.reaction.node.core.as_ref().map(|core| core.engine().status());
        self.reaction.update.leads = status.filter(|status| status.role == Role::Leader).map(|status| status.ballot);
    }

    fn input(&mut self, input: Input<P::Message>) {
        if let Some(core) = &mut self.reaction.node.core {
            core.step(self.reaction.node.now, input);
        }
    }

    /// Proposes a command. Except in QuePaxa, only leaders receive commands: forwarding is out of scope.
    fn propose(&mut self, number: u8) {
        let Some(core) = &self.reaction.node.core else { return };
        if P::FAMILY == Family::QuePaxa || core.engine().status().role == Role::Leader {
            let id = self.reaction.node.request_id(u64::from(number));
            self.input(Input::Propose { id, data: Data::default() });
        }
    }

    fn read(&mut self) {
        let Reaction { node, update, .. } = &mut self.reaction;
        if self.scope.bug == Some(Bug::ReadsLocally) {
            update.served = node.core.as_ref().map(Core::applied);
        }
        let id = RequestId { origin: node.id, boot: node.boot, sequence: 0 };
        self.input(Input::Read { id, mode: ReadMode::Quorum });
    }

    /// Requests a membership change. Only leaders receive changes.
    fn change(&mut self, position: u8) {
        let (me, Some(core)) = (self.reaction.node.id, &self.reaction.node.core) else { return };
        let status = core.engine().status();
        if status.role == Role::Leader {
            let target = self.scope.changes[usize::from(position)].target(&status.membership, me, self.scope);
            // Commands use the sequence numbers that fit in a byte.
            let id = self.reaction.node.request_id(u64::MAX - u64::from(position));
            let node = &mut self.reaction.node;
            if let Some(core) = &mut node.core {
                core.engine_mut().change_unconfirmed(node.now, id, Arc::new(target));
            }
        }
    }

    /// Lets the hedging delay pass, if the engine waits for that.
    fn hedge(&mut self) {
        let node = &mut self.reaction.node;
        let later = node.now + HEDGING_DELAY;
        if node.core.as_ref().is_some_and(|core| core.engine().deadline() <= later) {
            node.now = later;
            self.input(Input::Tick);
        }
    }

    fn sync(&mut self) {
        if let Some(write) = self.reaction.node.pending.pop_front() {
            let id = write.id;
            self.reaction.node.disk.write(&write);
            self.input(Input::Persisted { write: id });
        }
    }

    fn crash(&mut self) {
        let node = &mut self.reaction.node;
        node.pending.clear();
        if self.scope.bug == Some(Bug::ForgetsHardState) {
            node.disk.hard_state = None;
        }
        if node.start(self.scope).is_err() {
            self.reaction.update.violations.insert(Invariant::NoFailure);
        }
    }

    /// Executes the engine's actions until only writes to a slow disk are left.
    fn run_actions(&mut self) {
        let now = self.reaction.node.now;
        while let Some(core) = &mut self.reaction.node.core {
            let mut messages = Vec::new();
            if self.scope.bug == Some(Bug::SendsBeforeDurable) {
                messages = core.engine().clone().take_effects().messages;
            }
            let actions = core.take();
            messages.extend(actions.messages);
            let mut is_done = actions.apply.is_empty() && actions.log_read.is_empty();
            if !actions.reads.is_empty() {
                self.reaction.update.served = Some(core.applied());
            }
            if let Some(last) = actions.apply.last() {
                core.step(now, Input::Applied { through: last.last_index() });
            }
            for asked in &actions.log_read {
                core.step(
                    now,
                    Input::EntriesRead {
                        id: asked.id,
                        entries: self.reaction.node.disk.read(asked.first..=asked.last, asked.bytes_max),
                    },
                );
            }
            let acknowledgements = assumed_acknowledgements::<P>(&messages, self.scope);
            is_done &= acknowledgements.is_empty();
            acknowledgements.into_iter().for_each(|input| core.step(now, input));
            self.send(messages);
            actions.apply.into_iter().flat_map(Record::into_entries).for_each(|entry| self.apply(entry));
            if let Some(write) = actions.write {
                // In QuePaxa a ballot without a node may cover different values in one slot.
                let is_exempt = |ballot: Ballot| P::FAMILY == Family::QuePaxa && ballot.node == NodeId::NONE;
                self.reaction.update.written.extend(write.entries.iter().filter(|it| !is_exempt(it.ballot)).cloned());
                self.reaction.node.pending.push_back(write);
            }
            if !self.is_slow() && !self.reaction.node.pending.is_empty() {
                self.sync();
                is_done = false;
            }
            if is_done {
                return;
            }
        }
    }

    fn apply(&mut self, mut entry: SharedEntry) {
        let Reaction { node, update, .. } = &mut self.reaction;
        // An entry is applied only once it is durable, so the disk shows what was decided.
        let decided = node.disk.entries.get(&entry.index);
        if let Some(copy) = decided.filter(|it| entry.payload == Payload::Noop && it.payload.command().is_some()) {
            update.skipped.push(entry.index);
            if self.scope.bug == Some(Bug::AppliesCopies) {
                entry = copy.clone();
            }
        }
        if self.scope.snapshots > 0 {
            node.machine.advance(&entry);
        }
        update.applied.push(entry);
    }

    fn send(&mut self, messages: Vec<Outgoing<P::Message>>) {
        let (from, scope) = (self.reaction.node.id, self.scope);
        let is_included = |outgoing: &Outgoing<P::Message>| match P::name(&outgoing.message).as_str() {
            name if P::UNMODELLED.always.contains(&name) => false,
            name if P::UNMODELLED.by_default.contains(&name) => scope.all_messages,
            _ => !exceeds_last_step(&outgoing.message, scope),
        };
        let included = messages.into_iter().filter(|it| it.to.0 <= u64::from(self.scope.nodes)).filter(is_included);
        let envelopes = included.map(|outgoing| Envelope { from, to: outgoing.to, message: outgoing.message });
        self.reaction.sent.extend(envelopes);
    }

    fn is_slow(&self) -> bool {
        const ORDER: [u64; 3] = [3, 1, 2];
        ORDER.iter().take(usize::from(self.scope.slow_disks)).any(|id| *id == self.reaction.node.id.0)
    }
}
