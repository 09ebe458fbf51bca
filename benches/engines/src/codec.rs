//! Measures encoding and decoding of the engines' replication messages.

use std::hint::black_box;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput};

use crate::encodable::Encodable;
use crate::subject::{Subject, engines};

/// The number of entries or requests in one message.
pub const TOGETHER: u64 = 64;
/// The size of each value.
pub const VALUE_BYTES: usize = 256;

/// Measures encoding and both kinds of decoding. `id` turns the name of an operation into the name of its case.
pub fn both_ways(group: &mut BenchmarkGroup<'_, WallTime>, value: &dyn Encodable, id: impl Fn(&str) -> BenchmarkId) {
    let encoded = value.encoded();
    group.throughput(Throughput::Bytes(encoded.len() as u64));
    group.bench_function(id("encode"), |bencher| bencher.iter(|| black_box(value).encoded()));
    group.bench_function(id("decode"), |bencher| bencher.iter(|| value.decode_copied(black_box(&encoded))));
    group.bench_function(id("decode-shared"), |bencher| bencher.iter(|| value.decode_shared(black_box(&encoded))));
}

/// Measures the message in which each engine sends entries to a follower, and the follower's reply.
pub(crate) fn messages(criterion: &mut Criterion, subjects: &[Subject]) {
    for (position, message) in ["append", "append-reply"].into_iter().enumerate() {
        let mut group = criterion.benchmark_group(format!("codec/{message}"));
        for (name, engine) in engines(subjects) {
            let messages = (engine.append_and_reply)(TOGETHER, &[7; VALUE_BYTES]);
            both_ways(&mut group, &*messages[position], |operation| BenchmarkId::new(name, operation));
        }
        group.finish();
    }
}
