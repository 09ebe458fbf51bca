//! Measures encoding and decoding of entries, of the engines' replication messages, and of the client protocol's
//! frames.

use std::hint::black_box;

use consensus_api::Data;
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput};
use kv_api::{Command, Expect, Reply, SessionId, SessionTag};
use kv_client::wire::{
    ClientRequest, ClientResponse, FrameReader, Request, Requests, Response, ServerMessage, append_frame,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encodable::Encodable;
use crate::entries::commands;
use crate::subject::{Subject, engines};

/// The number of entries or requests in one message.
const TOGETHER: u64 = 64;
const VALUE_BYTES: usize = 256;

pub(crate) fn run(criterion: &mut Criterion, subjects: &[Subject]) {
    entries(criterion);
    messages(criterion, subjects);
    client_frames(criterion);
}

/// Measures encoding and both kinds of decoding. `id` turns the name of an operation into the name of its case.
fn both_ways(group: &mut BenchmarkGroup<'_, WallTime>, value: &dyn Encodable, id: impl Fn(&str) -> BenchmarkId) {
    let encoded = value.encoded();
    group.throughput(Throughput::Bytes(encoded.len() as u64));
    group.bench_function(id("encode"), |bencher| bencher.iter(|| black_box(value).encoded()));
    group.bench_function(id("decode"), |bencher| bencher.iter(|| value.decode_copied(black_box(&encoded))));
    group.bench_function(id("decode-shared"), |bencher| bencher.iter(|| value.decode_shared(black_box(&encoded))));
}

/// Measures a value in a frame of the client protocol, read from a stream.
fn framed<T: Serialize + DeserializeOwned>(criterion: &mut Criterion, name: &str, value: &T) {
    let mut group = criterion.benchmark_group(format!("codec/{name}"));
    let mut frame = Vec::new();
    append_frame(value, &mut frame).unwrap();
    group.throughput(Throughput::Bytes(frame.len() as u64));
    let mut out = Vec::with_capacity(frame.len());
    group.bench_function("encode", |bencher| {
        bencher.iter(|| {
            out.clear();
            append_frame(black_box(value), &mut out).unwrap();
        });
    });
    let mut reader = FrameReader::new();
    group.bench_function("decode", |bencher| {
        bencher.iter(|| {
            reader.push(black_box(&frame));
            reader.next_message::<T>().unwrap().unwrap()
        });
    });
    group.finish();
}

fn entries(criterion: &mut Criterion) {
    for (name, count, value_bytes) in [
        ("one-entry-16-bytes", 1, 16),
        ("64-entries-256-bytes", TOGETHER, VALUE_BYTES),
        ("one-entry-1-MiB", 1, 1 << 20),
        ("16-entries-64-KiB", 16, 64 << 10),
    ] {
        let mut group = criterion.benchmark_group(format!("codec/{name}"));
        both_ways(&mut group, &commands(1, count, value_bytes), |operation| BenchmarkId::from_parameter(operation));
        group.finish();
    }
}

/// Measures the message in which each engine sends entries to a follower, and the follower's reply.
fn messages(criterion: &mut Criterion, subjects: &[Subject]) {
    for (position, message) in ["append", "append-reply"].into_iter().enumerate() {
        let mut group = criterion.benchmark_group(format!("codec/{message}"));
        for (name, engine) in engines(subjects) {
            let messages = (engine.append_and_reply)(TOGETHER, &[7; VALUE_BYTES]);
            both_ways(&mut group, &*messages[position], |operation| BenchmarkId::new(name, operation));
        }
        group.finish();
    }
}

fn client_frames(criterion: &mut Criterion) {
    let put = |id| {
        let (key, value) = (format!("key{id:012}").into_bytes().into(), vec![7; VALUE_BYTES].into());
        let session = Some(SessionTag { session: SessionId(7), number: id, acked_below: 1 });
        let command = Command::Put { key: Data(key), value: Data(value), expect: Expect::Any };
        ClientRequest { id, request: Request::Write(kv_api::Request { session, command }) }
    };
    let requests = Requests { timeout_ms: 5_000, requests: (1..=TOGETHER).map(put).collect() };
    framed(criterion, "client-64-puts", &requests);
    let written = |id| ClientResponse { id, response: Response::Reply(Reply::Written { version: 1, revision: id }) };
    framed(criterion, "client-64-answers", &ServerMessage::Responses((1..=TOGETHER).map(written).collect()));
}
