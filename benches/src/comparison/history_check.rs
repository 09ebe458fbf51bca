//! Checks recorded histories for linearizability.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::time::Duration;

use linearizability::{CheckResult, Limits, Model, Operation, UnknownReason, check, read_history};

use super::results::History;
use crate::BoxError;

const LIMITS: Limits = Limits { states_max: 2_000_000, time_max: Some(Duration::from_secs(10)) };
/// The length at which an explanation is truncated.
const WHY_CHARS_MAX: usize = 2_000;

/// Checks a history written by the load generator.
pub(super) fn check_file(path: &Path) -> Result<History, BoxError> {
    Ok(check_operations(&read_history(BufReader::new(File::open(path)?))?))
}

pub fn check_operations(operations: &[Operation]) -> History {
    if operations.is_empty() {
        return History::NotRecorded;
    }
    match check(operations, Model::Kv, &LIMITS) {
        CheckResult::Linearizable => {
            let keys: BTreeSet<&str> = operations.iter().map(|operation| operation.action.key()).collect();
            History::Linearizable { keys: keys.len() as u64, operations: operations.len() as u64 }
        }
        CheckResult::NotLinearizable(counterexample) => {
            let why = counterexample.describe(operations).chars().take(WHY_CHARS_MAX).collect();
            History::NotLinearizable { why }
        }
        CheckResult::Unknown(reason) => History::Undecided {
            why: match reason {
                UnknownReason::StateLimit { key, states } => format!("key {key}: gave up after {states} states"),
                UnknownReason::TimeLimit { key } => {
                    format!("key {key}: gave up after {:?}", LIMITS.time_max.unwrap_or_default())
                }
                UnknownReason::NotInModel { operation } => {
                    format!("operation {operation} is not one of a key-value store")
                }
            },
        },
    }
}

#[cfg(test)]
mod tests {
    use linearizability::{Action, Outcome};

    use super::*;

    #[test]
    fn a_read_of_a_value_that_was_never_written_is_not_linearizable() {
        let operation =
            |action, call| Operation { client: call, action, call, returned: Some(call + 5), outcome: Outcome::Ok };
        let put = operation(Action::Put { key: "k".into(), value: "a".into() }, 0);
        let get = operation(Action::Get { key: "k".into(), value: Some("b".into()) }, 10);
        assert_eq!(check_operations(std::slice::from_ref(&put)), History::Linearizable { keys: 1, operations: 1 });
        assert!(matches!(check_operations(&[put, get]), History::NotLinearizable { why } if why.contains('k')));
        assert_eq!(check_operations(&[]), History::NotRecorded);
    }
}
