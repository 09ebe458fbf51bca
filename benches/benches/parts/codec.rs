//! Measures encoding and decoding of entries and of the client protocol's frames.

use std::hint::black_box;

use consensus_api::Data;
use criterion::{BenchmarkId, Criterion, Throughput};
use engine_benches::codec::{TOGETHER, VALUE_BYTES, both_ways};
use engine_benches::entries::commands;
use kv_api::{Command, Expect, Reply, SessionId, SessionTag};
use kv_client::wire::{
    ClientRequest, ClientResponse, FrameReader, Request, Requests, Response, ServerMessage, append_frame,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn run(criterion: &mut Criterion) {
    entries(criterion);
    client_frames(criterion);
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
