//! The table with which a report opens: for each case the best subject in the primary figure, and by how much.

use std::cmp::Ordering;

use compare::units::percent;

use super::document::{Document, Text};
use super::words;
use crate::analysis::{Finding, Summary};
use crate::figure::{Direction, Figure};
use crate::plan::Case;
use crate::results::Experiment;

/// A simulation detects any difference, however small. Subjects that differ by less than this share are a tie.
const TIE_MAX: f64 = 0.01;
/// Above this share of all CPUs, latencies include significant time spent waiting for a CPU.
pub(super) const BUSY_MAX: f64 = 0.6;

/// Writes a row for each case of each run.
pub(super) fn write(runs: &[(&str, &Experiment)], document: &mut Document) {
    let (plan, mut rows) = (&runs[0].1.plan, Vec::new());
    for case in &plan.cases {
        let row = |(prefix, run): &(&str, &Experiment)| {
            let name = Text::new(&format!("{prefix}{}", case.name));
            Some([name].into_iter().chain(cells(run, case)?).collect())
        };
        rows.extend(runs.iter().filter_map(row));
    }
    if !rows.is_empty() {
        document.table(&["case", "winner", plan.primary_figure().label(), "difference"], rows);
    }
}

/// Writes the overview of several plans, which is also the table of contents.
pub(super) fn overview(experiments: &[(&String, &Experiment)], document: &mut Document) {
    let row = |(name, run): &(&String, &Experiment)| {
        let (plan, case) = (&run.plan, run.plan.primary_case());
        let link = Text::link(if plan.question.is_empty() { name } else { &plan.question }, &format!("#{name}"));
        let others = Some(plan.cases.len() - 1).filter(|count| *count > 0);
        let others = others.map(|count| format!(", in “{}”; {}", case.name, words::count(count, "further case")));
        let first = link.note(&format!("{}{}", plan.primary_figure().label(), others.unwrap_or_default()));
        let unmeasured = || ["no result", "", ""].map(Text::new);
        [first].into_iter().chain(cells(run, case).unwrap_or_else(unmeasured)).collect()
    };
    document.table(&["question", "winner", "its figure", "difference"], experiments.iter().map(row).collect());
}

/// Warns of the cases in which the machine was busy.
pub(super) fn warn_if_busy(prefix: &str, run: &Experiment, document: &mut Document) {
    let share = |case: &Case| {
        let shares =
            run.plan.subjects.iter().filter_map(|it| run.summary(Figure::BusyShare, (&it.name, &case.name))?.center());
        shares.reduce(f64::max).filter(|share| *share > BUSY_MAX)
    };
    let describe =
        |case: &Case| Some(format!("{} in “{}”", percent((share(case)? * 100.0).round() / 100.0), case.name));
    let busy: Vec<String> = run.plan.cases.iter().filter_map(describe).collect();
    if !busy.is_empty() {
        let text = format!(" The CPUs were busy for {}. These latencies include waits for a CPU.", words::list(busy));
        document.paragraph(Text::strong(&format!("{prefix}The machine was busy.")).then(Text::new(&text)));
    }
}

/// Returns the winners, their figure, and their lead. Returns `None` if no subject has the figure.
fn cells(run: &Experiment, case: &Case) -> Option<[Text; 3]> {
    let (figure, ranked) = (run.plan.primary_figure(), ranked(run, case));
    let (best, summary) = *ranked.first()?;
    let finding = |other: &str| run.compare(figure, &case.name, best, other);
    let ratio = |other: &str| run.ratio(figure, (best, &case.name), (other, &case.name));
    let is_behind = |other: &str| match finding(other) {
        Finding::Differs(_) => ratio(other).is_none_or(|ratio| ratio.mean.ln().abs() > TIE_MAX),
        Finding::Unrecovered(ordering) => ordering != Some(Ordering::Equal) && summary.center().is_some(),
        Finding::TooFewRounds => true,
        Finding::NoDifference | Finding::WithinNoise => false,
    };
    let (behind, tied): (Vec<&(&str, Summary)>, Vec<_>) = ranked[1..].iter().partition(|(other, _)| is_behind(other));
    let winners = match tied.len() {
        _ if summary.center().is_none() => "none".to_owned(),
        1.. if behind.is_empty() => "a tie of all".to_owned(),
        _ => words::list([best].into_iter().chain(tied.iter().map(|it| it.0)).map(str::to_owned).collect()),
    };
    let figure_of = |name: &str, summary| {
        let (value, note) = words::summary(figure, summary);
        let failures = if figure == Figure::PauseUs { words::failures(run, (name, &case.name)) } else { String::new() };
        (value + words::origin(run), [note, failures])
    };
    let lead = |(other, summary): &(&str, Summary)| {
        let (value, [note, failures]) = figure_of(other, *summary);
        let doubt = if finding(other) == Finding::TooFewRounds { "too few rounds" } else { "" };
        let text = match ratio(other) {
            Some(ratio) => Text::new(&format!("{} {other}", words::ratio(ratio))).note(&format!("against {value}")),
            None if summary.center().is_none() => Text::new(&format!("{other} {value} {note}")),
            None => Text::new(&format!("{other} has {value}")),
        };
        text.note(&failures).note(doubt)
    };
    let difference = match (behind.is_empty(), ranked.len()) {
        (true, 1) => Text::new("–"),
        (true, _) => Text::new("none seen"),
        (false, _) => Text::lines(behind.into_iter().map(lead)),
    };
    let (value, [note, failures]) = figure_of(best, summary);
    Some([Text::new(&winners), Text::new(&value).note(&note).note(&failures), difference])
}

/// Returns the subjects that have the primary figure, from the best. Without a direction, the lowest comes first.
fn ranked<'a>(run: &'a Experiment, case: &Case) -> Vec<(&'a str, Summary)> {
    let (figure, names) = (run.plan.primary_figure(), run.plan.subjects.iter().map(|subject| subject.name.as_str()));
    let mut ranked: Vec<_> = names.filter_map(|name| Some((name, run.summary(figure, (name, &case.name))?))).collect();
    let sign = if figure.direction() == Direction::Higher { -1.0 } else { 1.0 };
    let rank = |summary: &Summary| summary.center().map_or(f64::INFINITY, |center| sign * center);
    ranked.sort_by(|one, other| rank(&one.1).total_cmp(&rank(&other.1)));
    ranked
}
