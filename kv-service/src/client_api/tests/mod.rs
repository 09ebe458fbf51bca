//! Requests are run in batches, and each outcome is reported correctly.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod server;

use std::sync::Arc;
use std::time::Duration;

use consensus_api::Data;
use kv_client::protocol::{Consistency, ErrorCode};
use kv_client::wire::{Answer, ClientAnswer, ClientRequest, Request};
use kv_machine::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Command, Expect, KeyRange, KvLimits, Operation, SessionId,
    SessionTag, TXN_RESULT_BYTES_MAX, Txn,
};

use super::backlog::{Backlog, WINDOW, WriteBatch};
use super::memory::ClientMemory;

const TIMEOUT: Duration = Duration::from_secs(1);

fn write(id: u64, command: Command) -> ClientRequest {
    ClientRequest { id, request: Request::Write(command.into()) }
}

fn put(id: u64, value_bytes: usize) -> ClientRequest {
    let session = Some(SessionTag { session: SessionId(1), number: id, acked_below: 1 });
    let command = Command::Put { key: Data::from("k"), value: Data::from(vec![0; value_bytes]), expect: Expect::Any };
    ClientRequest { id, request: Request::Write(kv_machine::Request { session, command }) }
}

/// A transaction whose reads may return as much as a transaction may at all.
fn txn_that_reads(id: u64) -> ClientRequest {
    write(id, Command::Txn(Txn::new().then(Operation::Scan { start: Data::from(""), end: None, limit: 1 })))
}

fn rejection_code(answer: Option<ClientAnswer>) -> ErrorCode {
    match answer.expect("refused").answer {
        Answer::Failed(failure) => failure.code,
        other => panic!("{other:?}"),
    }
}

fn get(id: u64, key: &'static str, consistency: Consistency) -> ClientRequest {
    ClientRequest { id, request: Request::Get { key: Data::from(key), consistency } }
}

fn taken(requests: impl IntoIterator<Item = ClientRequest>) -> Backlog {
    let mut backlog = Backlog::default();
    for request in requests {
        assert_eq!(backlog.push(request, TIMEOUT, &KvLimits::default()), None);
    }
    backlog
}

fn batches(backlog: &mut Backlog) -> Vec<WriteBatch> {
    std::iter::from_fn(|| backlog.next_batch()).collect()
}

#[test]
fn waiting_writes_become_one_batch_in_order() {
    let mut backlog = taken((1..=100).map(|id| put(id, 256)));
    let batch = backlog.next_batch().expect("writes are waiting");
    assert_eq!(batch.ids, (1..=100).collect::<Vec<_>>());
    let numbers = batch.requests.iter().map(|request| request.session.unwrap().number);
    assert!(numbers.eq(1..=100));
    assert!(backlog.next_batch().is_none());
    assert!(!backlog.is_empty());
    backlog.complete(100, batch.bytes);
    assert!(backlog.is_empty());
}

#[test]
fn a_batch_has_limits_but_takes_any_single_request() {
    let sizes: Vec<usize> =
        batches(&mut taken((1..=5).map(|id| put(id, 400 << 10)))).iter().map(|b| b.ids.len()).collect();
    assert_eq!(sizes, [2, 2, 1]);
    let sizes: Vec<usize> =
        batches(&mut taken((1..=2).map(|id| put(id, 1 << 20)))).iter().map(|b| b.ids.len()).collect();
    assert_eq!(sizes, [1, 1]);
    let sizes: Vec<usize> = batches(&mut taken((1..=1500).map(|id| put(id, 1)))).iter().map(|b| b.ids.len()).collect();
    assert_eq!(sizes, [1024, 476]);
}

#[test]
fn a_batch_has_no_more_reads_than_its_replies_may_return() {
    let room = (BATCH_RESULT_BYTES_MAX / TXN_RESULT_BYTES_MAX) as u64;
    let reads = (1..=room + 1).map(txn_that_reads);
    let ids: Vec<Vec<u64>> =
        batches(&mut taken(reads.chain([put(99, 1)]))).into_iter().map(|batch| batch.ids).collect();
    assert_eq!(ids, [(1..=room).collect(), vec![room + 1, 99]]);
}

#[test]
fn a_batch_has_no_more_appends_than_one_entry_may_write() {
    let append = |id| write(id, Command::Append { key: Data::from("k"), suffix: Data::from("x"), expect: Expect::Any });
    let fit = (BATCH_WRITTEN_BYTES_MAX / ((1 << 20) + 1)) as u64;
    let sizes: Vec<usize> =
        batches(&mut taken((1..=fit + 1).map(append))).into_iter().map(|batch| batch.ids.len()).collect();
    assert_eq!(sizes, [fit as usize, 1]);
}

#[test]
fn gets_are_grouped_by_consistency() {
    use Consistency::{Lease, Linearizable, Stale};
    let mut backlog = taken([get(1, "a", Linearizable), get(2, "b", Stale), get(3, "c", Linearizable)]);
    let ids = |backlog: &mut Backlog, consistency| {
        backlog.take_gets(consistency).gets.into_iter().map(|(id, _)| id).collect::<Vec<_>>()
    };
    assert_eq!(ids(&mut backlog, Linearizable), [1, 3]);
    assert_eq!(ids(&mut backlog, Stale), [2]);
    assert!(ids(&mut backlog, Lease).is_empty());
}

#[test]
fn an_invalid_request_is_answered_at_once_and_affects_no_other() {
    let mut backlog = taken([put(1, 1)]);
    let limits = KvLimits::default();
    let mut take = |request| backlog.push(request, TIMEOUT, &limits);
    assert_eq!(rejection_code(take(put(2, (1 << 20) + 1))), ErrorCode::TooLarge);
    assert_eq!(rejection_code(take(get(3, "", Consistency::Stale))), ErrorCode::BadInput);
    let compact = kv_machine::mvcc::Command::Compact { revision: 1 };
    assert_eq!(rejection_code(take(write(4, compact.into()))), ErrorCode::BadInput);
    assert_eq!(backlog.next_batch().unwrap().ids, [1]);
}

#[test]
fn a_full_window_takes_no_requests_until_one_is_answered() {
    let mut backlog = taken((1..=WINDOW as u64).map(|id| get(id, "k", Consistency::Stale)));
    assert!(!backlog.has_room());
    backlog.complete(1, 0);
    assert!(backlog.has_room());
    let mut heavy = taken((1..=16).map(|id| put(id, 1 << 20)));
    assert!(!heavy.has_room());
    let batch = heavy.next_batch().unwrap();
    heavy.complete(batch.ids.len(), batch.bytes);
    assert!(heavy.has_room());
}

#[test]
fn many_connections_have_no_more_unanswered_bytes_than_the_node_allows() {
    let memory = Arc::new(ClientMemory::default());
    let value = Data::from(vec![0; 1 << 20]);
    let large = |id| write(id, Command::Put { key: Data::from("k"), value: value.clone(), expect: Expect::Any });
    let fill = || {
        let mut backlog = Backlog::new(memory.clone());
        for id in 1.. {
            if !backlog.has_room() {
                break;
            }
            assert_eq!(backlog.push(large(id), TIMEOUT, &KvLimits::default()), None);
        }
        backlog
    };
    let mut connections: Vec<Backlog> = (0..100).map(|_| fill()).collect();
    let taken: usize = connections.iter_mut().flat_map(batches).map(|batch| batch.ids.len()).sum();
    // 256 MiB, and one request for each connection without any.
    assert!((256..=256 + 100).contains(&taken), "{taken} MiB");
    drop(connections);
    assert!(memory.has_room_for_requests());
}

#[test]
fn a_stopping_node_rejects_only_requests_that_were_not_started() {
    let mut backlog = taken([put(1, 1), txn_that_reads(2), get(3, "k", Consistency::Lease)]);
    let begun = backlog.next_batch().unwrap();
    assert_eq!(begun.ids, [1, 2]);
    let rejected = backlog.reject_all();
    let ids: Vec<u64> = rejected.iter().map(|answered| answered.id).collect();
    assert_eq!(ids, [3], "the batch is in progress and gets its own answer");
    assert!(!backlog.is_empty());
}

#[test]
fn ranges_have_a_length_limit_and_count_towards_the_backlog() {
    let limits = KvLimits::default();
    let scan = |id: u64, start: usize, end: usize| {
        let range = KeyRange::between(vec![b'k'; start], vec![b'l'; end]);
        ClientRequest { id, request: Request::Scan { range, limit: 1, consistency: Consistency::Stale } }
    };
    let longest = limits.key_bytes_max + 1;
    let mut backlog = Backlog::default();
    for (start, end) in [(longest + 1, 1), (1, longest + 1)] {
        assert_eq!(rejection_code(backlog.push(scan(1, start, end), TIMEOUT, &limits)), ErrorCode::TooLarge);
    }
    let mut taken = 0;
    while backlog.has_room() {
        taken += 1;
        assert_eq!(backlog.push(scan(taken, longest, longest), TIMEOUT, &limits), None);
    }
    assert_eq!(taken as usize, (16_usize << 20).div_ceil(2 * longest));
    assert_eq!(backlog.reject_all().len(), taken as usize);
    assert!(backlog.is_empty() && backlog.has_room());
}
