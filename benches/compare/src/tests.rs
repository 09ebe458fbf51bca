//! Tests the path from plans and synthetic points to verdicts and the report.

#![allow(clippy::unwrap_used)]

mod papers;

use std::cmp::Ordering;
use std::fs;

use tempfile::TempDir;

use crate::analysis::{Cause, Finding, Outcome};
use crate::figure::Figure::{self, P50Us, P99Us, PauseUs, RewrittenEntries, ThroughputPerS, Unrecovered};
use crate::figure::Figures;
use crate::plan::Plan;
use crate::programs::Program;
use crate::report;
use crate::results::{Conditions, Experiment, FailedPoint, Point, Results, ThreadsCpu};

const PLAN: &str = r#"
question = "Which is faster?"
subjects = ["raft", "paxos", { name = "textbook", engine = "paxos", options = { promise-ranges = false } }]
figures = ["p50_us"]
cases = [{ name = "a" }]

[[predictions]]
text = "Multi-Paxos."
checks = [{ figure = "p50_us", of = ["paxos", "a"], over = ["raft", "a"], max = 1 }]
"#;

/// Returns the results of a plan. `figures` gets the number of the round, and the positions of the case and the subject.
fn results(plan: &str, rounds: usize, figures: impl Fn(usize, usize, usize) -> Figures) -> Results {
    let (mut results, plan) = (Results::open(TempDir::new().unwrap().path()).unwrap(), Plan::parse(plan, &[]).unwrap());
    results.set_plan("plan", plan.clone(), false).unwrap();
    for round in 0..rounds {
        let mut points = Vec::new();
        for (number, case) in plan.cases.iter().enumerate() {
            for (position, subject) in plan.subjects_and_control().into_iter().enumerate() {
                let figures = figures(round, number, position);
                points.push(Point { subject: subject.name, case: case.name.clone(), figures, ..Point::default() });
            }
        }
        results.experiments.get_mut("plan").unwrap().add_round(points);
    }
    results
}

/// Returns three rounds in which raft, paxos, textbook and the control have these figures, on a machine that gets slower.
fn steady(figure: Figure, values: [f64; 4]) -> Results {
    let plan = PLAN.replacen("p50_us", &figure.name(), 1);
    results(&plan, 3, |round, _, subject| Figures::from([(figure, values[subject] * (round + 1) as f64)]))
}

fn run(results: &Results) -> &Experiment {
    &results.experiments["plan"]
}

#[test]
fn features_are_ranked_from_the_slowest_and_steep_growth_is_flagged() {
    let plan = "subjects = ['etcd', 'raft']\nbaseline_once = true\nsweep = { scale = [1, 10] }\n\
        cases = [{ name = 'quick', feature = 'get' }, { name = 'steep', feature = 'list', size = 100 }]";
    let times_us = [[40.0, 10.0], [400.0, 100.0], [100.0, 100.0], [1000.0, 2000.0]];
    let results = results(plan, 3, |_, case, subject| Figures::from([(Figure::MeanUs, times_us[case][subject])]));
    let page = page(&results, None).1;
    assert!(page.find("steep: raft").unwrap() < page.find("quick: raft").unwrap(), "{page}");
    assert!(page.contains("The baseline is faster in 1 of 4 measurements. Growth is worse than linear in 1 row."));
    assert!(page.replace('\u{a0}', " ").contains("0.50 × [0.50, 0.50]<br><small>1,000 keys: 2 ms against 1 ms"));
    assert_eq!(page.matches(", worse than linear").count(), 1);
}

#[test]
fn a_sweep_of_another_field_gives_each_case_a_row_and_a_single_subject_has_no_speed() {
    let plan = "subjects = ['raft']\nsweep = { protocol = ['native', 'http', 'etcd'] }\ndefaults = { feature = 'get' }";
    let page = page(&results(plan, 1, |_, _, _| Figures::from([(Figure::MeanUs, 10.0)])), None).1;
    assert!(["native", "http", "etcd"].iter().all(|name| page.contains(&format!("protocol = {name}: raft"))), "{page}");
    assert!(!page.contains("Relative to") && !page.contains("µs against"), "{page}");
}

/// Writes all files, and returns their directory and the page.
fn page(results: &Results, other: Option<&Results>) -> (TempDir, String) {
    let directory = TempDir::new().unwrap();
    results.save(directory.path()).unwrap();
    report::write(results, other, &[], directory.path()).unwrap();
    let page = fs::read_to_string(directory.path().join("index.html")).unwrap().replace('\u{a0}', " ");
    assert!(!page.contains("NaN") && !page.contains("<details open"), "{page}");
    (directory, page)
}

#[track_caller]
fn assert_says(results: &Results, phrases: &[&str]) {
    let (_, page) = page(results, None);
    let opening = page.lines().find(|line| line.starts_with("<p>")).unwrap();
    assert!(phrases.iter().all(|phrase| opening.contains(phrase)), "{opening}");
}

#[test]
fn a_higher_throughput_is_better_and_a_higher_latency_is_worse() {
    let values = [107.0, 340.0, 107.0, 107.0];
    assert_says(&steady(ThroughputPerS, values), &["3.18 × [3.18, 3.18] for paxos (better", "textbook (no difference"]);
    assert_says(&steady(P50Us, values), &["for paxos (worse", "(A/A) gave 1.00 × [1.00, 1.00], in 3 rounds"]);
}

#[test]
fn a_difference_that_is_no_larger_than_the_controls_is_noise() {
    let finding = |control| run(&steady(P50Us, [100.0, 110.0, 100.0, control])).compare(P50Us, "a", "paxos", "raft");
    assert_eq!([finding(88.0), finding(95.0)], [Finding::WithinNoise, Finding::Differs(Ordering::Greater)]);
}

#[test]
fn a_subject_that_is_like_the_control_is_noise_if_the_control_differs_from_the_baseline() {
    let values = [[100.0, 92.0, 50.0, 95.0], [100.0, 96.0, 50.0, 95.0], [100.0, 94.0, 50.0, 95.0]];
    let results = results(PLAN, 3, |round, _, subject| Figures::from([(P50Us, values[round][subject])]));
    let finding = |subject| run(&results).compare(P50Us, "a", subject, "raft");
    assert_eq!([finding("paxos"), finding("textbook")], [Finding::WithinNoise, Finding::Differs(Ordering::Less)]);
}

#[test]
fn a_figure_that_is_zero_for_the_baseline_has_a_verdict_without_a_ratio() {
    let results =
        results(PLAN, 3, |_, _, subject| Figures::from([(RewrittenEntries, [0.0, 0.0, 300.0, 0.0][subject])]));
    let finding = |subject| run(&results).compare(RewrittenEntries, "a", subject, "raft");
    assert_eq!([finding("paxos"), finding("textbook")], [Finding::NoDifference, Finding::Differs(Ordering::Greater)]);
}

#[test]
fn a_pause_that_the_window_cut_off_has_no_ratio() {
    let results = results(&PLAN.replace("p50_us", "pause_us"), 3, |round, _, subject| {
        let is_cut_off = subject == 0 || subject == 3 || (subject == 2 && round == 0);
        Figures::from([(PauseUs, if is_cut_off { 5e6 } else { 7e5 }), (Unrecovered, f64::from(is_cut_off))])
    });
    assert_says(
        &results,
        &[
            "raft did not recover in 3 of 3 rounds",
            "textbook did not recover in 1 of 3 rounds (median 700 ms)",
            "lower for paxos (better",
        ],
    );
    let (_, page) = page(&results, None);
    assert!(!page.contains("0.14 ×") && !page.contains(">5 s"), "{page}");
    assert_eq!(run(&results).judge(&run(&results).plan.predictions[0]), Outcome::Undecided);
}

#[test]
fn the_summary_shows_the_worst_round_of_a_maximum() {
    let pauses = |round: usize, _, _| Figures::from([(PauseUs, [10e3, 315e3, 20e3][round])]);
    assert_says(&results(&PLAN.replace("p50_us", "pause_us"), 3, pauses), &["20 ms for paxos (maximum 315 ms)"]);
}

#[test]
fn one_round_refutes_a_bound_on_a_maximum() {
    let plan = PLAN.replace("p50_us", "pause_us").replace(r#"over = ["raft", "a"], max = 1"#, "max = 100000");
    for (longest_us, expected) in [(315e3, Outcome::Refuted), (90e3, Outcome::Confirmed)] {
        let results = results(&plan, 8, |round, _, _| [(PauseUs, if round == 0 { longest_us } else { 10e3 })].into());
        assert_eq!(run(&results).judge(&run(&results).plan.predictions[0]), expected);
    }
}

#[test]
fn a_cause_is_named_only_if_a_variant_shows_it() {
    let option = || ["promise-ranges".to_owned()].into();
    for (values, subject, expected) in [
        ([1.0, 1.0, 3.0, 1.0], "textbook", Some(Cause::Settings(option()))),
        ([3.0, 1.0, 3.0, 3.0], "paxos", Some(Cause::Settings(option()))),
        ([1.0, 2.0, 3.0, 1.0], "paxos", Some(Cause::Protocol(option()))),
        ([1.0, 1.0, 3.0, 1.0], "paxos", None),
    ] {
        let results = steady(P50Us, values);
        let plan = &run(&results).plan;
        assert_eq!(run(&results).cause(P50Us, &plan.cases[0], plan.subject(subject).unwrap()), expected, "{values:?}");
    }
    let second_is_slow = |_, _, subject| Figures::from([(ThroughputPerS, [2.0, 1.0, 2.0][subject])]);
    assert_says(&results("subjects = ['raft', 'paxos']", 3, second_is_slow), &["(worse; cause not isolated)"]);
    let variants = "subjects = ['raft', { name = 'b', engine = 'raft', flags = ['--no-sync'] }]";
    assert_says(&results(variants, 3, second_is_slow), &["(worse; caused by --no-sync)"]);
    let tuned = "subjects = ['raft', 'paxos', { name = 'b', engine = 'raft', flags = ['--no-sync'] }]";
    let raft_is_slow = |_, _, subject| Figures::from([(ThroughputPerS, [1.0, 2.0, 2.0, 1.0][subject])]);
    assert_says(&results(tuned, 3, raft_is_slow), &["better; it goes if the baseline changes --no-sync"]);
}

#[test]
fn a_prediction_needs_the_whole_interval_of_the_paired_rounds_on_one_side() {
    for (ratios, expected) in [
        (&[0.9, 0.91, 0.0, 0.89, 0.9][..], Outcome::Confirmed),
        (&[1.1, 1.11, 1.09], Outcome::Refuted),
        (&[0.7, 1.1, 0.8, 1.05, 0.9], Outcome::Undecided),
        (&[0.5, 0.5, 0.0], Outcome::Undecided),
        (&[], Outcome::Undecided),
    ] {
        // A ratio of zero stands for a point that is missing.
        let results = results(PLAN, ratios.len(), |round, _, subject| {
            let value = (round + 1) as f64 * if subject == 1 { ratios[round] } else { 1.0 };
            (value > 0.0).then_some((P50Us, value)).into_iter().collect()
        });
        assert_eq!(run(&results).judge(&run(&results).plan.predictions[0]), expected, "{ratios:?}");
    }
}

#[test]
fn the_page_opens_with_the_curve_and_its_data_and_plots_are_files() {
    let plan = "subjects = ['raft', 'paxos']\nsweep = { clients = [1, 8, 64] }\ncases = [{ name = 'a, \"b\"' }]";
    let results = results(plan, 3, |_, case, _| {
        Figures::from([(ThroughputPerS, [1e3, 9e3, 8e3][case]), (P50Us, 1e3), (P99Us, [2e3, 4e3, 9e4][case])])
    });
    assert_says(&results, &["was 9,000/s for raft (p99 4 ms) and 9,000/s for paxos"]);
    let (directory, page) = page(&results, None);
    let read = |file: &str| fs::read_to_string(directory.path().join(file)).unwrap();
    let curve = read("plots/plan-curve-p99_us.svg");
    assert!(page.split("<details>").next().unwrap().contains(&curve) && curve.contains("raft again (A/A)"));
    let csv = read("points.csv");
    let rows = [
        "plan,round,subject,case,x,mode,throughput_per_s,p50_us,p99_us",
        r#"plan,1,raft,"a, ""b"", clients = 1",1,real,1000,1000,2000"#,
    ];
    assert_eq!((csv.lines().take(2).collect::<Vec<_>>(), csv.lines().count()), (rows.to_vec(), 28));
}

#[test]
fn the_report_names_the_connections_the_age_and_the_thread_that_limits_a_larger_node() {
    let plan = "subjects = ['raft']\ncases = [{ name = 'a' }, { name = 'b', aged_puts = 2000000, mtu_bytes = 1500 }]";
    let mut results = results(plan, 3, |_, case, _| {
        [(ThroughputPerS, 1e3), (Figure::Connections, [1.0, 4096.0][case]), (Figure::LeaderCpuPerOperationUs, 32.0)]
            .into()
    });
    for point in results.experiments.get_mut("plan").unwrap().rounds.iter_mut().flatten() {
        let threads = [("native", 20.0, 20.0), ("applier", 2.0, 2.0), ("rocksdb:low", 3.0, 1.5)];
        let threads =
            threads.map(|(name, total_us, busiest_us)| (name.to_owned(), ThreadsCpu { total_us, busiest_us }));
        point.leader_threads = threads.into();
    }
    let (_, page) = page(&results, None);
    for phrase in [
        "a: raft<br><small>1 connection, new store<",
        "b: raft<br><small>4,096 connections, store aged by 2,000,000 puts to 10,000 keys, MTU of 1,500 B<",
        "32 µs<br><small>native 20 µs, rocksdb:low 3 µs, applier 2 µs<",
        "20 µs<br><small>native<",
        "200,000/s<br><small>4 native threads<",
        "500,000/s<br><small>applier<",
    ] {
        assert!(page.contains(phrase), "{phrase}: {page}");
    }
}

/// Returns the rows of the table with which the page opens.
fn answers(page: &str) -> Vec<&str> {
    let table = page.split_once("</h1>\n<table>").unwrap().1.split("</table>").next().unwrap();
    table.lines().skip(1).collect()
}

#[test]
fn the_page_opens_with_the_winner_of_every_case_and_warns_of_a_busy_machine() {
    let plan = "subjects = ['raft', 'paxos', 'quepaxa']\ncases = [{ name = 'a' }, { name = 'b' }, { name = 'c' }]";
    let rates = [[100.0, 200.0, 50.0, 100.0], [100.0, 100.5, 80.0, 100.0], [100.0; 4]];
    let figures =
        |_, case: usize, at: usize| [(ThroughputPerS, rates[case][at]), (Figure::BusyShare, 0.4 * case as f64)].into();
    let (_, page) = page(&results(plan, 3, figures), None);
    let expected = [
        [">paxos<", "200/s", "2.00 × [2.00, 2.00] raft"],
        [">paxos and raft<", "100/s", "1.26 × [1.26, 1.26] quepaxa"],
        [">a tie of all<", "100/s", "none seen"],
    ];
    assert_eq!(answers(&page).len(), 3);
    for (row, phrases) in answers(&page).into_iter().zip(expected) {
        assert!(phrases.iter().all(|phrase| row.contains(phrase)), "{row}");
    }
    assert!(page.split("<details>").next().unwrap().contains("busy.</strong> The CPUs were busy for 80 % in “c”."));
}

#[test]
fn a_pause_has_its_failed_and_unknown_operations_beside_it() {
    let figures = |_, _, _| [(PauseUs, 5e5), (Figure::FailedOperations, 2.0), (Figure::UnknownOperations, 1.0)].into();
    let results = results(&PLAN.replace("p50_us", "pause_us"), 3, figures);
    assert_says(&results, &["500 ms for paxos (maximum 500 ms; 6 failed operations, 3 of them unknown)"]);
    assert!(answers(&page(&results, None).1)[0].contains("6 failed operations, 3 of them unknown"));
}

#[test]
fn a_page_of_several_plans_opens_with_an_overview_that_links_to_each() {
    let mut results = steady(P50Us, [2.0, 1.0, 2.0, 2.0]);
    results
        .experiments
        .insert("second".to_owned(), steady(P50Us, [1.0, 2.0, 2.0, 1.0]).experiments.remove("plan").unwrap());
    let (_, page) = page(&results, None);
    for (row, (name, winner)) in answers(&page).into_iter().zip([("plan", ">paxos<"), ("second", ">raft<")]) {
        assert!(row.contains(&format!("href=\"#{name}\"")) && row.contains(winner), "{row}");
        assert!(page.contains(&format!("<h2 id=\"{name}\">")));
    }
}

#[test]
fn a_simulation_beside_a_real_run_marks_the_figures_that_disagree() {
    let mut simulated = steady(P50Us, [119.0, 79.0, 100.0, 100.0]);
    simulated.experiments.get_mut("plan").unwrap().conditions.model = Some(Default::default());
    let (_, page) = page(&simulated, Some(&steady(P50Us, [100.0; 4])));
    for phrase in ["agrees with the real run in 2 of 3 figures", ">1.19 ×", "<strong>0.79 ×", "Simulated: a", "Real: a"]
    {
        assert!(page.contains(phrase), "{phrase}: {page}");
    }
}

#[test]
fn many_rounds_with_an_event_give_a_distribution() {
    let plan = "subjects = ['raft']\ndefaults = { event = { kill = 1 } }";
    let (directory, page) =
        page(&results(plan, 20, |round, _, _| Figures::from([(PauseUs, 5e5 + round as f64)])), None);
    let plot = fs::read_to_string(directory.path().join("plots/plan-distribution.svg")).unwrap();
    assert!(page.split("<details>").next().unwrap().contains(&plot));
}

#[test]
fn another_run_stands_beside_this_one_and_its_text_is_escaped() {
    let mut other = steady(P50Us, [2.0, 1.0, 1.0, 2.0]);
    let experiment = other.experiments.get_mut("plan").unwrap();
    let [subject, case, error] = ["raft", "a", "<script>"].map(String::from);
    experiment.failures.push(FailedPoint { round: 1, subject, case, error, is_violation: false });
    experiment.conditions.began = "<script>".to_owned();
    let (directory, _) = page(&other, None);
    let (_, page) = page(&steady(P50Us, [1.0, 2.0, 2.0, 1.0]), Some(&Results::open(directory.path()).unwrap()));
    let opening = |prefix| page.lines().find(|line| line.starts_with(prefix)).unwrap();
    assert!(opening("<p>This run").contains("paxos (worse") && opening("<p>Other run").contains("paxos (better"));
    assert!(opening("<p>Other run").contains("1 failed point") && page.contains("<strong>refuted"));
    assert!(page.contains("&lt;script>") && !page.contains("<script"));
}

#[test]
fn rounds_survive_new_texts_and_are_not_mixed_with_other_subjects_or_builds() {
    let (mut results, edited) =
        (steady(P50Us, [1.0; 4]), |from, to| Plan::parse(&PLAN.replace(from, to), &[]).unwrap());
    results.set_plan("plan", edited("faster", "slower"), false).unwrap();
    let programs = [Program { version: String::new(), digest: "new".to_owned() }].into();
    let rebuilt = Conditions { programs, ..Conditions::default() };
    results.experiments.get_mut("plan").unwrap().set_conditions(rebuilt).unwrap_err();
    let moved = Conditions { placement: "another disk".to_owned(), ..Conditions::default() };
    results.experiments.get_mut("plan").unwrap().set_conditions(moved).unwrap_err();
    results.set_plan("plan", edited("= false", "= true"), false).unwrap_err();
    assert_eq!(run(&results).rounds.len(), 3);
    results.set_plan("plan", edited("= false", "= true"), true).unwrap();
    assert!(run(&results).rounds.is_empty());
}

#[test]
fn results_of_an_earlier_format_are_rejected_with_both_formats() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), r#"{"format": 3, "experiments": {"plan": {"plan": {"guesses": []}}}}"#).unwrap();
    let error = Results::fetch(&file.path().to_string_lossy()).unwrap_err().to_string();
    assert!(error.contains("it has format 3, and this build reads format 5; give --against"), "{error}");
}

#[test]
fn a_plan_with_regions_shows_the_lower_bound_and_the_source_of_its_round_trips() {
    let plan =
        "subjects = ['raft']\nfigures = ['put_p50_us']\ndefaults.regions = ['us-east-1', 'eu-west-1', 'ca-central-1']";
    let (directory, page) = page(&results(plan, 2, |_, _, _| [(Figure::PutP50Us, 100_700.0)].into()), None);
    // The nearest majorities are 15.1, 70.5 and 15.1 ms away.
    for part in ["33.6 ms", "3.00 × the bound", "5 June 2020"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    let plot = fs::read_to_string(directory.path().join("plots/plan-regions-put_p50_us.svg")).unwrap();
    assert!(plot.contains("nearest majority") && plot.contains("clients in eu-west-1"), "{plot}");
}
