//! Ranks the features of a plan by their speed relative to the baseline, the slowest first, and flags each feature whose time
//! grows faster than its input.

use compare::stats::Spread;
use compare::units::{Unit, ratio, whole};

use super::document::{Document, Text};
use super::words;
use crate::estimate::Estimate;
use crate::figure::Figure;
use crate::plan::Case;
use crate::results::Experiment;

/// Growth counts as worse than linear if the time per unit of input grows by more than this factor, which exceeds the noise.
const LINEAR_GROWTH_MAX: f64 = 1.5;
const EXPLANATION: &str = "A speed is the baseline's time for an operation divided by the subject's, so higher is \
    better. The CPU column is the same ratio for the CPU time of all nodes, at the largest input. Growth is the time \
    for the largest input divided by the time for the smallest input.";

/// One subject in the cases that differ only in their input.
struct Row<'a> {
    run: &'a Experiment,
    name: &'a str,
    subject: &'a str,
    /// The cases from the smallest input to the largest. There is at least one.
    cases: Vec<&'a Case>,
}

/// Writes the ranking of a run whose cases time features.
pub(super) fn write(prefix: &str, run: &Experiment, document: &mut Document) {
    let (plan, mut rows) = (&run.plan, Vec::new());
    for cases in plan.cases.chunk_by(|one, next| series_of(one).is_some() && series_of(one) == series_of(next)) {
        let name = series_of(&cases[0]).unwrap_or(&cases[0].name);
        let mut cases = Vec::from_iter(cases);
        cases.sort_by_key(|case| case.input_size());
        let subjects = plan.subjects.iter().filter(|it| it.name != plan.baseline || plan.subjects.len() == 1);
        rows.extend(subjects.map(|subject| Row { run, name, subject: &subject.name, cases: cases.clone() }));
    }
    rows.retain(|row| row.cases.iter().any(|case| row.time_us(row.subject, case).is_some()));
    rows.sort_by(|one, other| one.lowest_speed().total_cmp(&other.lowest_speed()));
    if let Some(speeds) = Spread::of(rows.iter().flat_map(Row::speeds)) {
        let slower = rows.iter().flat_map(Row::speeds).filter(|speed| *speed < 1.0).count();
        document.paragraph(Text::new(&format!(
            "{prefix}Relative to {}, the median speed is {}, and the lowest is {}. The baseline is faster in {slower} \
             of {}. Growth is worse than linear in {}.",
            plan.baseline,
            ratio(speeds.median),
            ratio(speeds.min),
            words::count(speeds.rounds, "measurement"),
            words::count(rows.iter().filter(|row| row.is_steep()).count(), "row"),
        )));
    }
    document.paragraph(Text::new(EXPLANATION));
    let columns = ["feature and subject", "speed, smallest input", "speed, larger inputs", "CPU", "growth"];
    document.table(&columns, rows.iter().map(Row::cells).collect());
}

/// If the case is part of a sweep of the input, returns the name that it has had before the sweep.
fn series_of(case: &Case) -> Option<&str> {
    let swept = case.swept.as_ref().filter(|swept| matches!(swept.parameter.as_str(), "size" | "scale"))?;
    Some(if swept.series.is_empty() { &swept.parameter } else { &swept.series })
}

impl Row<'_> {
    fn largest(&self) -> &Case {
        self.cases[self.cases.len() - 1]
    }

    /// Returns the baseline, unless it is the only subject.
    fn baseline(&self) -> Option<&str> {
        Some(self.run.plan.baseline.as_str()).filter(|baseline| *baseline != self.subject)
    }

    fn time_us(&self, subject: &str, case: &Case) -> Option<f64> {
        self.run.summary(Figure::MeanUs, (subject, &case.name))?.center()
    }

    fn speed(&self, figure: Figure, case: &Case) -> Option<Estimate> {
        self.run.ratio(figure, (self.baseline()?, &case.name), (self.subject, &case.name))
    }

    fn speeds(&self) -> impl Iterator<Item = f64> {
        self.cases.iter().filter_map(|case| Some(self.speed(Figure::MeanUs, case)?.mean))
    }

    fn lowest_speed(&self) -> f64 {
        self.speeds().fold(f64::INFINITY, f64::min)
    }

    /// Returns the factors by which the time and the input grow.
    fn growth(&self) -> Option<(f64, f64)> {
        let (small, large) = (self.cases[0], self.largest());
        let input = large.input_size() as f64 / small.input_size() as f64;
        (input > 1.0).then_some((self.time_us(self.subject, large)? / self.time_us(self.subject, small)?, input))
    }

    fn is_steep(&self) -> bool {
        self.growth().is_some_and(|(time, input)| time > LINEAR_GROWTH_MAX * input)
    }

    /// Returns the input of a case, with the times of the subject and of the baseline.
    fn times(&self, case: &Case) -> String {
        let time = |subject| self.time_us(subject, case).map_or("–".to_owned(), |us| Unit::Time.show(us));
        let against = self.baseline().map(|baseline| format!(" against {}", time(baseline))).unwrap_or_default();
        let (size, noun) = (case.input_size(), case.feature.map_or("", |feature| feature.input().noun()));
        format!("{} {noun}{}: {}{against}", whole(size), if size == 1 { "" } else { "s" }, time(self.subject))
    }

    fn cells(&self) -> Vec<Text> {
        let speed = |figure, case| Text::new(&self.speed(figure, case).map_or("–".to_owned(), words::ratio));
        let mut inputs = self.cases.iter().map(|case| speed(Figure::MeanUs, case).note(&self.times(case)));
        let growth = self.growth().map_or(Text::new("–"), |(time, input)| {
            let text = match self.is_steep() {
                true => Text::strong(&format!("{}, worse than linear", ratio(time))),
                false => Text::new(&ratio(time)),
            };
            text.note(&format!("for {} the input", ratio(input)))
        });
        let name = Text::new(&format!("{}: {}", self.name, self.subject));
        let (smallest, larger) = (Text::lines(inputs.by_ref().take(1)), Text::lines(inputs));
        vec![name, smallest, larger, speed(Figure::CpuPerOperationUs, self.largest()), growth]
    }
}
