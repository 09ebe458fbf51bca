//! Random reads and writes of a few shared keys, whose history can be checked for linearizability.
//!
//! Each key is used for a few seconds only, which bounds the checker's search per key. Every value is unique, which reveals
//! writes that are applied twice.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use consensus_api::SeededRandom;

use crate::client::{ApiClient, Write};
use crate::history::Recorder;

/// The number of keys in use at a time.
const KEYS: u64 = 8;
const KEY_LIFETIME: Duration = Duration::from_secs(2);

/// The keys, the values and the history that all clients of a run share.
#[derive(Debug)]
pub struct Workload {
    /// The history of all clients.
    pub recorder: Recorder,
    prefix: &'static str,
    values: AtomicU64,
}

impl Workload {
    /// Creates a workload on keys with this prefix. Its time counts from `started`.
    pub fn new(prefix: &'static str, started: Instant) -> Workload {
        Workload { recorder: Recorder::new(started), prefix, values: AtomicU64::new(0) }
    }

    /// Returns one of the keys that are in use now, and a value that was never returned before.
    pub fn next_input(&self, random: &mut SeededRandom) -> (String, String) {
        let generation = u128::from(self.recorder.now()) / KEY_LIFETIME.as_nanos();
        let key = format!("{}{}-{generation}", self.prefix, random.below(KEYS));
        (key, format!("{}.", self.values.fetch_add(1, Ordering::Relaxed)))
    }
}

/// One client of a [`Workload`]. Its number identifies it in the history, and seeds its choices.
pub struct Worker {
    number: u64,
    random: SeededRandom,
    /// The key and the value of the last successful read, which the next compare-and-swap expects.
    last_read: Option<(String, Option<String>)>,
}

impl Worker {
    /// Creates the client with this number.
    pub fn new(number: u64) -> Worker {
        Worker { number, random: SeededRandom::new(number), last_read: None }
    }

    /// Returns a random pause that is shorter than `pause_ms_max` milliseconds.
    pub fn next_pause(&mut self, pause_ms_max: u64) -> Duration {
        Duration::from_millis(self.random.below(pause_ms_max))
    }

    /// Performs and records at most one random operation. An API without appends gets more puts instead.
    pub async fn step(&mut self, workload: &Workload, client: &dyn ApiClient) {
        let (recorder, (key, value)) = (&workload.recorder, workload.next_input(&mut self.random));
        let (key, write) = match self.random.below(10) {
            0..=3 => {
                if let Ok(value) = recorder.read(client, self.number, key.clone(), recorder.now()).await {
                    self.last_read = Some((key, value));
                }
                return;
            }
            6..=7 if client.can_append() => (key, Write::Append(value)),
            4..=7 => (key, Write::Put(value)),
            8 => match self.last_read.take() {
                Some((key, from)) => (key, Write::Cas { from, to: value }),
                None => return,
            },
            _ => (key, Write::Delete),
        };
        recorder.write(client, self.number, key, write, recorder.now()).await;
    }
}
