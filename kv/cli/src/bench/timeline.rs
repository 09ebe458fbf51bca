//! The course of the measured time: operations and latency in short intervals, and the pauses in which the cluster
//! acknowledged nothing. An operation counts at the moment when it ends.

use std::time::Duration;

use runtime::time::Instant;
use serde::Serialize;

use super::latencies::{Ended, Latencies, latencies, micros, quantile_us};

/// Shorter pauses are not listed.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The maximum number of intervals. Later operations count for the last interval.
const INTERVALS_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Interval {
    operations: u64,
    errors: u64,
    p50_us: u64,
    p99_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Pause {
    /// The start and the end, counted from the start of the measured time.
    from_us: u64,
    to_us: u64,
}

pub(super) struct Timeline {
    from: Instant,
    /// The length of an interval, or `None` if no intervals are kept.
    interval: Option<Duration>,
    /// Whether only writes end a pause. A node may serve reads while the cluster has no quorum.
    needs_writes: bool,
    current: Latencies,
    current_errors: u64,
    last_acknowledged: Duration,
    /// The number of successful operations.
    pub(super) completed: u64,
    pub(super) intervals: Vec<Interval>,
    /// The pauses of at least [`PAUSE_MIN`], so at most ten for each second.
    pub(super) pauses: Vec<Pause>,
    pub(super) pause_max: Duration,
}

impl Timeline {
    pub(super) fn new(from: Instant, interval: Option<Duration>, needs_writes: bool) -> Timeline {
        Timeline {
            from,
            interval,
            needs_writes,
            current: latencies(),
            current_errors: 0,
            last_acknowledged: Duration::ZERO,
            completed: 0,
            intervals: Vec::new(),
            pauses: Vec::new(),
            pause_max: Duration::ZERO,
        }
    }

    /// Records an operation that has ended within the measured time.
    pub(super) fn record(&mut self, ended: Ended, is_success: bool) {
        let at = ended.at.saturating_duration_since(self.from);
        self.close_intervals(at);
        if !is_success {
            self.current_errors += 1;
            return;
        }
        self.completed += 1;
        self.current.saturating_record(micros(ended.latency));
        if !(self.needs_writes && matches!(ended.kind, "get" | "scan")) {
            self.end_pause(at);
        }
    }

    /// Ends the measured time, and with it the last pause. An incomplete last interval is dropped.
    pub(super) fn finish(&mut self, measured: Duration) {
        self.close_intervals(measured);
        self.end_pause(measured);
    }

    fn end_pause(&mut self, at: Duration) {
        let from = std::mem::replace(&mut self.last_acknowledged, at);
        let length = at.saturating_sub(from);
        self.pause_max = self.pause_max.max(length);
        if length >= PAUSE_MIN {
            self.pauses.push(Pause { from_us: micros(from), to_us: micros(at) });
        }
    }

    fn close_intervals(&mut self, at: Duration) {
        let Some(interval) = self.interval else { return };
        while self.intervals.len() < INTERVALS_MAX && interval * (self.intervals.len() as u32 + 1) <= at {
            let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| quantile_us(&self.current, quantile));
            let errors = std::mem::take(&mut self.current_errors);
            self.intervals.push(Interval { operations: self.current.len(), errors, p50_us, p99_us });
            self.current.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timeline of a second in which operations end at these times, in milliseconds.
    fn timeline(needs_writes: bool, operations: &[(&'static str, u64, bool)]) -> Timeline {
        let (from, latency) = (Instant::now(), Duration::from_micros(700));
        let mut timeline = Timeline::new(from, Some(Duration::from_millis(250)), needs_writes);
        for &(kind, at_ms, is_success) in operations {
            let at = from + Duration::from_millis(at_ms);
            timeline.record(Ended { kind, latency, service: latency, at }, is_success);
        }
        timeline.finish(Duration::from_secs(1));
        timeline
    }

    #[test]
    fn an_interval_without_operations_has_a_row_too() {
        let timeline = timeline(true, &[("put", 10, true), ("get", 20, true), ("put", 600, false), ("put", 999, true)]);
        let rows: Vec<_> = timeline.intervals.iter().map(|it| (it.operations, it.errors, it.p99_us)).collect();
        assert_eq!((rows, timeline.completed), (vec![(2, 0, 700), (0, 0, 0), (0, 1, 0), (1, 0, 700)], 3));
    }

    #[test]
    fn neither_a_read_nor_a_failure_ends_a_pause_but_the_end_of_the_measured_time_does() {
        let operations = [("put", 10, true), ("get", 200, true), ("put", 300, false), ("put", 700, true)];
        let pauses = [Pause { from_us: 10_000, to_us: 700_000 }, Pause { from_us: 700_000, to_us: 1_000_000 }];
        let of_writes = timeline(true, &operations);
        assert_eq!((&of_writes.pauses[..], of_writes.pause_max.as_millis()), (&pauses[..], 690));
        assert_eq!(timeline(false, &operations).pause_max.as_millis(), 500);
    }
}
