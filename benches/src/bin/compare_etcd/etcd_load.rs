//! Loads a node through etcd's API as `kv-service bench` loads this project: the same keys and values, and one request in
//! flight per client. Each client is a task.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use benches::BoxError;
use benches::comparison::closed_loop::{ClosedLoop, Workload};
use benches::comparison::results::Load;
use benches::comparison::sampling::Sampling;
use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::answers::Expected;
use crate::figures::VALUE_BYTES;
use crate::grpc::{EtcdClient, TIMEOUT, with_timeout};
use crate::stats::Stats;

/// As in etcd's own performance tests: 1,000 clients share 100 connections.
pub(crate) const CLIENTS_PER_CONNECTION: u64 = 10;
pub(crate) const KEYS_MAX: u64 = 10_000_000;
const PRELOAD_CLIENTS: usize = 512;
/// Preloading stops after this many failures of one client. A leader change takes a few attempts.
const FAILURES_MAX: u32 = 100;
/// The number of different values of one size, and the largest size in bytes.
const VALUES: usize = 64 << 10;
/// A client's pause after a failure.
const PAUSE: Duration = Duration::from_millis(20);

/// The node that gets a load.
pub(crate) struct Endpoint {
    pub address: SocketAddr,
    /// The number and the process of each node whose costs count.
    pub processes: Vec<(u64, u32)>,
}

impl Endpoint {
    /// Waits until a put succeeds.
    pub(crate) async fn wait_ready(&self) -> Result<(), BoxError> {
        let put = async || EtcdClient::connect(self.address, 0).await?.put("bench-ready".into(), Bytes::new()).await;
        let since = Instant::now();
        while let Err(error) = with_timeout(put()).await {
            if since.elapsed() >= TIMEOUT {
                return Err(format!("{} takes no put within {TIMEOUT:?}: {error}", self.address).into());
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Returns `clients` clients on shared connections.
    pub(crate) async fn connect(&self, clients: u64, value_bytes: u64) -> Result<Vec<EtcdClient>, BoxError> {
        let connections =
            (0..clients.div_ceil(CLIENTS_PER_CONNECTION)).map(|_| EtcdClient::connect(self.address, value_bytes));
        let connections = with_timeout(try_join_all(connections)).await?;
        Ok(connections.iter().cycle().take(clients as usize).cloned().collect())
    }

    /// Waits for the clients of a load. Returns their results, and a `Load` with only the costs of the measured time.
    /// Fails if a client fails, or still runs [`TIMEOUT`] after that time.
    pub(crate) async fn sample<T: 'static>(
        &self,
        measured: &Range<Instant>,
        clients: JoinSet<Result<T, BoxError>>,
    ) -> Result<(Vec<T>, Load), BoxError> {
        let Range { start, end } = *measured;
        let sampling = Sampling::of_processes(self.processes.iter().copied());
        let results = tokio::time::timeout_at((end + TIMEOUT).into(), join(clients)).await;
        let results = results.map_err(|_| format!("answers or events are missing {TIMEOUT:?} after the load"))??;
        let readings = sampling.finish().await?;
        let (costs, generator_cpu_s) = (readings.costs(start, end), readings.runner_cpu_s(start, end));
        Ok((results, Load { costs, generator_cpu_s, ..Load::default() }))
    }
}

/// The result of a request that did not get a wrong response. An error here is only counted, while a wrong response
/// stops the load.
type Outcome = Result<(), BoxError>;

/// Runs puts and ranges on one cluster, one load at a time, and checks the responses.
pub(crate) struct Generator {
    settings: ClosedLoop,
    expected: Mutex<Expected>,
}

impl Generator {
    pub(crate) fn new(settings: ClosedLoop) -> Arc<Generator> {
        Arc::new(Generator { settings, expected: Mutex::new(Expected::new(settings.keys as usize)) })
    }

    /// Returns the number of puts that have succeeded.
    pub(crate) fn puts(&self) -> u64 {
        lock(&self.expected).puts
    }

    /// Writes every key.
    pub(crate) async fn preload(self: &Arc<Self>, endpoint: &Endpoint) -> Result<(), BoxError> {
        let clients = (0..).zip(endpoint.connect(PRELOAD_CLIENTS as u64, VALUE_BYTES).await?);
        join(clients.map(|(first, client)| self.clone().preload_from(first, client)).collect()).await.map(drop)
    }

    async fn preload_from(self: Arc<Self>, first: usize, mut client: EtcdClient) -> Result<(), BoxError> {
        let mut failures = 0;
        for key in (first..self.settings.keys as usize).step_by(PRELOAD_CLIENTS) {
            while let Err(error) = with_timeout(self.put(&mut client, key, value(key, VALUE_BYTES))).await? {
                failures += 1;
                if failures == FAILURES_MAX {
                    return Err(error);
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Returns the load with its costs. Ranges need a `preload` before them.
    pub(crate) async fn run(self: &Arc<Self>, workload: Workload, endpoint: &Endpoint) -> Result<Load, BoxError> {
        let clients = endpoint.connect(workload.clients, workload.value_bytes).await?;
        let (measured, stats) = (measured_time(&self.settings), Arc::new(Mutex::new(Stats::new()?)));
        let clients = (0..)
            .zip(clients)
            .map(|(seed, client)| self.clone().run_client(client, seed, workload, measured.clone(), stats.clone()));
        let (_, Load { costs, generator_cpu_s, .. }) = endpoint.sample(&measured, clients.collect()).await?;
        Ok(Load { costs, generator_cpu_s, ..lock(&stats).to_load(measured.end - measured.start) })
    }

    async fn run_client(
        self: Arc<Self>,
        mut client: EtcdClient,
        seed: u64,
        workload: Workload,
        measured: Range<Instant>,
        stats: Arc<Mutex<Stats>>,
    ) -> Result<(), BoxError> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut began = Instant::now();
        while began < measured.end {
            let key = rng.random_range(0..self.settings.keys) as usize;
            let outcome = match workload.gets {
                true => self.range(&mut client, key).await?,
                false => self.put(&mut client, key, value(rng.random_range(0..VALUES), workload.value_bytes)).await?,
            };
            let has_failed = outcome.is_err();
            lock(&stats).record(&measured, began, outcome);
            if has_failed {
                tokio::time::sleep(PAUSE).await;
            }
            began = Instant::now();
        }
        Ok(())
    }

    async fn put(&self, client: &mut EtcdClient, key: usize, value: Bytes) -> Result<Outcome, BoxError> {
        let before = lock(&self.expected).revision;
        let outcome = client.put(key_name(key), value.clone()).await;
        match outcome {
            Ok(revision) => lock(&self.expected).on_put(key, value, before, revision)?,
            Err(_) => lock(&self.expected).on_failed_put(key),
        }
        Ok(outcome.map(drop))
    }

    async fn range(&self, client: &mut EtcdClient, key: usize) -> Result<Outcome, BoxError> {
        let name = key_name(key);
        let outcome = client.range(name.clone()).await;
        if let Ok(response) = &outcome {
            lock(&self.expected).check_range(key, &name, response)?;
        }
        Ok(outcome.map(drop))
    }
}

/// Returns the measured time of a load that begins now.
pub(crate) fn measured_time(settings: &ClosedLoop) -> Range<Instant> {
    let from = Instant::now() + Duration::from_secs(settings.warmup_s.into());
    from..from + Duration::from_secs(settings.seconds.into())
}

/// Returns the value with this number: random bytes, so that it cannot be compressed.
pub(crate) fn value(number: usize, bytes: u64) -> Bytes {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut noise = vec![0; 2 * VALUES];
        SmallRng::seed_from_u64(0).fill(&mut noise[..]);
        noise
    });
    Bytes::from_static(&NOISE[number % VALUES..][..bytes as usize])
}

fn key_name(key: usize) -> Bytes {
    format!("bench-{key:08}").into()
}

/// Waits for all tasks. The first error aborts the other tasks.
async fn join<T: 'static>(mut tasks: JoinSet<Result<T, BoxError>>) -> Result<Vec<T>, BoxError> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}

/// Locks a mutex and ignores poisoning, because `join` reports the panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
