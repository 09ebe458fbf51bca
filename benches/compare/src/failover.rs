//! Measures the time without writes after the leader fails while large values are still being replicated.
//!
//! ```text
//!   large puts at the leader ──▶ the leader is paused or killed ──▶ small puts at the client's node ──▶ end
//!                                ╰───────────── the longest time without an acknowledgement ────────────╯
//! ```
//!
//! A trial ends when a paused leader has resumed and puts have been acknowledged steadily for [`STEADY_SPAN`] since
//! then. If that does not happen within the case's window, the trial has not recovered, and counts with the whole
//! window.

use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_client::{HttpClient, WriteOptions};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::cluster::Cluster;
use crate::figure::{Figure, Figures};
use crate::metrics::Counters;
use crate::plan::{Case, VALUE_BYTES};

/// The default election timeout. A second election that follows the first one closely is part of the same trial.
const STEADY_SPAN: Duration = Duration::from_millis(500);
/// A longer time between two acknowledgements restarts the steady span.
const STEADY_GAP_MAX: Duration = Duration::from_millis(250);
/// With two large puts in flight, the leader is still sending a value when it fails.
const LARGE_PUTS_IN_FLIGHT: usize = 2;
const LARGE_PUT_TIMEOUT: Duration = Duration::from_secs(20);
const SMALL_PUT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Failover {
    /// The number of large puts that are acknowledged before the leader fails.
    puts: usize,
    value_bytes: usize,
    /// A follower that is down during the large puts. The leader fails as soon as this follower hears it again.
    absent: Option<u64>,
    /// How long the leader is paused. Without a pause, the leader is killed.
    pause_ms: Option<u64>,
}

impl Failover {
    pub(crate) fn is_possible(self, case: &Case) -> bool {
        (1..=10_000).contains(&self.puts)
            && self.value_bytes <= 1 << 20
            && self.pause_ms.is_none_or(|pause_ms| pause_ms < case.window_ms)
    }

    pub(crate) async fn measure(self, case: &Case, cluster: &mut Cluster) -> Result<Figures, BoxError> {
        let leader = cluster.leader;
        let followers = cluster.processes.others(leader);
        self.write_large_values(cluster).await?;
        match self.pause_ms {
            Some(_) => cluster.processes.signal(leader, Signal::STOP)?,
            None => cluster.processes.kill(leader).map(drop)?,
        }
        let failed_at = Instant::now();
        let before = Counters::ask(&cluster.processes, followers.clone()).await?;
        let pause = self.put_until_steady(case, cluster, failed_at).await?;
        let after = Counters::ask(&cluster.processes, followers).await?;
        Ok(Figures::from([
            (Figure::PauseUs, pause.unwrap_or(Duration::from_millis(case.window_ms)).as_micros() as f64),
            (Figure::Unrecovered, f64::from(pause.is_none())),
            (Figure::MovedBytes, after.since(&before, "sent_bytes")?),
            (Figure::NewLeaders, after.since(&before, "leaderships")?),
        ]))
    }

    async fn write_large_values(self, cluster: &mut Cluster) -> Result<(), BoxError> {
        let (leader, absent) = (cluster.leader, self.absent.map(|node| cluster.id(node)).transpose()?);
        let processes = &mut cluster.processes;
        absent.map(|id| processes.kill(id)).transpose()?;
        let client = &HttpClient::new([processes.http(leader)])?;
        // Random bytes, because the store compresses.
        let value: &Bytes = &(0..self.value_bytes).map(|_| rand::random::<u8>()).collect();
        let put = |number: usize| async move {
            let options = WriteOptions { timeout: LARGE_PUT_TIMEOUT, ..WriteOptions::default() };
            client.put(format!("large-{number}").as_bytes(), value.clone(), options).await.map(drop)
        };
        stream::iter(0..).map(put).buffer_unordered(LARGE_PUTS_IN_FLIGHT).take(self.puts).try_collect::<()>().await?;
        if let Some(id) = absent {
            processes.start(id)?;
            let status = processes.wait_status(id, |status| status.leader_id == Some(leader)).await?;
            if status.commit_index > self.puts as u64 / 2 {
                return Err(format!("node {id} has caught up before the leader fails; raise puts").into());
            }
        }
        Ok(())
    }

    /// Returns the longest time without an acknowledgement, or `None` if the puts do not become steady within the window.
    async fn put_until_steady(
        self,
        case: &Case,
        cluster: &Cluster,
        failed_at: Instant,
    ) -> Result<Option<Duration>, BoxError> {
        let client = HttpClient::new([cluster.processes.http(cluster.id(case.client)?)])?;
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / case.rate_per_s);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let fault_end = Duration::from_millis(self.pause_ms.unwrap_or(0));
        let (mut puts, mut acks, mut is_paused) = (JoinSet::new(), Acks::new(fault_end), self.pause_ms.is_some());
        while failed_at.elapsed() < Duration::from_millis(case.window_ms) {
            tokio::select! {
                () = tokio::time::sleep_until(failed_at + fault_end), if is_paused => {
                    cluster.processes.signal(cluster.leader, Signal::CONT)?;
                    is_paused = false;
                }
                _ = ticks.tick() => drop(puts.spawn(small_put(client.clone()))),
                Some(is_acknowledged) = puts.join_next() => {
                    if is_acknowledged? && acks.add(failed_at.elapsed()) {
                        return Ok(Some(acks.gap_max));
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Returns whether the put was acknowledged.
async fn small_put(client: HttpClient) -> bool {
    let options = WriteOptions { timeout: SMALL_PUT_TIMEOUT, ..WriteOptions::default() };
    client.put(b"small", Bytes::from_static(&[b'v'; VALUE_BYTES]), options).await.is_ok()
}

/// The acknowledgements of a trial. All times count from the leader's failure.
struct Acks {
    last: Duration,
    gap_max: Duration,
    steady_from: Duration,
}

impl Acks {
    fn new(fault_end: Duration) -> Acks {
        Acks { last: Duration::ZERO, gap_max: Duration::ZERO, steady_from: fault_end }
    }

    /// Records an acknowledgement, and returns whether the puts are steady now.
    fn add(&mut self, at: Duration) -> bool {
        let gap = at - std::mem::replace(&mut self.last, at);
        self.gap_max = self.gap_max.max(gap);
        if gap > STEADY_GAP_MAX {
            self.steady_from = self.steady_from.max(at);
        }
        at >= self.steady_from + STEADY_SPAN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the acknowledgement that ends the trial, and the longest gap, in milliseconds.
    fn end(fault_end_ms: u64, acks_ms: &[u64]) -> Option<(u64, u128)> {
        let mut acks = Acks::new(Duration::from_millis(fault_end_ms));
        let last = acks_ms.iter().find(|ms| acks.add(Duration::from_millis(**ms)))?;
        Some((*last, acks.gap_max.as_millis()))
    }

    #[test]
    fn a_trial_ends_only_after_steady_puts_that_follow_the_fault() {
        let steady = [700, 900, 1100, 1300, 1500, 1700];
        assert_eq!([end(0, &steady), end(1200, &steady)], [Some((1300, 700)), Some((1700, 700))]);
        assert_eq!(end(0, &[700, 900, 3000, 3200, 3400, 3600]), Some((3600, 2100)), "a second pause counts");
        assert_eq!(end(0, &[700, 1400, 2100, 2800]), None, "single puts are no recovery");
    }
}
