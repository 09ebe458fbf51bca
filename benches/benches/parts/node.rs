//! Measures the CPU time of a command through `quorate::Node` and through openraft's `Raft`: three nodes in memory, on a
//! runtime with one thread, and proposers that each wait for their reply at the leader.
//!
//! Both leave out disks and sockets. Quorate has its default settings, and the time includes all its threads. openraft
//! also leaves out the encoding, sessions, admission, deadlines, heartbeats and snapshots.

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput};
use quorate::engine::EngineFactory;
use quorate::testing::Cluster;
use quorate::{Context, InMemoryStateMachine, MULTI_PAXOS, Node, QUEPAXA, RAFT};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::libraries::OpenRaft;

pub(crate) const OPENRAFT: &str = "openraft-lib";

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl InMemoryStateMachine for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, number: u64, _: Context) -> u64 {
        self.0 += number;
        self.0
    }
}

/// Runs a number of proposers, each for a number of commands.
type Workload = Box<dyn Fn(u64, u64)>;

fn quorate(engine: EngineFactory) -> Workload {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime.block_on(Cluster::start(engine, 3, Counter::default())).unwrap();
    runtime.block_on(cluster.leader());
    Box::new(move |proposers, count| {
        let propose = |leader: Node<Counter>| async move {
            for number in 0..count {
                leader.propose(number).await.unwrap();
            }
        };
        runtime.block_on(async {
            let leader = cluster.node(cluster.leader().await);
            JoinSet::from_iter((0..proposers).map(|_| propose(leader.clone()))).join_all().await;
            for id in 1..=3 {
                cluster.node(id).read(|_| ()).await.unwrap();
            }
        });
    })
}

fn openraft() -> Workload {
    let nodes = OpenRaft::elected(3);
    Box::new(move |proposers, count| nodes.write(proposers, count))
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}

pub(crate) fn run(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("node/cpu-time");
    for proposers in [1, 256, 4096] {
        group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(proposers));
        for engine in [Some(RAFT), Some(MULTI_PAXOS), Some(QUEPAXA), None] {
            let (name, mut workload) = (engine.map_or(OPENRAFT.into(), |it| it.name().to_string()), None);
            group.bench_function(BenchmarkId::new(name, proposers), |bencher| {
                let workload = workload.get_or_insert_with(|| engine.map_or_else(openraft, quorate));
                bencher.iter_custom(|count| {
                    let began = cpu_time();
                    workload(proposers, count);
                    cpu_time() - began
                });
            });
        }
    }
    group.finish();
}
