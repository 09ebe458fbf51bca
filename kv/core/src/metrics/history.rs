//! The last five minutes of a node and its last 100 events, in memory, for the web page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use replica::Histogram;
use runtime::time::Instant;
use serde::Serialize;

use super::requests::{Operation, Outcome};
use super::{Metrics, Reading, events};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 300;
const EVENTS_MAX: usize = 100;

/// A sample of the interval that ends at `at_ms`. All times are relative to the node's start, so changes of the wall
/// clock do not affect them.
#[derive(Clone, Debug, Serialize)]
struct Sample {
    at_ms: u128,
    interval_ms: u128,
    reads: Summary,
    writes: Summary,
    syncs: Summary,
    failures: u64,
    revisions: u64,
}

#[derive(Clone, Debug, Serialize)]
struct Summary {
    count: u64,
    p50_us: Option<u32>,
    p99_us: Option<u32>,
}

impl From<Histogram> for Summary {
    fn from(durations: Histogram) -> Summary {
        Summary { count: durations.count(), p50_us: durations.quantile_us(0.5), p99_us: durations.quantile_us(0.99) }
    }
}

impl Sample {
    fn between((since, before): &(Duration, Reading), at: Duration, now: &Reading) -> Sample {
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
            reads: reads.into(),
            writes: writes.into(),
            syncs: now.counts.replica.sync_durations.since(&before.counts.replica.sync_durations).into(),
            failures,
            revisions: now.revision.saturating_sub(before.revision),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
struct Event {
    at_ms: u128,
    text: String,
}

/// The samples of the last five minutes and the last 100 events of a node, each with the oldest first.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Recent {
    samples: VecDeque<Sample>,
    events: VecDeque<Event>,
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
        events.into_iter().for_each(|text| push(&mut state.recent.events, Event { at_ms, text }, EVENTS_MAX));
    }

    /// Adds a sample of the time since the last call.
    pub(crate) fn add_sample(&self, now: &Reading) {
        let (mut state, at) = (self.lock(), self.uptime());
        if let Some(before) = state.sampled.replace((at, now.clone())) {
            push(&mut state.recent.samples, Sample::between(&before, at, now), SAMPLES_MAX);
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
