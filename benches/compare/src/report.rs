//! Writes `index.html`, a page without scripts, and `summary.md`, which has the answers and verdicts only.

mod document;
mod plot;
mod section;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use benches::BoxError;
use benches::comparison::results::Conditions;
use benches::comparison::units::{Unit, ratio};

use self::document::{Document, Text};
use crate::analysis::Outcome;
use crate::estimate::Estimate;
use crate::figure::Figure;
use crate::plan::{CONTROL, Claim, PAXOS, Plan, Primary, RAFT};
use crate::results::{Experiment, Results};

const HOW_TO_READ: &str = "Figures are geometric means over rounds, or arithmetic ones where a round has a zero. \
    Brackets are 95 % bootstrap intervals, which need three rounds. A ratio (×) is against Raft in the same round, unless \
    stated otherwise. A/A is Raft against Raft: it shows the noise. Detectable is the smallest ratio of Multi-Paxos and \
    Raft that these rounds find with a probability of 80 %. A claim is confirmed if all its intervals are within their \
    bounds, and refuted if one is wholly outside. The bounds are ours, not the sources'.";

/// A plan with its results, and the results to compare with.
struct Question<'a> {
    name: &'a str,
    plan: &'a Plan,
    /// The runs, each with the prefix of its rows.
    runs: Vec<(&'static str, &'a Experiment)>,
}

pub(crate) fn write(results: &Results, other: Option<&Results>, directory: &Path) -> Result<(), BoxError> {
    let (mut questions, mut notes) = (Vec::new(), BTreeSet::new());
    for (name, experiment) in &results.experiments {
        let plan = &experiment.plan;
        let mut runs = vec![("", experiment)];
        match other.map(|other| other.experiments.get(name).filter(|other| other.plan.has_same_cases(plan))) {
            Some(Some(other)) => runs = vec![("This run: ", experiment), ("Other run: ", other)],
            Some(None) => notes.extend([format!("The other run lacks {name}, or has other cases in it.")]),
            None => {}
        }
        let measured = runs.iter().filter(|(_, run)| !run.rounds.is_empty());
        notes.extend(measured.map(|(prefix, run)| format!("{prefix}{}", machine(&run.conditions))));
        questions.push(Question { name, plan, runs });
    }
    let mut document = Document::new("Where Raft and Multi-Paxos differ");
    let rows =
        questions.iter().flat_map(|question| question.runs.iter().map(|(prefix, run)| question.answer(prefix, run)));
    document.table(&["question", "Raft", "Multi-Paxos", "verdict", "predictions", "our guesses"], rows.collect());
    for text in notes.iter().map(String::as_str).chain([HOW_TO_READ]) {
        document.paragraph(Text::new(text));
    }
    document.paragraph(Text::link("Raw data", "results.json"));
    questions.iter().for_each(|question| question.section(&mut document));
    fs::write(directory.join("index.html"), document.html)?;
    Ok(fs::write(directory.join("summary.md"), document.markdown)?)
}

impl Question<'_> {
    fn answer(&self, prefix: &str, run: &Experiment) -> Vec<Text> {
        let Primary { figure, case, .. } = &self.plan.primary;
        let mean = |subject| mean_text(*figure, run.mean(*figure, (subject, case)));
        let [effect, control] = [PAXOS, CONTROL].map(|subject| run.ratio(*figure, (subject, case), (RAFT, case)));
        let verdict = match effect.and_then(|effect| effect.interval) {
            None => "too few rounds",
            Some((low, _)) if low > 1.0 => "Raft is better",
            Some((_, high)) if high < 1.0 => "Multi-Paxos is better",
            Some(_) => "no difference seen",
        };
        let outcomes = |claims: &[Claim], is_guess| {
            Text::list(claims.iter().map(|claim| outcome_text(run.judge(claim), is_guess)))
        };
        vec![
            Text::link(&self.plan.question, &format!("#{}", self.name))
                .note(&format!("{prefix}{}: {case}", figure.label()))
                .note(&self.plan.remark),
            mean(RAFT),
            mean(PAXOS),
            Text::new(verdict).note(&show_ratio(effect)).note(&show_control(control)).note(&show_detectable(effect)),
            outcomes(&self.plan.predictions, false),
            outcomes(&self.plan.guesses, true),
        ]
    }
}

fn machine(conditions: &Conditions) -> String {
    let Conditions { began, commit, processor, cores, kernel, disk, fsync_us, .. } = conditions;
    let fsync = Unit::Time.show(*fsync_us as f64);
    format!("{began}, commit {commit}, {cores} cores of {processor}, Linux {kernel}, {disk}, {fsync} per fsync.")
}

fn title(subject: &str) -> &str {
    match subject {
        RAFT => "Raft",
        PAXOS => "Multi-Paxos",
        CONTROL => "Raft again (A/A)",
        "omni" => "OmniPaxos",
        other => other,
    }
}

fn outcome_text(outcome: Outcome, is_guess: bool) -> Text {
    match outcome {
        Outcome::Confirmed => Text::new(if is_guess { "right" } else { "confirmed" }),
        Outcome::Undecided => Text::new("undecided"),
        Outcome::Refuted => Text::strong(if is_guess { "wrong" } else { "refuted" }),
    }
}

fn mean_text(figure: Figure, estimate: Option<Estimate>) -> Text {
    let Some(Estimate { mean, interval, .. }) = estimate else { return Text::new("–") };
    let interval = interval.map(|(low, high)| format!("[{}, {}]", figure.show(low), figure.show(high)));
    Text::new(&figure.show(mean)).note(&interval.unwrap_or_default())
}

/// Formats a ratio. Like the next two functions, returns an empty string without an estimate.
fn show_ratio(estimate: Option<Estimate>) -> String {
    let digits = |value| Unit::Count.show(value);
    match estimate {
        Some(Estimate { mean, interval: Some((low, high)), .. }) => {
            format!("{} × [{},\u{a0}{}]", digits(mean), digits(low), digits(high))
        }
        Some(Estimate { mean, .. }) => format!("{} ×", digits(mean)),
        None => String::new(),
    }
}

fn show_control(estimate: Option<Estimate>) -> String {
    let Some(Estimate { interval, .. }) = estimate else { return String::new() };
    let differs = interval.is_some_and(|(low, high)| low > 1.0 || high < 1.0);
    format!("A/A {}{}", if differs { "differs: " } else { "" }, show_ratio(estimate))
}

fn show_detectable(estimate: Option<Estimate>) -> String {
    estimate
        .and_then(|estimate| estimate.detectable())
        .map(|by| format!("detectable {}", ratio(by)))
        .unwrap_or_default()
}
