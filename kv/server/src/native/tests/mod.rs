//! The request queue of a connection.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod frames;
mod server;

use std::sync::Arc;
use std::time::Duration;

use consensus_api::Data;
use futures_util::FutureExt;
use kv_api::protocol::{Consistency, ErrorCode};
use kv_api::wire::{ClientRequest, Request};
use kv_api::{Command, Expect, KeyRange, KvLimits, SessionId, SessionTag};
use kv_core::Service;
use kv_core::testing::{FakeLog, anonymous};
use runtime::time::Instant;

use super::pipeline::UNDIVIDED_WRITES_MAX;
use super::request_queue::{RequestQueue, WINDOW};

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(600)
}

struct Connection {
    service: Arc<Service>,
    queue: RequestQueue,
}

impl Connection {
    fn to(service: &Arc<Service>) -> Connection {
        Connection { service: service.clone(), queue: RequestQueue::new(service.memory().requests.clone()) }
    }

    fn with(requests: impl IntoIterator<Item = ClientRequest>) -> Connection {
        let mut connection = Connection::to(&FakeLog::alone().service());
        requests.into_iter().for_each(|request| connection.push(request).unwrap());
        connection
    }

    fn push(&mut self, request: ClientRequest) -> Result<(), ErrorCode> {
        let pushed =
            self.queue.push(&self.service, &anonymous(), request, Duration::from_secs(1), deadline()).now_or_never();
        pushed.expect("no limit is reached").map_err(|error| error.code())
    }

    /// Returns the ids and the size of the next batch.
    fn next_batch(&mut self) -> Option<(Vec<u64>, usize)> {
        self.queue.next_batch().map(|batch| (batch.ids, batch.size.bytes))
    }
}

fn write(id: u64, command: Command) -> ClientRequest {
    ClientRequest { id, request: Request::Write(command.into()) }
}

fn put(id: u64, value_bytes: usize) -> ClientRequest {
    let session = Some(SessionTag { session: SessionId(1), number: id, acked_below: 1 });
    let command = Command::Put { key: Data::from("k"), value: Data::from(vec![0; value_bytes]), expect: Expect::Any };
    ClientRequest { id, request: Request::Write(kv_api::Request { session, command }) }
}

fn get(id: u64, key: &'static str, consistency: Consistency) -> ClientRequest {
    ClientRequest { id, request: Request::Get { key: Data::from(key), consistency } }
}

#[test]
fn waiting_writes_become_one_batch_in_order() {
    let mut connection = Connection::with((1..=100).map(|id| put(id, 256)));
    let (ids, bytes) = connection.next_batch().expect("writes are waiting");
    assert_eq!(ids, Vec::from_iter(1..=100));
    assert!(connection.next_batch().is_none() && !connection.queue.is_empty());
    connection.queue.complete(100, bytes);
    assert!(connection.queue.is_empty());
}

#[test]
fn a_large_group_of_writes_becomes_equal_batches_in_order() {
    let half = UNDIVIDED_WRITES_MAX as u64 - 1;
    let mut connection = Connection::with((1..=2 * half).map(|id| put(id, 256)));
    assert_eq!(connection.next_batch().unwrap().0, Vec::from_iter(1..=half));
    assert_eq!(connection.next_batch().unwrap().0, Vec::from_iter(half + 1..=2 * half));
    assert!(!connection.queue.has_writes());
}

#[test]
fn a_part_that_exceeds_an_entry_keeps_its_order() {
    let count = 2 * UNDIVIDED_WRITES_MAX as u64;
    let mut connection = Connection::with((1..=count).map(|id| put(id, 32 << 10)));
    let ids: Vec<u64> = std::iter::from_fn(|| connection.next_batch()).flat_map(|(ids, _)| ids).collect();
    assert_eq!(ids, Vec::from_iter(1..=count));
}

#[test]
fn gets_are_grouped_by_consistency() {
    use Consistency::{Lease, Linearizable, Stale};
    let mut connection = Connection::with([get(1, "a", Linearizable), get(2, "b", Stale), get(3, "c", Linearizable)]);
    let ids =
        |consistency| connection.queue.take_gets(consistency).gets.into_iter().map(|(id, _)| id).collect::<Vec<_>>();
    assert_eq!([Linearizable, Stale, Lease].map(ids), [vec![1, 3], vec![2], vec![]]);
}

#[test]
fn an_invalid_request_is_rejected_at_once_and_affects_no_other() {
    let mut connection = Connection::with([put(1, 1)]);
    assert_eq!(connection.push(put(2, KvLimits::APPLIED.value_bytes_max + 1)), Err(ErrorCode::TooLarge));
    assert_eq!(connection.push(get(3, "", Consistency::Stale)), Err(ErrorCode::BadInput));
    let compact = kv_api::mvcc::Command::Compact { revision: 1 };
    assert_eq!(connection.push(write(4, compact.into())), Err(ErrorCode::BadInput));
    assert_eq!(connection.next_batch().unwrap().0, [1]);
}

#[test]
fn a_full_window_takes_no_requests_until_one_has_its_response() {
    let Connection { mut queue, .. } = Connection::with((1..=WINDOW as u64).map(|id| get(id, "k", Consistency::Stale)));
    assert!(!queue.may_read());
    queue.complete(1, 0);
    assert!(queue.may_read());
    let mut heavy = Connection::with((1..=16).map(|id| put(id, 1 << 20)));
    assert!(!heavy.queue.may_read());
    let (ids, bytes) = heavy.next_batch().unwrap();
    heavy.queue.complete(ids.len(), bytes);
    assert!(heavy.queue.may_read());
}

#[test]
fn many_connections_have_no_more_outstanding_bytes_than_the_node_allows() {
    let (service, value) = (FakeLog::alone().service(), Data::from(vec![0; 1 << 20]));
    let large = |id| write(id, Command::Put { key: Data::from("k"), value: value.clone(), expect: Expect::Any });
    let (mut connections, mut taken_mb) = (Vec::from_iter((0..100).map(|_| Connection::to(&service))), 0);
    for connection in &mut connections {
        while connection.queue.may_read() {
            taken_mb += 1;
            connection.push(large(taken_mb as u64)).unwrap();
        }
    }
    // Each connection may exceed its reservation by one request.
    let limit_mb = service.memory().requests.capacity_bytes() >> 20;
    assert!((limit_mb..=limit_mb + 100).contains(&taken_mb), "{taken_mb} MiB");
    drop(connections);
    assert_eq!(service.memory().requests.reserved_bytes(), 0);
}

#[test]
fn a_stopping_node_rejects_only_requests_that_were_not_started() {
    let mut connection = Connection::with([put(1, 1), put(2, 1 << 20), get(3, "k", Consistency::Lease)]);
    assert_eq!(connection.next_batch().unwrap().0, [1]);
    let ids: Vec<u64> = connection.queue.reject_all().iter().map(|rejected| rejected.id).collect();
    assert_eq!(ids, [2, 3], "the batch is in progress and gets its own response");
    assert!(!connection.queue.is_empty());
}

#[test]
fn ranges_have_a_length_limit_and_count_towards_the_queue() {
    let scan = |id: u64, start: usize, end: usize| {
        let range = KeyRange::between(vec![b'k'; start], vec![b'l'; end]);
        ClientRequest { id, request: Request::Scan { range, limit: 1, consistency: Consistency::Stale } }
    };
    let (mut connection, longest) = (Connection::with([]), KvLimits::default().key_bytes_max + 1);
    for (start, end) in [(longest + 1, 1), (1, longest + 1)] {
        assert_eq!(connection.push(scan(1, start, end)), Err(ErrorCode::TooLarge));
    }
    let mut taken = 0;
    while connection.queue.may_read() {
        taken += 1;
        connection.push(scan(taken, longest, longest)).unwrap();
    }
    assert_eq!(taken as usize, (16_usize << 20).div_ceil(2 * longest));
    assert_eq!(connection.queue.reject_all().len(), taken as usize);
    assert!(connection.queue.is_empty() && connection.queue.may_read());
}

#[test]
fn a_lowered_key_limit_does_not_hide_longer_keys() {
    let service = FakeLog::alone().service_with(|parts| parts.settings.limits.key_bytes_max = 2);
    let mut connection = Connection::to(&service);
    let scan = Request::Scan { range: KeyRange::prefix("longer"), limit: 1, consistency: Consistency::Stale };
    assert_eq!(connection.push(get(1, "longer", Consistency::Stale)), Ok(()));
    assert_eq!(connection.push(ClientRequest { id: 2, request: scan }), Ok(()));
}
