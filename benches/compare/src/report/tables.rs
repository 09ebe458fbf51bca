//! The tables of a plan: one for each figure, and one for each prediction.

use compare::units::{percent, ratio};

use super::answer::BUSY_MAX;
use super::document::{Document, Text};
use super::{leader, words};
use crate::analysis::{Finding, Outcome, Summary};
use crate::figure::Figure;
use crate::plan::{Case, Check, Claim, Subject};
use crate::results::Experiment;

/// The runs to show, each with the prefix of its rows. They have measured the same; the first run is this one.
pub(super) type Runs<'a> = [(&'static str, &'a Experiment)];

/// Writes a row for each subject in each case that has the figure.
pub(super) fn figure(runs: &Runs<'_>, figure: Figure, document: &mut Document) {
    let (plan, mut rows) = (&runs[0].1.plan, Vec::new());
    for case in &plan.cases {
        for (prefix, run) in runs {
            rows.extend(plan.subjects_and_control().iter().filter_map(|it| figure_row(prefix, run, figure, case, it)));
        }
    }
    document.table(&["case and subject", figure.label(), &format!("relative to {}", plan.baseline), "verdict"], rows);
}

fn figure_row(prefix: &str, run: &Experiment, figure: Figure, case: &Case, subject: &Subject) -> Option<Vec<Text>> {
    let (of, baseline) = ((subject.name.as_str(), case.name.as_str()), &run.plan.baseline);
    let (value, note) = words::summary(figure, run.summary(figure, of)?);
    let thread = leader::busiest_thread(run, of).filter(|_| figure == Figure::BusiestThreadCpuPerOperationUs);
    let mut row = vec![
        Text::new(&format!("{prefix}{}: {}", case.name, subject.name))
            .note(&words::load(run, of))
            .note(&circumstances(run, figure, of)),
        Text::new(&(value + words::origin(run))).note(&note).note(thread.map_or("", |(name, _)| name)),
    ];
    if subject.name == *baseline {
        row.extend([Text::new("–"), Text::new("baseline")]);
        return Some(row);
    }
    let estimate = run.ratio(figure, of, (baseline, &case.name));
    let detectable = estimate.and_then(|it| it.detectable()).map(|by| format!("could detect {}", ratio(by)));
    row.push(Text::new(&estimate.map_or("–".to_owned(), words::ratio)).note(&detectable.unwrap_or_default()));
    row.push(match run.compare(figure, &case.name, &subject.name, baseline) {
        _ if run.summary(figure, (baseline, &case.name)).is_none() => Text::new("the baseline lacks this figure"),
        Finding::Differs(_) if subject.name == run.plan.control() => Text::strong("A/A differs"),
        finding => {
            let cause = run.cause(figure, case, subject).map(|cause| words::cause(&cause));
            Text::new(words::finding(figure, finding)).note(&cause.unwrap_or_default())
        }
    });
    Some(row)
}

/// Names what may have distorted the figures of a row: busy CPUs and failed operations. A pause always has the
/// failed operations beside it, because a client that gives up does not wait.
fn circumstances(run: &Experiment, figure: Figure, of: (&str, &str)) -> String {
    let busy = run.summary(Figure::BusyShare, of).and_then(|it| it.center()).filter(|busy| *busy > BUSY_MAX);
    let has_failed = run.values(Figure::FailedOperations, of).iter().any(|count| *count > 0.0);
    let notes = [
        busy.map(|busy| format!("CPUs {} busy", percent((busy * 100.0).round() / 100.0))),
        (has_failed || figure == Figure::PauseUs).then(|| words::failures(run, of)),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

pub(super) fn prediction(runs: &Runs<'_>, claim: &Claim, document: &mut Document) {
    let basis = claim.url.as_ref().map_or_else(|| Text::new(&claim.basis), |url| Text::link(&claim.basis, url));
    let lead = if claim.basis.is_empty() { "" } else { " Source: " };
    document.paragraph(Text::new(&format!("{}{lead}", claim.text)).then(basis));
    let rows =
        claim.checks.iter().flat_map(|check| runs.iter().map(move |(prefix, run)| check_row(check, prefix, run)));
    document.table(&["check", "expected", "measured", "verdict"], rows.collect());
}

fn check_row(check: &Check, prefix: &str, run: &Experiment) -> Vec<Text> {
    let Check { figure, of, over, min, max } = check;
    let series: Vec<String> = [of]
        .into_iter()
        .chain(over)
        .map(|(subject, case)| format!("{subject} ({case}; {})", words::load(run, (subject, case))))
        .collect();
    let show = |bound| if over.is_some() { ratio(bound) } else { figure.show(bound) };
    let bounds = [("≥", *min), ("≤", *max)].into_iter();
    let bounds = bounds.filter_map(|(sign, bound)| Some(Text::new(&format!("{sign} {}", show(bound?)))));
    let (summary, result) = run.check(check);
    let (measured, note) = match (over, summary) {
        (Some(_), Some(Summary::Mean(estimate))) => (words::ratio(estimate), String::new()),
        (Some(_), _) => ("no ratio".to_owned(), String::new()),
        (None, summary) => summary.map(|it| words::summary(*figure, it)).unwrap_or_default(),
    };
    let noise = run.noise(*figure, &of.1).map(|noise| format!("A/A {}", words::ratio(noise)));
    vec![
        Text::new(&format!("{prefix}{}", words::title(*figure))).note(&series.join(" ÷ ")),
        Text::list(bounds),
        Text::new(&(measured + words::origin(run))).note(&note).note(&noise.unwrap_or_default()),
        if result == Outcome::Refuted { Text::strong(outcome(result)) } else { Text::new(outcome(result)) },
    ]
}

pub(super) fn outcome(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Confirmed => "confirmed",
        Outcome::Undecided => "undecided",
        Outcome::Refuted => "refuted",
    }
}
