//! The section of one question.

use benches::comparison::stats::Spread;
use benches::comparison::units::{percent, ratio, whole};

use super::document::{Document, Text};
use super::{Question, mean_text, outcome_text, show_control, show_detectable, show_ratio, title};
use crate::estimate::POWER;
use crate::figure::Figure;
use crate::plan::{CONTROL, Check, Claim, PAXOS, Primary, RAFT};
use crate::results::Experiment;

/// Above this share of all CPUs, latencies include significant time spent waiting for a CPU.
const BUSY_MAX: f64 = 0.6;

impl Question<'_> {
    pub(super) fn section(&self, document: &mut Document) {
        let plan = self.plan;
        document.heading(self.name, &plan.question);
        document.paragraph(Text::new(&plan.method));
        if plan.concurrent {
            document.paragraph(Text::new(
                "The clusters of all engines ran at the same time. The processor load is their sum.",
            ));
        }
        for figure in &plan.figures {
            document.details(figure.label(), *figure == plan.primary.figure, |document| {
                document.html += &self.plot(*figure);
                self.figure_table(*figure, document);
            });
        }
        self.failover_table(document);
        plan.predictions.iter().for_each(|claim| self.claim(claim, false, document));
        plan.guesses.iter().for_each(|claim| self.claim(claim, true, document));
        for (prefix, run) in &self.runs {
            document.paragraph(Text::new(&format!("{prefix}{} {}", self.power(run), failures(run))));
            for point in run.points() {
                if let Some(error) = &point.error {
                    document.paragraph(Text::strong("Failed").note(&format!(
                        "{}, {}: {error}",
                        title(&point.subject),
                        point.case
                    )));
                }
            }
        }
        document.command(&format!("make compare PLAN=benches/experiments/{}.toml", self.name));
    }

    /// Returns the cases in which a run has measured this figure.
    pub(super) fn cases_with(&self, figure: Figure) -> impl Iterator<Item = &str> {
        self.plan.cases.iter().map(|case| case.name.as_str()).filter(move |case| {
            let mut points = self.runs.iter().flat_map(|(_, run)| run.points());
            points.any(|point| point.case == *case && point.figures.contains_key(&figure))
        })
    }

    fn figure_table(&self, figure: Figure, document: &mut Document) {
        let (subjects, mut rows) = (self.plan.subjects(), Vec::new());
        for case in self.cases_with(figure) {
            for (prefix, run) in &self.runs {
                let mut row = vec![Text::new(&format!("{prefix}{case}")).note(&processor_load(run, case))];
                for &subject in &subjects {
                    let effect = run.ratio(figure, (subject, case), (RAFT, case)).filter(|_| subject != RAFT);
                    let mean = mean_text(figure, run.mean(figure, (subject, case)));
                    row.push(
                        mean.note(&show_ratio(effect)).note(&show_detectable(effect.filter(|_| subject == PAXOS))),
                    );
                }
                rows.push(row);
            }
        }
        document.table(&["case"].into_iter().chain(subjects.into_iter().map(title)).collect::<Vec<_>>(), rows);
    }

    /// Shows the median and the maximum of the failover trials, because a mean hides a rare long pause.
    fn failover_table(&self, document: &mut Document) {
        let (figure, mut rows) = (Figure::PauseUs, Vec::new());
        for case in self.cases_with(Figure::Unrecovered) {
            for (prefix, run) in &self.runs {
                for subject in self.plan.subjects() {
                    let Some(pauses) = Spread::of(run.values(figure, (subject, case))) else { continue };
                    let (median, max) = (figure.show(pauses.median), figure.show(pauses.max));
                    let unrecovered = run.values(Figure::Unrecovered, (subject, case)).iter().sum::<f64>() as u64;
                    let unrecovered = format!("{unrecovered} of {}", pauses.rounds);
                    let cells = [format!("{prefix}{case}"), title(subject).into(), median, max, unrecovered];
                    rows.push(cells.iter().map(|cell| Text::new(cell)).collect());
                }
            }
        }
        if !rows.is_empty() {
            document.table(&["case", "engine", "median pause", "maximum pause", "trials without recovery"], rows);
        }
    }

    fn claim(&self, claim: &Claim, is_guess: bool, document: &mut Document) {
        let outcomes =
            self.runs.iter().map(|(prefix, run)| Text::new(prefix).then(outcome_text(run.judge(claim), is_guess)));
        let basis = claim.url.as_ref().map_or_else(|| Text::new(&claim.basis), |url| Text::link(&claim.basis, url));
        let (kind, lead) = if is_guess { ("Our guess (", "Reason") } else { ("Prediction (", "Source") };
        let text = Text::new(&format!("): {} {lead}: ", claim.text));
        document.paragraph(Text::new(kind).then(Text::list(outcomes)).then(text).then(basis));
        let rows = claim
            .checks
            .iter()
            .flat_map(|check| self.runs.iter().map(move |(prefix, run)| check_row(check, prefix, run)));
        document.table(&["check", "expected", "measured", "verdict"], rows.collect());
    }

    fn power(&self, run: &Experiment) -> String {
        let Primary { figure, case, effect, deviation } = &self.plan.primary;
        let reached = run.ratio(*figure, (PAXOS, case), (RAFT, case)).and_then(|estimate| {
            let (power, detectable) = (percent(estimate.power(*effect)?), ratio(estimate.detectable()?));
            Some(format!(
                "{} rounds, a power of {power}, and a smallest detectable ratio of {detectable}",
                estimate.rounds
            ))
        });
        format!(
            "Planned: {} rounds, to detect {} with a power of {} if a round's ratio varies by {} ({}: {case}). Reached: {}.",
            self.plan.rounds(),
            ratio(*effect),
            percent(POWER),
            percent(*deviation),
            figure.label(),
            reached.as_deref().unwrap_or("too few rounds"),
        )
    }
}

fn check_row(check: &Check, prefix: &str, run: &Experiment) -> Vec<Text> {
    let Check { figure, of, over, min, max } = check;
    let series: Vec<String> =
        [of].into_iter().chain(over).map(|(subject, case)| format!("{} ({case})", title(subject))).collect();
    let show = |bound| if over.is_some() { ratio(bound) } else { figure.show(bound) };
    let bounds = [("≥", *min), ("≤", *max)]
        .into_iter()
        .filter_map(|(sign, bound)| Some(Text::new(&format!("{sign} {}", show(bound?)))));
    let (estimate, outcome) = run.check(check);
    let measured = if over.is_some() { Text::new(&show_ratio(estimate)) } else { mean_text(*figure, estimate) };
    vec![
        Text::new(&format!("{prefix}{}", figure.label())).note(&series.join(" ÷ ")),
        Text::list(bounds),
        measured.note(&show_control(run.ratio(*figure, (CONTROL, &of.1), (RAFT, &of.1)))),
        outcome_text(outcome, false),
    ]
}

/// Returns the CPU load of the subject with the highest mean.
fn processor_load(run: &Experiment, case: &str) -> String {
    let means = run.plan.subjects().into_iter().filter_map(|subject| run.mean(Figure::BusyShare, (subject, case)));
    let Some(busy) = means.map(|estimate| estimate.mean).reduce(f64::max) else { return String::new() };
    let warning = if busy > BUSY_MAX { format!(" (above {})", percent(BUSY_MAX)) } else { String::new() };
    format!("processor load {:.0} %{warning}", busy * 100.0)
}

fn failures(run: &Experiment) -> String {
    let sum = |figure| run.points().filter_map(|point| point.figures.get(&figure)).sum::<f64>() as u64;
    let failed = run.points().filter(|point| point.error.is_some()).count();
    let points = format!("Failed points, which are left out: {failed} of {}.", run.points().count());
    match sum(Figure::Operations) {
        0 => points,
        all => format!("{points} Failed operations: {} of {}.", whole(sum(Figure::FailedOperations)), whole(all)),
    }
}
