//! Large histories: correct ones are accepted within a limit on the visited states, and one wrong result among thousands is
//! found.

use consensus_api::SeededRandom;
use linearizability::{Action, CheckResult, Limits, Model, Operation, Outcome, check};

use super::generator::{self, Shape};

const LIMITS: Limits = Limits { states_max: 50_000, time_max: None };

fn shape(keys: u64) -> Shape {
    Shape { clients: 50, operations: 2_000, keys, values: 0, unknown_percent: 3, longest_ns: 1_000, kv: true }
}

#[test]
fn histories_of_fifty_clients_are_checked_within_the_limit() {
    let register = |keys, values| Shape { kv: false, values, ..shape(keys) };
    for shape in [shape(10), shape(1), register(1, 0), register(5, 5), register(5, 20)] {
        for seed in 0..10 {
            let history = generator::history(&shape, seed);
            assert_eq!(check(&history, Model::Kv, &LIMITS), CheckResult::Linearizable, "{shape:?}, seed {seed}");
        }
    }
}

#[test]
fn a_key_that_is_only_appended_to_and_read_is_checked_within_the_limit() {
    let mut history = Vec::new();
    let mut random = SeededRandom::new(7);
    let mut value = String::new();
    for number in 0..2_000_u64 {
        let effect = 100 * number;
        let (call, end) = (effect.saturating_sub(random.below(2_500)), effect + random.below(2_500));
        let key = "k".to_string();
        let action = if random.below(2) == 0 {
            value += &format!("{number},");
            Action::Append { key, value: format!("{number},") }
        } else {
            Action::Get { key, value: Some(value.clone()).filter(|value| !value.is_empty()) }
        };
        history.push(Operation { client: number % 50, action, call, returned: Some(end), outcome: Outcome::Ok });
    }
    assert_eq!(check(&history, Model::Kv, &LIMITS), CheckResult::Linearizable);
}

/// Most of these need more than 50,000 states if the search does not compare the sets of unknown writes.
#[test]
fn many_unknown_writes_of_few_distinct_values_are_checked_within_the_limit() {
    let limits = Limits { states_max: 10_000, time_max: None };
    for operations in [300, 800, 2_000] {
        let shape = Shape { clients: 8, operations, values: 2, unknown_percent: 40, ..shape(1) };
        for seed in 0..10 {
            let history = generator::history(&shape, seed);
            assert_eq!(check(&history, Model::Kv, &limits), CheckResult::Linearizable, "{shape:?}, seed {seed}");
        }
    }
}

/// Gives a late get the result of an early one. Returns its index.
fn make_stale(history: &mut [Operation]) -> usize {
    let seen = |operation: &Operation| match &operation.action {
        Action::Get { value: Some(value), .. } if operation.outcome == Outcome::Ok => Some(value.clone()),
        _ => None,
    };
    let early = history[history.len() / 10..].iter().find_map(seen).unwrap();
    let late = (history.len() / 2..history.len()).find(|at| seen(&history[*at]).is_some()).unwrap();
    let Action::Get { value, .. } = &mut history[late].action else { unreachable!() };
    *value = Some(early);
    late
}

#[test]
fn one_stale_get_among_two_thousand_operations_is_found() {
    for (seed, kv) in (0..5).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut history = generator::history(&Shape { kv, ..shape(1) }, seed);
        let late = make_stale(&mut history);
        let verdict = check(&history, Model::Kv, &LIMITS);
        let CheckResult::NotLinearizable(found) = verdict else { panic!("seed {seed}: {verdict:?}") };
        assert!(found.operations.contains(&late), "seed {seed}: the stale get is not in it");
        assert!(
            found.operations.len() <= 12,
            "seed {seed}: the counterexample is not small: {}",
            found.describe(&history)
        );
    }
}

#[test]
fn a_search_that_reaches_its_state_limit_is_undecided() {
    // Overlapping appends with few distinct pieces have many orders.
    let mut history: Vec<Operation> = Vec::new();
    for number in 0..40_u64 {
        let action = Action::Append { key: "k".into(), value: if number % 2 == 0 { "a" } else { "b" }.into() };
        history.push(Operation { client: number, action, call: number, returned: Some(100), outcome: Outcome::Ok });
    }
    let value = Some("ab".repeat(18) + "bbaaba");
    let get = Action::Get { key: "k".into(), value };
    history.push(Operation { client: 99, action: get, call: 101, returned: Some(102), outcome: Outcome::Ok });
    let limits = Limits { states_max: 10, time_max: None };
    let verdict = check(&history, Model::Kv, &limits);
    assert!(matches!(verdict, CheckResult::Unknown(_)), "{verdict:?}");
}
