//! The last five minutes of a node and its last 100 events, in memory, for the web page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kv_api::protocol::{Durations, NodeEvent, Recent, Sample};
use parking_lot::{Mutex, MutexGuard};
use replica::Histogram;
use runtime::time::Instant;

use super::requests::{Operation, Outcome};
use super::{Metrics, Reading, events};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

fn summarize(durations: &Histogram) -> Durations {
    Durations { count: durations.count(), p50_us: durations.quantile_us(0.5), p99_us: durations.quantile_us(0.99) }
}

fn sample_between((since, before): &(Duration, Reading), at: Duration, now: &Reading) -> Sample {
    let (mut reads, mut writes, mut failures) = (Histogram::default(), Histogram::default(), 0);
    for (series @ (_, operation, outcome), total) in &now.requests {
        let new = before.requests.get(series).map_or(*total, |earlier| total.since(earlier));
        match operation {
            Operation::Session | Operation::Watch | Operation::Other => {}
            _ if outcome.is_failure() => failures += new.count(),
            _ if *outcome != Outcome::Ok => {}
            Operation::Get | Operation::Scan => reads.merge(&new),
            Operation::Put | Operation::Append | Operation::Delete | Operation::Txn => writes.merge(&new),
        }
    }
    Sample {
        at_ms: at.as_millis(),
        interval_ms: at.saturating_sub(*since).as_millis().max(1),
        reads: summarize(&reads),
        writes: summarize(&writes),
        syncs: summarize(&now.counts.replica.sync_durations.since(&before.counts.replica.sync_durations)),
        failures,
        revisions: now.revision.saturating_sub(before.revision),
    }
}

#[derive(Debug, Default)]
struct State {
    recent: Recent,
    latest: Option<Reading>,
    /// The time and the reading at the end of the last sample.
    sampled: Option<(Duration, Reading)>,
}

#[derive(Debug)]
pub(crate) struct History {
    started: Instant,
    state: Mutex<State>,
}

impl Default for History {
    fn default() -> History {
        History { started: Instant::now(), state: Mutex::default() }
    }
}

impl History {
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn recent(&self) -> Recent {
        self.lock().recent.clone()
    }

    /// Adds the events since the last call.
    pub(crate) fn add_events(&self, now: &Reading) {
        let (mut state, at_ms) = (self.lock(), self.uptime().as_millis());
        let events = match state.latest.replace(now.clone()) {
            Some(before) => events::between(&before, now),
            None => vec!["This node started".to_owned()],
        };
        events
            .into_iter()
            .for_each(|text| push(&mut state.recent.events, NodeEvent { at_ms, text }, Recent::EVENTS_MAX));
    }

    /// Adds a sample of the time since the last call.
    pub(crate) fn add_sample(&self, now: &Reading) {
        let (mut state, at) = (self.lock(), self.uptime());
        if let Some(before) = state.sampled.replace((at, now.clone())) {
            push(&mut state.recent.samples, sample_between(&before, at, now), Recent::SAMPLES_MAX);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn push<T>(items: &mut VecDeque<T>, item: T, items_max: usize) {
    if items.len() == items_max {
        items.pop_front();
    }
    items.push_back(item);
}

impl Metrics {
    /// Reads the node's state each second and at each change of its role. Never completes.
    pub(crate) async fn record_history(self: &Arc<Self>) {
        let mut role_changes = self.backend.log.events().chain(stream::pending());
        let mut ticks = runtime::time::interval(SAMPLE_INTERVAL);
        loop {
            let is_tick = tokio::select! { biased; _ = ticks.tick() => true, _ = role_changes.next() => false };
            let metrics = self.clone();
            if let Ok(now) = runtime::task::spawn_blocking(move || metrics.read()).await {
                self.add_to_history(&now, is_tick);
            }
        }
    }

    pub(crate) fn add_to_history(&self, now: &Reading, is_tick: bool) {
        self.history.add_events(now);
        if is_tick {
            self.history.add_sample(now);
            self.etcd.lock().sample_round_trips(now);
        }
    }
}
