//! The clients of a run. Clients of every API share one [`Workload`], whose history is checked for linearizability.
//! Other clients check transactions and sessions.

pub(crate) mod bulk;
pub(crate) mod load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv_client::{Operation as TxnOperation, OperationResult, ReadOptions, Txn, WriteOptions};
use linearizability::{Operation, Outcome};
use local_cluster::{Access, Api, Worker, Workload, Write};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::cluster::within;
use crate::faults::SERVICE_LIMIT;
use crate::findings::Findings;

/// The prefix of all keys in the history.
pub(crate) const PREFIX: &str = "key-";
/// The timeout is longer than an election, so that most operations succeed and some time out.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// After this many operations a client connects again, in a new session.
const OPERATIONS_PER_CONNECTION: u32 = 300;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Each API, the number of its clients, and the maximum random pause between a client's operations in milliseconds.
const CLIENTS: [(Api, u64, u64); 5] = [
    (Api::Native, 4, 40),
    (Api::Http, 3, 40),
    (Api::HttpSession, 2, 40),
    (Api::CommandLine, 1, 2_000),
    (Api::Etcd, 2, 40),
];

pub(crate) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    started: Instant,
}

struct Shared {
    access: Access,
    findings: Arc<Findings>,
    /// The factor by which all pauses are lengthened.
    throttle: u32,
    stop: AtomicBool,
    workload: Workload,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    /// The number of successful operations of the steady [`load`].
    load_operations: AtomicU64,
}

/// What the clients did.
pub(crate) struct Recorded {
    pub(crate) history: Vec<Operation>,
    /// The number of operations for each API.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The average rate of successful operations in the history and in the steady load.
    pub(crate) operations_per_second: f64,
}

impl Clients {
    pub(crate) fn start(access: Access, throttle: u32, findings: Arc<Findings>) -> Clients {
        let shared = Arc::new(Shared {
            access,
            workload: Workload::new(PREFIX, findings.started),
            findings,
            throttle,
            stop: AtomicBool::new(false),
            counts: Mutex::default(),
            load_operations: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        let apis = CLIENTS.iter().flat_map(|(api, count, pause_ms)| (0..*count).map(move |_| (*api, *pause_ms)));
        for (number, (api, pause_ms)) in (0..).zip(apis) {
            tasks.spawn(use_keys(api, number, pause_ms, shared.clone()));
        }
        tasks.spawn(write_pairs(shared.clone()));
        tasks.spawn(end_sessions(shared.clone()));
        Clients { shared, tasks, started: Instant::now() }
    }

    /// Adds a client whose larger values fill the nodes' caches early in a long run.
    pub(crate) fn fill_caches(&mut self) {
        let shared = self.shared.clone();
        self.tasks.spawn(async move {
            let Ok(client) = shared.access.http() else { return };
            while !shared.is_stopped() {
                tokio::time::sleep(5 * RETRY_PAUSE).await;
                // Nothing reads the key.
                let _ = client.put(b"filler", vec![b'x'; 4096].into(), WriteOptions::default()).await;
            }
        });
    }

    /// Stops the clients and returns their history. If the cluster is usable, first writes through every API and reads
    /// every key. On an unusable cluster those requests would only time out.
    pub(crate) async fn finish(self, is_usable: bool) -> Recorded {
        self.shared.stop.store(true, Ordering::Relaxed);
        let (elapsed, stopped_at) = (self.started.elapsed(), self.shared.workload.recorder.now());
        self.tasks.join_all().await;
        if is_usable {
            self.shared.write_through_every_api().await;
            self.shared.read_every_key().await;
        }
        let history = self.shared.workload.recorder.take();
        let succeeded = history.iter().filter(|done| done.outcome == Outcome::Ok && done.call < stopped_at).count();
        let operations = succeeded as u64 + self.shared.load_operations.load(Ordering::Relaxed);
        let counts = self.shared.counts.lock().clone();
        Recorded { history, counts, operations_per_second: operations as f64 / elapsed.as_secs_f64() }
    }
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn pause(&self, pause: Duration) {
        tokio::time::sleep((pause * self.throttle).min(TIMEOUT)).await;
    }

    fn count(&self, name: &'static str) {
        *self.counts.lock().entry(name).or_default() += 1;
    }

    /// Checks that a write succeeds through every API. The history cannot show that, because failed operations are
    /// linearizable too.
    async fn write_through_every_api(&self) {
        let write = Write::Put("yes".to_owned());
        for (api, ..) in CLIENTS {
            let put = async || self.access.connect(api).await.ok()?.write("served", &write).await.ok();
            if within(SERVICE_LIMIT, put).await.is_none() {
                self.findings.add(format!("after all repairs no write succeeds with this client: {}", api.name()));
            }
        }
    }

    /// Adds a last read of every key to the history, which reveals lost writes.
    async fn read_every_key(&self) {
        let reader = match self.access.connect(Api::Native).await {
            Ok(reader) => reader,
            Err(error) => return self.findings.add(format!("after all repairs no client can connect: {error}")),
        };
        let recorder = &self.workload.recorder;
        for key in recorder.keys() {
            let read = async || recorder.read(&*reader, u64::MAX, key.clone(), recorder.now()).await.ok();
            if within(SERVICE_LIMIT, read).await.is_none() {
                return self.findings.add(format!("after all repairs {key} cannot be read"));
            }
        }
    }
}

/// Reads and writes random keys until the clients are stopped.
async fn use_keys(api: Api, number: u64, pause_ms: u64, shared: Arc<Shared>) {
    let (access, mut worker) = (shared.access.rotated(number), Worker::new(number));
    while !shared.is_stopped() {
        let Ok(client) = access.connect(api).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        for _ in 0..OPERATIONS_PER_CONNECTION {
            shared.pause(worker.next_pause(pause_ms)).await;
            if shared.is_stopped() {
                return;
            }
            shared.count(api.name());
            worker.step(&shared.workload, &*client).await;
        }
    }
}

/// Repeatedly writes two keys in one transaction, and checks that another transaction reads the same value from both.
async fn write_pairs(shared: Arc<Shared>) {
    const PAIR: [&str; 2] = ["pair-a", "pair-b"];
    while !shared.is_stopped() {
        tokio::time::sleep(RETRY_PAUSE).await;
        let Ok(client) = shared.access.native().connect().await else { continue };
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

/// Repeatedly writes an ephemeral key, closes its session, and checks that the key is deleted then and not earlier.
async fn end_sessions(shared: Arc<Shared>) {
    let Ok(client) = shared.access.http() else { return };
    let read = ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() };
    let write = WriteOptions { timeout: TIMEOUT, ephemeral: true, ..WriteOptions::default() };
    while !shared.is_stopped() {
        shared.pause(RETRY_PAUSE).await;
        shared.count("sessions");
        let since = Instant::now();
        // The time to live is much longer than any outage.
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
