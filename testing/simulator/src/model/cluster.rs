//! The state space: the nodes, all messages ever sent, and the possible actions.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use consensus_api::{AppliedState, DuplicateFilter, EngineError, LogIndex, NodeId, Payload, SharedEntry, WriteQuorum};
use engine_quepaxa::proposal::ValueId;
use stateright::{Model, Property};

use crate::model::changes::deciding;
use crate::model::history::{History, HistoryUpdate, Invariant, InvariantSet};
use crate::model::interner::{Interner, Memo};
use crate::model::node::{Envelope, Event, ModelNode, NODES_MAX, announces_decision, elect_first_node};
use crate::model::searchable::Searchable;
use crate::model::{Checkable, Scope};
use crate::protocol::Family;

type Number = u32;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    // Nodes beyond the scope stay blank.
    nodes: [Number; NODES_MAX],
    // All messages ever sent to each node, in order of number.
    inboxes: [Vec<Number>; NODES_MAX],
    // All snapshots ever taken.
    snapshots: Vec<Number>,
    history: Number,
    violations: InvariantSet,
    campaigns: u8,
    commands: u8,
    changes: u8,
    crashes: u8,
    hedges: u8,
    read: Read,
}

/// The progress of the quorum read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Read {
    NotStarted,
    /// The read must see the entries up to this index.
    Waiting(LogIndex),
    Served,
}

/// An action at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NodeAction {
    node: u8,
    kind: ActionKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ActionKind {
    Campaign,
    Propose(u8),
    Read,
    Change(u8),
    Deliver(Number),
    Sync,
    Crash,
    Hedge,
    TakeSnapshot,
    Install(Number),
}

#[derive(Debug)]
struct Transition {
    node: Number,
    // Whether the contents of the node's disk change.
    writes: bool,
    // Whether the delivered message leaves the network.
    consumes: bool,
    // The receivers, and the messages.
    sent: Vec<(usize, Number)>,
    update: HistoryUpdate,
}

pub(crate) struct Cluster<P: Checkable> {
    scope: Scope,
    nodes: Interner<ModelNode<P>>,
    messages: Interner<Envelope<P::Message>>,
    snapshots: Interner<AppliedState>,
    histories: Interner<History>,
    // `None`: the action changes nothing.
    transitions: Memo<(Number, ActionKind), Option<Arc<Transition>>>,
    initial: State,
    // Stops the search: once it is set, no state has successors.
    is_stopped: AtomicBool,
    protocol: PhantomData<P>,
}

impl<P: Checkable> Cluster<P> {
    pub(crate) fn new(scope: Scope) -> Result<Cluster<P>, EngineError> {
        let (nodes, histories) = (Interner::<ModelNode<P>>::new(), Interner::<History>::new());
        let blank = (1..=NODES_MAX as u64).map(|id| ModelNode::<P>::blank(NodeId(id), &scope));
        let mut started = blank.collect::<Result<Vec<_>, _>>()?;
        let (mut history, mut violations) = (History::default(), InvariantSet::default());
        if P::FAMILY == Family::QuePaxa {
            for update in elect_first_node(&mut started, &scope) {
                violations.merge(update.violations);
                violations.merge(history.add::<P>(&update, false));
            }
        }
        let mut numbers = [0; NODES_MAX];
        for (node, number) in started.into_iter().zip(&mut numbers) {
            *number = nodes.number(node);
        }
        let initial = State {
            nodes: numbers,
            inboxes: Default::default(),
            snapshots: Vec::new(),
            history: histories.number(history),
            violations,
            campaigns: 0,
            commands: 0,
            changes: 0,
            crashes: 0,
            hedges: 0,
            read: Read::NotStarted,
        };
        Ok(Cluster {
            scope,
            nodes,
            messages: Interner::new(),
            snapshots: Interner::new(),
            histories,
            transitions: Memo::new(),
            initial,
            is_stopped: AtomicBool::new(false),
            protocol: PhantomData,
        })
    }

    /// Returns the action's effect on the node, which does not depend on the other nodes.
    fn transition(&self, node: Number, kind: ActionKind) -> Option<Arc<Transition>> {
        self.transitions.get_or_compute(node as usize, (node, kind), || {
            let event = match kind {
                ActionKind::Campaign => Event::Campaign,
                ActionKind::Propose(number) => Event::Propose(number),
                ActionKind::Read => Event::Read,
                ActionKind::Change(position) => Event::Change(position),
                ActionKind::Deliver(message) => Event::Deliver(self.messages.value(message)),
                ActionKind::Sync => Event::Sync,
                ActionKind::Crash => Event::Crash,
                ActionKind::Hedge => Event::Hedge,
                ActionKind::TakeSnapshot => Event::TakeSnapshot,
                ActionKind::Install(snapshot) => Event::Install(self.snapshots.value(snapshot)),
            };
            let arrives_once = |message: &P::Message| matches!(P::name(message).as_str(), "ReadQuery" | "Forward");
            let consumes = matches!(&event, Event::Deliver(envelope) if arrives_once(&envelope.message));
            let before = self.nodes.value(node);
            let reaction = before.step(event, &self.scope);
            let writes = before.disk() != reaction.node.disk();
            let next = self.nodes.number(reaction.node);
            let sent: Vec<(usize, Number)> =
                reaction.sent.into_iter().map(|envelope| self.intern_message(envelope)).collect();
            let is_same = next == node && sent.is_empty() && reaction.update.violations == InvariantSet::default();
            (!is_same).then(|| Arc::new(Transition { node: next, writes, consumes, sent, update: reaction.update }))
        })
    }

    fn intern_message(&self, envelope: Envelope<P::Message>) -> (usize, Number) {
        let to = envelope.to.0 as usize - 1;
        (to, self.messages.number(envelope))
    }

    /// Updates a state's history and its violated invariants.
    fn update_history(&self, state: &mut State, transition: &Transition) {
        let mut history = self.histories.value(state.history);
        let is_new = !history.contains(&transition.update);
        if is_new {
            let mut updated = (*history).clone();
            state.violations.merge(updated.add::<P>(&transition.update, state.crashes > 0));
            history = Arc::new(updated);
            state.history = self.histories.number(history.clone());
        }
        if (is_new || transition.writes) && self.is_missing(state, &history) {
            state.violations.insert(Invariant::Durability);
        }
    }

    /// Whether an entry that any node has applied is not on a write quorum of disks.
    fn is_missing(&self, state: &State, history: &History) -> bool {
        let write_quorum = WriteQuorum::from_size(self.scope.write_quorum);
        let nodes = state.nodes.map(|node| self.nodes.value(node));
        let mut duplicates = DuplicateFilter::default();
        history.applied().any(|(index, payload)| {
            duplicates.admit(index, payload);
            let disk = |node: NodeId| nodes[node.0 as usize - 1].disk();
            // A second copy of a hedged command is applied as a no-op, but stays on the disks.
            let is_copy = |on_disk: &Payload| *payload == Payload::Noop && !duplicates.clone().admit(index, on_disk);
            let is_applied = |entry: &SharedEntry| entry.payload == *payload || is_copy(&entry.payload);
            let holds = |node| index <= disk(node).base.index || disk(node).entries.get(&index).is_some_and(is_applied);
            let configs = deciding::<P>(index, history, &self.scope);
            !configs.iter().any(|members| members.quorums().for_writes(write_quorum).reached(holds))
        })
    }

    /// The highest index that any node has applied.
    fn last_applied(&self, state: &State) -> LogIndex {
        self.history(state).applied().last().map_or(LogIndex::ZERO, |(index, _)| index)
    }

    fn history(&self, state: &State) -> Arc<History> {
        self.histories.value(state.history)
    }

    /// Whether any node has announced a decision for which `is_wanted` holds, given the node and the value.
    fn has_decision(&self, state: &State, is_wanted: impl Fn(NodeId, ValueId) -> bool) -> bool {
        let mut sent = state.inboxes.iter().flatten().map(|message| self.messages.value(*message));
        sent.any(|envelope| announces_decision(&envelope.message, |value| is_wanted(envelope.from, value)))
    }

    fn has_node(&self, state: &State, is_wanted: impl Fn(&ModelNode<P>) -> bool) -> bool {
        state.nodes.iter().any(|node| is_wanted(&self.nodes.value(*node)))
    }

    /// Returns the states that show that the hedges have an effect.
    fn hedging_properties(&self) -> Vec<Property<Self>> {
        // Node 3 receives no commands and does not campaign, so it drives slots only for a read.
        if self.scope.quorum_read && self.scope.nodes >= 3 {
            return vec![Property::sometimes("a reader completes a stalled slot", |it: &Self, state: &State| {
                state.read == Read::Served && it.has_decision(state, |node, _| node == NodeId(3))
            })];
        }
        vec![
            Property::sometimes("a follower gets its own proposal decided", |it: &Self, state| {
                it.has_decision(state, |node, value| matches!(value, ValueId::Proposer { node: by, .. } if by == node))
            }),
            Property::sometimes("the second copy of a command is skipped", |it: &Self, state| {
                it.history(state).has_skipped_copy()
            }),
        ]
    }

    /// Returns the states that show that the snapshots have an effect.
    fn snapshot_properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![Property::sometimes("a snapshot is installed", |it: &Self, state| {
            it.has_node(state, ModelNode::has_installed)
        })];
        // Raft's first entry is a no-op, and QuePaxa's is applied everywhere before the search begins.
        if self.scope.commands + u8::from(P::FAMILY == Family::Raft) > 1 {
            properties
                .push(Property::sometimes("a node has entries above an installed snapshot", |it: &Self, state| {
                    it.has_node(state, |node| node.has_installed() && !node.disk().entries.is_empty())
                }));
        }
        if self.scope.crashes > 0 {
            properties.push(Property::sometimes("a node restarts from a snapshot", |it: &Self, state| {
                it.has_node(state, ModelNode::has_restarted_from_snapshot)
            }));
        }
        properties
    }
}

impl<P: Checkable> Model for Cluster<P> {
    type State = State;
    type Action = NodeAction;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<NodeAction>) {
        const CANDIDATES: u8 = 2;
        if self.is_stopped.load(Ordering::Relaxed) || state.read == Read::Served {
            return;
        }
        for (node, inbox) in (0..self.scope.nodes).zip(&state.inboxes) {
            let mut offer = |kind| actions.push(NodeAction { node, kind });
            if node < CANDIDATES && state.campaigns < self.scope.campaigns {
                offer(ActionKind::Campaign);
            }
            if node < CANDIDATES && state.commands < self.scope.commands {
                offer(ActionKind::Propose(state.commands + 1));
            }
            if self.scope.quorum_read && state.read == Read::NotStarted && self.last_applied(state) > LogIndex::ZERO {
                offer(ActionKind::Read);
            }
            if node < CANDIDATES && usize::from(state.changes) < self.scope.changes.len() {
                offer(ActionKind::Change(state.changes));
            }
            if state.crashes < self.scope.crashes {
                offer(ActionKind::Crash);
            }
            if P::FAMILY == Family::QuePaxa && state.hedges < self.scope.hedges {
                offer(ActionKind::Hedge);
            }
            if state.snapshots.len() < usize::from(self.scope.snapshots) {
                offer(ActionKind::TakeSnapshot);
            }
            state.snapshots.iter().for_each(|snapshot| offer(ActionKind::Install(*snapshot)));
            offer(ActionKind::Sync);
            inbox.iter().for_each(|message| offer(ActionKind::Deliver(*message)));
        }
    }

    fn next_state(&self, state: &State, action: NodeAction) -> Option<State> {
        let at = usize::from(action.node);
        let transition = self.transition(state.nodes[at], action.kind)?;
        let is_new = |(to, message): &(usize, Number)| state.inboxes[*to].binary_search(message).is_err();
        let is_same = transition.node == state.nodes[at] && transition.update.violations == InvariantSet::default();
        if is_same && !transition.sent.iter().any(is_new) {
            return None;
        }
        let mut next = state.clone();
        next.nodes[at] = transition.node;
        match action.kind {
            ActionKind::Campaign => next.campaigns += 1,
            ActionKind::Propose(_) => next.commands += 1,
            ActionKind::Change(_) => next.changes += 1,
            ActionKind::Crash => next.crashes += 1,
            ActionKind::Hedge => next.hedges += 1,
            ActionKind::TakeSnapshot => {
                next.snapshots.push(self.snapshots.number(self.nodes.value(transition.node).snapshot()));
            }
            ActionKind::Read => next.read = Read::Waiting(self.last_applied(state)),
            ActionKind::Deliver(message) if transition.consumes => next.inboxes[at].retain(|other| *other != message),
            ActionKind::Deliver(_) | ActionKind::Sync | ActionKind::Install(_) => {}
        }
        if let (Read::Waiting(required), Some(served)) = (next.read, transition.update.served) {
            next.read = Read::Served;
            if served < required {
                next.violations.insert(Invariant::LinearizableReads);
            }
        }
        for (to, message) in &transition.sent {
            if let Err(place) = next.inboxes[*to].binary_search(message) {
                next.inboxes[*to].insert(place, *message);
            }
        }
        next.violations.merge(transition.update.violations);
        self.update_history(&mut next, &transition);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            always(Invariant::Agreement, |_, state| !state.violations.contains(Invariant::Agreement)),
            always(Invariant::AppliedOnce, |_, state| !state.violations.contains(Invariant::AppliedOnce)),
            always(Invariant::ElectionSafety, |_, state| !state.violations.contains(Invariant::ElectionSafety)),
            always(Invariant::OneValuePerBallot, |_, state| !state.violations.contains(Invariant::OneValuePerBallot)),
            always(Invariant::Durability, |_, state| !state.violations.contains(Invariant::Durability)),
            always(Invariant::DurableBallots, |_, state| !state.violations.contains(Invariant::DurableBallots)),
            always(Invariant::LinearizableReads, |_, state| !state.violations.contains(Invariant::LinearizableReads)),
            always(Invariant::NoFailure, |_, state| !state.violations.contains(Invariant::NoFailure)),
        ];
        let starts_with_leader = P::FAMILY == Family::QuePaxa;
        let has_leader = starts_with_leader || self.scope.campaigns > 0;
        if has_leader {
            properties
                .push(Property::sometimes("a leader is elected", |it: &Self, state| it.history(state).leaders() > 0));
        }
        if starts_with_leader && self.scope.campaigns > 0 {
            properties.push(Property::sometimes("the leader is replaced", |it: &Self, state| {
                it.history(state).leaders() > 1
            }));
        }
        if has_leader && self.scope.commands > 0 {
            properties.push(Property::sometimes("every command is chosen", |it: &Self, state| {
                it.history(state).commands() == usize::from(it.scope.commands)
            }));
        }
        if self.scope.campaigns > 1 && self.scope.commands > 0 && self.scope.crashes > 0 {
            properties.push(Property::sometimes(
                "after a crash a second leader gets a command chosen",
                |it: &Self, state| it.history(state).has_takeover(),
            ));
        }
        if self.scope.quorum_read {
            properties.push(Property::sometimes("the read is served", |_, state: &State| state.read == Read::Served));
        }
        if has_leader && !self.scope.changes.is_empty() {
            properties.push(Property::sometimes("every membership change is in force", |it: &Self, state: &State| {
                it.has_node(state, |node| node.has_changed_members(it.scope.changes.len()))
            }));
        }
        if P::FAMILY == Family::QuePaxa && self.scope.hedges > 0 && self.scope.commands > 0 {
            properties.extend(self.hedging_properties());
        }
        if self.scope.snapshots > 0 {
            properties.extend(self.snapshot_properties());
        }
        properties
    }
}

fn always<P: Checkable>(invariant: Invariant, holds: fn(&Cluster<P>, &State) -> bool) -> Property<Cluster<P>> {
    Property::always(invariant.property(), holds)
}

impl<P: Checkable> Searchable for Cluster<P> {
    fn engine(&self) -> &'static str {
        P::ENGINES.first().name.as_str()
    }

    fn bounds(&self) -> String {
        let Scope { nodes, campaigns, commands, hedges, snapshots, crashes, slow_disks, .. } = self.scope;
        let write_size = WriteQuorum::from_size(self.scope.write_quorum).write_size(nodes.into());
        format!(
            "{write_size} of {nodes} nodes commit, {campaigns} campaigns, {commands} commands, {hedges} hedges, \
             {snapshots} snapshots, {crashes} crashes, {slow_disks} slow disks"
        )
    }

    fn scope(&self) -> &Scope {
        &self.scope
    }

    fn set_stopped(&self, stopped: bool) {
        self.is_stopped.store(stopped, Ordering::Relaxed);
    }

    fn local_states(&self) -> usize {
        self.nodes.len()
    }

    fn messages(&self) -> Vec<String> {
        (0..).take(self.messages.len()).map(|number| P::describe(&self.messages.value(number).message)).collect()
    }

    fn describe(&self, action: NodeAction) -> String {
        let node = action.node + 1;
        match action.kind {
            ActionKind::Campaign => format!("{node} campaigns"),
            ActionKind::Propose(number) => format!("{node} receives command {number}"),
            ActionKind::Read => format!("{node} receives a quorum read"),
            ActionKind::Change(position) => {
                format!("{node} receives the change {:?}", self.scope.changes[usize::from(position)])
            }
            ActionKind::Deliver(message) => {
                let envelope = self.messages.value(message);
                format!("{node} receives from {}: {}", envelope.from, P::describe(&envelope.message))
            }
            ActionKind::Sync => format!("{node} completes its oldest write"),
            ActionKind::Crash => format!("{node} loses power and restarts"),
            ActionKind::Hedge => format!("{node} has waited for the hedging delay"),
            ActionKind::TakeSnapshot => format!("{node} takes a snapshot and trims its log"),
            ActionKind::Install(snapshot) => {
                format!("{node} installs the snapshot at {}", self.snapshots.value(snapshot).position.index)
            }
        }
    }
}
