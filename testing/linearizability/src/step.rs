//! Steps: the operations of one key, reduced to what the search needs to know about them.

use super::states::{State, States};
use super::{Action, Operation, Outcome};

/// What an operation does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Effect {
    /// Observes this state and changes nothing.
    Read(State),
    /// Replaces any state. A delete writes [`State::ABSENT`].
    Write(State),
    /// Appends this piece.
    Append(State),
    Cas {
        from: State,
        to: State,
    },
}

/// An operation as the search sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The operation's index in the history.
    pub(super) operation: usize,
    pub(super) call: u64,
    /// The latest time at which the step takes effect. An optional step has no deadline: it may never take effect.
    pub(super) deadline: Option<u64>,
    pub(super) effect: Effect,
}

/// Returns the steps of a key's operations. It omits operations that neither observe nor change anything.
pub(super) fn steps_of(history: &[Operation], indexes: &[usize], states: &mut States) -> Vec<Step> {
    let mut steps = Vec::with_capacity(indexes.len());
    for &operation in indexes {
        let Operation { action, call, outcome, .. } = &history[operation];
        let deadline = history[operation].deadline();
        let effect = match action {
            Action::Get { value, .. } => Effect::Read(states.of_value(value.as_deref())),
            Action::Put { value, .. } => Effect::Write(states.of_text(value)),
            Action::Append { value, .. } => Effect::Append(states.of_text(value)),
            Action::Delete { .. } => Effect::Write(State::ABSENT),
            Action::Cas { from, to, .. } => match (states.of_value(from.as_deref()), states.of_text(to)) {
                (from, to) if from == to => Effect::Read(from),
                (from, to) => Effect::Cas { from, to },
            },
            Action::CasRefused { from, found, .. } if from.as_ref() == Some(found) => Effect::Read(State::IMPOSSIBLE),
            Action::CasRefused { found, .. } => Effect::Read(states.of_text(found)),
        };
        let is_read = matches!(effect, Effect::Read(_));
        if deadline.is_some() || (!is_read && *outcome != Outcome::Fail) {
            steps.push(Step { operation, call: *call, deadline, effect });
        }
    }
    steps
}
