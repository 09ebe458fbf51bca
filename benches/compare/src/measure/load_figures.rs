//! Turns the reports of the load generators into the figures of a point.
//!
//! An operation that failed, or that was due and never started, counts with the case's timeout. Otherwise a subject
//! that rejects its slowest operations would look faster.

use std::collections::BTreeMap;

use compare::BoxError;

use super::generator::{Pause, Report};
use crate::figure::{Figure, Figures};
use crate::plan::Case;
use crate::results::{Histogram, Point};

/// A cluster has recovered if it has served steadily for this time at the end of the window. It is the default election
/// timeout, so a second election that follows the first closely is no recovery.
const STEADY_SPAN_US: u64 = 500_000;
/// Service is steady if no pause is longer than this.
const STEADY_PAUSE_US_MAX: u64 = 250_000;

/// Returns a point without its names and without the figures of the nodes. There must be at least one report.
pub(super) fn summarize(case: &Case, reports: &[Report]) -> Result<Point, BoxError> {
    let mut point = summarize_together(case, reports);
    if point.figures[&Figure::Operations] == 0.0 && !case.has_faults() {
        return Err("no operation succeeded within the window".into());
    }
    if case.client_regions().len() > 1 {
        point.regions = reports.chunks(1).map(|report| summarize_together(case, report)).collect();
    }
    Ok(point)
}

fn summarize_together(case: &Case, reports: &[Report]) -> Point {
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let (operations, not_started) = (sum(|report| report.completed) as f64, sum(|report| report.not_started));
    let mut histograms: BTreeMap<String, Histogram> = BTreeMap::new();
    for (kind, buckets) in reports.iter().flat_map(|report| &report.histograms) {
        add(histograms.entry(kind.clone()).or_default(), buckets.iter().copied());
    }
    let failed = not_started + sum(|report| report.failed_kinds.values().sum());
    let mut figures = latency_figures(case, reports, &histograms, failed);
    let cpu_us = reports.iter().map(|report| report.cpu_s * 1e6).sum::<f64>();
    figures.extend((operations > 0.0).then_some((Figure::GeneratorCpuPerOperationUs, cpu_us / operations)));
    let offered_per_s = sum(Report::started) as f64 * 1000.0 / case.window_ms as f64;
    figures.extend(case.watchers.is_none().then_some((Figure::OfferedPerS, offered_per_s)));
    figures.extend([
        (Figure::ThroughputPerS, operations * 1000.0 / case.window_ms as f64),
        (Figure::Operations, operations),
        (Figure::Connections, sum(|report| report.connections) as f64),
        (Figure::FailedOperations, failed as f64),
        (Figure::UnknownOperations, sum(|report| report.errors.get("unknown").copied().unwrap_or(0)) as f64),
        (Figure::PauseUs, reports.iter().map(|report| report.pause_us_max).max().unwrap_or(0) as f64),
    ]);
    let is_late = |pause: &Pause| {
        pause.to_us - pause.from_us > STEADY_PAUSE_US_MAX && pause.to_us + STEADY_SPAN_US > case.window_ms * 1000
    };
    let is_unrecovered = operations == 0.0 || reports.iter().flat_map(|report| &report.pauses).any(is_late);
    figures.extend(case.expects_recovery().then_some((Figure::Unrecovered, f64::from(is_unrecovered))));
    let mut timeline = reports[0].timeline.clone();
    for report in &reports[1..] {
        for (sum, interval) in timeline.iter_mut().zip(&report.timeline) {
            (sum.operations, sum.p99_us) = (sum.operations + interval.operations, sum.p99_us.max(interval.p99_us));
        }
    }
    Point { figures, timeline, histograms, ..Point::default() }
}

fn latency_figures(case: &Case, reports: &[Report], histograms: &BTreeMap<String, Histogram>, failed: u64) -> Figures {
    let timeout_us = case.timeout_ms * 1000;
    let mut all = Histogram::new();
    add(&mut all, histograms.values().flatten().map(|(us, count)| (*us, *count)).chain([(timeout_us, failed)]));
    let not_started: u64 = reports.iter().map(|report| report.not_started).sum();
    let started: u64 = reports.iter().map(Report::started).sum();
    let [puts, gets] = ["put", "get"].map(|kind| {
        let mut histogram = histograms.get(kind).cloned().unwrap_or_default();
        add(&mut histogram, reports.iter().filter_map(|report| Some((timeout_us, *report.failed_kinds.get(kind)?))));
        // An operation that did not start has no kind, so each kind gets its share of them.
        let share = (not_started * histogram.values().sum::<u64>()).div_ceil(started.max(1));
        add(&mut histogram, [(timeout_us, share)].into_iter());
        histogram
    });
    // A failed operation has missed the bound, however soon it has failed.
    let slow_share = case.latency_bound_ms.filter(|_| !all.is_empty()).map(|ms| {
        let served = histograms.values().flat_map(|histogram| histogram.range(..=ms.saturating_mul(1000)));
        1.0 - served.map(|(_, count)| count).sum::<u64>() as f64 / all.values().sum::<u64>() as f64
    });
    let figures = [
        (Figure::SlowShare, slow_share),
        (Figure::MeanUs, mean(&all)),
        (Figure::P50Us, quantile(&all, 0.5)),
        (Figure::P99Us, quantile(&all, 0.99)),
        (Figure::P999Us, quantile(&all, 0.999)),
        (Figure::MaxUs, quantile(&all, 1.0)),
        (Figure::PutMeanUs, mean(&puts)),
        (Figure::PutP50Us, quantile(&puts, 0.5)),
        (Figure::PutP99Us, quantile(&puts, 0.99)),
        (Figure::GetP50Us, quantile(&gets, 0.5)),
        (Figure::GetP99Us, quantile(&gets, 0.99)),
    ];
    figures.into_iter().filter_map(|(figure, value)| Some((figure, value?))).collect()
}

fn add(histogram: &mut Histogram, buckets: impl Iterator<Item = (u64, u64)>) {
    for (us, count) in buckets.filter(|(_, count)| *count > 0) {
        *histogram.entry(us).or_default() += count;
    }
}

fn mean(histogram: &Histogram) -> Option<f64> {
    let total_us: f64 = histogram.iter().map(|(us, count)| *us as f64 * *count as f64).sum();
    (!histogram.is_empty()).then(|| (total_us / histogram.values().sum::<u64>() as f64).round())
}

/// Returns the lowest latency that at least this share of the operations did not exceed.
pub(super) fn quantile(histogram: &Histogram, share: f64) -> Option<f64> {
    let (rank, mut seen) = (share * histogram.values().sum::<u64>() as f64, 0);
    let is_reached = |(_, count): &(&u64, &u64)| {
        seen += **count;
        seen as f64 >= rank
    };
    histogram.iter().find(is_reached).map(|(us, _)| *us as f64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::plan::Plan;

    fn puts(buckets: &[(u64, u64)]) -> Report {
        let (completed, histograms) =
            (buckets.iter().map(|it| it.1).sum(), [("put".to_owned(), buckets.to_vec())].into());
        Report { completed, histograms, ..Report::default() }
    }

    #[test]
    fn generators_are_merged_and_a_failed_operation_counts_with_the_timeout() {
        let mut second = puts(&[(5, 1), (7, 2)]);
        second.failed_kinds.insert("put".to_owned(), 1);
        let case = Case { window_ms: 2000, timeout_ms: 3, ..Case::default() };
        let Point { figures, histograms, .. } = summarize(&case, &[puts(&[(5, 1)]), second]).unwrap();
        let shown = [Figure::ThroughputPerS, Figure::FailedOperations, Figure::P50Us, Figure::PutP99Us, Figure::MaxUs];
        assert_eq!(shown.map(|figure| figures[&figure]), [2.0, 1.0, 7.0, 3000.0, 3000.0]);
        assert_eq!(figures[&Figure::OfferedPerS], 2.5);
        assert_eq!((&histograms["put"], figures.get(&Figure::GetP50Us)), (&Histogram::from([(5, 2), (7, 2)]), None));
        summarize(&case, &[puts(&[])]).unwrap_err();
    }

    #[test]
    fn a_failed_operation_is_above_every_bound_and_an_unknown_outcome_is_counted() {
        let mut report = puts(&[(1000, 6), (1001, 1)]);
        (report.failed_kinds, report.errors) = ([("put".to_owned(), 1)].into(), [("unknown".to_owned(), 1)].into());
        let case = Case { latency_bound_ms: Some(1), timeout_ms: 1, ..Case::default() };
        let figures = summarize(&case, &[report]).unwrap().figures;
        assert_eq!((figures[&Figure::SlowShare], figures[&Figure::UnknownOperations]), (0.25, 1.0));
    }

    #[test]
    fn operations_that_did_not_start_count_in_the_latency_of_their_kind() {
        let report = Report { not_started: 2, ..puts(&[(5, 1)]) };
        let figures = summarize(&Case { timeout_ms: 3, ..Case::default() }, &[report]).unwrap().figures;
        assert_eq!((figures[&Figure::PutP50Us], figures.get(&Figure::GetP50Us)), (3000.0, None));
    }

    #[test]
    fn a_cluster_has_recovered_only_if_it_serves_steadily_at_the_end_of_the_window() {
        let plan = "subjects = ['raft']\ndefaults = { window_ms = 3000, event = { kill = 1 } }";
        let case = Plan::parse(plan, &[]).unwrap().cases.remove(0);
        for (pauses_ms, unrecovered) in [
            (&[(0, 2400), (2800, 3000)][..], 0.0),
            (&[(0, 3000)], 1.0),
            (&[(0, 700), (900, 2600)], 1.0),
            (&[(0, 700), (2700, 3000)], 1.0),
        ] {
            let mut report = puts(&[(5, 1)]);
            report.pauses =
                pauses_ms.iter().map(|(from, to)| Pause { from_us: from * 1000, to_us: to * 1000 }).collect();
            assert_eq!(
                summarize(&case, &[report]).unwrap().figures[&Figure::Unrecovered],
                unrecovered,
                "{pauses_ms:?}"
            );
        }
    }
}
