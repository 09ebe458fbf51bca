//! The meaning of each operation and outcome.

use linearizability::{Action, CheckResult, Counterexample, Limits, Model, Operation, UnknownReason, check};

use super::{append, cas, delete, failed, get, get_absent, ok, put, unknown};

fn is_linearizable(history: &[Operation]) -> bool {
    match check(history, Model::Kv, &Limits::default()) {
        CheckResult::Linearizable => true,
        CheckResult::NotLinearizable(_) => false,
        CheckResult::Unknown(reason) => panic!("{reason}"),
    }
}

fn counterexample(history: &[Operation]) -> Counterexample {
    match check(history, Model::Kv, &Limits::default()) {
        CheckResult::NotLinearizable(counterexample) => counterexample,
        other => panic!("{other:?}"),
    }
}

#[test]
fn operations_that_share_one_nanosecond_overlap() {
    assert!(is_linearizable(&[ok(1, put("a"), 0, 10), ok(2, get_absent(), 10, 20)]));
    assert!(!is_linearizable(&[ok(1, put("a"), 0, 10), ok(2, get_absent(), 11, 20)]));
}

#[test]
fn an_unknown_write_may_take_effect_late_or_never_but_not_before_its_call() {
    let write = unknown(1, put("a"), 10);
    assert!(is_linearizable(&[write.clone(), ok(2, get_absent(), 20, 30), ok(2, get("a"), 900, 910)]));
    assert!(is_linearizable(&[write.clone(), ok(2, get_absent(), 900, 910)]));
    assert!(!is_linearizable(&[write.clone(), ok(2, get("a"), 0, 9)]));
    assert!(!is_linearizable(&[write, ok(2, get("a"), 20, 30), ok(2, get_absent(), 40, 50)]), "it takes effect once");
}

#[test]
fn a_write_without_a_return_is_unknown_whatever_its_outcome() {
    let write = Operation { returned: None, ..ok(1, put("a"), 10, 11) };
    assert!(is_linearizable(&[write.clone(), ok(2, get_absent(), 20, 30)]));
    assert!(is_linearizable(&[write, ok(2, get("a"), 20, 30)]));
}

#[test]
fn a_failed_write_had_no_effect() {
    assert!(!is_linearizable(&[failed(1, put("a"), 0, 10), ok(2, get("a"), 20, 30)]));
    assert!(is_linearizable(&[failed(1, put("a"), 0, 10), ok(2, get_absent(), 20, 30)]));
}

#[test]
fn the_value_of_a_failed_or_unknown_get_is_ignored() {
    assert!(is_linearizable(&[failed(1, get("a"), 0, 10), unknown(2, get("b"), 20)]));
}

#[test]
fn of_a_failed_cas_only_the_returned_value_counts() {
    let refused = |from: &str, found: &str| Action::CasRefused {
        key: "k".into(),
        from: Some(from.into()),
        to: "z".into(),
        found: found.into(),
    };
    let write = ok(1, put("a"), 0, 10);
    assert!(
        is_linearizable(&[write.clone(), failed(2, cas("a", "z"), 20, 30)]),
        "it may have failed for another reason"
    );
    assert!(is_linearizable(&[write.clone(), failed(2, refused("x", "a"), 20, 30)]));
    assert!(!is_linearizable(&[write.clone(), failed(2, refused("x", "b"), 20, 30)]));
    assert!(!is_linearizable(&[write, failed(2, refused("a", "a"), 20, 30)]), "it found the expected value");
}

#[test]
fn an_append_creates_an_absent_key_and_a_delete_of_one_changes_nothing() {
    assert!(is_linearizable(&[
        ok(1, delete(), 0, 1),
        ok(1, append("a"), 2, 3),
        ok(1, append("b"), 4, 5),
        ok(1, get("ab"), 6, 7)
    ]));
    assert!(!is_linearizable(&[ok(1, append("a"), 2, 3), ok(1, append("b"), 4, 5), ok(1, get("ba"), 6, 7)]));
}

#[test]
fn an_append_takes_effect_only_once() {
    let history = [ok(1, append("a"), 0, 1), ok(2, get("aa"), 2, 3)];
    assert!(!is_linearizable(&history));
    assert!(is_linearizable(&[ok(1, append("a"), 0, 1), unknown(3, append("a"), 0), ok(2, get("aa"), 2, 3)]));
}

#[test]
fn a_stale_read_is_shown_without_unrelated_operations() {
    let mut history = vec![ok(1, put("old"), 0, 10), ok(1, put("new"), 20, 60), ok(2, get("new"), 30, 40)];
    history.push(ok(3, get("old"), 45, 55));
    history.push(ok(4, append("more"), 70, 80));
    history.push(ok(4, get("newmore"), 90, 95));
    history.push(unknown(5, put("unseen"), 1));
    let counterexample = counterexample(&history);
    assert!(
        counterexample.operations.starts_with(&[0]) && counterexample.operations.ends_with(&[2, 3]),
        "{counterexample:?}"
    );
    assert_eq!(counterexample.breaks_at, 3);
    assert_eq!(counterexample.possible_values, [Some("new".to_string())]);
    let words = counterexample.describe(&history);
    assert!(words.contains("client 3: get \"k\" → \"old\", ok, from 45 to 55 ns"), "{words}");
    assert!(words.contains("it could have seen \"new\""), "{words}");
}

#[test]
fn a_value_that_was_never_written_is_a_counterexample_of_one_operation() {
    let history = [ok(1, put("a"), 0, 10), ok(2, get("b"), 20, 30), ok(3, put("b"), 40, 50)];
    let counterexample = counterexample(&history);
    assert_eq!((counterexample.operations.as_slice(), counterexample.breaks_at), (&[1][..], 1));
    assert!(counterexample.describe(&history).contains("no client had begun to write the value that it saw"));
}

#[test]
fn a_lost_write_is_shown_with_the_get_that_missed_it() {
    let history = [ok(1, put("a"), 0, 10), ok(2, get("a"), 20, 30), ok(1, put("b"), 40, 50), ok(2, get("a"), 60, 70)];
    let counterexample = counterexample(&history);
    assert!(counterexample.operations.contains(&2) && counterexample.operations.contains(&3), "{counterexample:?}");
    assert_eq!(counterexample.breaks_at, 3);
}

#[test]
fn the_key_that_is_not_linearizable_is_named() {
    let other = |at| ok(9, Action::Put { key: "other".into(), value: "x".into() }, at, at + 1);
    let history = [other(0), ok(1, get("a"), 20, 30), other(40)];
    assert_eq!(counterexample(&history).key, "k");
}

#[test]
fn a_register_has_no_append() {
    let history = [ok(1, put("a"), 0, 1), ok(1, append("a"), 2, 3)];
    let verdict = check(&history, Model::Register, &Limits::default());
    assert_eq!(verdict, CheckResult::Unknown(UnknownReason::NotInModel { operation: 1 }));
}

#[test]
fn an_empty_history_is_linearizable() {
    assert!(is_linearizable(&[]));
}

#[test]
fn values_made_by_appends_are_offered_in_place_of_a_wrong_one() {
    let writes = [ok(1, put("a"), 0, 10), ok(1, append("b"), 20, 30), ok(2, append("c"), 35, 60)];
    let history = [&writes[..], &[ok(3, get("a"), 40, 50)]].concat();
    let counterexample = counterexample(&history);
    assert_eq!(counterexample.possible_values, ["ab", "abc"].map(|value| Some(value.to_string())));
    assert!(counterexample.describe(&history).contains("it could have seen \"ab\" or \"abc\""));
}
