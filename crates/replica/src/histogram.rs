//! A Prometheus-style histogram of durations with fixed buckets.

use std::time::Duration;

/// Counts durations. It has a fixed size, and recording does not allocate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// One count for each of [`Histogram::BOUNDS_US`], and one for longer durations. Not cumulative.
    pub buckets: [u64; Histogram::BOUNDS_US.len() + 1],
    /// The saturating sum of all recorded durations.
    pub sum: Duration,
}

impl Histogram {
    /// The inclusive upper bounds of the buckets, in microseconds.
    pub const BOUNDS_US: [u32; 18] = [
        25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
        2_500_000, 5_000_000, 10_000_000,
    ];

    /// Adds a duration to its bucket and to the sum.
    pub fn record(&mut self, duration: Duration) {
        let nanos = duration.as_nanos();
        self.buckets[Histogram::BOUNDS_US.partition_point(|bound| u128::from(*bound) * 1000 < nanos)] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Adds all durations that `other` has recorded.
    pub fn merge(&mut self, other: &Histogram) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(count, more)| *count += more);
        self.sum = self.sum.saturating_add(other.sum);
    }

    /// Returns the durations that were recorded since `earlier`, an older copy of this histogram.
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let buckets = std::array::from_fn(|at| self.buckets[at].saturating_sub(earlier.buckets[at]));
        Histogram { buckets, sum: self.sum.saturating_sub(earlier.sum) }
    }

    /// Estimates a quantile (0 to 1) in microseconds, as PromQL's `histogram_quantile` does: it interpolates linearly
    /// within the bucket, and caps the result at the last bound. Returns `None` if the histogram is empty.
    pub fn quantile_us(&self, quantile: f64) -> Option<u32> {
        let (mut rank, mut lower) = (quantile * self.count() as f64, 0);
        for (upper, count) in Histogram::BOUNDS_US.into_iter().zip(self.buckets) {
            if count > 0 && rank <= count as f64 {
                return Some(lower + (f64::from(upper - lower) * rank / count as f64) as u32);
            }
            (rank, lower) = (rank - count as f64, upper);
        }
        (self.count() > 0).then_some(lower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(micros: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        micros.iter().for_each(|micros| histogram.record(Duration::from_micros(*micros)));
        histogram
    }

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let histogram = of(&[0, 25, 26, 10_000_001]);
        assert_eq!((histogram.buckets[0], histogram.buckets[1], histogram.buckets[18]), (2, 1, 1));
        assert_eq!(histogram.since(&of(&[0, 26])), of(&[25, 10_000_001]));
    }

    #[test]
    fn a_quantile_is_interpolated_within_its_bucket() {
        assert_eq!(of(&[]).quantile_us(0.5), None);
        assert_eq!(of(&[1, 600, 700, 9_000]).quantile_us(0.5), Some(750));
        assert_eq!(of(&[1, 60_000_000]).quantile_us(0.99), Some(10_000_000));
    }
}
