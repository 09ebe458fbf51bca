//! Ranks the features of a plan by their speed relative to the baseline, the slowest first, and flags each feature whose time
//! grows faster than its input.

use compare::stats::Spread;
use compare::units::{Unit, ratio, whole};

use super::document::{Document, Text};
use super::words;
use crate::figure::Figure;
use crate::plan::Case;
use crate::results::Experiment;

/// Growth counts as worse than linear if the time per unit of input grows by more than this factor, which exceeds the noise.
const LINEAR_GROWTH_MAX: f64 = 1.5;
const EXPLANATION: &str = "A speed is the baseline's time for an operation divided by the subject's, so higher is \
    better. The CPU column is the same ratio for the CPU time of all nodes, at the large input. Growth is the time for \
    the large input divided by the time for the small input.";

/// One subject in the cases of one feature and interface.
struct Row<'a> {
    run: &'a Experiment,
    subject: &'a str,
    /// The cases with the smallest and the largest input, which may be the same.
    ends: [&'a Case; 2],
}

/// Writes the ranking of a run whose cases time features.
pub(super) fn write(prefix: &str, run: &Experiment, document: &mut Document) {
    let (plan, mut rows) = (&run.plan, Vec::new());
    for cases in plan.cases.chunk_by(|one, next| name_of(one) == name_of(next)) {
        let mut cases = Vec::from_iter(cases);
        cases.sort_by_key(|case| case.input_size());
        let ends = [cases[0], cases[cases.len() - 1]];
        let others = plan.subjects.iter().filter(|it| it.name != plan.baseline || plan.subjects.len() == 1);
        rows.extend(others.map(|subject| Row { run, subject: &subject.name, ends }));
    }
    rows.retain(|row| row.speeds().next().is_some());
    rows.sort_by(|one, other| one.lowest_speed().total_cmp(&other.lowest_speed()));
    let Some(speeds) = Spread::of(rows.iter().flat_map(Row::speeds)) else { return };
    let slower = rows.iter().flat_map(Row::speeds).filter(|speed| *speed < 1.0).count();
    document.paragraph(Text::strong(&format!(
        "{prefix}Relative to {}, the median speed is {}, and the lowest is {}. The baseline is faster in {slower} of {}. \
         Growth is worse than linear in {}.",
        plan.baseline,
        ratio(speeds.median),
        ratio(speeds.min),
        words::count(speeds.rounds, "measurement"),
        words::count(rows.iter().filter(|row| row.is_steep()).count(), "row"),
    )));
    document.paragraph(Text::new(EXPLANATION));
    let columns = ["feature and subject", "speed, small input", "speed, large input", "CPU", "growth"];
    document.table(&columns, rows.iter().map(Row::cells).collect());
}

/// Returns the name that a case has had before its sweep.
fn name_of(case: &Case) -> &str {
    case.swept.as_ref().map(|swept| &swept.series).filter(|series| !series.is_empty()).unwrap_or(&case.name)
}

impl Row<'_> {
    fn time_us(&self, subject: &str, case: &Case) -> Option<f64> {
        self.run.summary(Figure::MeanUs, (subject, &case.name))?.center()
    }

    fn speed(&self, figure: Figure, case: &Case) -> Option<crate::estimate::Estimate> {
        self.run.ratio(figure, (&self.run.plan.baseline, &case.name), (self.subject, &case.name))
    }

    fn speeds(&self) -> impl Iterator<Item = f64> {
        let cases = &self.ends[usize::from(self.ends[0] == self.ends[1])..];
        cases.iter().filter_map(|case| Some(self.speed(Figure::MeanUs, case)?.mean))
    }

    fn lowest_speed(&self) -> f64 {
        self.speeds().fold(f64::INFINITY, f64::min)
    }

    /// Returns the factors by which the time and the input grow.
    fn growth(&self) -> Option<(f64, f64)> {
        let [small, large] = self.ends;
        let input = large.input_size() as f64 / small.input_size() as f64;
        (input > 1.0).then_some((self.time_us(self.subject, large)? / self.time_us(self.subject, small)?, input))
    }

    fn is_steep(&self) -> bool {
        self.growth().is_some_and(|(time, input)| time > LINEAR_GROWTH_MAX * input)
    }

    fn cells(&self) -> Vec<Text> {
        let speed = |figure, case| Text::new(&self.speed(figure, case).map_or("–".to_owned(), words::ratio));
        let with_times = |case: &Case| {
            let [own, baseline] = [self.subject, &self.run.plan.baseline]
                .map(|subject| self.time_us(subject, case).map_or("–".to_owned(), |us| Unit::Time.show(us)));
            let (size, noun) = (case.input_size(), case.feature.map_or("", |feature| feature.input().noun()));
            format!("{} {noun}{}: {own} against {baseline}", whole(size), if size == 1 { "" } else { "s" })
        };
        let growth = self.growth().map_or(Text::new("–"), |(time, input)| {
            let text = if self.is_steep() {
                Text::strong(&format!("{}, worse than linear", ratio(time)))
            } else {
                Text::new(&ratio(time))
            };
            text.note(&format!("for {} the input", ratio(input)))
        });
        let [small, large] = self.ends.map(|case| speed(Figure::MeanUs, case).note(&with_times(case)));
        let name = Text::new(&format!("{}: {}", name_of(self.ends[0]), self.subject));
        vec![name, small, large, speed(Figure::CpuPerOperationUs, self.ends[1]), growth]
    }
}
