//! The values that a key's operations observed. They show which writes no operation can have noticed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use super::states::{State, States};
use super::step::{Effect, Step};

/// The maximum number of bytes to search for appended pieces. Above this limit, every append counts as observable.
const SEARCHED_BYTES_MAX: usize = 1 << 30;

/// All observed values, sorted; an absent key sorts first. A value's rank is its place in this order.
#[derive(Debug)]
pub(super) struct Observed {
    values: Vec<Option<Arc<str>>>,
    ranks: HashMap<State, usize>,
    /// The values that are not a prefix of another value.
    longest: Vec<Arc<str>>,
    has_appends: bool,
    searches_pieces: bool,
}

impl Observed {
    pub(super) fn by(steps: &[Step], states: &States) -> Observed {
        let (mut sorted, mut pieces) = (BTreeMap::new(), HashSet::new());
        for step in steps {
            match step.effect {
                Effect::Read(State::IMPOSSIBLE) | Effect::Write(_) => {}
                Effect::Read(state) | Effect::Cas { from: state, .. } => _ = sorted.insert(states.text(state), state),
                Effect::Append(piece) => _ = pieces.insert(piece),
            }
        }
        let ranks = sorted.values().enumerate().map(|(rank, state)| (*state, rank)).collect();
        let values: Vec<Option<Arc<str>>> = sorted.into_keys().collect();
        let is_prefix = |text: &str, next: Option<&Option<Arc<str>>>| {
            next.and_then(Option::as_deref).is_some_and(|next| next.starts_with(text))
        };
        let mut longest = Vec::new();
        if !pieces.is_empty() {
            let texts = values.iter().enumerate().filter_map(|(rank, value)| Some((rank, value.as_ref()?)));
            longest.extend(texts.filter(|(rank, text)| !is_prefix(text, values.get(rank + 1))).map(|(_, t)| t.clone()));
        }
        let bytes: usize = longest.iter().map(|text| text.len()).sum();
        let searches_pieces = pieces.len().saturating_mul(bytes) <= SEARCHED_BYTES_MAX;
        Observed { values, ranks, longest, has_appends: !pieces.is_empty(), searches_pieces }
    }

    pub(super) fn rank(&self, state: State) -> Option<usize> {
        self.ranks.get(&state).copied()
    }

    /// Returns the ranks of the observed values that equal this state or can be reached from it by appends.
    pub(super) fn reachable_from(&self, state: State, states: &States) -> Range<usize> {
        if state == State::ABSENT {
            let absent = self.values.partition_point(Option::is_none);
            return 0..if self.has_appends { self.values.len() } else { absent };
        }
        let Some(text) = states.text(state) else { return 0..0 };
        let start = self.values.partition_point(|value| value.as_deref() < Some(&*text));
        let is_reachable = |value: &Option<Arc<str>>| {
            value
                .as_deref()
                .is_some_and(|value| if self.has_appends { value.starts_with(&*text) } else { *value == *text })
        };
        start..start + self.values[start..].partition_point(is_reachable)
    }

    /// Returns whether an observed value can show that the effect took place. `false` is certain, but `true` may be an
    /// overestimate.
    pub(super) fn can_show(&self, effect: Effect, states: &States) -> bool {
        match effect {
            Effect::Read(_) => true,
            Effect::Write(state) | Effect::Cas { to: state, .. } => !self.reachable_from(state, states).is_empty(),
            Effect::Append(piece) => match states.text(piece) {
                // An empty append creates the key if it is absent.
                Some(piece) if self.searches_pieces && !piece.is_empty() => {
                    self.longest.iter().any(|text| text.contains(&*piece))
                }
                _ => true,
            },
        }
    }
}
