//! The workers. Each executes one operation at a time, when the pacer allows a start.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use kv_client::Expect;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use runtime::time::Instant;
use runtime::time::{sleep, sleep_until};
use tokio::sync::RwLock;

use super::connections::{Connection, Connections, KEY_WORKERS};
use super::expected::Expected;
use super::history::{Action, Call, History};
use super::keys::key_name;
use super::latencies::Ended;
use super::outcome::{Failure, Found};
use super::pacing::Pacer;
use super::stats::Stats;
use super::workload::{Operation, Workload};
use crate::error::CliError;

/// A worker's pause after a failure, so that a cluster without a leader is not flooded.
const PAUSE: Duration = Duration::from_millis(20);
/// Before or after the load, a worker gives up after this many failures, or if one key fails for this long.
const FAILURES_MAX: u32 = 100;
const KEY_TIMEOUT: Duration = Duration::from_secs(30);

/// What all workers share.
pub(super) struct WorkerPool {
    /// The number of workers, which is the maximum number of operations in flight.
    pub(super) size: usize,
    /// The number of clients in the history.
    pub(super) clients: usize,
    pub(super) seed: u64,
    pub(super) connections: Connections,
    pub(super) workload: Workload,
    pub(super) key_prefix: String,
    pub(super) history: Option<RefCell<History>>,
    pub(super) expected: Option<RefCell<Expected>>,
    /// How long a read-modify-write is repeated after conflicts.
    pub(super) retry_for: Duration,
    /// Writes of read-modify-writes that failed because the key had changed.
    pub(super) conflicts: Cell<u64>,
    /// Each operation holds a read lock, so the write lock waits for those in flight, and stops all others.
    pub(super) in_flight: Rc<RwLock<()>>,
    /// It is called before each operation.
    pub(super) on_operation: Box<dyn Fn()>,
}

/// One of many independent generators from the same seed.
pub(super) fn rng(seed: u64, user: u64) -> SmallRng {
    SmallRng::seed_from_u64(seed ^ user.rotate_left(32))
}

impl WorkerPool {
    pub(super) fn key_name(&self, key: u64) -> String {
        key_name(&self.key_prefix, key)
    }

    fn worker(&self, number: usize) -> Worker<'_> {
        Worker { pool: self, number, client: number, rng: rng(self.seed, number as u64) }
    }

    /// Executes one operation for each key with many concurrent workers, and retries it until it succeeds. On a
    /// terminal a progress bar shows what is `done`. All workers use the first client, whose batches make this fast.
    pub(super) async fn for_each(
        &self,
        done: &'static str,
        keys: impl ExactSizeIterator<Item = u64>,
        operation: fn(u64) -> Operation,
    ) -> Result<(), CliError> {
        let bar = ProgressBar::new(keys.len() as u64).with_message(done).with_finish(ProgressFinish::AndClear);
        bar.set_style(ProgressStyle::with_template("{bar:30} {pos} of {len} {msg}").unwrap_or(bar.style()));
        let keys = RefCell::new(keys);
        self.connections.add_permits(KEY_WORKERS);
        let workers = (0..KEY_WORKERS).map(|number| Worker { client: 0, ..self.worker(number) });
        let work = workers.map(|worker| worker.execute_all(&keys, operation, &bar));
        let outcome = try_join_all(work).await.map(drop);
        self.connections.remove_permits(KEY_WORKERS);
        outcome
    }

    /// Runs the load until the pacer ends it and the last operation has finished. The workers start evenly within `stagger`.
    pub(super) async fn run(&self, pacer: &Pacer, stagger: Duration, stats: &RefCell<Stats>) {
        let workers = (0..self.size).map(|number| async move {
            let delay = stagger.mul_f64(number as f64 / self.size as f64);
            sleep_until(pacer.phases.began + delay).await;
            self.worker(number).run(pacer, stats).await;
        });
        join_all(workers).await;
    }
}

struct Worker<'a> {
    pool: &'a WorkerPool,
    number: usize,
    /// Selects the worker's connection.
    client: usize,
    rng: SmallRng,
}

impl Worker<'_> {
    async fn execute_all(
        mut self,
        keys: &RefCell<impl Iterator<Item = u64>>,
        operation: fn(u64) -> Operation,
        bar: &ProgressBar,
    ) -> Result<(), CliError> {
        let mut failures = 0;
        loop {
            // In the head of the loop, the borrow would last until the operation has finished.
            let next = keys.borrow_mut().next();
            let Some(key) = next else { return Ok(()) };
            let deadline = Instant::now() + KEY_TIMEOUT;
            while let (_, Err(failure)) = self.execute(operation(key)).await {
                failures += 1;
                if failures >= FAILURES_MAX || Instant::now() >= deadline {
                    return Err(CliError::Failed(format!(
                        "a key could not be written before the load, or read or removed after it (the last failure: \
                         {}); check the cluster with 'kv-service status'",
                        failure.kind()
                    )));
                }
                sleep(PAUSE).await;
            }
            bar.inc(1);
        }
    }

    async fn run(mut self, pacer: &Pacer, stats: &RefCell<Stats>) {
        let mut free = Instant::now();
        while let Some(start) = pacer.next(free).await {
            let operation = self.pool.workload.operation(&mut self.rng);
            let (sent, outcome) = self.execute(operation).await;
            free = Instant::now();
            let has_failed = outcome.is_err();
            {
                let mut stats = stats.borrow_mut();
                let latency = free.saturating_duration_since(start.intended);
                let service = free.saturating_duration_since(sent);
                let ended = Ended { kind: operation.kind(), latency, service, at: free };
                stats.record_if_measured(&pacer.phases, start.is_measured, ended, outcome);
                if start.is_measured {
                    stats.lag_max = stats.lag_max.max(start.lag);
                }
            }
            if has_failed {
                sleep(PAUSE).await;
                free = Instant::now();
            }
        }
    }

    /// Returns when the operation was sent, and its outcome.
    async fn execute(&mut self, operation: Operation) -> (Instant, Result<(), Failure>) {
        let pool = self.pool;
        let connection = pool.connections.acquire(self.client).await;
        let _in_flight = pool.in_flight.read().await;
        (pool.on_operation)();
        let sent = Instant::now();
        let outcome = match operation {
            Operation::Put(key) => self.put(&connection, key, Expect::Any, None).await,
            Operation::Insert(key) => {
                let outcome = self.put(&connection, key, Expect::Any, None).await;
                pool.workload.keys.finish_insert(key);
                outcome
            }
            Operation::Get(key) => self.get(&connection, key).await.map(drop),
            Operation::Delete(key) => connection.delete(pool.key_name(key)).await,
            Operation::Scan(first, count) => {
                connection.scan(pool.key_name(first), pool.key_name(first + count), count).await
            }
            Operation::ReadModifyWrite(key) => self.read_modify_write(&connection, key).await,
        };
        (sent, outcome)
    }

    async fn read_modify_write(&mut self, connection: &Connection<'_>, key: u64) -> Result<(), Failure> {
        let until = Instant::now() + self.pool.retry_for;
        while Instant::now() < until {
            let found = self.get(connection, key).await?;
            let revision = found.as_ref().map_or(0, |found| found.mod_revision);
            match self.put(connection, key, Expect::ModRevision(revision), found).await {
                Err(Failure::Conflict) => self.pool.conflicts.set(self.pool.conflicts.get() + 1),
                outcome => return outcome,
            }
        }
        Err(Failure::Conflict)
    }

    async fn get(&self, connection: &Connection<'_>, key: u64) -> Result<Option<Found>, Failure> {
        let call = self.recorded_call(key);
        let expected = self.pool.expected.as_ref().map(|expected| (expected, expected.borrow_mut().begin(key, false)));
        let outcome = connection.get(self.pool.key_name(key)).await;
        if let (Some((expected, before)), Ok(found)) = (expected, &outcome) {
            expected.borrow_mut().end_get(before, found.as_ref());
        }
        if let (Some(history), Some(call)) = (&self.pool.history, call) {
            let value = outcome.as_ref().ok().and_then(|found| found.as_ref()).map(|found| &found.value[..]);
            history.borrow_mut().end(call, Action::Get(value), outcome.as_ref().err());
        }
        outcome
    }

    /// Writes a key if `expect` holds. `before` is the value that was read, which the history records.
    async fn put(
        &mut self,
        connection: &Connection<'_>,
        key: u64,
        expect: Expect,
        before: Option<Found>,
    ) -> Result<(), Failure> {
        let value = self.value(key);
        let call = self.recorded_call(key);
        let expected = self.pool.expected.as_ref().map(|expected| (expected, expected.borrow_mut().begin(key, true)));
        let outcome = connection.put(self.pool.key_name(key), value.clone(), expect).await;
        if let (Some(history), Some(call)) = (&self.pool.history, call) {
            let from = before.as_ref().map(|found| &found.value[..]);
            let action = if expect == Expect::Any { Action::Put(&value) } else { Action::Cas { from, to: &value } };
            history.borrow_mut().end(call, action, outcome.as_ref().err());
        }
        if let Some((expected, before)) = expected {
            expected.borrow_mut().end_put(before, value, &outcome);
        }
        outcome.map(drop)
    }

    fn recorded_call(&self, key: u64) -> Option<Call> {
        let client = (self.number % self.pool.clients) as u64;
        self.pool.history.as_ref()?.borrow_mut().call(key, client)
    }

    fn value(&mut self, key: u64) -> Bytes {
        let workload = &self.pool.workload;
        match &self.pool.history {
            Some(history) if history.borrow().samples(key) => {
                history.borrow_mut().unique_value(workload.value_size(&mut self.rng))
            }
            _ => workload.value(&mut self.rng),
        }
    }
}
