//! Tests the path from plans and synthetic points to verdicts and the report.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use benches::comparison::results::Conditions;
use tempfile::TempDir;

use crate::analysis::Outcome;
use crate::figure::Figure;
use crate::plan::{CONTROL, PAXOS, Plan, RAFT};
use crate::report;
use crate::results::{Point, Results};

const PLAN: &str = r#"
question = "Which is faster?"
method = ""
figures = ["p50_us"]
primary = { figure = "p50_us", case = "a", effect = 1.1, deviation = 0.1 }
cases = [{ name = "a" }, { name = "b", nodes = 4 }]
defaults = { nodes = 5 }

[[guesses]]
text = "Multi-Paxos."
basis = ""
checks = [{ figure = "p50_us", of = ["paxos", "a"], over = ["raft", "a"], max = 1 }]
"#;

/// Returns one round for each ratio of Multi-Paxos to Raft, on a machine that gets slower. A ratio of zero is a failed
/// point.
fn results(ratios: &[f64]) -> Results {
    let mut results = Results::open(TempDir::new().unwrap().path()).unwrap();
    results.set_plan("plan", Plan::parse(PLAN).unwrap(), false).unwrap();
    for (number, ratio) in (1..).zip(ratios) {
        let round = [(RAFT, 1.0), (CONTROL, 1.0), (PAXOS, *ratio)].map(|(subject, ratio)| Point {
            subject: subject.to_owned(),
            case: "a".to_owned(),
            figures: (ratio > 0.0).then_some((Figure::P50Us, f64::from(number) * ratio)).into_iter().collect(),
            error: (ratio == 0.0).then(|| "<script>".to_owned()),
            is_violation: false,
        });
        results.experiments.get_mut("plan").unwrap().rounds.push(round.into());
    }
    results
}

#[test]
fn each_of_the_nine_plans_has_a_prediction_with_a_source_and_a_guess() {
    let plans = Plan::read_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("experiments")).unwrap();
    assert_eq!(plans.len(), 9);
    for (name, plan) in plans {
        assert!(!plan.guesses.is_empty() && !plan.predictions.is_empty(), "{name}");
        assert!(plan.predictions.iter().all(|claim| claim.url.is_some()), "{name}");
    }
}

#[test]
fn a_case_overrides_the_defaults() {
    assert_eq!(Plan::parse(PLAN).unwrap().cases.iter().map(|case| case.nodes).collect::<Vec<_>>(), [5, 4]);
}

#[test]
fn chosen_cases_are_kept_and_an_unknown_one_lists_the_names() {
    let select = |name: &str| {
        let plans = [PLAN.to_owned(), PLAN.replace("\"b\"", "\"c\"")].map(|text| Plan::parse(&text).unwrap());
        Plan::select_cases(["1", "2"].map(String::from).into_iter().zip(plans).collect(), &[name.to_owned()])
    };
    let chosen = select("c").unwrap();
    assert_eq!((chosen.len(), chosen["2"].cases.len(), chosen["2"].cases[0].name.as_str()), (1, 1, "c"));
    assert!(select("d").unwrap_err().to_string().contains("\"b\""));
}

#[test]
fn the_summary_has_the_median_and_the_maximum_with_trials_that_never_recovered() {
    let (mut results, directory) = (results(&[1.0; 3]), TempDir::new().unwrap());
    let rounds = &mut results.experiments.get_mut("plan").unwrap().rounds;
    for (round, (pause_us, unrecovered)) in rounds.iter_mut().zip([(1e6, 0.0), (1e7, 1.0), (2e6, 0.0)]) {
        round[2].figures.extend([(Figure::PauseUs, pause_us), (Figure::Unrecovered, unrecovered)]);
    }
    report::write(&results, None, directory.path()).unwrap();
    let summary = fs::read_to_string(directory.path().join("summary.md")).unwrap();
    let [median, maximum] = [2e6, 1e7].map(|us| Figure::PauseUs.show(us));
    assert!(summary.contains(&format!("| a | Multi-Paxos | {median} | {maximum} | 1 of 3 |")), "{summary}");
}

#[test]
fn a_wrong_plan_is_rejected_with_the_remedy() {
    for (right, wrong, remedy) in [
        ("nodes = 4", "client = 6", "one of the nodes"),
        ("nodes = 4", "node = 4", "unknown field"),
        ("nodes = 4", "open_tail = { entries = 20000, puts_per_entry = 1 }", "at most 16384"),
        ("nodes = 4", "failover = { puts = 1, value_bytes = 1 }", "client to a follower"),
        ("\"b\"", "\"a\"", "rename one"),
        ("\"paxos\"", "\"zab\"", "correct the check"),
        (", max = 1", "", "cannot be refuted"),
    ] {
        let error = Plan::parse(&PLAN.replace(right, wrong)).unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn a_verdict_needs_the_whole_interval_of_the_paired_rounds_on_one_side() {
    for (ratios, expected) in [
        (&[0.9, 0.91, 0.0, 0.89, 0.9][..], Outcome::Confirmed),
        (&[1.1, 1.11, 1.09], Outcome::Refuted),
        (&[0.7, 1.1, 0.8, 1.05, 0.9], Outcome::Undecided),
        (&[0.5, 0.5, 0.0], Outcome::Undecided),
        (&[], Outcome::Undecided),
    ] {
        let experiment = &results(ratios).experiments["plan"];
        assert_eq!(experiment.judge(&experiment.plan.guesses[0]), expected, "{ratios:?}");
    }
}

#[test]
fn rounds_survive_new_texts_and_are_not_mixed_with_other_cases_or_builds() {
    let (mut results, edited) = (results(&[1.0]), |from, to| Plan::parse(&PLAN.replace(from, to)).unwrap());
    results.set_plan("plan", edited("faster", "slower"), false).unwrap();
    let rebuilt = Conditions { program_digest: "new".to_owned(), ..Conditions::default() };
    assert!(results.experiments.get_mut("plan").unwrap().set_conditions(&rebuilt).is_err());
    assert!(results.set_plan("plan", edited("nodes = 5", "nodes = 3"), false).is_err());
    assert_eq!(results.experiments["plan"].rounds.len(), 1);
    results.set_plan("plan", edited("nodes = 5", "nodes = 3"), true).unwrap();
    assert!(results.experiments["plan"].rounds.is_empty());
}

#[test]
fn the_page_opens_with_both_answers_marks_a_wrong_guess_and_escapes_foreign_text() {
    let directory = TempDir::new().unwrap();
    results(&[0.5, 0.5, 0.5, 0.0]).save(directory.path()).unwrap();
    let other = Results::open(directory.path()).unwrap();
    report::write(&results(&[2.0; 3]), Some(&other), directory.path()).unwrap();
    let page = fs::read_to_string(directory.path().join("index.html")).unwrap();
    let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("<tr>")).collect();
    for words in ["This run", "Raft is better", "2 × [2,\u{a0}2]", "A/A 1 × [1,\u{a0}1]", "<strong>wrong"] {
        assert!(rows[0].contains(words), "{}", rows[0]);
    }
    assert!(["Other run", "Multi-Paxos is better", ">right"].iter().all(|words| rows[1].contains(words)));
    assert!(page.contains("&lt;script>") && !page.contains("<script") && !page.contains("NaN"));
}
