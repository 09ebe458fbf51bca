//! Measures whole replicas, three per engine in this process, with QUIC and mutual TLS between them, RocksDB with
//! synced logs, and the state machine. HTTP and the client protocol are not included.

use std::sync::Arc;
use std::time::{Duration, Instant};

use benches::puts::Puts;
use benches::replicas::{Replicas, Settings};
use consensus_api::{NodeId, ReadMode, ReplicatedLog};
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput};
use engine_benches::Subject;
use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::runtime::Runtime;

const NODES: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Much longer than the default: an election after a pause of the machine would fail the puts in flight, and end the run.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

struct Setup {
    runtime: Runtime,
    group: Replicas,
    leader: NodeId,
    _directory: TempDir,
}

impl Setup {
    fn bootstrap(engine: &str) -> Setup {
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut settings = Settings::of(engine).unwrap();
        settings.timing.election_timeout = ELECTION_TIMEOUT;
        let runtime = Runtime::new().unwrap();
        let (group, leader) = runtime.block_on(async {
            let group = Replicas::bootstrap(settings, directory.path(), NODES).await.unwrap();
            let leader = group.leader().await.unwrap();
            (group, leader)
        });
        Setup { runtime, group, leader, _directory: directory }
    }

    fn log(&self) -> Arc<dyn ReplicatedLog> {
        self.group.nodes()[&self.leader].replica.clone()
    }

    /// Shuts down, so that nothing runs beside the next cluster.
    fn end(mut self) {
        self.runtime.block_on(async {
            for node in (1..=NODES).map(NodeId) {
                self.group.stop(node).await.unwrap();
            }
        });
    }
}

pub(crate) fn run(criterion: &mut Criterion, subjects: &[Subject]) {
    let mut group = criterion.benchmark_group("replica/puts-256-B");
    for in_flight in [1, 64, 512] {
        subjects
            .iter()
            .filter_map(Subject::engine_name)
            .for_each(|engine| measure(&mut group, engine, in_flight, puts));
    }
    group.finish();
    let mut group = criterion.benchmark_group("replica/read-barriers");
    for in_flight in [1, 64] {
        subjects
            .iter()
            .filter_map(Subject::engine_name)
            .for_each(|engine| measure(&mut group, engine, in_flight, reads));
    }
    group.finish();
}

/// Runs a number of iterations with a number of operations in flight, and returns the time that they took.
type Workload = fn(&Setup, u64, u64) -> Duration;

/// Measures one case on a new cluster, which starts only if the filter selects the case.
fn measure(group: &mut BenchmarkGroup<'_, WallTime>, engine: &str, in_flight: u64, workload: Workload) {
    group.throughput(Throughput::Elements(in_flight));
    let mut setup = None;
    group.bench_function(BenchmarkId::new(engine, in_flight), |bencher| {
        let setup = setup.get_or_insert_with(|| Setup::bootstrap(engine));
        bencher.iter_custom(|iterations| workload(setup, iterations, in_flight));
    });
    if let Some(setup) = setup {
        setup.end();
    }
}

fn puts(setup: &Setup, iterations: u64, in_flight: u64) -> Duration {
    let puts = Puts { keys: 10_000, value_bytes: 256, in_flight };
    setup.runtime.block_on(puts.write(&setup.log(), iterations * in_flight)).unwrap().took
}

/// Concurrent reads share a round of heartbeats.
fn reads(setup: &Setup, iterations: u64, in_flight: u64) -> Duration {
    let log = setup.log();
    setup.runtime.block_on(async {
        let since = Instant::now();
        for _ in 0..iterations {
            for read in join_all((0..in_flight).map(|_| log.read_barrier(ReadMode::Index, TIMEOUT))).await {
                read.unwrap();
            }
        }
        since.elapsed()
    })
}
