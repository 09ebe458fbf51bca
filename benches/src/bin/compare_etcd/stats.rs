//! Counts the operations of a load. Latencies are those of operations that start within the measured time; the rate
//! counts the operations that end within it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use benches::BoxError;
use benches::comparison::results::{Latency, Load};
use hdrhistogram::Histogram;

const HOUR_US: u64 = 3_600_000_000;

pub(crate) struct Stats {
    /// The latencies, in microseconds.
    latencies: Histogram<u64>,
    completed: u64,
    errors: BTreeMap<String, u64>,
}

impl Stats {
    pub(crate) fn new() -> Result<Stats, BoxError> {
        let latencies = Histogram::new_with_bounds(1, HOUR_US, 3)?;
        Ok(Stats { latencies, completed: 0, errors: BTreeMap::new() })
    }

    pub(crate) fn record(&mut self, measured: &Range<Instant>, began: Instant, outcome: Result<(), BoxError>) {
        let ended = Instant::now();
        match outcome {
            Ok(()) => {
                if measured.contains(&ended) {
                    self.completed += 1;
                }
                if measured.contains(&began) {
                    self.latencies.saturating_record((ended - began).as_micros() as u64);
                }
            }
            Err(error) => *self.errors.entry(error.to_string()).or_default() += 1,
        }
    }

    pub(crate) fn to_load(&self, time: Duration) -> Load {
        let (latencies, seconds) = (&self.latencies, time.as_secs_f64());
        let at = |share| latencies.value_at_quantile(share);
        Load {
            seconds,
            operations: self.completed,
            rate_per_s: self.completed as f64 / seconds,
            errors: self.errors.clone(),
            all: Latency { count: latencies.len(), p50_us: at(0.5), p99_us: at(0.99), ..Latency::default() },
            ..Load::default()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn latencies_count_from_starts_and_the_rate_from_ends_within_the_measured_time() {
        let now = Instant::now();
        let ago = |ms| now.checked_sub(Duration::from_millis(ms)).unwrap();
        let mut stats = Stats::new().unwrap();
        let until_later = ago(500)..now + Duration::from_secs(60);
        stats.record(&until_later, ago(300), Ok(()));
        stats.record(&until_later, ago(900), Ok(()));
        stats.record(&(ago(500)..ago(100)), ago(200), Ok(()));
        stats.record(&until_later, ago(1), Err("no leader".into()));
        let load = stats.to_load(Duration::from_secs(2));
        assert_eq!((load.operations, load.rate_per_s, load.all.count), (2, 1.0, 2));
        assert!((200..300).contains(&load.all.p50_us.div_euclid(1000)), "{}", load.all.p50_us);
        assert_eq!(load.errors["no leader"], 1);
    }
}
