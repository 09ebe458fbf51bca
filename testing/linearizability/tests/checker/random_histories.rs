//! Compares the checker with the brute-force search on thousands of small histories.

use consensus_api::SeededRandom;
use linearizability::{Action, CheckResult, Limits, Model, Operation, Outcome, check};

use super::brute_force;
use super::generator::{self, Shape};

#[derive(Default)]
struct Counts {
    linearizable: usize,
    not_linearizable: usize,
}

/// Compares the verdict, and checks that the counterexample alone has no order.
fn compare(history: &[Operation], model: Model, counts: &mut Counts, seed: u64) {
    let verdict = check(history, model, &Limits::default());
    let expected = brute_force::is_linearizable(history);
    match &verdict {
        CheckResult::Linearizable => {
            assert!(expected, "seed {seed}: accepted without an order: {history:#?}");
            counts.linearizable += 1;
        }
        CheckResult::NotLinearizable(counterexample) => {
            assert!(!expected, "seed {seed}: rejected in spite of an order: {history:#?}\n{counterexample:?}");
            let part: Vec<Operation> = counterexample.operations.iter().map(|at| history[*at].clone()).collect();
            assert!(
                !brute_force::is_linearizable(&part),
                "seed {seed}: the counterexample alone has an order: {part:#?}"
            );
            assert!(counterexample.operations.contains(&counterexample.breaks_at));
            counts.not_linearizable += 1;
        }
        CheckResult::Unknown(reason) => panic!("seed {seed}: {reason}"),
    }
}

/// A history in which everything is random, also the results.
fn random_history(random: &mut SeededRandom, model: Model) -> Vec<Operation> {
    let values = ["a", "b", "ab", "", "ba", "aab"];
    let value = |random: &mut SeededRandom| values[random.below(6) as usize].to_string();
    let maybe = |random: &mut SeededRandom| (random.below(4) > 0).then(|| value(random));
    let kinds = if model == Model::Kv { 10 } else { 7 };
    (0..1 + random.below(7))
        .map(|client| {
            let key = "k".to_string();
            let action = match random.below(kinds) {
                0..=2 => Action::Get { key, value: maybe(random) },
                3 | 4 => Action::Put { key, value: value(random) },
                5 => Action::Cas { key, from: maybe(random), to: value(random) },
                6 => Action::CasRefused { key, from: maybe(random), to: value(random), found: value(random) },
                7 | 8 => Action::Append { key, value: value(random) },
                _ => Action::Delete { key },
            };
            let call = random.below(12);
            let outcome = match (&action, random.below(8)) {
                (Action::CasRefused { .. }, _) | (_, 0) => Outcome::Fail,
                (_, 1 | 2) => Outcome::Unknown,
                _ => Outcome::Ok,
            };
            let returned = (random.below(8) > 0).then(|| call + random.below(8));
            Operation { client, action, call, returned, outcome }
        })
        .collect()
}

fn compare_random_histories(model: Model) {
    let mut counts = Counts::default();
    for seed in 0..20_000 {
        compare(&random_history(&mut SeededRandom::new(seed), model), model, &mut counts, seed);
    }
    println!("{model:?}: {} linearizable, {} not", counts.linearizable, counts.not_linearizable);
    assert!(counts.linearizable > 4_000 && counts.not_linearizable > 4_000, "one of the verdicts is rare");
}

#[test]
fn random_kv_histories_get_the_brute_force_verdict() {
    compare_random_histories(Model::Kv);
}

#[test]
fn random_register_histories_get_the_brute_force_verdict() {
    compare_random_histories(Model::Register);
}

/// Histories of a linearizable store, each also with one wrong result.
fn compare_store_histories(model: Model) {
    let (mut correct, mut corrupted) = (Counts::default(), Counts::default());
    for seed in 0..12_000 {
        let shape = Shape {
            clients: 2 + seed % 3,
            operations: 7,
            keys: 1,
            values: seed % 4,
            unknown_percent: 20,
            longest_ns: 12,
            kv: model == Model::Kv,
        };
        let mut history = generator::history(&shape, seed);
        compare(&history, model, &mut correct, seed);
        if generator::corrupt(&mut history, &mut SeededRandom::new(seed)) {
            compare(&history, model, &mut corrupted, seed);
        }
    }
    println!("{model:?}: corrupted {} linearizable, {} not", corrupted.linearizable, corrupted.not_linearizable);
    assert_eq!(correct.not_linearizable, 0, "a correct history was rejected");
    assert!(corrupted.linearizable > 2_000 && corrupted.not_linearizable > 2_000, "one of the verdicts is rare");
}

#[test]
fn kv_histories_of_a_store_get_the_brute_force_verdict() {
    compare_store_histories(Model::Kv);
}

#[test]
fn register_histories_of_a_store_get_the_brute_force_verdict() {
    compare_store_histories(Model::Register);
}
