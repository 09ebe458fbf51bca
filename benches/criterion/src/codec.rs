//! Encoding and decoding of entries, of the engines' largest messages, and of the client protocol's frames.

#![allow(missing_docs, clippy::unwrap_used)]

use std::hint::black_box;
use std::time::Duration;

use benches::entries::commands;
use bincode::{Decode, Encode};
use consensus_api::{Ballot, Data, LogId, LogIndex, NodeId, codec};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine_multipaxos::message as paxos;
use engine_raft::message as raft;
use kv_api::{Command, Expect, Reply, SessionId, SessionTag};
use kv_client::wire::{
    Answer, ClientAnswer, ClientRequest, FrameReader, Request, Requests, ServerMessage, append_frame,
};

/// The measurements use the allocator of `kv-service`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BALLOT: Ballot = Ballot { round: 3, node: NodeId(1) };
/// The number of entries or requests in one message.
const TOGETHER: u64 = 64;
const VALUE_BYTES: usize = 256;

fn both_ways<T: Encode + Decode<()>>(criterion: &mut Criterion, name: &str, value: &T) {
    let mut group = criterion.benchmark_group(format!("codec/{name}"));
    let encoded = codec::encode(value).unwrap();
    group.throughput(Throughput::Bytes(encoded.len() as u64));
    group.bench_function("encode", |bencher| bencher.iter(|| codec::encode(black_box(value)).unwrap()));
    group.bench_function("decode", |bencher| bencher.iter(|| codec::decode::<T>(black_box(&encoded)).unwrap()));
    group.bench_function("decode-shared", |bencher| {
        bencher.iter(|| codec::decode_shared::<T>(black_box(&encoded)).unwrap())
    });
    group.finish();
}

/// Measures a value in a frame of the client protocol, read from a stream.
fn framed<T: Encode + Decode<()>>(criterion: &mut Criterion, name: &str, value: &T) {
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
    both_ways(criterion, "one-entry-16-bytes", &commands(1, 1, 16));
    both_ways(criterion, "64-entries-256-bytes", &commands(1, TOGETHER, VALUE_BYTES));
    both_ways(criterion, "one-entry-1-MiB", &commands(1, 1, 1 << 20));
    both_ways(criterion, "16-entries-64-KiB", &commands(1, 16, 64 << 10));
}

fn messages(criterion: &mut Criterion) {
    let (entries, through) = (commands(1, TOGETHER, VALUE_BYTES), LogIndex(TOGETHER));
    let prev = LogId::default();
    let append = raft::Append { ballot: BALLOT, prev, entries: entries.clone().into(), commit: LogIndex::ZERO };
    both_ways(criterion, "raft-append", &raft::Message::Append(append));
    let outcome = raft::AppendOutcome::Matched { through };
    both_ways(
        criterion,
        "raft-append-reply",
        &raft::Message::AppendReply(raft::AppendReply { ballot: BALLOT, outcome }),
    );
    let accept = paxos::Accept { ballot: BALLOT, entries: entries.into(), chosen_through: LogIndex::ZERO };
    both_ways(criterion, "paxos-accept", &paxos::Message::Accept(accept));
    let slots = vec![(LogIndex(1), through)];
    let accepted = paxos::Accepted { ballot: BALLOT, slots, chosen_through: LogIndex::ZERO };
    both_ways(criterion, "paxos-accepted", &paxos::Message::Accepted(accepted));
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
    let written = |id| ClientAnswer { id, answer: Answer::Reply(Reply::Written { version: 1, revision: id }) };
    framed(criterion, "client-64-answers", &ServerMessage::Answers((1..=TOGETHER).map(written).collect()));
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(30)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1));
    targets = entries, messages, client_frames
}
criterion_main!(benches);
