//! Finds a small part of a history that has no valid order.
//!
//! The search first finds the shortest prefix of the history that has no valid order. It then drops as many constraints
//! as possible: reads are removed, and writes may take effect at any time or never. Each change only allows more
//! orders, so a part without an order proves that the whole history has none. Writes are not simply removed, because a
//! read of their value would then look wrong.

use std::collections::HashMap;
use std::ops::Range;

use super::plan::remove_unobservable;
use super::search::{SearchLimits, SearchResult, search};
use super::states::{State, States};
use super::step::{Effect, Step};
use super::{Action, Operation, quoted};

/// The total budget of states for searches that hit their limit while the counterexample is minimized.
const STATES_MAX: usize = 500_000;
const SEARCHES_MAX: usize = 4_000;
/// The maximum number of states for a single search.
const SEARCH_STATES_MAX: usize = 20_000;
const POSSIBLE_VALUES_MAX: usize = 8;

/// Operations on one key that no order explains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The key on which the operations act.
    pub key: String,
    /// The indexes of the operations in the history, in call order.
    pub operations: Vec<usize>,
    /// The subset of `operations` that may take effect at any time after their call, or never, and still leave no valid
    /// order.
    pub unconstrained: Vec<usize>,
    /// The index of the operation at whose return the history stops being linearizable.
    pub breaks_at: usize,
    /// If `breaks_at` is a read, up to eight values that it could have seen instead. `None` means that the key is
    /// absent.
    pub possible_values: Vec<Option<String>>,
    /// Whether `breaks_at` saw a value that no operation had begun to write by the time it returned.
    pub is_never_written: bool,
}

/// Finds a small counterexample among the steps of a key. The steps must have no valid order.
pub(super) fn find(key: &str, steps: &[Step], states: &mut States, limits: SearchLimits) -> Counterexample {
    let mut minimizer = Minimizer { states, limits, searches_left: SEARCHES_MAX, states_left: STATES_MAX };
    let beginning = minimizer.shortest_beginning(steps);
    let mut part = minimizer.relax_all(beginning);
    part.sort_by_key(|step| (step.call, step.operation));
    // Some step has a deadline, because optional steps alone always have a valid order.
    let breaks_at = part.iter().filter(|step| step.deadline.is_some()).max_by_key(|step| step.deadline);
    Counterexample {
        key: key.to_string(),
        operations: part.iter().map(|step| step.operation).collect(),
        unconstrained: part.iter().filter(|step| step.deadline.is_none()).map(|step| step.operation).collect(),
        breaks_at: breaks_at.map_or(0, |step| step.operation),
        possible_values: breaks_at.map_or_else(Vec::new, |step| minimizer.possible_values(steps, step)),
        is_never_written: part.len() == 1,
    }
}

struct Minimizer<'a> {
    states: &'a mut States,
    limits: SearchLimits,
    searches_left: usize,
    states_left: usize,
}

impl Minimizer<'_> {
    fn has_no_order(&mut self, steps: &[Step]) -> bool {
        if self.searches_left == 0 {
            return false;
        }
        self.searches_left -= 1;
        let states = SEARCH_STATES_MAX.min(self.states_left);
        let result = search(steps, self.states, SearchLimits { states, ..self.limits });
        if result == SearchResult::StateLimit {
            self.states_left = self.states_left.saturating_sub(states);
        }
        result == SearchResult::NoOrder
    }

    /// Returns the shortest prefix of the history that has no valid order. The prefix ends at a return.
    fn shortest_beginning(&mut self, steps: &[Step]) -> Vec<Step> {
        let mut returns: Vec<u64> = steps.iter().filter_map(|step| step.deadline).collect();
        returns.sort_unstable();
        returns.dedup();
        let (mut low, mut high) = (0, returns.len().saturating_sub(1));
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.has_no_order(&beginning(steps, returns[middle])) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        returns.get(high).map_or_else(Vec::new, |end| beginning(steps, *end))
    }

    /// Relaxes as many steps as possible: large ranges first, then single steps.
    fn relax_all(&mut self, steps: Vec<Step>) -> Vec<Step> {
        let mut steps = simplify(steps, self.states);
        steps.sort_by_key(|step| (step.call, step.operation));
        let mut size = steps.len().max(1);
        loop {
            let mut start = 0;
            while start < steps.len() {
                let range = start..(start + size).min(steps.len());
                let has_deadline = steps[range.clone()].iter().any(|step| step.deadline.is_some());
                let relaxed = simplify(relax_range(&steps, range), self.states);
                let is_shorter = relaxed.len() < steps.len();
                if has_deadline && self.has_no_order(&relaxed) {
                    steps = relaxed;
                    start += if is_shorter { 0 } else { size };
                } else {
                    start += size;
                }
            }
            if size == 1 {
                return steps;
            }
            size /= 2;
        }
    }

    /// Returns what the read could have seen: the states around its time in an order of all other steps.
    fn possible_values(&mut self, steps: &[Step], read: &Step) -> Vec<Option<String>> {
        let (Effect::Read(seen), Some(end)) = (read.effect, read.deadline) else { return Vec::new() };
        let others = steps.iter().filter(|step| step.call <= end && step.operation != read.operation);
        // Values that other steps saw later may depend on writes that have not been called yet.
        let observes = |step: &Step| matches!(step.effect, Effect::Read(_) | Effect::Cas { .. });
        let known = |step: &Step| if step.deadline > Some(end) && observes(step) { relax(step) } else { Some(*step) };
        let others: Vec<Step> = others.filter_map(known).collect();
        let limits = SearchLimits { states: SEARCH_STATES_MAX, ..self.limits };
        let SearchResult::Order(order) = search(&others, self.states, limits) else { return Vec::new() };
        let returned_before = |(step, _): &(Step, State)| step.deadline.is_some_and(|deadline| deadline < read.call);
        let last_before = order.iter().rposition(returned_before);
        let mut states: Vec<State> = order[last_before.unwrap_or(0)..].iter().map(|(_, state)| *state).collect();
        if last_before.is_none() {
            states.insert(0, State::ABSENT);
        }
        let mut values: Vec<Option<String>> = Vec::new();
        for state in states.into_iter().filter(|state| *state != seen) {
            let value = self.states.text(state).map(|text| text.to_string());
            if values.len() < POSSIBLE_VALUES_MAX && !values.contains(&value) {
                values.push(value);
            }
        }
        values
    }
}

/// Removes steps that cannot matter.
fn simplify(steps: Vec<Step>, states: &States) -> Vec<Step> {
    let mut steps = remove_unobservable(steps, states);
    remove_surplus(&mut steps);
    steps
}

/// Removes optional steps with the same effect if there are more of them than any order can use.
///
/// Between two steps with a deadline, everything before the last put or delete has no effect, and neither do steps that
/// lead from a state back to itself. So an order needs each effect at most once per step with a deadline, and the steps
/// with the earliest calls serve as well as any others. Appends are different: each append makes the value longer.
fn remove_surplus(steps: &mut Vec<Step>) {
    let mandatory = steps.iter().filter(|step| step.deadline.is_some()).count();
    steps.sort_by_key(|step| (step.call, step.operation));
    let mut counts: HashMap<Effect, usize> = HashMap::new();
    steps.retain(|step| {
        if step.deadline.is_some() || matches!(step.effect, Effect::Append(_)) {
            return true;
        }
        let count = counts.entry(step.effect).or_default();
        *count += 1;
        *count <= mandatory
    });
}

/// Returns the steps as known at time `end`. A step that has not returned yet may take effect later or never.
fn beginning(steps: &[Step], end: u64) -> Vec<Step> {
    let called = steps.iter().filter(|step| step.call <= end);
    called.filter_map(|step| if step.deadline > Some(end) { relax(step) } else { Some(*step) }).collect()
}

fn relax_range(steps: &[Step], range: Range<usize>) -> Vec<Step> {
    let steps = steps.iter().enumerate();
    steps.filter_map(|(index, step)| if range.contains(&index) { relax(step) } else { Some(*step) }).collect()
}

/// Makes the step optional. Returns `None` for a read, because an optional read constrains nothing.
fn relax(step: &Step) -> Option<Step> {
    let is_read = matches!(step.effect, Effect::Read(_));
    (!is_read).then_some(Step { deadline: None, ..*step })
}

impl Counterexample {
    /// Returns a text of several lines that lists the operations and says where the history stops being linearizable.
    /// `history` must be the history that was checked.
    pub fn describe(&self, history: &[Operation]) -> String {
        format!("{}\n{}", self.list(history), self.reason(history))
    }

    pub(super) fn list(&self, history: &[Operation]) -> String {
        let count = match self.operations.len() {
            1 => "this operation".to_string(),
            count => format!("these {count} operations"),
        };
        let line = |index: &usize| {
            let operation = history.get(*index)?;
            Some(format!("  {}", operation.describe()))
        };
        let (optional, mandatory): (Vec<usize>, Vec<usize>) =
            self.operations.iter().partition(|index| self.unconstrained.contains(index));
        let mut lines = vec![format!("key {}: no order explains {count}:", quoted(Some(&self.key)))];
        lines.extend(mandatory.iter().filter_map(line));
        if !optional.is_empty() {
            lines.push("even if each of these takes effect at any time after its call, or never:".to_string());
            lines.extend(optional.iter().filter_map(line));
        }
        lines.join("\n")
    }

    /// Says in one sentence where the history breaks, and why.
    pub(super) fn reason(&self, history: &[Operation]) -> String {
        let Some(operation) = history.get(self.breaks_at) else { return String::new() };
        let time = operation.returned.unwrap_or(operation.call);
        let start = format!("The history breaks at {time} ns, when client {}'s {}", operation.client, operation.action);
        match &operation.action {
            Action::CasRefused { from, found, .. } if from.as_ref() == Some(found) => {
                format!("{start} returns: it failed although it found the expected value.")
            }
            Action::Get { .. } | Action::CasRefused { .. } | Action::Cas { .. } if self.is_never_written => {
                format!("{start} returns: no client had begun to write the value that it saw.")
            }
            _ if !self.possible_values.is_empty() => {
                let values: Vec<String> = self.possible_values.iter().map(|value| quoted(value.as_deref())).collect();
                format!("{start} returns: it could have seen {}.", values.join(" or "))
            }
            _ => format!("{start} returns: until then there was an order."),
        }
    }
}
