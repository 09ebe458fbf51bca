//! Measures a load that this process generates itself: ranges, features, or requests to a kube-apiserver.
//!
//! ```text
//!   until idle │ warm-up │ window ──────────── │ last operations │
//!                        ▲ reading of the nodes                  ▲ reading
//! ```
//!
//! One operation may take a large part of the window. So no operation is in flight at either reading, and the costs
//! between the readings belong to whole operations. A failed operation fails the point.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use compare::BoxError;
use futures_util::future::try_join_all;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::generator::Report;
use super::load::{Reading, check_leader};
use super::load_figures::summarize;
use crate::figure::Figure;
use crate::plan::Case;
use crate::results::{Histogram, Point};

/// The processes of a cluster are idle if together they take at most `IDLE_CPU_S_MAX` within `IDLE_SPAN`.
const IDLE_SPAN: Duration = Duration::from_millis(200);
const IDLE_CPU_S_MAX: f64 = 0.035;
/// After this many spans the measurement begins anyway.
const IDLE_SPANS_MAX: usize = 50;

/// Returns the point, and the start of its window. Operations are numbered from zero, and the window lasts until their
/// count is a multiple of `cycle`.
pub(super) async fn measure(
    cluster: &Cluster<'_>,
    kind: &str,
    cycle: u64,
    operation: impl AsyncFn(u64) -> Result<(), BoxError>,
) -> Result<(Point, Instant), BoxError> {
    measure_prepared(cluster, kind, cycle, async |number| Ok(number), operation).await
}

/// Works like [`measure`], but prepares each operation first. The preparation counts for the costs, but not for the latency.
pub(super) async fn measure_prepared<P>(
    cluster: &Cluster<'_>,
    kind: &str,
    cycle: u64,
    prepare: impl AsyncFn(u64) -> Result<P, BoxError>,
    operation: impl AsyncFn(P) -> Result<(), BoxError>,
) -> Result<(Point, Instant), BoxError> {
    let case = cluster.setup.case;
    wait_until_idle(cluster).await?;
    run(case, case.warmup_ms, cycle, &prepare, &operation).await?;
    let before = Reading::take(cluster, cluster.running()).await?;
    let began = Instant::now();
    let latencies = run(case, case.window_ms, cycle, &prepare, &operation).await?;
    let window_ms = began.elapsed().as_millis() as u64;
    let after = Reading::take(cluster, cluster.running()).await?;
    check_leader(cluster).await?;

    let completed: u64 = latencies.values().sum();
    let buckets: Vec<(u64, u64)> = latencies.into_iter().collect();
    let (connections, histograms) = (case.own_clients(), [(kind.to_owned(), buckets)].into());
    let report = Report { completed, connections, histograms, ..Report::default() };
    let mut point = summarize(&Case { window_ms, ..case.clone() }, &[report])?;
    // Only `kv-service bench` measures these two.
    point.figures.retain(|figure, _| !matches!(figure, Figure::PauseUs | Figure::GeneratorCpuPerOperationUs));
    after.add_costs(&mut point, &before, Some(completed as f64));
    Ok((point, began))
}

/// Waits for the flushes and compactions that earlier writes have caused, which would count as costs of the load.
pub(super) async fn wait_until_idle(cluster: &Cluster<'_>) -> Result<(), BoxError> {
    for _ in 0..IDLE_SPANS_MAX {
        let before = cpu_s(cluster).await?;
        sleep(IDLE_SPAN).await;
        if cpu_s(cluster).await? - before <= IDLE_CPU_S_MAX {
            break;
        }
    }
    Ok(())
}

async fn cpu_s(cluster: &Cluster<'_>) -> Result<f64, BoxError> {
    let machines = cluster.setup.hosts.usage(&cluster.name).await?;
    Ok(machines.iter().flat_map(|machine| machine.nodes.values()).map(|usage| usage.cpu_s).sum())
}

/// Runs the clients of the case for at least this time, and returns the latencies.
async fn run<P>(
    case: &Case,
    for_ms: u64,
    cycle: u64,
    prepare: &impl AsyncFn(u64) -> Result<P, BoxError>,
    operation: &impl AsyncFn(P) -> Result<(), BoxError>,
) -> Result<Histogram, BoxError> {
    let (end, limit) = (Instant::now() + Duration::from_millis(for_ms), Duration::from_millis(case.timeout_ms));
    let (next, latencies) = (&Cell::new(0_u64), &RefCell::new(Histogram::new()));
    let clients = (0..case.own_clients()).map(|_| async move {
        // On a busy machine, a short time may be over before the first operation.
        while Instant::now() < end || !next.get().is_multiple_of(cycle) || (next.get() == 0 && for_ms > 0) {
            let (prepared, sent) = (prepare(next.replace(next.get() + 1)).await?, Instant::now());
            timeout(limit, operation(prepared)).await.map_err(|_| "an operation has timed out; raise timeout_ms")??;
            record(&mut latencies.borrow_mut(), sent.elapsed());
        }
        Ok::<_, BoxError>(())
    });
    try_join_all(clients).await?;
    Ok(latencies.take())
}

/// Adds a latency, rounded up to three significant digits.
pub(super) fn record(histogram: &mut Histogram, latency: Duration) {
    let us = (latency.as_micros() as u64).max(1);
    *histogram.entry(us.next_multiple_of(10_u64.pow(us.ilog10().saturating_sub(2)))).or_default() += 1;
}

/// Returns random letters. They are valid Base64 if their number is a multiple of four.
pub(super) fn letters(count: usize) -> String {
    let mut bytes = vec![0_u8; count];
    rand::rng().fill(&mut bytes[..]);
    bytes.into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn the_clients_finish_the_cycle_that_they_have_begun() {
        let (case, numbers) = (Case { clients: Some(3), ..Case::default() }, RefCell::new(Vec::new()));
        let operation = async |number: u64| {
            numbers.borrow_mut().push(number);
            sleep(Duration::from_millis(100)).await;
            Ok::<_, BoxError>(())
        };
        let latencies = run(&case, 100, 7, &async |number| Ok(number), &operation).await.unwrap();
        assert_eq!(latencies.values().sum::<u64>(), 7);
        assert_eq!(numbers.take(), [0, 1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn a_latency_keeps_three_significant_digits() {
        let mut histogram = Histogram::new();
        for us in [0, 999, 1231, 1240, 123_001] {
            record(&mut histogram, Duration::from_micros(us));
        }
        assert_eq!(histogram, Histogram::from([(1, 1), (999, 1), (1240, 2), (124_000, 1)]));
    }
}
