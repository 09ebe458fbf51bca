//! Measures the latency of ordinary clients without and with [hostile clients](crate::hostile), alternating twice.
//! Then checks the memory limit in a [flood](crate::flood), and the [isolation](crate::isolation) of users.

use std::path::Path;
use std::time::{Duration, Instant};

use kv_client::{HttpClient, ReadOptions, WriteOptions};
use local_cluster::LocalCluster;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::findings::Findings;
use crate::hostile::{HostileClients, LARGE_KEY, LARGE_VALUE_BYTES, Ports};
use crate::isolation::Isolation;
use crate::resources::Usage;
use crate::run::scan_logs;
use crate::{BoxError, flood};

const OPERATIONS: [&str; 4] = ["HTTP put", "HTTP get", "Rust client put", "Rust client get"];
/// The pause between two operations of a client.
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);
/// This many anonymous clients are more than the connections on which a node allows a request in progress.
const ANONYMOUS_MAX: usize = 3200;

#[derive(clap::Args)]
pub(crate) struct Overload {
    /// The length of each of the four phases; the flood takes twice as long, and each phase with users half as long
    #[arg(long, default_value_t = 5000)]
    phase_ms: u64,
    /// The number of idle connections
    #[arg(long, default_value_t = 5000)]
    idle: usize,
    /// Fail if a 99th percentile grows by a larger factor
    #[arg(long, default_value_t = 3.0)]
    factor_max: f64,
}

/// The latencies of each of the [`OPERATIONS`].
type Phase = [Vec<Duration>; 4];

impl Overload {
    /// Runs the measurement and prints a table. Returns true if there were no findings; otherwise the cluster's
    /// directory below `out` is kept. A failed request is an error.
    pub(crate) async fn execute(&self, engine: &str, program: &Path, out: &Path) -> Result<bool, BoxError> {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let directory = out.join(format!("{engine}-overload"));
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        let cluster = LocalCluster::new(program, engine, 3, &directory)?.bootstrap().await?;
        let phases = self.run(engine, cluster).await?;
        let findings = Findings::new();
        self.report(&phases, &findings);
        scan_logs(&directory, &findings)?;
        let flooded = directory.join("flood");
        let mut cluster = LocalCluster::new(program, engine, 3, &flooded)?;
        cluster.flags.push(format!("--memory-mb={}", flood::MEMORY_MB));
        flood::run(engine, cluster.bootstrap().await?, 2 * Duration::from_millis(self.phase_ms), &findings).await?;
        scan_logs(&flooded, &findings)?;
        self.check_isolation(engine, program, &directory.join("users"), &findings).await?;
        let is_clean = findings.take().is_empty();
        if is_clean {
            std::fs::remove_dir_all(&directory)?;
        }
        Ok(is_clean)
    }

    async fn check_isolation(
        &self,
        engine: &str,
        program: &Path,
        directory: &Path,
        findings: &Findings,
    ) -> Result<(), BoxError> {
        let mut cluster = LocalCluster::new(program, engine, 3, directory)?;
        cluster.flags.push(format!("--memory-mb={}", flood::MEMORY_MB));
        cluster.enable_etcd()?;
        let (phase, anonymous) = (Duration::from_millis(self.phase_ms / 2), self.idle.min(ANONYMOUS_MAX));
        let isolation = Isolation { phase, anonymous, factor_max: self.factor_max };
        isolation.run(engine, cluster.bootstrap().await?, findings).await?;
        scan_logs(directory, findings)
    }

    async fn run(&self, engine: &str, cluster: LocalCluster) -> Result<Vec<Phase>, BoxError> {
        let leader = cluster.wait_for_leader().await?;
        cluster.client_with_window(1).await?.put(LARGE_KEY, "v".repeat(LARGE_VALUE_BYTES)).await?;
        let mut all = Vec::new();
        for member in cluster.wait_status(leader, |_| true).await?.members {
            all.push(Ports { http: cluster.http(member.id).parse()?, peer: member.address.parse()? });
        }
        let mut phases = Vec::new();
        for _ in 0..2 {
            phases.push(self.measure(&cluster, leader).await?);
            let _hostile = HostileClients::start(cluster.http(leader).parse()?, &all, self.idle).await?;
            phases.push(self.measure(&cluster, leader).await?);
            for path in ["/health/live", "/metrics"] {
                tokio::time::timeout(TIMEOUT, cluster.fetch(leader, path)).await??;
            }
            let Usage { resident_mb, descriptors, connections } =
                cluster.pid(leader).and_then(Usage::of).ok_or("the leader has ended")?;
            let descriptors = descriptors + connections;
            println!("{engine}: the overloaded leader has {descriptors} descriptors and {resident_mb} MiB resident");
        }
        cluster.wait_in_sync().await?;
        Ok(phases)
    }

    /// Measures one phase on new connections, which a full node must still accept.
    async fn measure(&self, cluster: &LocalCluster, leader: u64) -> Result<Phase, BoxError> {
        let (rust, http) = (cluster.client_with_window(2).await?, HttpClient::new([cluster.http(leader)])?);
        let session = http.open_session(TIMEOUT, TIMEOUT).await?;
        let read = ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() };
        let write = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
        let latencies = tokio::try_join!(
            self.repeat(async || session.put(b"a", "value".into(), write).await),
            self.repeat(async || http.get(b"a", read).await),
            self.repeat(async || rust.put("b", "value").await),
            self.repeat(async || rust.get("b").await),
        )?;
        Ok(latencies.into())
    }

    /// Runs an operation for one phase, and at least once.
    async fn repeat<T, E: Into<BoxError>>(
        &self,
        operation: impl AsyncFn() -> Result<T, E>,
    ) -> Result<Vec<Duration>, BoxError> {
        let (end, mut latencies) = (Instant::now() + Duration::from_millis(self.phase_ms), Vec::new());
        while latencies.is_empty() || Instant::now() < end {
            let since = Instant::now();
            operation().await.map_err(Into::into)?;
            latencies.push(since.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        Ok(latencies)
    }

    /// Prints the 99th percentile of each operation in each phase. Adds a finding if the percentile over both hostile
    /// phases exceeds the percentile over both calm phases by more than `factor_max`.
    fn report(&self, phases: &[Phase], findings: &Findings) {
        println!("p99 in ms            calm  hostile     calm  hostile   factor requests");
        for (at, name) in OPERATIONS.into_iter().enumerate() {
            let p99_ms = |numbers: &[usize]| {
                let mut all: Vec<Duration> = numbers.iter().flat_map(|number| &phases[*number][at]).copied().collect();
                all.sort_unstable();
                all[all.len() * 99 / 100].as_secs_f64() * 1000.0
            };
            let columns = [0, 1, 2, 3].map(|number| format!("{:9.2}", p99_ms(&[number]))).concat();
            let factor = p99_ms(&[1, 3]) / p99_ms(&[0, 2]);
            let requests: usize = phases.iter().map(|phase| phase[at].len()).sum();
            println!("{name:16}{columns}{factor:9.2}{requests:9}");
            if factor > self.factor_max {
                findings.add(format!("{name}: the 99th percentile grows by a factor of {factor:.2}"));
            }
        }
    }
}
