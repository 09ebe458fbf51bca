//! Clients of every interface, whose operations on a few keys form the history that is checked for linearizability.
//!
//! Each key is used for a few seconds only, which bounds the checker's search. Every value is unique, which shows writes that
//! are applied twice. A last read of every key shows lost writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use consensus_api::random::SeededRandom;
use kv_client::{Operation as TxnOperation, OperationResult, ReadOptions, Txn, WriteOptions};
use linearizability::{Action, Operation, Outcome};
use tokio::task::JoinSet;

use crate::cluster::within;
use crate::faults::SERVICE_LIMIT;
use crate::findings::Findings;
use crate::interface::{Access, Interface, InterfaceKind, Write};

/// The prefix of all keys in the history.
pub(crate) const PREFIX: &str = "key-";
/// The number of keys in use at a time.
const KEYS: u64 = 8;
const KEY_LIFETIME: Duration = Duration::from_secs(2);
/// After this many operations a client connects again, in a new session.
const OPERATIONS_PER_CONNECTION: u32 = 300;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The clients, and the longest random pause between two operations of each, in milliseconds.
const CLIENTS: [(InterfaceKind, u64, u64); 4] = [
    (InterfaceKind::Rust, 4, 40),
    (InterfaceKind::Http, 3, 40),
    (InterfaceKind::HttpSession, 2, 40),
    (InterfaceKind::CommandLine, 1, 2_000),
];

pub(crate) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    access: Access,
    findings: Arc<Findings>,
    /// The factor by which all pauses are lengthened.
    throttle: u32,
    stop: AtomicBool,
    values: AtomicU64,
    history: Mutex<Vec<Operation>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

/// What the clients did.
pub(crate) struct Recorded {
    pub(crate) history: Vec<Operation>,
    /// The number of operations for each interface.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

impl Clients {
    pub(crate) fn start(access: Access, throttle: u32, findings: Arc<Findings>) -> Clients {
        let shared = Arc::new(Shared {
            access,
            findings,
            throttle,
            stop: AtomicBool::new(false),
            values: AtomicU64::new(0),
            history: Mutex::default(),
            counts: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        let kinds = CLIENTS.iter().flat_map(|(kind, count, pause_ms)| (0..*count).map(move |_| (*kind, *pause_ms)));
        for (number, (kind, pause_ms)) in (0..).zip(kinds) {
            tasks.spawn(use_keys(kind, number, pause_ms, shared.clone()));
        }
        tasks.spawn(write_pairs(shared.clone()));
        tasks.spawn(end_sessions(shared.clone()));
        Clients { shared, tasks }
    }

    /// Adds a client whose larger values fill the nodes' caches early in a long run.
    pub(crate) fn fill_caches(&mut self) {
        let shared = self.shared.clone();
        self.tasks.spawn(async move {
            let Ok(client) = shared.access.http_client(0) else { return };
            while !shared.is_stopped() {
                tokio::time::sleep(5 * RETRY_PAUSE).await;
                // Nothing reads the key.
                let _ = client.put(b"filler", vec![b'x'; 4096].into(), WriteOptions::default()).await;
            }
        });
    }

    /// Stops the clients. Then reads every key once more, unless the cluster is unusable: each read would time out.
    pub(crate) async fn finish(self, is_usable: bool) -> Recorded {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
        let take = |history: &Mutex<Vec<Operation>>| {
            std::mem::take(&mut *history.lock().unwrap_or_else(PoisonError::into_inner))
        };
        let mut history = take(&self.shared.history);
        if is_usable {
            let keys: BTreeSet<String> = history.iter().map(|operation| operation.action.key().to_owned()).collect();
            match self.shared.access.connect(InterfaceKind::Rust, 0).await {
                Ok(reader) => {
                    for key in keys {
                        let read = async || self.shared.read(&reader, u64::MAX, key.clone()).await;
                        if within(SERVICE_LIMIT, read).await.is_none() {
                            self.shared.findings.add(format!("after all repairs {key} cannot be read"));
                            break;
                        }
                    }
                }
                Err(error) => self.shared.findings.add(format!("after all repairs no client can connect: {error}")),
            }
        }
        history.extend(take(&self.shared.history));
        let counts = std::mem::take(&mut *self.shared.counts.lock().unwrap_or_else(PoisonError::into_inner));
        Recorded { history, counts }
    }
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn pause(&self, pause: Duration) {
        tokio::time::sleep((pause * self.throttle).min(TIMEOUT)).await;
    }

    fn now(&self) -> u64 {
        self.findings.started.elapsed().as_nanos() as u64
    }

    /// Returns one of the keys that are in use now.
    fn key(&self, number: u64) -> String {
        format!("{PREFIX}{number}-{}", self.findings.started.elapsed().as_millis() / KEY_LIFETIME.as_millis())
    }

    fn record(&self, client: u64, action: Action, call: u64, outcome: Outcome) {
        let returned = (outcome != Outcome::Unknown).then(|| self.now());
        let operation = Operation { client, action, call, returned, outcome };
        self.history.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    fn count(&self, name: &'static str) {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_default() += 1;
    }

    /// Returns the value, or the outer `None` if the read failed.
    async fn read(&self, interface: &Interface, client: u64, key: String) -> Option<Option<String>> {
        let call = self.now();
        let found = interface.read(&key).await;
        let outcome = if found.is_some() { Outcome::Ok } else { Outcome::Fail };
        self.record(client, Action::Get { key, value: found.clone().flatten() }, call, outcome);
        found
    }

    async fn write(&self, interface: &Interface, client: u64, key: String, write: Write) {
        let call = self.now();
        let outcome = interface.write(&key, &write).await;
        let action = match write {
            Write::Put(value) => Action::Put { key, value },
            Write::Append(value) => Action::Append { key, value },
            Write::Delete => Action::Delete { key },
            Write::Cas { from, to } => Action::Cas { key, from, to },
        };
        self.record(client, action, call, outcome);
    }
}

/// Reads and writes random keys until the end.
async fn use_keys(kind: InterfaceKind, client: u64, pause_ms: u64, shared: Arc<Shared>) {
    let mut random = SeededRandom::new(client);
    while !shared.is_stopped() {
        let Ok(interface) = shared.access.connect(kind, client).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let mut last_read = None;
        for _ in 0..OPERATIONS_PER_CONNECTION {
            shared.pause(Duration::from_millis(random.below(pause_ms))).await;
            if shared.is_stopped() {
                return;
            }
            shared.count(kind.name());
            let key = shared.key(random.below(KEYS));
            let value = format!("{}.", shared.values.fetch_add(1, Ordering::Relaxed));
            let write = match random.below(10) {
                0..=3 => {
                    last_read = shared.read(&interface, client, key.clone()).await.map(|value| (key, value));
                    continue;
                }
                4..=5 => Write::Put(value),
                6..=7 => Write::Append(value),
                8 => {
                    if let Some((key, from)) = last_read.take() {
                        shared.write(&interface, client, key, Write::Cas { from, to: value }).await;
                    }
                    continue;
                }
                _ => Write::Delete,
            };
            shared.write(&interface, client, key, write).await;
        }
    }
}

/// Writes two keys in one transaction, and reads both in another, which must find the same value.
async fn write_pairs(shared: Arc<Shared>) {
    const PAIR: [&str; 2] = ["pair-a", "pair-b"];
    while !shared.is_stopped() {
        tokio::time::sleep(RETRY_PAUSE).await;
        let Ok(client) = shared.access.rust.clone().connect().await else { continue };
        for number in 0..u64::from(OPERATIONS_PER_CONNECTION) {
            if shared.is_stopped() {
                return;
            }
            shared.pause(RETRY_PAUSE / 4).await;
            shared.count("transactions");
            let write = PAIR.iter().fold(Txn::new(), |txn, key| txn.then(TxnOperation::put(*key, number.to_string())));
            // Whatever the outcome is, it is the same for both keys.
            let _ = client.txn(write).await;
            let read = PAIR.iter().fold(Txn::new(), |txn, key| txn.then(TxnOperation::get(*key)));
            let Ok(reply) = client.txn(read).await else { continue };
            let value = |result: &OperationResult| match result {
                OperationResult::Got { item } => item.as_ref().map(|found| found.item.value.clone()),
                _ => None,
            };
            let values: Vec<_> = reply.results.iter().map(value).collect();
            if values.len() != 2 || values[0] != values[1] {
                shared.findings.add(format!("half of a transaction was seen: {values:?}"));
            }
        }
    }
}

/// Writes an ephemeral key, and ends its session, which must delete it.
async fn end_sessions(shared: Arc<Shared>) {
    let Ok(client) = shared.access.http_client(0) else { return };
    let read = ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() };
    let write = WriteOptions { timeout: TIMEOUT, ephemeral: true, ..WriteOptions::default() };
    while !shared.is_stopped() {
        shared.pause(RETRY_PAUSE).await;
        shared.count("sessions");
        let since = Instant::now();
        // Much longer than any outage.
        let Ok(session) = client.open_session(12 * TIMEOUT, TIMEOUT).await else { continue };
        let key = format!("ephemeral-{}", session.id());
        let is_written = session.put(key.as_bytes(), "here".into(), write).await.is_ok();
        if is_written && matches!(client.get(key.as_bytes(), read).await, Ok(None)) {
            let age = since.elapsed();
            shared.findings.add(format!("{key} is gone after {age:?}, and its session lives for {:?}", session.ttl()));
        }
        if session.close(TIMEOUT).await.is_ok() && matches!(client.get(key.as_bytes(), read).await, Ok(Some(_))) {
            shared.findings.add(format!("{key} is still there after the end of its session"));
        }
    }
}
