//! Measures every subject without I/O: the time from a proposal until every replica has applied it.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput};

use crate::subject::Subject;

const IN_FLIGHT_BYTES_MAX: u64 = 4 << 20;
/// Logs are not trimmed. Above either limit a new cluster takes over, outside the measured time.
const LOG_BYTES_MAX: u64 = 64 << 20;
const LOG_COMMANDS_MAX: u64 = 65_536;

pub(crate) fn run(criterion: &mut Criterion, subjects: &[Subject]) {
    for voters in [3, 5] {
        for (size, value_bytes) in [("16-B", 16), ("256-B", 256), ("4-KiB", 4 << 10), ("64-KiB", 64 << 10)] {
            let mut group = criterion.benchmark_group(format!("engine/{voters}-nodes/{size}"));
            for in_flight in [1, 64, 512].into_iter().filter(|count| count * value_bytes <= IN_FLIGHT_BYTES_MAX) {
                group.throughput(Throughput::Elements(in_flight));
                for subject in subjects {
                    commit(&mut group, subject, voters, value_bytes, in_flight);
                }
            }
            group.finish();
        }
    }
}

fn commit(group: &mut BenchmarkGroup<'_, WallTime>, subject: &Subject, voters: u64, value_bytes: u64, in_flight: u64) {
    let data = vec![7; value_bytes as usize];
    let mut current = None;
    group.bench_function(BenchmarkId::new(&subject.name, in_flight), |bencher| {
        let (replicas, committed) = current.get_or_insert_with(|| ((subject.elected)(voters), 0));
        bencher.iter_custom(|iterations| {
            let mut took = Duration::ZERO;
            for _ in 0..iterations {
                if *committed >= LOG_COMMANDS_MAX || *committed * value_bytes >= LOG_BYTES_MAX {
                    (*replicas, *committed) = ((subject.elected)(voters), 0);
                }
                let since = Instant::now();
                replicas.commit(in_flight, &data);
                took += since.elapsed();
                *committed += in_flight;
            }
            let everything = vec![*committed * value_bytes; voters as usize];
            assert_eq!(replicas.applied_bytes(), everything, "every replica has applied everything");
            took
        });
    });
}
