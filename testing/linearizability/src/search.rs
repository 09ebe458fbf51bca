//! Searches for a valid order of one key's steps, using Wing & Gong's algorithm with Lowe's refinements ("Testing for
//! linearizability", 2017).
//!
//! The search goes from return to return. If the returning operation has not taken effect yet, then either it or
//! another operation that was called by then takes effect now. All other operations can wait (just-in-time
//! linearization).
//!
//! A step is *due* if it is the remaining step with the earliest deadline. These rules prune the search without missing
//! a valid order:
//!
//! - A read takes effect as soon as it is called and the state is the one that it observed.
//! - Of several steps with the same effect, the step with the earliest deadline goes first.
//! - A write that is not observable waits until it is due, or until a put or delete replaces its value.
//! - A state that no remaining step can observe before the next write counts as [`State::UNOBSERVED`]. An optional step
//!   that leads to such a state is not taken.
//! - A position is skipped if an explored position differs only in having taken fewer optional steps, because optional
//!   steps may be left out. With many unknown writes this saves most of the work.
//! - A partial order is abandoned once a step needs a state that no remaining step can produce in time.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::iter;
use std::ops::Range;
use std::time::Instant;

use super::plan::{Contradiction, Plan};
use super::states::{State, States};
use super::step::{Effect, Step};

/// The clock is read once per this many states.
const CLOCK_INTERVAL: usize = 256;
/// The maximum number of explored sets of optional steps that a new set is compared with.
const COMPARED_SETS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct SearchLimits {
    pub(super) states: usize,
    pub(super) until: Option<Instant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// Each step in the order found, with the state after it.
    Order(Vec<(Step, State)>),
    NoOrder,
    StateLimit,
    TimeLimit,
}

/// Searches for a valid order of the steps of one key. The key is initially absent.
pub(super) fn search(steps: &[Step], states: &mut States, limits: SearchLimits) -> SearchResult {
    match Plan::new(steps, states) {
        Ok(plan) => Search::new(&plan, states).run(limits),
        Err(Contradiction) => SearchResult::NoOrder,
    }
}

/// A position of the search and the steps that can be taken there.
struct Branch {
    candidates: Vec<usize>,
    next: usize,
    state: State,
    due: usize,
    taken: usize,
}

struct Search<'a> {
    plan: &'a Plan,
    states: &'a mut States,
    remaining: Remaining,
    is_taken: Vec<bool>,
    order: Vec<usize>,
    state: State,
    /// The remaining step with the earliest deadline.
    due: usize,
    /// The number of remaining steps that need each state. Indexed by the state's slot.
    needed: Vec<u32>,
    reachable: HashMap<State, Range<usize>>,
    /// The sets of optional steps that were taken, keyed by the rest of the position.
    explored: HashMap<Box<[u64]>, BTreeSet<Box<[u64]>>>,
}

impl<'a> Search<'a> {
    fn new(plan: &'a Plan, states: &'a mut States) -> Search<'a> {
        Search {
            remaining: Remaining::new(&plan.by_call),
            is_taken: vec![false; plan.steps.len()],
            order: Vec::with_capacity(plan.steps.len()),
            state: State::ABSENT,
            due: 0,
            needed: plan.needed_by.iter().map(|steps| steps.len() as u32).collect(),
            reachable: HashMap::new(),
            explored: HashMap::new(),
            plan,
            states,
        }
    }

    fn run(mut self, limits: SearchLimits) -> SearchResult {
        if self.plan.facts.iter().filter_map(|facts| facts.needs).any(|state| self.is_lost(state)) {
            return SearchResult::NoOrder;
        }
        if self.advance() {
            return SearchResult::Order(self.replay());
        }
        let mut explored = 0;
        let mut branches = vec![self.branch()];
        while let Some(branch) = branches.last_mut() {
            let Some(&id) = branch.candidates.get(branch.next) else {
                branches.pop();
                continue;
            };
            branch.next += 1;
            let (state, due, taken) = (branch.state, branch.due, branch.taken);
            self.undo_to(state, due, taken);
            if !self.take(id) {
                continue;
            }
            if self.advance() {
                return SearchResult::Order(self.replay());
            }
            if !self.is_new_position() {
                continue;
            }
            explored += 1;
            if explored >= limits.states {
                return SearchResult::StateLimit;
            }
            if explored.is_multiple_of(CLOCK_INTERVAL) && limits.until.is_some_and(|until| Instant::now() >= until) {
                return SearchResult::TimeLimit;
            }
            branches.push(self.branch());
        }
        SearchResult::NoOrder
    }

    /// Takes the reads that observed the current state, and advances `due` to the first remaining step with a deadline.
    /// Returns true if no such step remains, which means that the order is complete.
    fn advance(&mut self) -> bool {
        loop {
            while self.due < self.plan.mandatory && self.is_taken[self.due] {
                self.due += 1;
            }
            if self.due == self.plan.mandatory {
                return true;
            }
            for id in self.called() {
                if self.plan.steps[id].effect == Effect::Read(self.state) {
                    self.mark_taken(id);
                }
            }
            if !self.is_taken[self.due] {
                return false;
            }
        }
    }

    /// Returns the remaining steps that are called before the due step returns. Among optional steps with the same
    /// effect, only the first is included.
    fn called(&self) -> Vec<usize> {
        let deadline = self.plan.steps[self.due].deadline;
        let called = self.remaining.iter().take_while(|id| Some(self.plan.steps[*id].call) <= deadline);
        called.filter(|id| self.plan.facts[*id].same_before.is_none_or(|before| self.is_taken[before])).collect()
    }

    /// Lists the steps that can take effect next: first the due step, then the steps that produce the state it needs,
    /// then the others by deadline.
    fn branch(&mut self) -> Branch {
        let mut called = self.called();
        called.sort_unstable();
        let needed = self.plan.facts[self.due].needs;
        let mut effects = HashSet::new();
        let mut candidates = Vec::new();
        for id in called {
            let effect = self.plan.steps[id].effect;
            if matches!(effect, Effect::Read(_)) || !effects.insert(effect) {
                continue;
            }
            // A compare-and-set cannot wait, because it needs the state that is there now.
            let can_wait = !self.plan.facts[id].is_observable && !matches!(effect, Effect::Cas { .. });
            if (id == self.due || !can_wait)
                && let Some(result) = self.result_of(id)
            {
                candidates.push((id != self.due, Some(result) != needed, id));
            }
        }
        candidates.sort_unstable();
        let candidates = candidates.into_iter().map(|(_, _, id)| id).collect();
        Branch { candidates, next: 0, state: self.state, due: self.due, taken: self.order.len() }
    }

    /// Returns the state after the step, or `None` if the step cannot take effect now.
    fn result_of(&mut self, id: usize) -> Option<State> {
        let facts = &self.plan.facts[id];
        let result = match self.plan.steps[id].effect {
            Effect::Read(state) => return (state == self.state).then_some(state),
            Effect::Cas { from, .. } if from != self.state => return None,
            Effect::Write(state) | Effect::Cas { to: state, .. } => state,
            Effect::Append(piece) => self.states.append(self.state, piece),
        };
        match facts.must_produce {
            Some(state) => (state == result).then_some(state),
            None => Some(if facts.is_observable { result } else { State::UNOBSERVED }),
        }
    }

    /// Applies the step. Returns false if no valid order can begin this way, or if the branch need not be explored.
    fn take(&mut self, id: usize) -> bool {
        let before = self.state;
        let Some(result) = self.result_of(id) else { return false };
        if matches!(self.plan.steps[id].effect, Effect::Write(_)) {
            self.take_replaced(id);
        }
        self.mark_taken(id);
        self.state = if self.can_be_observed(result) { result } else { State::UNOBSERVED };
        let is_useless = id >= self.plan.mandatory && self.state == State::UNOBSERVED;
        !is_useless && !self.is_lost(before) && !self.plan.facts[id].produces.iter().any(|state| self.is_lost(*state))
    }

    /// Takes the unobservable mandatory writes that can take effect right before the put or delete `by`, which hides
    /// them.
    fn take_replaced(&mut self, by: usize) {
        for id in self.called() {
            let is_write = matches!(self.plan.steps[id].effect, Effect::Write(_) | Effect::Append(_));
            if id != by && id < self.plan.mandatory && is_write && !self.plan.facts[id].is_observable {
                self.mark_taken(id);
            }
        }
    }

    /// Returns whether a remaining step can observe this state, or a value that extends it by appends, before the next
    /// mandatory write replaces it.
    fn can_be_observed(&mut self, state: State) -> bool {
        let (plan, states) = (self.plan, &*self.states);
        let ranks = self.reachable.entry(state).or_insert_with(|| plan.observed.reachable_from(state, states));
        if ranks.start == ranks.end {
            return false;
        }
        let replacing = &plan.replacing[plan.replacing.partition_point(|id| *id < self.due)..];
        let replaced_by = replacing.iter().find(|id| !self.is_taken[**id]);
        let reach = replaced_by.map_or(plan.mandatory, |id| plan.reach[*id]);
        let end = replaced_by.and_then(|id| plan.steps[*id].deadline).unwrap_or(u64::MAX);
        let can_observe = |id: usize| {
            let observes = plan.facts[id].observes.is_some_and(|rank| ranks.contains(&rank));
            observes && !self.is_taken[id] && plan.steps[id].call <= end
        };
        (self.due..reach).any(can_observe) || plan.optional_cas.iter().copied().any(can_observe)
    }

    /// Returns whether a remaining step needs `state`, although it is not the current state and no remaining step can
    /// produce it in time.
    fn is_lost(&self, state: State) -> bool {
        let slot = state.slot();
        if state == self.state || self.needed.get(slot).is_none_or(|needed| *needed == 0) {
            return false;
        }
        let needed_by = &self.plan.needed_by[slot];
        let needed_by = &needed_by[needed_by.partition_point(|id| *id < self.due)..];
        let Some(first) = needed_by.iter().find(|id| !self.is_taken[**id]) else { return false };
        let deadline = self.plan.steps[*first].deadline.unwrap_or(u64::MAX);
        let producers = &self.plan.producers[slot];
        let in_time = producers.partition_point(|id| self.plan.steps[*id].call <= deadline);
        producers[..in_time].iter().rev().all(|id| self.is_taken[*id])
    }

    fn mark_taken(&mut self, id: usize) {
        assert!(!self.is_taken[id], "an operation takes effect once");
        self.is_taken[id] = true;
        self.order.push(id);
        self.remaining.remove(id);
        self.plan.facts[id].needs.iter().for_each(|state| self.needed[state.slot()] -= 1);
    }

    fn undo_to(&mut self, state: State, due: usize, taken: usize) {
        for id in self.order.drain(taken..).rev() {
            self.is_taken[id] = false;
            self.remaining.restore(id);
            self.plan.facts[id].needs.iter().for_each(|state| self.needed[state.slot()] += 1);
        }
        (self.state, self.due) = (state, due);
    }

    /// Records the position. Returns false if an explored position subsumes it: both have the same state and have taken
    /// the same mandatory steps, and the explored position has taken a subset of the optional steps.
    fn is_new_position(&mut self) -> bool {
        // Only this window can vary: all steps below `due` are taken, and no mandatory step from `reach` on is taken.
        let window = &self.is_taken[self.due..self.plan.reach[self.due]];
        let position = [self.due as u64, self.state.slot() as u64].into_iter().chain(words(window)).collect();
        let optional = &self.is_taken[self.plan.mandatory..];
        let end = optional.iter().rposition(|is_taken| *is_taken).map_or(0, |last| last + 1);
        let optional: Box<[u64]> = words(&optional[..end]).collect();
        let explored = self.explored.entry(position).or_default();
        let is_subset = |fewer: &[u64]| {
            fewer.len() <= optional.len() && iter::zip(fewer, &optional).all(|(fewer, more)| fewer & !more == 0)
        };
        !explored.iter().take(COMPARED_SETS_MAX).any(|fewer| is_subset(fewer)) && explored.insert(optional)
    }

    /// Replays the order, so that an accepted history is linearizable regardless of what the search skipped.
    fn replay(&mut self) -> Vec<(Step, State)> {
        let mut state = State::ABSENT;
        let mut latest_call = 0;
        let replay = |id: &usize| {
            let step = self.plan.steps[*id];
            latest_call = latest_call.max(step.call);
            assert!(step.deadline.is_none_or(|deadline| latest_call <= deadline), "a step precedes its call");
            state = match step.effect {
                Effect::Write(state) => state,
                Effect::Append(piece) => self.states.append(state, piece),
                Effect::Read(observed) | Effect::Cas { from: observed, .. } if observed != state => {
                    panic!("the order contradicts the observation of operation {}", step.operation)
                }
                Effect::Read(observed) => observed,
                Effect::Cas { to, .. } => to,
            };
            (step, state)
        };
        self.order.iter().map(replay).collect()
    }
}

/// Packs the bits into words.
fn words(bits: &[bool]) -> impl Iterator<Item = u64> {
    bits.chunks(64).map(|bits| bits.iter().rev().fold(0, |word, bit| word << 1 | u64::from(*bit)))
}

/// The remaining steps in the order of their calls, as a linked list. Removed steps are restored in the opposite order
/// (Knuth's dancing links).
struct Remaining {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Remaining {
    fn new(by_call: &[usize]) -> Remaining {
        let head = by_call.len();
        let mut remaining = Remaining { next: vec![head; head + 1], previous: vec![head; head + 1] };
        for &id in by_call {
            let last = remaining.previous[head];
            (remaining.next[last], remaining.previous[id]) = (id, last);
            (remaining.next[id], remaining.previous[head]) = (head, id);
        }
        remaining
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        let head = self.next.len() - 1;
        iter::successors(Some(self.next[head]), |id| Some(self.next[*id])).take_while(move |id| *id != head)
    }

    fn remove(&mut self, id: usize) {
        let (previous, next) = (self.previous[id], self.next[id]);
        (self.next[previous], self.previous[next]) = (next, previous);
    }

    fn restore(&mut self, id: usize) {
        let (previous, next) = (self.previous[id], self.next[id]);
        (self.next[previous], self.previous[next]) = (id, id);
    }
}
