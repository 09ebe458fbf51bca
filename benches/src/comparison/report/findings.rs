//! The answer in a few sentences, and its reliability.

use std::collections::BTreeSet;

use super::data::{Data, Group, Kind, Limit, Subject, label, p50_us, p99_us, served_us};
use super::stats::{Compared, ComparisonCounts, Spread};
use super::units::{Unit, percent, several, whole};
use crate::comparison::results::{History, Point};

/// Results with a lower probability count as more than chance.
const RARE: f64 = 0.05;

type Pair<'d> = (&'d Subject, &'d Subject);

/// The verdicts between two subjects for one kind of setting.
#[derive(Default)]
pub(super) struct Settings {
    pub(super) ties: usize,
    pub(super) differ: usize,
    too_few_rounds: usize,
    /// The machine was the limit at every rate.
    machine_bound: usize,
    figures: ComparisonCounts,
}

impl Settings {
    pub(super) fn judged(&self) -> usize {
        self.ties + self.differ
    }

    fn add(&mut self, figures: &[(Option<Spread>, Option<Spread>)]) {
        let verdicts: Vec<Compared> = figures.iter().map(|(first, other)| self.figures.add(*first, *other)).collect();
        if verdicts.contains(&Compared::TooFewRounds) {
            self.too_few_rounds += 1;
        } else if verdicts.iter().any(|verdict| matches!(verdict, Compared::Differ { .. })) {
            self.differ += 1;
        } else {
            self.ties += 1;
        }
    }

    fn sentence(&self, (first, other): Pair<'_>) -> String {
        let mut parts = Vec::new();
        if self.judged() > 0 {
            parts.push(format!("{first} and {other} tie in {} of {}", self.ties, several(self.judged(), "setting")));
        }
        if self.too_few_rounds > 0 {
            parts.push(format!("{} with too few valid rounds", several(self.too_few_rounds, "setting")));
        }
        if self.machine_bound > 0 {
            parts.push(format!("{} limited by the machine at every rate", several(self.machine_bound, "setting")));
        }
        parts.join("; ")
    }
}

/// By p50 and p99, at the rates that are compared.
pub(super) fn steady_state(data: &Data<'_>, (first, other): Pair<'_>) -> Settings {
    let mut settings = Settings::default();
    for (group, limit) in data.compared_rates() {
        if limit == Limit::Machine && !group.points(first).is_empty() {
            settings.machine_bound += 1;
        } else {
            settings.add(&[p50_us, p99_us].map(|of| (group.load(first, of), group.load(other, of))));
        }
    }
    settings
}

/// The plan's notes on the subjects that were measured.
pub(super) fn notes(data: &Data<'_>) -> Vec<String> {
    let planned = data.results.plan.subjects.iter();
    let measured = planned.filter(|planned| data.subjects.iter().any(|subject| subject.name == planned.name));
    measured.filter_map(|subject| Some(format!("Note on {}: {}", subject.name, subject.note.as_ref()?))).collect()
}

/// The findings on two subjects, and the verdicts behind them.
fn compare(data: &Data<'_>, pair: Pair<'_>) -> (Vec<String>, ComparisonCounts) {
    let mut findings = Vec::new();
    let steady = steady_state(data, pair);
    if data.groups(Kind::Load).next().is_some() {
        findings.push(format!("Steady state, p50 and p99: {}.", steady.sentence(pair)));
    }
    let mut figures = steady.figures;
    for (kind, what) in [(Kind::LeaderLoss, "Loss of the leader"), (Kind::Partition, "Loss of links")] {
        let served = |group: &Group<'_>| (group.event(pair.0, served_us), group.event(pair.1, served_us));
        let mut settings = Settings::default();
        data.groups(kind).for_each(|group| settings.add(&[served(group)]));
        figures.judged += settings.figures.judged;
        figures.by_chance += settings.figures.by_chance;
        let Some(group) = data.groups(kind).next() else { continue };
        let (first, other) = served(group);
        let times = [(pair.0, first), (pair.1, other)].map(|(subject, time)| match time {
            Some(time) => format!("{} ({subject})", Unit::Time.show(time.median)),
            None => format!("no valid event ({subject})"),
        });
        findings.push(format!(
            "{what}: median time until a new write is acknowledged: {} in \"{}\"; {}.",
            times.join(", "),
            label(group.setting),
            settings.sentence(pair)
        ));
    }
    (findings, figures)
}

/// Compares the first subject with one subject of each other engine.
pub(super) fn findings(data: &Data<'_>) -> Vec<String> {
    let Some(pair) = data.pair() else { return vec!["There are no two subjects to compare.".to_owned()] };
    let (mut findings, figures) = compare(data, pair);
    let mut engines = BTreeSet::from([&pair.0.engine, &pair.1.engine]);
    for other in data.originals().filter(|subject| engines.insert(&subject.engine)) {
        findings.extend(compare(data, (pair.0, other)).0);
    }
    let control = control(data);
    if control.judged > 0 {
        findings.push(format!(
            "A/A control, a subject against itself: {} of {} tie; medians are up to {} apart.",
            control.judged - control.differ,
            several(control.judged, "figure"),
            percent(control.ratio_max - 1.0)
        ));
    } else if figures.judged > 0 {
        findings.push(format!(
            "No A/A control: the noise is unknown. Equal subjects would differ in {} of the figures by chance.",
            percent(figures.by_chance / figures.judged as f64)
        ));
    }
    findings
}

/// Compares each repeated subject with its original, in every figure that has a verdict.
fn control(data: &Data<'_>) -> ComparisonCounts {
    let mut counts = ComparisonCounts::default();
    for subject in &data.subjects {
        let Some(original) = subject.same_as.and_then(|index| data.subjects.get(index)) else { continue };
        for (group, _) in data.compared_rates().into_iter().filter(|(_, limit)| *limit == Limit::None) {
            for of in [p50_us, p99_us] {
                counts.add(group.load(original, of), group.load(subject, of));
            }
        }
        for group in data.groups(Kind::LeaderLoss).chain(data.groups(Kind::Partition)) {
            counts.add(group.event(original, served_us), group.event(subject, served_us));
        }
    }
    counts
}

/// Warnings: first wrong answers, then a failed control.
pub(super) fn warnings(data: &Data<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for point in &data.results.points {
        if let History::NotLinearizable { why } = &point.history {
            let key = &point.key;
            warnings.push(format!(
                "Safety violated: the history of {} in {}, round {}, is not linearizable: {}",
                key.subject,
                label(&key.setting),
                key.round,
                one_line(why)
            ));
        }
    }
    let undecided = count(data, |point| matches!(point.history, History::Undecided { .. }));
    if undecided > 0 {
        warnings.push(format!("Undecided: {} could not be checked within the bounds.", several(undecided, "history")));
    }
    let control = control(data);
    if control.differ > 0 {
        let is_rare = control.likelihood() < RARE;
        warnings.push(format!(
            "A/A control failed: {} of {} differ between a subject and itself, which chance makes in {} of such \
             comparisons. {}",
            control.differ,
            several(control.judged, "figure"),
            percent(control.likelihood()),
            if is_rare { "Rounds are not independent here: do not trust differences as small." } else { "" }
        ));
    }
    warnings
}

fn count(data: &Data<'_>, is: impl Fn(&Point) -> bool) -> usize {
    data.results.points.iter().filter(|point| is(point)).count()
}

pub(super) fn counts(data: &Data<'_>) -> Vec<(&'static str, String)> {
    let linearizable = count(data, |point| matches!(point.history, History::Linearizable { .. }));
    let recorded = count(data, |point| point.history != History::NotRecorded);
    let number = |count: usize| whole(count as u64);
    vec![
        ("points", number(data.results.points.len())),
        ("rounds", whole(data.results.plan.rounds.into())),
        ("invalid points", number(count(data, |point| !point.is_valid()))),
        ("limited by the processor", number(count(data, Point::is_cpu_bound))),
        ("linearizable histories", format!("{} of {}", number(linearizable), number(recorded))),
    ]
}

/// As part of a sentence, or of a cell.
pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
