//! Turns measured points into estimates, verdicts and their causes. Ratios are taken within a round, so that a machine's
//! slow drift cancels.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use compare::stats::Spread;

use crate::estimate::{Estimate, INTERVAL_ROUNDS_MIN};
use crate::figure::{Direction, Figure};
use crate::plan::{Case, Check, Claim, Subject};
use crate::results::{Experiment, Point};

/// The built-in engines share everything but the protocol. A plan may name a second such group.
pub(crate) const BUILT_IN_ENGINES: [&str; 3] = ["raft", "paxos", "quepaxa"];

/// Subject and case.
type Series<'a> = (&'a str, &'a str);

/// A figure of one subject in one case, over all rounds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Summary {
    Mean(Estimate),
    /// The figure is a maximum in each round.
    Maxima(Spread),
    /// The window has cut off the figure in `count` of the rounds.
    Unrecovered {
        count: usize,
        rounds: usize,
        /// The median of a maximum, if most rounds recovered. The other rounds rank last.
        median: Option<f64>,
    },
}

/// How one subject compares with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    TooFewRounds,
    /// At least one subject did not always recover, so there is no ratio. The ordering is that of the figures, if one
    /// subject never recovered and the other never or always did.
    Unrecovered(Option<Ordering>),
    NoDifference,
    /// The interval excludes 1, but the baseline differs from itself by as much, or its second run is like the subject.
    WithinNoise,
    /// The first subject has the lower or the higher figure.
    Differs(Ordering),
}

/// The reason why a subject differs from the baseline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The difference comes and goes with these settings.
    Settings(BTreeSet<String>),
    /// The difference goes when the baseline's engine gets these settings.
    BaselineSettings(BTreeSet<String>),
    /// The difference stays when these settings change.
    Protocol(BTreeSet<String>),
    /// The same, for engines that differ in more than their protocol.
    Implementation(BTreeSet<String>),
    /// No subject of the plan shows the cause.
    Unknown,
}

/// The outcome of a check or a prediction. A prediction has the lowest outcome of its checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// The whole interval is outside the bounds.
    Refuted,
    Undecided,
    /// The whole interval is within the bounds.
    Confirmed,
}

impl Summary {
    /// Returns the typical value: the mean, or the median of maxima.
    pub(crate) fn center(self) -> Option<f64> {
        match self {
            Summary::Mean(estimate) => Some(estimate.mean),
            Summary::Maxima(spread) => Some(spread.median),
            Summary::Unrecovered { .. } => None,
        }
    }

    /// Works like [`Summary::center`], but also returns the median of maxima of which a minority is only a lower bound.
    pub(crate) fn median(self) -> Option<f64> {
        if let Summary::Unrecovered { median, .. } = self { median } else { self.center() }
    }
}

impl Finding {
    /// Returns the ordering of the two subjects, if it is known.
    fn ordering(self) -> Option<Ordering> {
        match self {
            Finding::TooFewRounds => None,
            Finding::Unrecovered(ordering) => ordering,
            Finding::NoDifference | Finding::WithinNoise => Some(Ordering::Equal),
            Finding::Differs(ordering) => Some(ordering),
        }
    }
}

impl Experiment {
    /// Returns the point of each round that has it.
    pub(crate) fn points_of<'a>(&'a self, of: Series<'a>) -> impl Iterator<Item = &'a Point> {
        self.rounds.iter().filter_map(move |round| find(round, of))
    }

    /// Returns the value of each round that has this figure.
    pub(crate) fn values(&self, figure: Figure, of: Series<'_>) -> Vec<f64> {
        self.points_of(of).filter_map(|point| point.figures.get(&figure).copied()).collect()
    }

    pub(crate) fn summary(&self, figure: Figure, of: Series<'_>) -> Option<Summary> {
        let values = self.values(figure, of);
        match self.cut_off(figure, of) {
            0 if figure.is_maximum() => Spread::of(values).map(Summary::Maxima),
            0 if figure.counts_rare_events() => Estimate::of_rates(&values).map(Summary::Mean),
            0 => Estimate::of(&values).map(Summary::Mean),
            _ if values.is_empty() => None,
            count => {
                let ranked = |point: &Point| {
                    if point.is_cut_off(figure) { Some(f64::MAX) } else { point.figures.get(&figure).copied() }
                };
                let rounds = self.points_of(of).count();
                let spread = Spread::of(self.points_of(of).filter_map(ranked));
                let median = spread.filter(|_| figure.is_maximum() && 2 * count < rounds).map(|it| it.median);
                Some(Summary::Unrecovered { count, rounds, median })
            }
        }
    }

    fn cut_off(&self, figure: Figure, of: Series<'_>) -> usize {
        self.points_of(of).filter(|point| point.is_cut_off(figure)).count()
    }

    /// Estimates the ratio over the rounds that have both values. Returns `None` if a value is zero or cut off.
    pub(crate) fn ratio(&self, figure: Figure, of: Series<'_>, over: Series<'_>) -> Option<Estimate> {
        if self.cut_off(figure, of) + self.cut_off(figure, over) > 0 {
            return None;
        }
        let value = |round, series| find(round, series)?.figures.get(&figure);
        let pairs = self.rounds.iter().filter_map(|round| Some((*value(round, of)?, *value(round, over)?)));
        if figure.counts_rare_events() {
            return Estimate::of_sums(&pairs.collect::<Vec<_>>());
        }
        let ratios = pairs.map(|(of, over)| of / over);
        Estimate::of(&ratios.map(|ratio| ratio.is_normal().then_some(ratio)).collect::<Option<Vec<_>>>()?)
    }

    /// Estimates the A/A ratio: the baseline's second run over its first.
    pub(crate) fn noise(&self, figure: Figure, case: &str) -> Option<Estimate> {
        self.ratio(figure, (&self.plan.control(), case), (&self.plan.baseline, case))
    }

    pub(crate) fn compare(&self, figure: Figure, case: &str, subject: &str, other: &str) -> Finding {
        let (of, over) = ((subject, case), (other, case));
        if self.cut_off(figure, of) + self.cut_off(figure, over) > 0 {
            return match self.points_of(of).count().min(self.points_of(over).count()) {
                ..INTERVAL_ROUNDS_MIN => Finding::TooFewRounds,
                _ => Finding::Unrecovered(self.order_by_recovery(figure, of, over)),
            };
        }
        let Some(Estimate { mean, interval, .. }) = self.ratio(figure, of, over) else {
            return self.compare_without_ratio(figure, of, over);
        };
        let noise = self.noise(figure, case).filter(|_| subject != self.plan.control());
        // If the baseline's two runs differ, one of them is an outlier, so the subject must differ from both.
        let is_like_control = other == self.plan.baseline
            && noise.is_some_and(|noise| excludes_one(&noise))
            && self.ratio(figure, of, (&self.plan.control(), case)).is_some_and(|ratio| !excludes_one(&ratio));
        match interval {
            None => Finding::TooFewRounds,
            Some((low, high)) if low <= 1.0 && 1.0 <= high => Finding::NoDifference,
            Some(_) if is_like_control => Finding::WithinNoise,
            Some(_) if noise.is_some_and(|noise| noise.mean.ln().abs() >= mean.ln().abs()) => Finding::WithinNoise,
            Some(_) => Finding::Differs(mean.total_cmp(&1.0)),
        }
    }

    fn order_by_recovery(&self, figure: Figure, of: Series<'_>, over: Series<'_>) -> Option<Ordering> {
        let never_recovers = |series| match self.cut_off(figure, series) {
            0 => Some(false),
            count => (count == self.points_of(series).count()).then_some(true),
        };
        let ordering = never_recovers(of)?.cmp(&never_recovers(over)?);
        Some(if figure.direction() == Direction::Higher { ordering.reverse() } else { ordering })
    }

    /// Compares figures of which some are zero. They differ if their intervals do not overlap.
    fn compare_without_ratio(&self, figure: Figure, of: Series<'_>, over: Series<'_>) -> Finding {
        let interval = |series| Estimate::of(&self.values(figure, series))?.interval;
        match interval(of).zip(interval(over)) {
            None => Finding::TooFewRounds,
            Some(((low, _), (_, high))) if low > high => Finding::Differs(Ordering::Greater),
            Some(((_, high), (low, _))) if high < low => Finding::Differs(Ordering::Less),
            Some(_) => Finding::NoDifference,
        }
    }

    /// Explains why a subject differs from the baseline. Returns `None` if it does not differ.
    ///
    /// If the two have different engines, the evidence is the plan's *variants*: subjects with the engine of either, and
    /// other settings. Each variant takes the place of its original in the comparison.
    pub(crate) fn cause(&self, figure: Figure, case: &Case, subject: &Subject) -> Option<Cause> {
        let baseline = self.plan.subject(&self.plan.baseline)?;
        let order =
            |one: &Subject, other: &Subject| self.compare(figure, &case.name, &one.name, &other.name).ordering();
        let ordering = order(subject, baseline).filter(|ordering| ordering.is_ne())?;
        if subject.engine == baseline.engine {
            return Some(differences(subject, baseline, case)).filter(|it| !it.is_empty()).map(Cause::Settings);
        }
        let (mut varied, mut is_persistent) = (BTreeSet::new(), true);
        for variant in &self.plan.subjects {
            let (original, replaced) = match &variant.engine {
                engine if *engine == subject.engine => (subject, order(variant, baseline)),
                engine if *engine == baseline.engine => (baseline, order(subject, variant)),
                _ => continue,
            };
            let settings = differences(variant, original, case);
            if settings.is_empty() {
                continue;
            }
            if replaced.is_some_and(|it| it != ordering) && order(variant, original).is_some_and(Ordering::is_ne) {
                let cause = if variant.engine == subject.engine { Cause::Settings } else { Cause::BaselineSettings };
                return Some(cause(settings));
            }
            is_persistent &= replaced == Some(ordering);
            varied.extend(settings);
        }
        let are_alike = [subject, baseline].iter().all(|it| BUILT_IN_ENGINES.contains(&it.engine.as_str()))
            || [subject, baseline].iter().all(|it| self.plan.same_but_protocol.contains(&it.engine));
        // Subjects that differ in their settings too may owe the difference to a setting that no variant changes.
        let is_isolated =
            is_persistent && !varied.is_empty() && differences(subject, baseline, case).is_subset(&varied);
        Some(match (is_isolated, are_alike) {
            (true, true) => Cause::Protocol(varied),
            (true, false) => Cause::Implementation(varied),
            (false, _) => Cause::Unknown,
        })
    }

    pub(crate) fn check(&self, check: &Check) -> (Option<Summary>, Outcome) {
        let (figure, of) = (check.figure, (check.of.0.as_str(), check.of.1.as_str()));
        let summary = match &check.over {
            Some((subject, case)) => self.ratio(figure, of, (subject, case)).map(Summary::Mean),
            None => self.summary(figure, of),
        };
        let (min, max) = (check.min.unwrap_or(0.0), check.max.unwrap_or(f64::INFINITY));
        let values = self.values(figure, of);
        let outcome = match summary {
            Some(Summary::Mean(estimate)) => match estimate.interval {
                Some((low, high)) if min <= low && high <= max => Outcome::Confirmed,
                Some((low, high)) if high < min || max < low => Outcome::Refuted,
                _ => Outcome::Undecided,
            },
            // The bounds of a maximum hold for every round: a mean would hide one pause of 315 ms among many of 10 ms.
            Some(Summary::Maxima(spread)) if spread.min < min || max < spread.max => Outcome::Refuted,
            Some(Summary::Maxima(_)) if values.len() >= INTERVAL_ROUNDS_MIN => Outcome::Confirmed,
            // A pause that was cut off is a lower bound, so it can still refute a maximum.
            Some(Summary::Unrecovered { .. }) if figure == Figure::PauseUs && values.iter().any(|it| *it > max) => {
                Outcome::Refuted
            }
            _ => Outcome::Undecided,
        };
        (summary, outcome)
    }

    pub(crate) fn judge(&self, claim: &Claim) -> Outcome {
        claim.checks.iter().map(|check| self.check(check).1).min().unwrap_or(Outcome::Undecided)
    }
}

fn excludes_one(ratio: &Estimate) -> bool {
    ratio.interval.is_some_and(|(low, high)| high < 1.0 || 1.0 < low)
}

pub(crate) fn find<'a>(round: &'a [Point], (subject, case): Series<'_>) -> Option<&'a Point> {
    round.iter().find(|point| point.subject == subject && point.case == case)
}

/// Returns the names of the settings in which two subjects differ, apart from their engines.
fn differences(one: &Subject, other: &Subject, case: &Case) -> BTreeSet<String> {
    let value = |subject: &Subject, name: &String| subject.options.get(name).or(case.options.get(name)).copied();
    let options = one.options.keys().chain(other.options.keys()).filter(|name| value(one, name) != value(other, name));
    let flags = one.flags.iter().chain(&other.flags).filter(|it| one.flags.contains(it) != other.flags.contains(it));
    let mut names: BTreeSet<String> = options.chain(flags).cloned().collect();
    names.extend((one.program != other.program).then(|| "the program".to_owned()));
    names.extend((one.generator != other.generator).then(|| "the load generator".to_owned()));
    names.extend((one.protocol_in(case) != other.protocol_in(case)).then(|| "the client protocol".to_owned()));
    names
}
