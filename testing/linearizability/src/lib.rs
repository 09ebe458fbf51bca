//! Checks whether a history is linearizable: whether each operation can take effect at one moment between its call and
//! its return, so that the results match (Herlihy & Wing 1990).
//!
//! ```text
//!   history ──► partition by key ──► plan ──► search ──► order found and replayed: linearizable
//!                                                        no order: the counterexample is a small part that has none
//!                                                        limit reached: unknown
//! ```
//!
//! A history is linearizable if and only if each key's subhistory is (their locality theorem).
//!
//! - `ok`: the operation took effect between its call and its return. Operations that share one nanosecond overlap.
//! - `unknown`, or no return: it takes effect at any time after its call, or never. A get says nothing.
//! - `fail`: it had no effect. A get says nothing.

mod counterexample;
mod history;
mod observed;
mod page;
mod plan;
mod search;
mod states;
mod step;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

pub use counterexample::Counterexample;
pub use history::{HistoryError, OPERATIONS_MAX, read_history, read_history_for, write_history};
pub use page::page;

use search::{SearchLimits, SearchResult, search};
use states::States;
use step::steps_of;

/// A client's operation. Times are in nanoseconds, on one clock for the whole history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u64,
    pub action: Action,
    pub call: u64,
    /// The return time, or `None` if the client never got a response.
    pub returned: Option<u64>,
    pub outcome: Outcome,
}

/// What a client requested, and the value that it read. A key that does not exist has the value `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The value counts only if the outcome is `ok`.
    Get {
        key: String,
        value: Option<String>,
    },
    Put {
        key: String,
        value: String,
    },
    /// Creates the key if it does not exist.
    Append {
        key: String,
        value: String,
    },
    /// Changes nothing if the key does not exist.
    Delete {
        key: String,
    },
    /// Compare-and-set. A failure says nothing about the value: the request may have been refused for another reason.
    Cas {
        key: String,
        from: Option<String>,
        to: String,
    },
    /// A compare-and-set that failed and returned the value it found, like a get. Its outcome is [`Outcome::Fail`].
    CasRefused {
        key: String,
        from: Option<String>,
        to: String,
        found: String,
    },
}

/// What a client knows about an operation's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    /// The operation had no effect.
    Fail,
    /// The operation may have taken effect, may do so later, or may never do so.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Model {
    /// Get, put, append, delete and compare-and-set
    Kv,
    /// Get, put and compare-and-set
    Register,
}

/// The limits at which the search gives up. With `states_max` alone, the result is the same on every machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of states to visit for one key. Each state takes about 300 bytes.
    pub states_max: usize,
    /// The time limit for the whole check.
    pub time_max: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { states_max: 2_000_000, time_max: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Linearizable,
    NotLinearizable(Counterexample),
    Unknown(UnknownReason),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownReason {
    #[error("key {} is undecided after {states} states; raise the limit", quoted(Some(key)))]
    StateLimit { key: String, states: usize },
    #[error("key {} is undecided after the time limit; raise the time limit", quoted(Some(key)))]
    TimeLimit { key: String },
    #[error("a register has no such operation as number {operation} (from 0); check the history with --model kv")]
    NotInModel { operation: usize },
}

/// Checks a history in which no key exists at first.
///
/// The search is complete, so it can take exponential time if many overlapping writes have the same effect. It then
/// stops at `limits`.
pub fn check(history: &[Operation], model: Model, limits: &Limits) -> CheckResult {
    if let Some(operation) = history.iter().position(|operation| !model.has(&operation.action)) {
        return CheckResult::Unknown(UnknownReason::NotInModel { operation });
    }
    let limits = SearchLimits { states: limits.states_max, until: limits.time_max.map(|time| Instant::now() + time) };
    let mut reason = None;
    for (key, indexes) in smallest_first(history) {
        let mut states = States::new();
        let steps = steps_of(history, &indexes, &mut states);
        match search(&steps, &mut states, limits) {
            SearchResult::Order(_) => {}
            SearchResult::NoOrder => {
                return CheckResult::NotLinearizable(counterexample::find(key, &steps, &mut states, limits));
            }
            SearchResult::StateLimit => {
                reason = Some(UnknownReason::StateLimit { key: key.to_string(), states: limits.states });
            }
            SearchResult::TimeLimit => reason = Some(UnknownReason::TimeLimit { key: key.to_string() }),
        }
    }
    reason.map_or(CheckResult::Linearizable, CheckResult::Unknown)
}

/// Returns the keys with the indexes of their operations. Short histories come first, so that a key that uses up the time
/// does not hide a counterexample of another.
fn smallest_first(history: &[Operation]) -> Vec<(&str, Vec<usize>)> {
    let mut by_key: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, operation) in history.iter().enumerate() {
        by_key.entry(operation.action.key()).or_default().push(index);
    }
    let mut keys: Vec<(&str, Vec<usize>)> = by_key.into_iter().collect();
    keys.sort_by_key(|(_, indexes)| indexes.len());
    keys
}

impl Model {
    pub fn has(self, action: &Action) -> bool {
        self == Model::Kv || !matches!(action, Action::Append { .. } | Action::Delete { .. })
    }
}

impl Operation {
    /// Returns the time by which the operation took effect or read its value, if that is certain.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let expected = if matches!(self.action, Action::CasRefused { .. }) { Outcome::Fail } else { Outcome::Ok };
        self.returned.filter(|_| self.outcome == expected)
    }

    pub(crate) fn describe(&self) -> String {
        let outcome = format!("{:?}", self.outcome).to_lowercase();
        let time = match self.returned {
            Some(returned) => format!("from {} to {returned} ns", self.call),
            None => format!("from {} ns, never returned", self.call),
        };
        format!("client {}: {}, {outcome}, {time}", self.client, self.action)
    }
}

impl Action {
    pub fn key(&self) -> &str {
        match self {
            Action::Get { key, .. }
            | Action::Put { key, .. }
            | Action::Append { key, .. }
            | Action::Delete { key }
            | Action::Cas { key, .. }
            | Action::CasRefused { key, .. } => key,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = quoted(Some(self.key()));
        match self {
            Action::Get { value, .. } => write!(f, "get {key} → {}", quoted(value.as_deref())),
            Action::Put { value, .. } => write!(f, "put {key} = {}", quoted(Some(value))),
            Action::Append { value, .. } => write!(f, "append {key} + {}", quoted(Some(value))),
            Action::Delete { .. } => write!(f, "delete {key}"),
            Action::Cas { from, to, .. } => {
                write!(f, "cas {key}: {} → {}", quoted(from.as_deref()), quoted(Some(to)))
            }
            Action::CasRefused { from, to, found, .. } => {
                let (from, to, found) = (quoted(from.as_deref()), quoted(Some(to)), quoted(Some(found)));
                write!(f, "cas {key}: {from} → {to}, found {found}")
            }
        }
    }
}

/// Quotes and escapes a value. A long one is shortened in the middle, because appended values differ at the end.
fn quoted(value: Option<&str>) -> String {
    const SHOWN: usize = 60;
    let Some(text) = value else { return "absent".to_string() };
    let characters = text.chars().count();
    if characters <= SHOWN {
        return format!("{text:?}");
    }
    let front: String = text.chars().take(SHOWN / 2).collect();
    let back: String = text.chars().skip(characters - SHOWN / 2).collect();
    format!("{front:?}…{back:?} ({} bytes)", text.len())
}
