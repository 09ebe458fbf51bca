//! Chooses the plots of a plan, and collects their points.
//!
//! | the plan has | plot |
//! | --- | --- |
//! | a sweep of the load | p50 and p99 against the achieved throughput |
//! | a sweep of another number | each figure against that number |
//! | an event | throughput and p99 over time |
//! | an event and many rounds | the distribution of the time without service |
//! | a tradeoff | one figure against another, along a sweep |
//! | clients in several regions | the median put and get of each region, beside the lower bound |
//! | anything else | each figure as a dot with its interval |

use compare::units::Unit;

use super::axis::Axis;
use super::document::Plot;
use super::svg::{Line, LineChart, Mark, Style, dot_chart};
use super::tables::Runs;
use super::words;
use crate::analysis::Summary;
use crate::figure::Figure;
use crate::plan::{Case, Plan, SweptFigure, Tradeoff};
use crate::results::{Experiment, INTERVAL_MS, Interval, Point};

/// The minimum number of rounds for a plot of their distribution.
const DISTRIBUTION_ROUNDS_MIN: usize = 20;

type Summaries<'a> = (&'a Case, Vec<Option<Summary>>);

pub(super) struct Plots<'a> {
    /// The name of the plan.
    pub name: &'a str,
    pub runs: &'a Runs<'a>,
}

impl Plots<'_> {
    fn plan(&self) -> &Plan {
        &self.runs[0].1.plan
    }

    /// Returns the plots that the section shows at once, and the plots that it folds, apart from those of the figures.
    pub(super) fn main_and_others(&self) -> (Vec<Plot>, Vec<Plot>) {
        let (plan, mut main, mut others) = (self.plan(), Vec::new(), Vec::new());
        let (primary, figure) = (plan.primary_case(), plan.primary_figure());
        if self.runs.iter().all(|(_, run)| run.rounds.is_empty()) {
            return (main, others);
        }
        main.extend(plan.tradeoff.as_ref().map(|tradeoff| self.tradeoff(tradeoff)));
        for (number, cases) in self.series().enumerate().filter(|(_, cases)| cases[0].is_on_curve()) {
            let curves = [Figure::P50Us, Figure::P99Us].map(|latency| self.curve(latency, cases, number));
            if cases.contains(primary) { &mut main } else { &mut others }.extend(curves);
        }
        for (number, case) in plan.cases.iter().enumerate().filter(|(_, case)| case.has_timeline()) {
            let is_main = case == primary && main.is_empty();
            let distribution =
                (self.runs[0].1.rounds.len() >= DISTRIBUTION_ROUNDS_MIN).then(|| self.distribution(case, number));
            let shows_distribution = is_main && figure == Figure::PauseUs && distribution.is_some();
            if shows_distribution { &mut main } else { &mut others }.extend(distribution);
            // A fault in the middle of the window is there to be seen over time.
            let shows_timelines = is_main && !shows_distribution && case.events().iter().any(|(at_ms, _)| *at_ms > 0);
            if shows_timelines { &mut main } else { &mut others }.extend(self.timelines(case, number));
        }
        if main.is_empty() {
            main = plan.figures.iter().filter(|it| **it != figure).take(1).flat_map(|it| self.of_figure(*it)).collect();
            main.splice(..0, self.of_figure(figure));
        }
        (main, others)
    }

    /// Returns the runs of cases that differ only in the swept parameter.
    fn series(&self) -> impl Iterator<Item = &[Case]> {
        let series = |case: &Case| case.swept.as_ref().map(|swept| swept.series.clone());
        self.plan().cases.chunk_by(move |one, other| series(one) == series(other))
    }

    /// Returns each subject of each run: how it is drawn, its run, and its name.
    fn subjects(&self) -> Vec<(Style, &Experiment, String)> {
        let (mut subjects, count) = (Vec::new(), self.plan().subjects.len());
        for (number, (_, run)) in self.runs.iter().enumerate() {
            let other = match (run.is_simulated(), self.runs[0].1.is_simulated()) {
                (true, false) => ", simulated",
                (false, true) => ", real",
                _ => ", other run",
            };
            for (position, subject) in self.plan().subjects_and_control().into_iter().enumerate() {
                let suffix = [(position == count, " (A/A)"), (number > 0, other)];
                let name = suffix.iter().filter(|it| it.0).fold(subject.name.clone(), |name, it| name + it.1);
                let style = Style { name, colour: (position < count).then_some(position), is_other: number > 0 };
                subjects.push((style, *run, subject.name));
            }
        }
        subjects
    }

    fn lines(&self, points: impl Fn(&Experiment, &str) -> Vec<(f64, f64)>) -> Vec<Line> {
        self.subjects().into_iter().map(|(style, run, subject)| Line { style, points: points(run, &subject) }).collect()
    }

    /// `number` tells apart the files of a plan's cases or series.
    fn plot(&self, kind: &str, number: usize, title: String, draw: impl FnOnce(&str) -> String) -> Plot {
        let name = self.name.replace(|character: char| !character.is_alphanumeric(), "-");
        let number = if number == 0 { String::new() } else { format!("-{}", number + 1) };
        Plot { file: format!("{name}-{kind}{number}.svg"), svg: draw(&(title + words::origin(self.runs[0].1))) }
    }

    fn curve(&self, latency: Figure, cases: &[Case], number: usize) -> Plot {
        let lines = self.lines(|run, subject| {
            let center = |figure, case: &Case| run.summary(figure, (subject, &case.name))?.center();
            cases.iter().filter_map(|case| center(Figure::ThroughputPerS, case).zip(center(latency, case))).collect()
        });
        let x = Axis::linear("achieved throughput", Unit::Rate, xs(&lines));
        let y = Axis::fitting(latency.label(), Unit::Time, ys(&lines));
        let chart = LineChart::with_dots(x, y, lines);
        let title = with_series(format!("{} against throughput", words::title(latency)), cases);
        self.plot(&format!("curve-{}", latency.name()), number, title, |title| chart.draw(title))
    }

    /// The points of the first subject are labelled with their swept values.
    fn tradeoff(&self, Tradeoff { x, y }: &Tradeoff) -> Plot {
        let cases = |SweptFigure { series, .. }: &SweptFigure| -> Vec<(f64, &Case)> {
            let value = |case: &Case| case.swept.as_ref().filter(|swept| swept.series == *series)?.value;
            self.plan().cases.iter().filter_map(|case| Some((value(case)?, case))).collect()
        };
        let points = |run: &Experiment, subject: &str| -> Vec<((f64, f64), String)> {
            let center = |of: &SweptFigure, case: &Case| run.summary(of.figure, (subject, &case.name))?.median();
            let point = |(value, case): (f64, &Case)| {
                let (_, other) = cases(y).into_iter().find(|(other, _)| *other == value)?;
                Some(((center(x, case)?, center(y, other)?), value.to_string()))
            };
            cases(x).into_iter().filter_map(point).collect()
        };
        let lines = self.lines(|run, subject| points(run, subject).into_iter().map(|(point, _)| point).collect());
        let title = |SweptFigure { figure, series }: &SweptFigure| match series.is_empty() {
            true => figure.label().to_owned(),
            false => format!("{}: {series}", figure.label()),
        };
        let axes = (
            Axis::from_zero(&title(x), x.figure.unit(), xs(&lines)),
            Axis::fitting(&title(y), y.figure.unit(), ys(&lines)),
        );
        let labels = points(self.runs[0].1, &self.plan().subjects[0].name);
        let chart = LineChart { labels, ..LineChart::with_dots(axes.0, axes.1, lines) };
        let parameter = cases(x).first().and_then(|(_, case)| case.swept.as_ref()).map(|swept| swept.parameter.clone());
        let title = format!(
            "{} against the {}, by {}",
            words::title(y.figure),
            x.figure.label(),
            parameter.unwrap_or_default()
        );
        self.plot("tradeoff", 0, title, |title| chart.draw(title))
    }

    /// Returns the plots of a figure. There are none if no case has the figure.
    pub(super) fn of_figure(&self, figure: Figure) -> Vec<Plot> {
        let cases = self.summaries(figure, self.plan().cases.iter());
        let fits_line = |(case, summaries): &Summaries<'_>| {
            case.swept.as_ref().is_some_and(|swept| swept.value.is_some())
                && summaries.iter().flatten().all(|summary| matches!(summary, Summary::Mean(_)))
        };
        match cases.len() {
            0 => Vec::new(),
            2.. if cases.iter().all(fits_line) => {
                self.series().enumerate().map(|(number, cases)| self.sweep(figure, cases, number)).collect()
            }
            _ => vec![self.dots(figure, cases, false)],
        }
    }

    /// Returns the plot of a figure in the regions of the primary case, or else of the first case that has regions.
    pub(super) fn of_regions(&self, figure: Figure) -> Option<Plot> {
        let (plan, primary) = (self.plan(), self.plan().primary_case());
        let measured = primary.derived.as_ref().and_then(|derived| plan.case(&derived.case)).unwrap_or(primary);
        let of_case = |case| Some(self.summaries(figure, plan.derived_cases(case))).filter(|it| !it.is_empty());
        Some(self.dots(figure, [measured].into_iter().chain(plan.measured_cases()).find_map(of_case)?, true))
    }

    /// Returns those of the cases that have the figure, each with a summary for every subject.
    fn summaries<'c>(&self, figure: Figure, cases: impl Iterator<Item = &'c Case>) -> Vec<Summaries<'c>> {
        let subjects = self.subjects();
        let of_case = |case: &'c Case| {
            (case, Vec::from_iter(subjects.iter().map(|(_, run, subject)| run.summary(figure, (subject, &case.name)))))
        };
        cases.map(of_case).filter(|(_, summaries)| summaries.iter().any(Option::is_some)).collect()
    }

    fn sweep(&self, figure: Figure, cases: &[Case], number: usize) -> Plot {
        let x_of = |case: &Case| case.swept.as_ref()?.value;
        let lines = self.lines(|run, subject| {
            cases
                .iter()
                .filter_map(|case| x_of(case).zip(run.summary(figure, (subject, &case.name))?.center()))
                .collect()
        });
        let parameter = cases[0].swept.as_ref().map_or("", |swept| &swept.parameter);
        let x = Axis::at_values(parameter, &cases.iter().filter_map(x_of).collect::<Vec<_>>());
        let y = Axis::fitting(figure.label(), figure.unit(), ys(&lines));
        let chart = LineChart::with_dots(x, y, lines);
        let title = with_series(format!("{} against {parameter}", words::title(figure)), cases);
        self.plot(&figure.name(), number, title, |title| chart.draw(title))
    }

    /// With `shows_bound`, each case has a further dot for the round trip to its region's nearest majority.
    fn dots(&self, figure: Figure, cases: Vec<Summaries<'_>>, shows_bound: bool) -> Plot {
        let mark = |summary| match summary {
            Summary::Mean(it) => {
                it.interval.map_or(Mark::Dot([it.mean; 3]), |(low, high)| Mark::Dot([it.mean, low, high]))
            }
            Summary::Maxima(it) => Mark::Dot([it.median, it.min, it.max]),
            Summary::Unrecovered { .. } => Mark::Text("did not recover"),
        };
        let bound = |case: &Case| shows_bound.then(|| case.nearest_majority_us().map(|us| Mark::Dot([us; 3])));
        let cases: Vec<(&str, Vec<Option<Mark>>)> = cases
            .into_iter()
            .map(|(case, it)| (case.name.as_str(), it.into_iter().map(|it| it.map(mark)).chain(bound(case)).collect()))
            .collect();
        // One wide interval must not squeeze all dots together, so it ends at the edge. A maximum is always shown.
        let extent = |mark: &Mark| match *mark {
            Mark::Dot([value, _, high]) => vec![value, if figure.is_maximum() { high } else { high.min(2.0 * value) }],
            Mark::Text(_) => Vec::new(),
        };
        let meaning =
            if figure.is_maximum() { "median, minimum and maximum of the rounds" } else { "mean and 95 % interval" };
        let axis =
            Axis::fitting(meaning, figure.unit(), cases.iter().flat_map(|it| it.1.iter().flatten()).flat_map(extent));
        let mut styles: Vec<Style> = self.subjects().into_iter().map(|subject| subject.0).collect();
        styles.extend(shows_bound.then(|| Style { name: "nearest majority".to_owned(), colour: None, is_other: true }));
        let kind = if shows_bound { format!("regions-{}", figure.name()) } else { figure.name() };
        self.plot(&kind, 0, words::title(figure), |title| dot_chart(title, &axis, &styles, &cases))
    }

    /// A round without recovery counts as longer than all others, so its subject's line stays below 1.
    fn distribution(&self, case: &Case, number: usize) -> Plot {
        let figure = Figure::PauseUs;
        let lines = self.lines(|run, subject| {
            let points: Vec<&Point> = run.points_of((subject, &case.name)).collect();
            let recovered = points.iter().filter(|point| !point.is_cut_off(figure));
            let mut pauses: Vec<f64> = recovered.filter_map(|point| point.figures.get(&figure).copied()).collect();
            pauses.sort_by(f64::total_cmp);
            let share = |rank: usize| rank as f64 / points.len() as f64;
            pauses.iter().enumerate().flat_map(|(rank, us)| [(*us, share(rank)), (*us, share(rank + 1))]).collect()
        });
        let x = Axis::linear(figure.label(), Unit::Time, xs(&lines));
        let y = Axis::linear("share of the rounds with at most this time", Unit::Count, [1.0].into_iter());
        let chart = LineChart { has_dots: false, ..LineChart::with_dots(x, y, lines) };
        let title = format!("Distribution of the time without service: {}", case.name);
        self.plot("distribution", number, title, |title| chart.draw(title))
    }

    /// Each subject is shown by its round with the median pause, because a mean over rounds would blur the pause.
    fn timelines(&self, case: &Case, number: usize) -> [Plot; 2] {
        [Figure::ThroughputPerS, Figure::P99Us].map(|figure| {
            let value = |interval: &Interval| match figure {
                Figure::ThroughputPerS => interval.operations as f64 * 1000.0 / INTERVAL_MS as f64,
                _ if interval.operations == 0 => f64::NAN,
                _ => interval.p99_us as f64,
            };
            let lines = self.lines(|run, subject| {
                let mut points: Vec<&Point> = run.points_of((subject, &case.name)).collect();
                points.retain(|point| !point.timeline.is_empty());
                points.sort_by_key(|point| point.figures.get(&Figure::PauseUs).map(|us| *us as u64));
                let intervals =
                    points.get(points.len() / 2).map_or(&[][..], |point| &point.timeline).iter().enumerate();
                intervals.map(|(at, it)| ((at as f64 + 0.5) * INTERVAL_MS as f64 * 1000.0, value(it))).collect()
            });
            let x = Axis::linear("time, in the round with the median pause", Unit::Time, xs(&lines));
            let y = Axis::fitting(
                &format!("{}, in intervals of {INTERVAL_MS} ms", figure.label()),
                figure.unit(),
                ys(&lines),
            );
            let events = case.events().into_iter().map(|(at_ms, _)| at_ms as f64 * 1000.0).collect();
            let chart = LineChart { has_dots: false, events, ..LineChart::with_dots(x, y, lines) };
            let title = format!("{} over time: {}", words::title(figure), case.name);
            self.plot(&format!("timeline-{}", figure.name()), number, title, |title| chart.draw(title))
        })
    }
}

fn xs(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| &line.points).map(|point| point.0)
}

fn ys(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| &line.points).map(|point| point.1)
}

/// Adds the name of the swept case to a title, if the case has a name.
fn with_series(title: String, cases: &[Case]) -> String {
    match cases[0].swept.as_ref().map(|swept| &swept.series) {
        Some(series) if !series.is_empty() => format!("{title}: {series}"),
        _ => title,
    }
}
