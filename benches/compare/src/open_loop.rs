//! Sends puts and gets over HTTP at a steady rate, whether or not earlier requests have completed. Each put is one
//! entry.
//!
//! Latency counts from when an operation was due. An operation that fails counts with [`TIMEOUT`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use benches::BoxError;
use benches::comparison::history_check::check_operations;
use benches::comparison::machine::MachineTime;
use benches::comparison::results::History;
use benches::comparison::stats::quantile;
use linearizability::{Action, Operation, Outcome};
use local_cluster::{Access, Api, ApiClient, Recorder, Write};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use udp_fault_proxy::Timer;

use crate::cluster::Cluster;
use crate::figure::{Figure, Figures};
use crate::metrics::Counters;
use crate::plan::{Case, VALUE_BYTES};
use crate::results::Violation;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of keys. It is a prime, so that gets and puts reach all keys.
const KEYS: u32 = 61;

pub(crate) async fn measure(case: &Case, cluster: &Cluster) -> Result<Figures, BoxError> {
    let (processes, node) = (&cluster.processes, cluster.id(case.client)?);
    // Counters are read outside the load, which they would disturb. So they include the warm-up.
    let before = Counters::ask(processes, processes.running()).await?;
    let (client, start) = (Access::new(processes, &[node], TIMEOUT).connect(Api::Http).await?, Instant::now());
    let load = tokio::spawn(generate(case.clone(), client.into(), start));
    let window = Duration::from_millis(case.warmup_ms)..Duration::from_millis(case.warmup_ms + case.window_ms);
    sleep_until(start + window.start).await;
    let (machine, mut figures) = (MachineTime::read()?, Figures::new());
    if let Some(event) = &case.event {
        check_leader(cluster, node).await?;
        let since = Instant::now();
        event.perform(case, cluster).await?;
        figures.insert(Figure::ChangeUs, since.elapsed().as_micros() as f64);
        if start.elapsed() > window.end {
            return Err("the event took longer than the load; raise window_ms".into());
        }
    }
    sleep_until(start + window.end).await;
    figures.insert(Figure::BusyShare, MachineTime::read()?.share_since(machine));
    let operations = load.await?;
    let after = Counters::ask(processes, processes.running()).await?;
    match check_operations(&operations) {
        History::NotLinearizable { why } => return Err(Violation(why).into()),
        History::Undecided { why } => return Err(format!("the history cannot be checked: {why}").into()),
        History::Linearizable { .. } | History::NotRecorded => {}
    }
    if case.event.is_none() {
        check_leader(cluster, node).await?;
    }
    let puts = operations.iter().filter(|operation| is_put(operation) && acknowledged(operation).is_some()).count();
    if puts == 0 {
        return Err("no put was acknowledged, not even in the warm-up".into());
    }
    figures.extend(summarize(&operations, &(window.start.as_nanos() as u64..window.end.as_nanos() as u64)));
    figures.extend([
        (Figure::BytesPerPut, after.since(&before, "sent_bytes")? / puts as f64),
        (Figure::WrittenEntries, after.since(&before, "log_entries")?),
        (Figure::NewLeaders, after.since(&before, "leaderships")?),
    ]);
    Ok(figures)
}

async fn check_leader(cluster: &Cluster, at: u64) -> Result<(), BoxError> {
    let status = cluster.processes.wait_status(at, |_| true).await?;
    if status.leader_id == Some(cluster.leader) { Ok(()) } else { Err("leadership moved by itself".into()) }
}

/// Each operation is due at a random time within its interval, so that the load does not synchronize with heartbeats or
/// with another subject. Times in the history are nanoseconds since `start`.
async fn generate(case: Case, client: Arc<dyn ApiClient>, start: Instant) -> Vec<Operation> {
    let (timer, mut running) = (Timer::in_runtime(), JoinSet::new());
    let (recorder, prefix) = (Arc::new(Recorder::new(start.into_std())), rand::random::<u32>());
    for number in 0..((case.warmup_ms + case.window_ms) * u64::from(case.rate_per_s) / 1000) as u32 {
        let due = Duration::from_secs_f64((f64::from(number) + rand::random::<f64>()) / f64::from(case.rate_per_s));
        let (client, recorder, key) = (client.clone(), recorder.clone(), format!("{prefix:08x}-{}", number % KEYS));
        let is_get = number.is_multiple_of(case.get_every);
        timer.wait_until(start + due).await;
        running.spawn(async move {
            let call = due.as_nanos() as u64;
            if is_get {
                // The history has the outcome.
                let _ = recorder.read(&*client, number.into(), key, call).await;
            } else {
                recorder.write(&*client, number.into(), key, Write::Put(format!("{number:0VALUE_BYTES$}")), call).await;
            }
        });
    }
    running.join_all().await;
    recorder.take()
}

fn is_put(operation: &Operation) -> bool {
    matches!(operation.action, Action::Put { .. })
}

fn acknowledged(operation: &Operation) -> Option<u64> {
    operation.returned.filter(|_| operation.outcome == Outcome::Ok)
}

fn summarize(operations: &[Operation], window_ns: &Range<u64>) -> Figures {
    let due = || operations.iter().filter(|operation| window_ns.contains(&operation.call));
    let latency_us = |it: &Operation| {
        acknowledged(it).map_or(TIMEOUT.as_micros() as u64, |at| at.saturating_sub(it.call) / 1000) as f64
    };
    let puts = || due().filter(|operation| is_put(operation)).map(latency_us);
    let acks = operations.iter().filter(|operation| is_put(operation)).filter_map(acknowledged);
    let mut acks: Vec<u64> = acks.filter(|at| window_ns.contains(at)).chain([window_ns.start, window_ns.end]).collect();
    acks.sort_unstable();
    let figures = [
        (Figure::MeanUs, puts().reduce(|sum, us| sum + us).map(|sum| (sum / puts().count() as f64).round())),
        (Figure::P50Us, quantile(puts(), 0.5)),
        (Figure::P99Us, quantile(puts(), 0.99)),
        (Figure::GetP50Us, quantile(due().filter(|operation| !is_put(operation)).map(latency_us), 0.5)),
        (Figure::PauseUs, acks.windows(2).map(|pair| pair[1] - pair[0]).max().map(|ns| (ns / 1000) as f64)),
        (Figure::Operations, Some(due().count() as f64)),
        (Figure::FailedOperations, Some(due().filter(|operation| acknowledged(operation).is_none()).count() as f64)),
    ];
    figures.into_iter().filter_map(|(figure, value)| Some((figure, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_put_counts_with_the_timeout_and_ends_no_pause() {
        let puts = [(5, 20, Outcome::Ok), (25, 30, Outcome::Ok), (26, 33, Outcome::Ok), (60, 61, Outcome::Fail)];
        let puts = puts.map(|(call_us, returned_us, outcome)| {
            let action = Action::Put { key: String::new(), value: String::new() };
            Operation { client: 0, action, call: call_us * 1000, returned: Some(returned_us * 1000), outcome }
        });
        let figures = summarize(&puts, &(10_000..100_000));
        let shown = [Figure::Operations, Figure::FailedOperations, Figure::P50Us, Figure::P99Us, Figure::PauseUs];
        assert_eq!(shown.map(|figure| figures[&figure]), [3.0, 1.0, 7.0, 2e6, 67.0]);
        assert_eq!(summarize(&[], &(0..9_000))[&Figure::PauseUs], 9.0);
    }
}
