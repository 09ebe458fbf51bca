//! Measures replacing a leader that left an open tail: entries that the others have accepted and that are not known to
//! be committed. The time counts from the start of a campaign, without I/O and timeouts.
//!
//! `leads`: until the candidate leads. In Raft its last entry proves that its log is complete; in Multi-Paxos it
//! receives the accepted entries. `applied`: until the new leader has applied the whole tail.
//!
//! The limit of open entries ([`Limits`](consensus_api::Limits), 4,096 by default) is raised here.

#![allow(missing_docs, clippy::unwrap_used)]

mod other_engines;

use std::time::Duration;

use benches::Cluster;
use criterion::measurement::WallTime;
use criterion::{BatchSize, BenchmarkGroup, BenchmarkId, Criterion, SamplingMode, criterion_group, criterion_main};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;

use other_engines::Failover;
use other_engines::omnipaxos::OmniPaxosReplicas;
use other_engines::raft_rs::RaftRs;

/// The measurements use the allocator of `kv-service`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const VALUE: [u8; 16] = [7; 16];

fn replace_leader<S: Failover>(group: &mut BenchmarkGroup<'_, WallTime>, entries: u64) {
    let leaderless = || S::with_open_tail(entries, &VALUE);
    group.bench_function(BenchmarkId::new(S::name(), "leads"), |bencher| {
        bencher.iter_batched_ref(leaderless, S::elect, BatchSize::PerIteration);
    });
    group.bench_function(BenchmarkId::new(S::name(), "applied"), |bencher| {
        let replace = |replicas: &mut S| {
            replicas.elect();
            replicas.settle();
            assert_eq!(replicas.applied_bytes()[1], entries * VALUE.len() as u64, "nothing of the tail is lost");
        };
        bencher.iter_batched_ref(leaderless, replace, BatchSize::PerIteration);
    });
}

fn elections(criterion: &mut Criterion) {
    for entries in [0, 1_000, 100_000] {
        let mut group = criterion.benchmark_group(format!("election/3-nodes/{entries}-open"));
        group.sampling_mode(SamplingMode::Flat);
        replace_leader::<Cluster<Raft>>(&mut group, entries);
        replace_leader::<Cluster<MultiPaxos>>(&mut group, entries);
        replace_leader::<RaftRs>(&mut group, entries);
        replace_leader::<OmniPaxosReplicas>(&mut group, entries);
        group.finish();
    }
}

// Short, because preparing a group takes many times as long as the measurement.
criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(1))
        .measurement_time(Duration::from_millis(50));
    targets = elections
}
criterion_main!(benches);
