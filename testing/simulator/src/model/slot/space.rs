//! The state space of one slot: the recorders, the proposers, and the possible actions.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};

use stateright::{Model, Property};

use crate::model::history::{Invariant, InvariantSet};
use crate::model::searchable::Searchable;
use crate::model::slot::roles::{Effect, FIRST_STEP, ProposerRef, RECORDERS, RegisterRef, Response, Roles, ValueName};
use crate::model::{Bug, Scope};

const PROPOSERS_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    recorders: [Recorder; RECORDERS],
    // Proposers beyond the scope never act.
    proposers: [Proposer; PROPOSERS_MAX],
    // The value and the step of the first decision.
    decision: Option<(ValueName, u8)>,
    violations: InvariantSet,
    crashes: u8,
}

/// The search identifies a state by its hash, which ignores the order of the recorders.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let State { mut recorders, proposers, decision, violations, crashes } = *self;
        recorders.sort_unstable();
        (recorders, proposers, decision, violations, crashes).hash(hasher);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Recorder {
    register: Option<RegisterRef>,
    durable: Option<RegisterRef>,
    // For each proposer, the response of this recorder that it has counted in its current step.
    counted: [Option<Response>; PROPOSERS_MAX],
    // A response in the network, and the position of its receiver.
    delayed: Option<(u8, Response)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Proposer {
    boot: u8,
    state: ProposerRef,
}

/// An action. It names proposers and recorders by their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SlotAction(Action);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Request(Request),
    DeliverDelayed { recorder: usize },
    Join { proposer: usize, recorder: usize },
    Restart { proposer: usize },
    Crash { recorder: usize },
}

/// The arrival of a proposer's current request at a recorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    proposer: usize,
    sender: ProposerRef,
    recorder: usize,
    priority: u8,
    syncs: bool,
    delivery: Responses,
}

/// What happens to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Responses {
    Immediate,
    Delayed,
    Lost,
}

impl State {
    fn forget_counted(&mut self, proposer: usize) {
        self.recorders.iter_mut().for_each(|recorder| recorder.counted[proposer] = None);
    }

    fn forget_delayed(&mut self, proposer: usize) {
        for recorder in &mut self.recorders {
            recorder.delayed = recorder.delayed.filter(|(to, _)| usize::from(*to) != proposer);
        }
    }

    fn set_proposer(&mut self, proposer: usize, state: ProposerRef) {
        self.proposers[proposer].state = state;
        self.forget_counted(proposer);
    }

    fn decide(&mut self, value: ValueName, step: u8) {
        if self.decision.get_or_insert((value, step)).0 != value {
            self.violations.insert(Invariant::Agreement);
        }
    }

    fn is_decided_in(&self, step: u8) -> bool {
        self.decision.is_some_and(|(_, decided_in)| decided_in == step)
    }

    /// Whether the decided value, if any, is the favourite in a majority of the durable registers.
    fn keeps_decision(&self) -> bool {
        self.decision.is_none_or(|(value, _)| {
            let registers = self.recorders.iter().filter_map(|recorder| recorder.durable);
            registers.filter(|register| register.favourite == value).count() > RECORDERS / 2
        })
    }
}

pub(crate) struct Slot {
    scope: Scope,
    roles: Roles,
    // The initial states of the proposers without the leader's priority, by boot count minus one.
    initial: Vec<[ProposerRef; PROPOSERS_MAX]>,
    // Stops the search: once it is set, no state has successors.
    is_stopped: AtomicBool,
}

impl Slot {
    pub(crate) fn new(scope: Scope) -> Slot {
        let roles = Roles::new();
        let of_boot = |boot| [1, 2, 3].map(|node| roles.start(ValueName { node, boot }, false));
        let initial = (1..=scope.slot_scope.restarts + 1).map(of_boot).collect();
        Slot { scope, roles, initial, is_stopped: AtomicBool::new(false) }
    }

    /// Returns the proposer at this position after its start.
    fn start(&self, proposer: usize, boot: u8) -> Proposer {
        let leads = match (proposer, boot) {
            (0, 1) => true,
            (0, _) => self.scope.bug == Some(Bug::ReusesLeaderPriority),
            (1, 1) => self.scope.bug == Some(Bug::TwoLeaders),
            _ => false,
        };
        if leads && !self.scope.slot_scope.no_leader {
            return Proposer { boot, state: self.roles.start(ValueName { node: proposer as u8 + 1, boot }, true) };
        }
        Proposer { boot, state: self.initial[usize::from(boot) - 1][proposer] }
    }

    /// Returns the proposer to the first step, with its own value and without the leader's priority.
    fn reset(&self, state: &mut State, proposer: usize) {
        let boot = state.proposers[proposer].boot;
        state.set_proposer(proposer, self.initial[usize::from(boot) - 1][proposer]);
    }

    /// Returns the lowest step whose requests may still change a register.
    fn open_step(&self, state: &State) -> u8 {
        let steps = state.recorders.iter().filter_map(|recorder| recorder.durable).map(|register| register.step);
        steps.max().filter(|_| !self.scope.slot_scope.any_order).unwrap_or(FIRST_STEP)
    }

    fn offer_requests(&self, state: &State, proposer: usize, recorder: usize, offer: &mut impl FnMut(Action)) {
        let (sender, receiver) = (state.proposers[proposer].state, &state.recorders[recorder]);
        let is_ahead = receiver.register.is_some_and(|register| register.step > sender.step);
        let is_fast_path = sender.step == FIRST_STEP && sender.has_leader_priority;
        let priorities = if sender.step.is_multiple_of(4) && !is_fast_path && !is_ahead { 2 } else { 1 };
        let delayed = state.recorders.iter().filter(|it| it.delayed.is_some()).count();
        let may_delay = !is_ahead && receiver.delayed.is_none() && delayed < usize::from(self.scope.slot_scope.delayed);
        let mut all = state.recorders.iter().enumerate();
        let may_defer_sync =
            state.crashes < self.scope.crashes && all.all(|(at, it)| at == recorder || it.register == it.durable);
        for priority in 1..=priorities {
            for delivery in [Responses::Immediate, Responses::Delayed, Responses::Lost] {
                if delivery == Responses::Delayed && !may_delay {
                    continue;
                }
                let request = Request { proposer, sender, recorder, priority, syncs: true, delivery };
                offer(Action::Request(request));
                if may_defer_sync && (delivery == Responses::Lost || self.scope.bug == Some(Bug::SendsBeforeDurable)) {
                    offer(Action::Request(Request { syncs: false, ..request }));
                }
            }
        }
    }

    fn record(&self, state: &mut State, request: Request) {
        let recorder = &mut state.recorders[request.recorder];
        let register = self.roles.record(recorder.register, request.sender, request.priority);
        recorder.register = Some(register);
        if request.syncs {
            recorder.durable = Some(register);
        }
        let response = register.response(request.sender.step);
        match request.delivery {
            Responses::Immediate => self.respond(state, request.proposer, request.recorder, response),
            Responses::Delayed => recorder.delayed = Some((request.proposer as u8, response)),
            Responses::Lost => {}
        }
    }

    fn respond(&self, state: &mut State, proposer: usize, recorder: usize, response: Response) {
        let (receiver, counted) = (state.proposers[proposer].state, state.recorders.map(|it| it.counted[proposer]));
        match self.roles.respond(receiver, counted, recorder, response) {
            Effect::Ignored => {}
            Effect::Counted => state.recorders[recorder].counted[proposer] = Some(response),
            Effect::NextStep(next) if next.step <= self.scope.last_step => state.set_proposer(proposer, next),
            Effect::NextStep(_) => {
                // The proposer may repeat the last step with another proposal, as if it had restarted.
                self.reset(state, proposer);
                state.forget_delayed(proposer);
            }
            Effect::Decided(value) => {
                state.decide(value, receiver.step);
                state.forget_counted(proposer);
            }
            Effect::Panicked => state.violations.insert(Invariant::NoFailure),
        }
    }

    /// Whether the decided value, if any, belongs to a proposer that has started.
    fn is_valid(&self, state: &State) -> bool {
        state.decision.is_none_or(|(value, _)| {
            let mut proposers = (1..=self.scope.slot_scope.proposers).zip(state.proposers);
            proposers.any(|(node, proposer)| node == value.node && (1..=proposer.boot).contains(&value.boot))
        })
    }
}

impl Model for Slot {
    type State = State;
    type Action = SlotAction;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            recorders: [Recorder::default(); RECORDERS],
            proposers: [0, 1, 2].map(|proposer| self.start(proposer, 1)),
            decision: None,
            violations: InvariantSet::default(),
            crashes: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<SlotAction>) {
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let mut offer = |action: Action| actions.push(SlotAction(action));
        let open_step = self.open_step(state);
        let is_open = |register: Option<RegisterRef>| register.is_some_and(|it| it.step >= open_step);
        let restarts: u8 = state.proposers.iter().map(|proposer| proposer.boot - 1).sum();
        for proposer in 0..usize::from(self.scope.slot_scope.proposers) {
            let ProposerRef { step, has_leader_priority, .. } = state.proposers[proposer].state;
            for (recorder, receiver) in state.recorders.iter().enumerate() {
                if step >= open_step || is_open(receiver.durable) {
                    self.offer_requests(state, proposer, recorder, &mut offer);
                }
                if step == FIRST_STEP && !has_leader_priority && is_open(receiver.register) {
                    offer(Action::Join { proposer, recorder });
                }
            }
            if restarts < self.scope.slot_scope.restarts {
                offer(Action::Restart { proposer });
            }
        }
        for (recorder, it) in state.recorders.iter().enumerate() {
            if it.delayed.is_some() {
                offer(Action::DeliverDelayed { recorder });
            }
            if it.register != it.durable {
                offer(Action::Crash { recorder });
            }
        }
    }

    fn next_state(&self, state: &State, action: SlotAction) -> Option<State> {
        let mut next = state.clone();
        match action.0 {
            Action::Request(request) => self.record(&mut next, request),
            Action::DeliverDelayed { recorder } => {
                let (proposer, response) = next.recorders[recorder].delayed.take()?;
                self.respond(&mut next, usize::from(proposer), recorder, response);
            }
            Action::Join { proposer, recorder } => {
                next.set_proposer(proposer, self.roles.join(state.recorders[recorder].register?));
            }
            Action::Restart { proposer } => {
                next.proposers[proposer] = self.start(proposer, state.proposers[proposer].boot + 1);
                next.forget_counted(proposer);
                next.forget_delayed(proposer);
            }
            Action::Crash { recorder } => {
                next.recorders[recorder].register = state.recorders[recorder].durable;
                next.crashes += 1;
            }
        }
        let open_step = self.open_step(&next);
        for proposer in 0..PROPOSERS_MAX {
            if next.proposers[proposer].state.step < open_step {
                self.reset(&mut next, proposer);
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            always(Invariant::Agreement, |_, state| !state.violations.contains(Invariant::Agreement)),
            always(Invariant::Validity, Slot::is_valid),
            always(Invariant::StableDecision, |_, state| state.keeps_decision()),
            always(Invariant::NoFailure, |_, state| !state.violations.contains(Invariant::NoFailure)),
        ];
        let mut expect = |is_in_scope: bool, name: &'static str, holds: fn(&Slot, &State) -> bool| {
            if is_in_scope {
                properties.push(Property::sometimes(name, holds));
            }
        };
        let (last_step, scope) = (self.scope.last_step, &self.scope.slot_scope);
        expect(!scope.no_leader, "the fast path decides", |_, state| state.is_decided_in(FIRST_STEP));
        expect(last_step >= 6, "step 6 decides first", |_, state| state.is_decided_in(6));
        expect(last_step >= 10, "step 10 decides first", |_, state| state.is_decided_in(10));
        expect(last_step >= 6 && scope.restarts > 0, "a restarted proposer's value is decided", |_, state| {
            state.decision.is_some_and(|(value, _)| value.boot > 1)
        });
        expect(last_step >= 6 && self.scope.crashes > 0, "a run with a lost write decides", |_, state| {
            state.crashes > 0 && state.decision.is_some()
        });
        properties
    }
}

fn always(invariant: Invariant, holds: fn(&Slot, &State) -> bool) -> Property<Slot> {
    Property::always(invariant.property(), holds)
}

impl Searchable for Slot {
    fn engine(&self) -> &'static str {
        "quepaxa"
    }

    fn scope(&self) -> &Scope {
        &self.scope
    }

    fn bounds(&self) -> String {
        let (Scope { last_step, crashes, .. }, scope) = (&self.scope, &self.scope.slot_scope);
        format!(
            "one slot up to step {last_step}, {} proposers, {} restarts, {crashes} crashes, {} delayed responses",
            scope.proposers, scope.restarts, scope.delayed
        )
    }

    fn set_stopped(&self, stopped: bool) {
        self.is_stopped.store(stopped, Ordering::Relaxed);
    }

    fn local_states(&self) -> usize {
        self.roles.local_states()
    }

    fn messages(&self) -> Vec<String> {
        self.roles.summaries()
    }

    fn describe(&self, action: SlotAction) -> String {
        match action.0 {
            Action::Request(Request { proposer, sender, recorder, priority, syncs, delivery }) => {
                let request = self.roles.describe_request(sender, priority);
                let sync = if syncs { "" } else { " and does not sync" };
                let response = match delivery {
                    Responses::Immediate => "arrives",
                    Responses::Delayed => "is delayed",
                    Responses::Lost => "is lost",
                };
                let (recorder, proposer) = (recorder + 1, proposer + 1);
                format!(
                    "recorder {recorder} receives {request} from proposer {proposer}{sync}; the response {response}"
                )
            }
            Action::DeliverDelayed { recorder } => format!("the delayed response of recorder {} arrives", recorder + 1),
            Action::Join { proposer, recorder } => {
                format!("proposer {} continues from the summary of recorder {}", proposer + 1, recorder + 1)
            }
            Action::Restart { proposer } => format!("proposer {} restarts", proposer + 1),
            Action::Crash { recorder } => format!("recorder {} loses power and restarts", recorder + 1),
        }
    }
}
