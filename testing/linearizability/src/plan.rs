//! Prepares a key's operations for the search.
//!
//! The search prunes with these facts:
//!
//! - The *producers* of a state are the steps that can result in that state. A partial order is a dead end once a later
//!   step needs a state that has been replaced, and no remaining producer is called in time.
//! - If an append is the only producer of a needed state, the append must produce exactly that state. So the state
//!   before the append is needed too, and so on down to the first piece.
//! - A step is *observable* if some observed value can show that it took effect. An optional step that is not
//!   observable can be left out, because no operation between it and the next put or delete observes anything.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::observed::Observed;
use super::states::{State, States};
use super::step::{Effect, Step};

/// Removes the optional steps that are not observable.
pub(super) fn remove_unobservable(mut steps: Vec<Step>, states: &States) -> Vec<Step> {
    // A removed compare-and-set no longer observes a value, which can make other steps unobservable.
    loop {
        let (observed, before) = (Observed::by(&steps, states), steps.len());
        steps.retain(|step| step.deadline.is_some() || observed.can_show(step.effect, states));
        if steps.len() == before {
            return steps;
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The state that must precede the step.
    pub(super) needs: Option<State>,
    /// The state that the step must produce because no other step can.
    pub(super) must_produce: Option<State>,
    /// The needed states that the step can produce.
    pub(super) produces: Vec<State>,
    pub(super) is_observable: bool,
    /// The rank of the value that the step observes.
    pub(super) observes: Option<usize>,
    /// For an optional step, the previous optional step with the same effect.
    pub(super) same_before: Option<usize>,
}

/// The steps and the facts about them. A step's id is its index here.
#[derive(Debug)]
pub(super) struct Plan {
    /// Steps with a deadline, the earliest first; then optional steps in the order of their calls.
    pub(super) steps: Vec<Step>,
    /// The number of steps with a deadline.
    pub(super) mandatory: usize,
    pub(super) by_call: Vec<usize>,
    /// For each step with a deadline, an exclusive upper bound on the ids of the mandatory steps called by that
    /// deadline.
    pub(super) reach: Vec<usize>,
    pub(super) facts: Vec<Facts>,
    /// The steps that need each state, in id order. Indexed by the state's slot.
    pub(super) needed_by: Vec<Vec<usize>>,
    /// The steps that can produce each state, in call order. Indexed by the state's slot.
    pub(super) producers: Vec<Vec<usize>>,
    /// The steps with a deadline that replace the whole value.
    pub(super) replacing: Vec<usize>,
    pub(super) optional_cas: Vec<usize>,
    pub(super) observed: Observed,
}

/// The error for an operation that observed a state that no operation can have produced.
#[derive(Debug)]
pub(super) struct Contradiction;

impl Plan {
    pub(super) fn new(steps: &[Step], states: &mut States) -> Result<Plan, Contradiction> {
        let mut steps = remove_unobservable(steps.to_vec(), states);
        steps.sort_by_key(|step| (step.deadline.is_none(), step.deadline, step.call));
        let mandatory = steps.iter().take_while(|step| step.deadline.is_some()).count();
        let mut by_call: Vec<usize> = (0..steps.len()).collect();
        by_call.sort_by_key(|id| steps[*id].call);
        let observed = Observed::by(&steps, states);
        let replaces = |id: &usize| matches!(steps[*id].effect, Effect::Write(_) | Effect::Cas { .. });
        let is_cas = |id: &usize| matches!(steps[*id].effect, Effect::Cas { .. });
        let mut plan = Plan {
            facts: facts_of(&steps, &observed, states),
            reach: reach(&steps, mandatory, &by_call),
            needed_by: Vec::new(),
            producers: Vec::new(),
            replacing: (0..mandatory).filter(replaces).collect(),
            optional_cas: (mandatory..steps.len()).filter(is_cas).collect(),
            steps,
            mandatory,
            by_call,
            observed,
        };
        plan.find_producers(states)?;
        plan.needed_by = vec![Vec::new(); states.len()];
        plan.producers = vec![Vec::new(); states.len()];
        for (id, facts) in plan.facts.iter().enumerate() {
            facts.needs.iter().for_each(|state| plan.needed_by[state.slot()].push(id));
        }
        for &id in &plan.by_call {
            plan.facts[id].produces.iter().for_each(|state| plan.producers[state.slot()].push(id));
        }
        Ok(plan)
    }

    fn find_producers(&mut self, states: &mut States) -> Result<(), Contradiction> {
        let producers = Producers::of(&self.steps, states);
        let mut visited = BTreeSet::new();
        let mut needed: Vec<State> = self.facts.iter().filter_map(|facts| facts.needs).collect();
        while let Some(state) = needed.pop() {
            if !visited.insert(state) {
                continue;
            }
            let ids = producers.of_state(state, states);
            for id in &ids {
                self.facts[*id].produces.push(state);
            }
            match ids[..] {
                // Every key is absent at first.
                _ if state == State::ABSENT => {}
                [] => return Err(Contradiction),
                [only] => needed.extend(self.require(only, state, states)?),
                _ => {}
            }
        }
        Ok(())
    }

    /// Records that the step must produce the state. Returns the state that must then precede the step.
    fn require(&mut self, id: usize, state: State, states: &mut States) -> Result<Option<State>, Contradiction> {
        let facts = &mut self.facts[id];
        match self.steps[id].effect {
            Effect::Append(_) if facts.must_produce.is_some_and(|other| other != state) => return Err(Contradiction),
            Effect::Append(piece) => {
                facts.must_produce = Some(state);
                let before = states.text(state).zip(states.text(piece)).and_then(|(text, piece)| {
                    text.strip_suffix(&*piece).filter(|before| !before.is_empty()).map(str::to_string)
                });
                // A value that consists only of this piece can follow an absent key or an empty value, so the step
                // needs no particular state.
                facts.needs = before.map(|before| states.of_text(&before));
            }
            Effect::Cas { from, .. } => facts.needs = Some(from),
            Effect::Read(_) | Effect::Write(_) => {}
        }
        Ok(facts.needs)
    }
}

fn facts_of(steps: &[Step], observed: &Observed, states: &States) -> Vec<Facts> {
    let mut last_optional: HashMap<Effect, usize> = HashMap::new();
    let facts = |(id, step): (usize, &Step)| Facts {
        needs: match step.effect {
            Effect::Read(state) => Some(state),
            Effect::Cas { from, .. } => step.deadline.map(|_| from),
            Effect::Write(_) | Effect::Append(_) => None,
        },
        observes: match step.effect {
            Effect::Read(state) | Effect::Cas { from: state, .. } => observed.rank(state),
            Effect::Write(_) | Effect::Append(_) => None,
        },
        is_observable: observed.can_show(step.effect, states),
        same_before: if step.deadline.is_none() { last_optional.insert(step.effect, id) } else { None },
        ..Facts::default()
    };
    steps.iter().enumerate().map(facts).collect()
}

fn reach(steps: &[Step], mandatory: usize, by_call: &[usize]) -> Vec<usize> {
    let mut called = by_call.iter().peekable();
    let mut reach = 0;
    let reach_of = |step: &Step| {
        while let Some(id) = called.next_if(|id| Some(steps[**id].call) <= step.deadline) {
            reach = if *id < mandatory { reach.max(id + 1) } else { reach };
        }
        reach
    };
    steps[..mandatory].iter().map(reach_of).collect()
}

/// An index of the steps by the states that they can produce.
struct Producers {
    by_value: HashMap<State, Vec<usize>>,
    by_piece: HashMap<Arc<str>, Vec<usize>>,
    piece_lengths: BTreeSet<usize>,
}

impl Producers {
    fn of(steps: &[Step], states: &States) -> Producers {
        let mut producers =
            Producers { by_value: HashMap::new(), by_piece: HashMap::new(), piece_lengths: BTreeSet::new() };
        for (id, step) in steps.iter().enumerate() {
            match step.effect {
                Effect::Read(_) => {}
                Effect::Write(value) | Effect::Cas { to: value, .. } => {
                    producers.by_value.entry(value).or_default().push(id);
                }
                Effect::Append(piece) => {
                    let Some(piece) = states.text(piece) else { continue };
                    producers.piece_lengths.insert(piece.len());
                    producers.by_piece.entry(piece).or_default().push(id);
                }
            }
        }
        producers
    }

    fn of_state(&self, state: State, states: &States) -> Vec<usize> {
        let mut ids = self.by_value.get(&state).cloned().unwrap_or_default();
        let Some(text) = states.text(state) else { return ids };
        for &bytes in &self.piece_lengths {
            // An empty piece produces only an empty value.
            let suffix = text.len().checked_sub(bytes).and_then(|start| text.get(start..));
            let suffix = suffix.filter(|suffix| !suffix.is_empty() || text.is_empty());
            ids.extend(suffix.and_then(|suffix| self.by_piece.get(suffix)).into_iter().flatten());
        }
        ids
    }
}
