//! Measures replacing a leader that left an open tail: entries that the others have accepted and that are not known to
//! be committed. The time counts from the start of a campaign, without I/O and timeouts.
//!
//! The case `leads` ends when the candidate leads. The case `applied` ends when it has applied the whole tail.

use criterion::measurement::WallTime;
use criterion::{BatchSize, BenchmarkGroup, BenchmarkId, Criterion, SamplingMode};

use crate::replicas::Failover;
use crate::subject::Subject;

const VALUE: [u8; 16] = [7; 16];

pub(crate) fn run(criterion: &mut Criterion, subjects: &[Subject]) {
    for entries in [0, 1_000, 100_000] {
        let mut group = criterion.benchmark_group(format!("election/3-nodes/{entries}-open"));
        group.sampling_mode(SamplingMode::Flat);
        for subject in subjects {
            if let Some(elections) = subject.elections.filter(|elections| entries <= elections.open_entries_max) {
                replace_leader(&mut group, &subject.name, entries, &|| (elections.with_open_tail)(entries, &VALUE));
            }
        }
        group.finish();
    }
}

fn replace_leader(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    entries: u64,
    leaderless: &dyn Fn() -> Box<dyn Failover>,
) {
    group.bench_function(BenchmarkId::new(name, "leads"), |bencher| {
        bencher.iter_batched_ref(leaderless, |replicas| replicas.elect(), BatchSize::PerIteration);
    });
    group.bench_function(BenchmarkId::new(name, "applied"), |bencher| {
        let replace = |replicas: &mut Box<dyn Failover>| {
            replicas.elect();
            replicas.settle();
            assert_eq!(replicas.applied_bytes()[1], entries * VALUE.len() as u64, "nothing of the tail is lost");
        };
        bencher.iter_batched_ref(leaderless, replace, BatchSize::PerIteration);
    });
}
