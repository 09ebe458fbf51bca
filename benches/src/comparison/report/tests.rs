//! Tests the report with made-up results.

#![allow(clippy::unwrap_used)]

mod fixture;

use std::fs;

use fixture::{load, results};

use super::{ReportError, document, page, write};
use crate::comparison::results::{Found, History, Load, Point, Results, TRIAL_FAILED};

/// The summary with every table of the page.
fn text(results: &Results) -> String {
    let mut document = document(results, None);
    for block in document.sections.iter_mut().flat_map(|section| &mut section.blocks) {
        if let super::document::Block::Table(table) = block {
            table.is_detail = false;
        }
    }
    document.markdown()
}

/// The first line that contains all of these.
fn line<'t>(text: &'t str, parts: &[&str]) -> &'t str {
    let found = text.lines().find(|line| parts.iter().all(|part| line.contains(part)));
    found.unwrap_or_else(|| panic!("{parts:?} in:\n{text}"))
}

fn change_loads(results: &mut Results, subject: &str, change: fn(&mut Load)) {
    for point in results.points.iter_mut().filter(|point| point.key.subject == subject) {
        if let Found::Load(load) = &mut point.found {
            change(load);
        }
    }
}

#[test]
fn engines_that_tie_are_reported_as_a_tie_with_every_section() {
    let results = results();
    let text = text(&results);
    for expected in [
        "- Steady state, p50 and p99: raft and paxos tie in 3 of 3 settings.",
        "- A/A control, a subject against itself:",
        "invalid points: 1; limited by the processor: 60",
        "the machine was busy beforehand: 31 %",
        "25, 1 never served",
        "Repeat it with `make compare PLAN=benches/experiments/quick.toml`",
        "| 0 / 0 |",
    ] {
        assert!(text.contains(expected), "{expected} in:\n{text}");
    }
    let ids: Vec<&str> = document(&results, None).sections.iter().map(|section| section.id).collect();
    let expected =
        ["latency", "distributions", "leader-loss", "partitions", "changes", "costs", "literature", "conditions"];
    assert_eq!(ids, expected);
}

#[test]
fn a_third_engine_has_findings_and_its_note_is_beside_its_figures() {
    let mut results = results();
    let third = results.plan.subjects.iter_mut().find(|subject| subject.name == "paxos again").unwrap();
    (third.engine, third.same_as, third.note) = ("omni".to_owned(), None, Some("It waits.".to_owned()));
    let document = document(&results, None);
    assert!(document.findings.iter().any(|finding| finding.contains("raft and paxos again tie in")));
    let noted = document.sections.iter().filter(|section| section.intro.ends_with("Note on paxos again: It waits."));
    let ids: Vec<&str> = noted.map(|section| section.id).collect();
    assert_eq!(ids, ["latency", "distributions", "leader-loss", "partitions", "changes", "costs"]);
}

#[test]
fn a_slower_engine_differs_by_the_ratio_of_the_medians() {
    let mut results = results();
    change_loads(&mut results, "paxos", |load| load.all.p99_us *= 2);
    let text = text(&results);
    assert!(text.contains("raft and paxos tie in 0 of 3 settings"), "{text}");
    assert!(line(&text, &["puts: loopback", "| paxos |"]).contains("| differ (2.0"), "{text}");
    assert!(line(&text, &["| paxos again |", "A/A differ (0."]).contains("puts"), "{text}");
}

#[test]
fn a_subject_that_differs_from_itself_is_a_warning() {
    let mut results = results();
    change_loads(&mut results, "raft again", |load| load.all.p50_us *= 3);
    let warnings = document(&results, None).warnings;
    assert!(warnings[0].starts_with("A/A control failed: 3 of "), "{warnings:?}");
    assert!(warnings[0].ends_with("do not trust differences as small."), "{warnings:?}");
}

#[test]
fn a_violation_of_safety_comes_first() {
    let mut results = results();
    let point = results.points.iter_mut().find(|point| point.key.subject == "paxos").unwrap();
    point.history = History::NotLinearizable { why: "key 7:\na read of what was never written".to_owned() };
    point.invalid.push("the history is not linearizable".to_owned());
    results.points.last_mut().unwrap().history = History::Undecided { why: "key 9".to_owned() };
    let warnings = document(&results, None).warnings;
    assert!(warnings[0].starts_with("Safety violated: the history of paxos in loopback"), "{warnings:?}");
    assert!(warnings[0].ends_with("key 7: a read of what was never written"), "{warnings:?}");
    assert!(warnings[1].starts_with("Undecided: 1 history"), "{warnings:?}");
    let text = text(&results);
    assert!(text.contains("| not linearizable: key 7: a read") && text.contains("| undecided: key 9 |"), "{text}");
}

#[test]
fn settings_without_enough_valid_points_have_no_verdict_and_stay_visible() {
    let mut results = results();
    let is_lost = |point: &&mut Point| point.key.setting.network == "wan20" || point.key.experiment == "moved";
    for point in results.points.iter_mut().filter(is_lost) {
        point.invalid.push(format!("{TRIAL_FAILED}: no port"));
        point.found = Found::Load(Load::default());
    }
    let failed = text(&results);
    assert!(failed.contains("tie in 2 of 2 settings; 1 setting with too few valid rounds"), "{failed}");
    line(&failed, &["puts: wan20", "| paxos | – | – | too few rounds | too few rounds |"]);
    line(&failed, &["moved: loopback", "| paxos | – | – | – | – |"]);

    results.points.retain(|point| point.key.round <= 2);
    let few = text(&results);
    assert!(few.contains("p50 and p99: 3 settings with too few valid rounds."), "{few}");
    assert!(!few.contains("the noise is unknown") && !few.contains("A/A control"), "nothing was judged: {few}");
    assert_eq!(few.lines().filter(|line| line.contains("| not measured |")).count(), 7, "{few}");
}

#[test]
fn only_original_subjects_without_a_control_leave_the_noise_unknown() {
    let mut results = results();
    results.points.retain(|point| !point.key.subject.ends_with("again"));
    assert!(text(&results).contains("No A/A control: the noise is unknown."));
    results.points.retain(|point| point.key.subject == "raft");
    assert!(text(&results).contains("There are no two subjects to compare."));
    results.points.clear();
    assert!(text(&results).contains("## Conditions and method"));
}

#[test]
fn where_the_machine_is_the_limit_it_is_marked() {
    let mut results = results();
    results.points.iter_mut().for_each(|point| point.busy = 0.95);
    change_loads(&mut results, "raft", |load| load.generator_lag_us = 900_000);
    let text = text(&results);
    assert!(text.contains("3 settings limited by the machine at every rate"), "{text}");
    line(&text, &["puts: loopback, 3 nodes, puts, 256 B, 1,000/s †"]);
    line(&text, &["| raft |", "| 900 ms ! |"]);
}

#[test]
fn predictions_of_the_literature_are_seen_or_not_measured() {
    let mut results = results();
    let before = text(&results);
    for seen in ["rewrites open entries", "moves accepted values", "elects faster", "one round trip", "Batching"] {
        assert!(line(&before, &[seen]).contains("| seen |"), "{seen}: {before}");
    }
    assert!(line(&before, &["Slots are independent"]).contains("| not measured |"), "{before}");

    // Several streams help Multi-Paxos alone under loss, and its tails are shorter.
    for subject in results.plan.subjects.iter_mut().filter(|subject| subject.same_as.is_some()) {
        subject.same_as = None;
        subject.flags = vec!["--replication-streams".to_owned(), "8".to_owned()];
    }
    for point in &mut results.points {
        if point.key.setting.network == "wan20" {
            point.key.setting.network = "loss1".to_owned();
        }
        match &mut point.found {
            Found::Load(load) if point.key.subject == "paxos again" => load.all.p99_us /= 2,
            Found::Events { events } if point.key.subject == "paxos" => {
                events.iter_mut().for_each(|event| event.open_tail /= 2);
            }
            _ => {}
        }
    }
    let after = text(&results);
    assert!(line(&after, &["Slots are independent", "loss1 paxos differ (0."]).contains("| seen |"), "{after}");
    let differ = "| not measured | the open tails differ: raft 4,000, paxos 2,000 |";
    assert_eq!(after.lines().filter(|line| line.contains(differ)).count(), 3, "{after}");
}

#[test]
fn an_earlier_run_is_compared_where_both_plans_mean_the_same() {
    let (mut now, then) = (results(), results());
    let unchanged = document(&now, Some(&then)).markdown();
    assert!(unchanged.contains("figures in common, 0 changed."), "{unchanged}");
    now.plan.curves[0].seconds += 1;
    now.plan.subjects[1].flags.push("--pipeline".to_owned());
    for point in now.points.iter_mut().filter(|point| point.key.subject == "raft") {
        if let Found::DuringChange { during, .. } = &mut point.found {
            *during = load(2_000, 6_000.0);
        }
    }
    let changed = document(&now, Some(&then)).markdown();
    assert!(changed.contains("differently: experiment \"puts\", subject \"paxos\"."), "{changed}");
    line(&changed, &["moved: ", "| raft | p99 during the change |", "| differ ("]);
}

#[test]
fn names_from_a_plan_are_only_text() {
    let mut results = results();
    let name = "</script><script>alert(1)</script> | x";
    results.plan.subjects[0].name = name.to_owned();
    for point in results.points.iter_mut().filter(|point| point.key.subject == "raft") {
        point.key.subject = name.to_owned();
    }
    let document = document(&results, None);
    let html = page(&document).unwrap();
    assert!(!html.contains("<script>alert") && html.contains("\\u003c/script>\\u003cscript>alert(1)"));
    assert!(document.markdown().contains("</script> \\| x |"));
    for outside in ["src=", "@import", "url(", "href=\"http"] {
        assert!(!html.contains(outside), "the page needs nothing but itself: {outside}");
    }
}

#[test]
fn three_files_are_written_and_the_data_read_back_is_the_same() {
    let directory = tempfile::tempdir().unwrap();
    let (out, results) = (directory.path().join("not/there/yet"), results());
    write(&results, Some(&results), &out).unwrap();
    let mut names: Vec<_> = fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["index.html", "results.json", "summary.md"]);
    assert_eq!(Results::read(&out.join("results.json")).unwrap().points.len(), results.points.len());
    let other = Results { format: 99, ..results };
    assert!(matches!(write(&other, None, &out), Err(ReportError::Format { found: 99 })));
}
