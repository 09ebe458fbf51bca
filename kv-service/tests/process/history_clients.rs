//! Clients that read and write the same keys, and record a history that is checked for linearizability.
//!
//! Each key is used for a few seconds only, which bounds the checker's search per key. Every value is unique, which reveals
//! writes that are applied twice. A last read of every key reveals lost writes.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::random::SeededRandom;
use kv_client::{Client, ClientError};
use linearizability::{Action, CheckResult, Limits, Model, Operation, Outcome, check, write_history};
use tokio::task::JoinHandle;

use crate::harness::{Cluster, TIMEOUT, wait_for};

/// The number of keys in use at a time.
const KEYS: u64 = 8;
const KEY_LIFETIME: Duration = Duration::from_secs(2);
/// Longer than an election, so that most operations succeed and some time out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest random pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 8;

pub struct HistoryClients {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

pub struct Shared {
    started: Instant,
    history: Mutex<Vec<Operation>>,
    stop: AtomicBool,
    values: AtomicU64,
    /// When each client called its last successful operation.
    last_success: Vec<AtomicU64>,
}

impl HistoryClients {
    /// Starts `count` clients with these endpoints, each in another order.
    pub async fn start(cluster: &Cluster, count: u64, nodes: &[u64]) -> HistoryClients {
        let mut clients = Vec::new();
        for number in 0..count {
            let mut nodes = nodes.to_vec();
            let first = number as usize % nodes.len();
            nodes.rotate_left(first);
            clients.push(cluster.client_with_timeout(&nodes, REQUEST_TIMEOUT).await);
        }
        HistoryClients::spawn(count, |number, shared| run_client(number, clients[number as usize].clone(), shared))
    }

    /// Starts `count` clients of any interface. `run` gets the number of each.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(
        count: u64,
        run: impl Fn(u64, Arc<Shared>) -> F,
    ) -> HistoryClients {
        let shared = Arc::new(Shared {
            started: Instant::now(),
            history: Mutex::default(),
            stop: AtomicBool::new(false),
            values: AtomicU64::new(0),
            last_success: (0..count).map(|_| AtomicU64::new(0)).collect(),
        });
        let tasks = (0..count).map(|number| tokio::spawn(run(number, shared.clone()))).collect();
        HistoryClients { shared, tasks }
    }

    /// Waits until this many more operations have ended.
    pub async fn progress(&self, more: usize) {
        let ended = || self.shared.history.lock().unwrap().len();
        let goal = ended() + more;
        wait_for("operations end", async || (ended() >= goal).then_some(())).await;
    }

    /// Waits until every client has called another operation that succeeds.
    pub async fn all_succeed(&self) {
        let now = self.shared.now();
        let all = || self.shared.last_success.iter().all(|call| call.load(Ordering::SeqCst) >= now);
        wait_for("every client succeeds", async || all().then_some(())).await;
    }

    /// Stops the clients, reads every key once more through `reader`, and returns the history.
    pub async fn finish(self, reader: &Client) -> Vec<Operation> {
        self.shared.stop.store(true, Ordering::SeqCst);
        let client = self.tasks.len() as u64;
        for task in self.tasks {
            task.await.unwrap();
        }
        let mut history = std::mem::take(&mut *self.shared.history.lock().unwrap());
        let keys: BTreeSet<String> = history.iter().map(|operation| key_of(&operation.action).to_owned()).collect();
        for key in keys {
            let call = self.shared.now();
            let value = reader.get(key.clone()).await.unwrap().map(|found| text(&found.value.0));
            let (action, returned) = (Action::Get { key, value }, Some(self.shared.now()));
            history.push(Operation { client, action, call, returned, outcome: Outcome::Ok });
        }
        history
    }
}

impl Shared {
    pub fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap()
    }

    /// Pauses, and returns a key and a unique value for the next operation; `None` once the clients must stop.
    pub async fn next_input(&self, random: &mut SeededRandom) -> Option<(String, String)> {
        tokio::time::sleep(Duration::from_millis(random.below(PAUSE_MS_MAX))).await;
        let value = format!("{}.", self.values.fetch_add(1, Ordering::SeqCst));
        (!self.stop.load(Ordering::SeqCst)).then(|| (self.key(random.below(KEYS)), value))
    }

    /// Adds an operation that has just ended to the history.
    pub fn record(&self, client: u64, action: Action, call: u64, outcome: Outcome) {
        let returned = (outcome != Outcome::Unknown).then(|| self.now());
        if outcome == Outcome::Ok {
            self.last_success[client as usize].store(call, Ordering::SeqCst);
        }
        self.history.lock().unwrap().push(Operation { client, action, call, returned, outcome });
    }

    /// One of the keys that are in use now.
    fn key(&self, number: u64) -> String {
        format!("{number}-{}", self.started.elapsed().as_millis() / KEY_LIFETIME.as_millis())
    }
}

/// One of these nodes to inject a fault into; the leader with a higher probability.
pub async fn choose_victim(cluster: &Cluster, nodes: &[u64], random: &mut SeededRandom) -> u64 {
    let chosen = nodes[random.below(nodes.len() as u64) as usize];
    let leader = cluster.status(chosen).await.and_then(|status| status.leader_id);
    leader.filter(|leader| nodes.contains(leader) && random.below(2) == 0).unwrap_or(chosen)
}

pub fn count(history: &[Operation], outcome: Outcome) -> usize {
    history.iter().filter(|operation| operation.outcome == outcome).count()
}

/// Asserts that the history is linearizable; writes it to a file if it is not.
pub fn check_history(name: &str, history: &[Operation]) {
    let [ok, failed, unknown] = [Outcome::Ok, Outcome::Fail, Outcome::Unknown].map(|outcome| count(history, outcome));
    println!("{name}: {ok} ok, {failed} failed, {unknown} unknown");
    let limits = Limits { time_max: Some(TIMEOUT), ..Limits::default() };
    match check(history, Model::Kv, &limits) {
        CheckResult::Linearizable => {}
        other => {
            let file = std::env::temp_dir().join(format!("history-{name}.jsonl"));
            write_history(fs::File::create(&file).unwrap(), history).unwrap();
            panic!("{name}: {other:?}; the history is in {}", file.display());
        }
    }
}

fn outcome<R>(result: &Result<R, ClientError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Ok,
        Err(ClientError::Unknown { .. }) => Outcome::Unknown,
        // Any other error means that the operation was not applied.
        Err(_) => Outcome::Fail,
    }
}

fn key_of(action: &Action) -> &str {
    match action {
        Action::Get { key, .. }
        | Action::Put { key, .. }
        | Action::Append { key, .. }
        | Action::Delete { key }
        | Action::Cas { key, .. }
        | Action::CasRefused { key, .. } => key,
    }
}

pub fn text(value: &[u8]) -> String {
    String::from_utf8(value.to_vec()).unwrap()
}

async fn run_client(number: u64, client: Client, shared: Arc<Shared>) {
    let mut random = SeededRandom::new(number);
    let mut last_read: Option<(String, Option<String>)> = None;
    while let Some((key, value)) = shared.next_input(&mut random).await {
        let bytes = Bytes::from(value.clone());
        let call = shared.now();
        let (action, outcome) = match random.below(10) {
            0..=3 => {
                let answer = client.get(key.clone()).await;
                let value = answer.as_ref().ok().and_then(|found| found.as_ref()).map(|found| text(&found.value.0));
                if answer.is_ok() {
                    last_read = Some((key.clone(), value.clone()));
                }
                // A failed read has no effect, so its outcome is never unknown.
                let outcome = if answer.is_ok() { Outcome::Ok } else { Outcome::Fail };
                (Action::Get { key, value }, outcome)
            }
            4..=5 => {
                let answer = client.put(key.clone(), bytes).await;
                (Action::Put { key, value }, outcome(&answer))
            }
            6..=7 => {
                let answer = client.append(key.clone(), bytes).await;
                (Action::Append { key, value }, outcome(&answer))
            }
            8 => match last_read.take() {
                Some((key, from)) => {
                    let outcome = match &from {
                        Some(from) => match client.cas(key.clone(), from.clone(), bytes).await {
                            Ok(false) => Outcome::Fail,
                            answer => outcome(&answer),
                        },
                        None => outcome(&client.put_if_version(key.clone(), bytes, 0).await),
                    };
                    (Action::Cas { key, from, to: value }, outcome)
                }
                None => continue,
            },
            _ => {
                let answer = client.delete(key.clone()).await;
                (Action::Delete { key }, outcome(&answer))
            }
        };
        shared.record(number, action, call, outcome);
    }
}
