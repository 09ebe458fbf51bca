//! Measures two QUIC transports on loopback with mutual TLS: round trip and throughput on each lane.

use std::time::{Duration, Instant};

use benches::replicas::transport_pair;
use benches::transport_pair::{Echo, OneWay};
use bytes::Bytes;
use consensus_api::Lane;
use criterion::{BenchmarkId, Criterion, Throughput};
use tokio::runtime::Runtime;

/// The bytes sent in one iteration.
const BURST_BYTES: usize = 1 << 20;

const WAIT_MAX: Duration = Duration::from_secs(60);

const LANES: [(&str, Lane); 4] = [
    ("control", Lane::Control),
    ("replication", Lane::Replication),
    ("requests", Lane::Requests),
    ("bulk", Lane::Bulk),
];

/// Times the work, with a timeout: a transport may drop messages, and then no response arrives.
fn took(runtime: &Runtime, work: impl Future<Output = ()>) -> Duration {
    runtime.block_on(async {
        let since = Instant::now();
        let done = tokio::time::timeout(WAIT_MAX, work).await;
        assert!(done.is_ok(), "a message was lost; is the machine too busy for the link to hold?");
        since.elapsed()
    })
}

fn round_trip(criterion: &mut Criterion, runtime: &Runtime) {
    let mut group = criterion.benchmark_group("transport/round-trip-256-B");
    let payload = Bytes::from(vec![7; 256]);
    let _within = runtime.enter();
    let echo = Echo::new(runtime.block_on(transport_pair()).unwrap());
    for (name, lane) in LANES {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|iterations| {
                took(runtime, async {
                    for _ in 0..iterations {
                        echo.round_trip(lane, &payload).await.unwrap();
                    }
                })
            });
        });
    }
    group.finish();
}

fn throughput(criterion: &mut Criterion, runtime: &Runtime) {
    let _within = runtime.enter();
    let mut one_way = OneWay::new(runtime.block_on(transport_pair()).unwrap(), drop);
    for (name, bytes) in [("256-B", 256), ("64-KiB", 64 << 10)] {
        let mut group = criterion.benchmark_group(format!("transport/one-way-{name}"));
        let payload = Bytes::from(vec![7; bytes]);
        group.throughput(Throughput::Bytes(BURST_BYTES as u64));
        for (name, lane) in LANES {
            group.bench_function(BenchmarkId::from_parameter(name), |bencher| {
                bencher.iter_custom(|iterations| {
                    let times = iterations * (BURST_BYTES / bytes) as u64;
                    took(runtime, async {
                        for _ in 0..times {
                            one_way.send(lane, payload.clone()).await.unwrap();
                        }
                        one_way.flush().await.unwrap();
                    })
                });
            });
        }
        group.finish();
    }
}

pub(crate) fn run(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    round_trip(criterion, &runtime);
    throughput(criterion, &runtime);
}
