//! Turns measured points into estimates and verdicts. Ratios are taken within a round, so that a machine's slow drift
//! cancels.

use crate::estimate::Estimate;
use crate::figure::Figure;
use crate::plan::{Check, Claim};
use crate::results::{Experiment, Point};

/// The outcome of a check or a claim. A claim has the lowest outcome of its checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// The whole interval is outside the bounds.
    Refuted,
    Undecided,
    /// The whole interval is within the bounds.
    Confirmed,
}

/// Subject and case.
type Series<'a> = (&'a str, &'a str);

impl Experiment {
    pub(crate) fn mean(&self, figure: Figure, of: Series<'_>) -> Option<Estimate> {
        Estimate::of(&self.values(figure, of))
    }

    /// Returns the value of each round that has this figure.
    pub(crate) fn values(&self, figure: Figure, of: Series<'_>) -> Vec<f64> {
        self.rounds.iter().filter_map(|round| value(round, figure, of)).collect()
    }

    /// Estimates the ratio over the rounds that have both values. Returns `None` if a value is zero.
    pub(crate) fn ratio(&self, figure: Figure, of: Series<'_>, over: Series<'_>) -> Option<Estimate> {
        let ratios =
            self.rounds.iter().filter_map(|round| Some(value(round, figure, of)? / value(round, figure, over)?));
        Estimate::of(&ratios.map(|ratio| ratio.is_normal().then_some(ratio)).collect::<Option<Vec<_>>>()?)
    }

    pub(crate) fn check(&self, check: &Check) -> (Option<Estimate>, Outcome) {
        let of = (check.of.0.as_str(), check.of.1.as_str());
        let estimate = match &check.over {
            Some((subject, case)) => self.ratio(check.figure, of, (subject, case)),
            None => self.mean(check.figure, of),
        };
        let (min, max) = (check.min.unwrap_or(0.0), check.max.unwrap_or(f64::INFINITY));
        let outcome = match estimate.and_then(|estimate| estimate.interval) {
            Some((low, high)) if min <= low && high <= max => Outcome::Confirmed,
            Some((low, high)) if high < min || max < low => Outcome::Refuted,
            _ => Outcome::Undecided,
        };
        (estimate, outcome)
    }

    pub(crate) fn judge(&self, claim: &Claim) -> Outcome {
        claim.checks.iter().map(|check| self.check(check).1).min().unwrap_or(Outcome::Undecided)
    }
}

fn value(round: &[Point], figure: Figure, (subject, case): Series<'_>) -> Option<f64> {
    round.iter().find(|point| point.subject == subject && point.case == case)?.figures.get(&figure).copied()
}
