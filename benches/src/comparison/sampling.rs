//! Samples the nodes' usage while a load runs.
//!
//! ```text
//!   load generator   │ connects, writes keys │ warm-up │ measured ────────────── │ ends
//!   readings         ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·
//!   costs                                              ◀─ the difference here ─▶    between readings: interpolated
//! ```
//!
//! The load generator reports its measured time afterwards, so the two need not be synchronized.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::machine::ProcessUse;
use super::results::Cost;
use crate::BoxError;

/// The interval between readings.
const BETWEEN: Duration = Duration::from_millis(200);
/// The maximum number of readings. When it is exceeded, the older half is dropped.
const READINGS_MAX: usize = 20_000;

#[derive(Clone, Debug)]
struct Reading {
    at: Instant,
    runner_cpu_s: f64,
    nodes: BTreeMap<u64, ProcessUse>,
}

pub struct Sampling {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<Readings, BoxError>>,
}

pub struct Readings(Vec<Reading>);

/// Id and process of a node.
type NodePlace = (u64, u32);

impl Sampling {
    pub fn of_processes(nodes: impl IntoIterator<Item = NodePlace>) -> Sampling {
        let places = nodes.into_iter().collect();
        let (stop, stopped) = oneshot::channel();
        Sampling { stop, task: tokio::spawn(sample(places, stopped)) }
    }

    pub async fn finish(self) -> Result<Readings, BoxError> {
        // This fails only if the task has failed, and the task's result then says why.
        let _ = self.stop.send(());
        self.task.await?
    }
}

async fn sample(places: Vec<NodePlace>, mut stopped: oneshot::Receiver<()>) -> Result<Readings, BoxError> {
    let mut readings = Vec::new();
    loop {
        readings.push(read(&places)?);
        if readings.len() > READINGS_MAX {
            readings.drain(..READINGS_MAX / 2);
        }
        if tokio::time::timeout(BETWEEN, &mut stopped).await.is_ok() {
            readings.push(read(&places)?);
            return Ok(Readings(readings));
        }
    }
}

fn read(places: &[NodePlace]) -> Result<Reading, BoxError> {
    let mut nodes = BTreeMap::new();
    for (id, pid) in places {
        // A node that has exited has no further cost.
        let used = ProcessUse::read(*pid).unwrap_or_default();
        nodes.insert(*id, used);
    }
    let runner_cpu_s = ProcessUse::read(std::process::id())?.cpu_s;
    Ok(Reading { at: Instant::now(), runner_cpu_s, nodes })
}

impl Readings {
    /// Returns the CPU time of this process between two times, in seconds.
    pub fn runner_cpu_s(&self, from: Instant, to: Instant) -> f64 {
        self.difference(from, to, &|reading| Some(reading.runner_cpu_s))
    }

    pub fn costs(&self, from: Instant, to: Instant) -> BTreeMap<u64, Cost> {
        let Some(last) = self.0.iter().rfind(|reading| reading.at <= to).or(self.0.last()) else {
            return BTreeMap::new();
        };
        let cost = |id: &u64, latest: &ProcessUse| {
            let node = |figure: &dyn Fn(&ProcessUse) -> Option<f64>| {
                self.difference(from, to, &|reading| reading.nodes.get(id).and_then(figure))
            };
            Cost {
                cpu_s: node(&|reading| Some(reading.cpu_s)),
                memory_bytes: latest.memory_bytes,
                written_bytes: node(&|reading| Some(reading.written_bytes as f64)).round() as u64,
            }
        };
        last.nodes.iter().map(|(id, latest)| (*id, cost(id, latest))).collect()
    }

    /// Returns the growth of a counter between two times.
    fn difference(&self, from: Instant, to: Instant, figure: &dyn Fn(&Reading) -> Option<f64>) -> f64 {
        let points: Vec<(Instant, f64)> =
            self.0.iter().filter_map(|reading| Some((reading.at, figure(reading)?))).collect();
        (at(&points, to) - at(&points, from)).max(0.0)
    }
}

/// Returns the value at a time: interpolated between readings, constant outside them.
fn at(points: &[(Instant, f64)], moment: Instant) -> f64 {
    let next = points.partition_point(|(at, _)| *at < moment);
    match (next.checked_sub(1).and_then(|last| points.get(last)), points.get(next)) {
        (Some((before, low)), Some((after, high))) => {
            let span = (*after - *before).as_secs_f64();
            let share = if span > 0.0 { (moment - *before).as_secs_f64() / span } else { 1.0 };
            low + (high - low) * share
        }
        (Some((_, only)), None) | (None, Some((_, only))) => *only,
        (None, None) => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_interpolated_between_readings_and_constant_beyond_them() {
        let zero = Instant::now();
        let after = |ms| zero + Duration::from_millis(ms);
        let points = [(after(100), 10.0), (after(200), 20.0), (after(300), 60.0)];
        assert_eq!(at(&points, after(200)), 20.0);
        assert_eq!(at(&points, after(250)), 40.0);
        assert_eq!(at(&points, zero), 10.0);
        assert_eq!(at(&points, after(999)), 60.0);
        assert_eq!(at(&[], zero), 0.0);
    }
}
