//! Means over rounds with 95 % intervals, and the power of a comparison.
//!
//! An interval is a percentile bootstrap of the mean. With few rounds that is too narrow, so it is widened by the
//! factor by which Student's interval exceeds it for normal data: t/z · √(n/(n−1)). Power is that of a paired,
//! two-sided t-test on logarithms, with a shifted t distribution in place of the noncentral distribution.

use consensus_api::SeededRandom;
use statrs::distribution::{ContinuousCDF, StudentsT};

/// The probability with which a plan is to detect its effect.
pub(crate) const POWER: f64 = 0.8;
/// The minimum number of rounds for an interval, and so for a verdict.
pub(crate) const INTERVAL_ROUNDS_MIN: usize = 3;
const PLAN_ROUNDS_MIN: usize = 5;
const PLAN_ROUNDS_MAX: usize = 1000;
const RESAMPLES: usize = 2000;
/// The upper quantile of a 95 % interval, and its place in the normal distribution.
const UPPER: f64 = 0.975;
const Z_UPPER: f64 = 1.96;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    /// The mean, which is geometric unless a value is zero.
    pub mean: f64,
    pub interval: Option<(f64, f64)>,
    pub rounds: usize,
    /// The standard deviation, of the logarithms if the mean is geometric.
    deviation: f64,
}

impl Estimate {
    /// Computes an estimate from one non-negative value per round. The same values always give the same interval.
    pub(crate) fn of(values: &[f64]) -> Option<Estimate> {
        Estimate::with_mean(values, values.iter().all(|value| *value > 0.0))
    }

    /// Works like [`Estimate::of`], but the mean is always arithmetic.
    pub(crate) fn of_rates(values: &[f64]) -> Option<Estimate> {
        Estimate::with_mean(values, false)
    }

    /// Returns the ratio of the sums of two paired lists, which may have zeros, or `None` if a sum is zero. The interval
    /// is that of the first-order expansion of the ratio.
    pub(crate) fn of_sums(pairs: &[(f64, f64)]) -> Option<Estimate> {
        let [of, over] =
            [|it: &(f64, f64)| it.0, |it: &(f64, f64)| it.1].map(|part| pairs.iter().map(part).sum::<f64>());
        let (ratio, count) = (Some(of / over).filter(|ratio| ratio.is_normal())?, pairs.len() as f64);
        let rounds = pairs.iter().map(|pair| ratio * (count * (pair.0 / of - pair.1 / over)).exp());
        Estimate::of(&rounds.collect::<Vec<_>>())
    }

    fn with_mean(values: &[f64], is_geometric: bool) -> Option<Estimate> {
        let (first, rounds) = (*values.first()?, values.len());
        // Relative to the first value, so that equal values have exactly that mean.
        let scaled: Vec<f64> =
            values.iter().map(|value| if is_geometric { (value / first).ln() } else { *value }).collect();
        let unscale = |value: f64| if is_geometric { first * value.exp() } else { value.max(0.0) };
        let mean = scaled.iter().sum::<f64>() / rounds as f64;
        let squares: f64 = scaled.iter().map(|value| (value - mean).powi(2)).sum();
        let interval = (rounds >= INTERVAL_ROUNDS_MIN).then(|| bootstrap(&scaled, mean).map(unscale).into());
        Some(Estimate { mean: unscale(mean), interval, rounds, deviation: (squares / (rounds - 1) as f64).sqrt() })
    }

    /// Returns the smallest ratio that these rounds detect with [`POWER`]. The estimate must be of a ratio.
    pub(crate) fn detectable(&self) -> Option<f64> {
        self.interval.map(|_| detectable(self.deviation, self.rounds))
    }

    /// Returns the probability that these rounds detect the ratio `effect`. The estimate must be of a ratio.
    pub(crate) fn power(&self, effect: f64) -> Option<f64> {
        let shift = effect.ln() * (self.rounds as f64).sqrt() / self.deviation;
        self.interval.map(|_| t_cdf(shift - t_quantile(UPPER, self.rounds - 1), self.rounds - 1))
    }
}

pub(crate) fn rounds_needed(effect: f64, deviation: f64) -> usize {
    (PLAN_ROUNDS_MIN..PLAN_ROUNDS_MAX)
        .find(|rounds| detectable(deviation, *rounds) <= effect)
        .unwrap_or(PLAN_ROUNDS_MAX)
}

fn detectable(deviation: f64, rounds: usize) -> f64 {
    ((t_quantile(UPPER, rounds - 1) + t_quantile(POWER, rounds - 1)) * deviation / (rounds as f64).sqrt()).exp()
}

fn bootstrap(values: &[f64], mean: f64) -> [f64; 2] {
    let (mut random, count) = (SeededRandom::new(1), values.len() as f64);
    let resample = |_| values.iter().map(|_| values[random.below(values.len() as u64) as usize]).sum::<f64>() / count;
    let mut means: Vec<f64> = (0..RESAMPLES).map(resample).collect();
    means.sort_unstable_by(f64::total_cmp);
    let widening = t_quantile(UPPER, values.len() - 1) / Z_UPPER * (count / (count - 1.0)).sqrt();
    [1.0 - UPPER, UPPER].map(|share| mean + (means[(share * RESAMPLES as f64) as usize] - mean) * widening)
}

/// Returns Student's t distribution. `degrees` is at least 1, because an interval needs several rounds.
fn students_t(degrees: usize) -> StudentsT {
    StudentsT::new(0.0, 1.0, degrees as f64).unwrap_or_else(|error| panic!("{degrees} degrees of freedom: {error}"))
}

/// `t` is NaN for an effect of 1 without deviation, for which `statrs` would panic.
fn t_cdf(t: f64, degrees: usize) -> f64 {
    if t.is_nan() { t } else { students_t(degrees).cdf(t) }
}

fn t_quantile(share: f64, degrees: usize) -> f64 {
    students_t(degrees).inverse_cdf(share)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn quantiles_and_rounds_are_those_of_the_tables() {
        for (share, degrees, expected) in [(0.975, 2, 4.303), (0.975, 5, 2.571), (0.8, 9, 0.883), (0.975, 999, 1.962)] {
            assert!((t_quantile(share, degrees) - expected).abs() < 0.002, "{share} {degrees}");
        }
        // For effects of a half, one and ten standard deviations.
        assert_eq!([0.5, 1.0, 10.0].map(|effect| rounds_needed(f64::exp(effect), 1.0)), [34, 10, 5]);
    }

    #[test]
    fn with_six_rounds_intervals_have_their_coverage_and_their_power() {
        let mut random = SeededRandom::new(7);
        let mut normal = || (0..12).map(|_| random.below(1001) as f64 / 1000.0).sum::<f64>() - 6.0;
        let interval = |_| Estimate::of(&[(); 6].map(|()| (0.2 * normal()).exp())).unwrap().interval.unwrap();
        let intervals: Vec<(f64, f64)> = (0..500).map(interval).collect();
        let effect = detectable(0.2, 6);
        let covered = intervals.iter().filter(|(low, high)| *low <= 1.0 && 1.0 <= *high).count();
        let detected = intervals.iter().filter(|(low, _)| low * effect > 1.0).count();
        assert!((460..=490).contains(&covered) && (375..=425).contains(&detected), "{covered} {detected}");
    }

    #[test]
    fn the_detectable_ratio_has_the_stated_power() {
        let estimate = Estimate::of(&[0.9, 1.0, 1.2, 1.1, 0.8]).unwrap();
        assert!((estimate.power(estimate.detectable().unwrap()).unwrap() - POWER).abs() < 0.001);
    }

    #[test]
    fn rare_events_have_the_ratio_of_their_sums() {
        let estimate = Estimate::of_sums(&[(0.0, 4.0), (3.0, 0.0), (1.0, 4.0)]).unwrap();
        assert!((estimate.mean - 0.5).abs() < 1e-9 && estimate.interval.unwrap().1 > 1.0, "{estimate:?}");
        assert_eq!(Estimate::of_rates(&[1.0, 9.0]).unwrap().mean, 5.0);
    }

    #[test]
    fn equal_values_are_exact_and_two_rounds_have_no_interval() {
        for value in [0.0, 1000.0] {
            assert_eq!(Estimate::of(&[value; 5]).unwrap().interval, Some((value, value)));
        }
        assert_eq!(Estimate::of(&[1.0; 5]).unwrap().power(1.1), Some(1.0));
        assert_eq!(Estimate::of(&[1.0, 4.0]).unwrap().interval, None);
    }
}
