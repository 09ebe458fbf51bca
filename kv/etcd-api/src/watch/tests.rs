//! Tests the Watch service. The clock is paused, so a timeout means that all tasks are idle.
#![allow(clippy::unwrap_used)]

mod random;

use std::time::Duration;

use etcd_proto::watch_request::Request as Kind;
use etcd_proto::{WatchCancelRequest, WatchCreateRequest as Create, WatchProgressRequest};
use kv_api::mvcc::{Command, Op, Put, Txn};
use kv_core::memory::Share;
use prost::Message;
use tokio::sync::mpsc;
use tonic::Code;

use super::limits::{NODE_WATCHES_MAX, STREAMS_MAX};
use super::*;
use crate::test_node::TestNode;
use crate::{Error, REQUEST_BYTES_MAX};

/// The interval of the test node.
const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_secs(60);

const QUIET: Duration = Duration::from_millis(100);
const PROGRESS: Kind = Kind::ProgressRequest(WatchProgressRequest {});

struct WatchFixture {
    test: TestNode,
    service: WatchService,
}

impl WatchFixture {
    fn new() -> WatchFixture {
        let test = TestNode::new();
        WatchFixture { service: WatchService::new(test.store.clone()), test }
    }

    fn open(&self) -> Stream {
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let incoming = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
        Stream { requests, responses: self.service.open(self.test.request(incoming.map(Ok).boxed())) }
    }

    async fn watch(&self, request: Create) -> Stream {
        let mut stream = self.open();
        assert!(!stream.create(request).await.canceled);
        stream
    }

    /// Writes all keys at one revision, and returns it.
    fn put_all(&self, keys: &[&str], bytes: usize) -> i64 {
        let put = |key: &&str| {
            Op::Put(Put { key: key.to_string().into(), value: Some(vec![7; bytes].into()), ..Put::default() })
        };
        let txn = Txn { then: keys.iter().map(put).collect(), ..Txn::default() };
        self.test.apply(Command::Op(Op::Txn(txn))).unwrap().revision as i64
    }

    fn put(&self, key: &str) -> i64 {
        self.put_all(&[key], 1)
    }

    fn compact(&self, revision: i64) {
        self.test.apply(Command::Compact { revision }).unwrap();
    }
}

struct Stream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Responses,
}

impl Stream {
    fn send(&self, request: Kind) {
        self.requests.send(WatchRequest { request: Some(request) }).unwrap();
    }

    async fn create(&mut self, request: Create) -> WatchResponse {
        self.send(Kind::CreateRequest(request));
        let response = self.next().await.unwrap();
        assert!(response.created);
        response
    }

    async fn next(&mut self) -> Option<WatchResponse> {
        Some(runtime::time::timeout(QUIET, self.responses.next()).await.ok()?.unwrap().unwrap())
    }

    async fn drain(&mut self) -> Vec<WatchResponse> {
        let mut responses = Vec::new();
        while let Some(response) = self.next().await {
            responses.push(response);
        }
        responses
    }

    /// Returns the watch id, the revision and the number of events of each response.
    async fn summary(&mut self) -> Vec<(i64, i64, usize)> {
        self.drain()
            .await
            .iter()
            .map(|response| (response.watch_id, revision(response), response.events.len()))
            .collect()
    }
}

fn key(key: &str) -> Create {
    Create { key: key.to_owned().into(), ..Create::default() }
}

fn all_keys() -> Create {
    Create { range_end: "\0".into(), ..Create::default() }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.unwrap().revision
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_now_passes_a_barrier_and_outlives_the_requests() {
    let node = WatchFixture::new();
    node.put("a");
    let mut stream = node.watch(key("a")).await;
    assert_eq!(node.test.barriers(), 1);
    stream.requests = mpsc::unbounded_channel().0;
    assert_eq!(stream.next().await, None);
    node.put("a");
    assert_eq!(stream.summary().await, [(0, 3, 1)]);
}

#[tokio::test(start_paused = true)]
async fn watches_that_arrive_together_share_a_barrier_and_a_later_watch_has_its_own() {
    let node = WatchFixture::new();
    node.put("a");
    let mut stream = node.open();
    (0..50).for_each(|_| stream.send(Kind::CreateRequest(key("a"))));
    assert_eq!(stream.summary().await, Vec::from_iter((0..50).map(|id| (id, 2, 0))));
    assert_eq!(node.test.barriers(), 1);
    stream.create(key("a")).await;
    assert_eq!(node.test.barriers(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_stream_reads_only_a_few_large_requests_ahead() {
    let node = WatchFixture::new();
    node.put("a");
    let mut stream = node.open();
    (0..40).for_each(|_| stream.send(Kind::CreateRequest(key(&"a".repeat(4096)))));
    assert_eq!(stream.drain().await.len(), 40);
    assert_eq!(node.test.barriers(), 10);
}

#[tokio::test(start_paused = true)]
async fn ids_skip_those_in_use_and_a_rejection_leaves_the_stream_open() {
    let node = WatchFixture::new();
    let mut stream = node.open();
    for (watch_id, expected) in [(1, 1), (0, 0), (0, 2)] {
        assert_eq!(stream.create(Create { watch_id, ..key("a") }).await.watch_id, expected);
    }
    for (request, reason) in [
        (Create { watch_id: 1, ..key("a") }, "duplicate"),
        (Create { watch_id: -1, ..key("a") }, "reserved"),
        (Create { range_end: "a".into(), ..key("a") }, "empty"),
        (Create { start_revision: -1, ..key("a") }, "compacted"),
        (key(&"a".repeat(5000)), "shorten"),
    ] {
        let response = stream.create(request).await;
        assert!(
            response.canceled && response.watch_id == -1 && response.cancel_reason.contains(reason),
            "{response:?}"
        );
    }
    for watch_id in [0, 9] {
        stream.send(Kind::CancelRequest(WatchCancelRequest { watch_id }));
    }
    assert!(matches!(stream.drain().await[..], [WatchResponse { watch_id: 0, canceled: true, .. }]));
    node.put("a");
    assert_eq!(stream.summary().await, [(1, 2, 1), (2, 2, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_compaction_cancels_only_new_watches_that_start_before_it() {
    let node = WatchFixture::new();
    let (mut busy, mut idle) = (node.watch(Create { prev_kv: true, ..key("a") }).await, node.watch(key("b")).await);
    node.put("a");
    node.compact(node.put("a"));
    assert!(busy.drain().await[1].events[0].prev_kv.is_some());
    node.put("b");
    assert_eq!(idle.summary().await, [(0, 4, 1)]);

    let canceled = node.watch(Create { start_revision: 2, ..key("a") }).await.next().await.unwrap();
    assert_eq!((canceled.canceled, canceled.compact_revision, revision(&canceled)), (true, 3, 0));
    let mut at_compaction = node.watch(Create { start_revision: 3, prev_kv: true, ..key("a") }).await;
    assert_eq!(at_compaction.next().await.unwrap().events[0].prev_kv, None);
}

#[tokio::test(start_paused = true)]
async fn watches_take_turns_with_whole_revisions_and_progress_waits_for_them() {
    let node = WatchFixture::new();
    let mut stream = node.open();
    for _ in 0..1000 {
        node.put_all(&["a", "b", "c"], 1);
    }
    for _ in 0..2 {
        stream.send(Kind::CreateRequest(Create { start_revision: 2, ..all_keys() }));
    }
    stream.send(PROGRESS);
    let summary = stream.summary().await;
    assert_eq!(summary.last(), Some(&(-1, 1001, 0)));
    for id in 0..2 {
        let pages: Vec<_> = summary.iter().filter(|page| page.0 == id).map(|page| (page.1, page.2)).collect();
        assert_eq!((pages[0], pages[pages.len() - 1].0), ((1, 0), 1001));
        assert!(pages.windows(2).all(|pair| pair[1].1 as i64 == 3 * (pair[1].0 - pair[0].0)), "{pages:?}");
        assert_eq!(pages.iter().map(|page| page.1).max(), Some(999));
    }
    let turns: Vec<_> = summary.iter().filter(|page| page.2 > 0).map(|page| page.0).collect();
    assert_eq!(turns, [0, 0, 1, 0, 1, 0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_comes_in_one_response_and_each_later_revision_in_its_own() {
    let node = WatchFixture::new();
    let write = || [node.put("a"), node.put_all(&["a", "b"], 1), node.put("b")];
    write();
    let mut old = node.watch(Create { start_revision: 2, ..all_keys() }).await;
    let mut new = node.watch(Create { prev_kv: true, ..all_keys() }).await;
    assert_eq!(old.summary().await, [(0, 4, 4)]);
    write();
    for stream in [&mut old, &mut new] {
        assert_eq!(stream.summary().await, [(0, 5, 1), (0, 6, 2), (0, 7, 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_gets_pages_only_while_its_client_is_far_behind() {
    let node = WatchFixture::new();
    let mut stream = node.watch(all_keys()).await;
    for _ in 0..20 {
        for _ in 0..100 {
            node.put_all(&["a", "b", "c", "d"], 1);
        }
        runtime::time::sleep(QUIET).await;
    }
    let counts: Vec<_> = stream.summary().await.iter().map(|response| response.2).collect();
    assert_eq!(counts.iter().sum::<usize>(), 8000);
    assert_eq!((counts[0], counts.iter().max(), counts.last()), (4, Some(&1000), Some(&4)));
}

#[tokio::test(start_paused = true)]
async fn a_progress_request_gets_no_response_without_watches_or_before_a_future_start() {
    let node = WatchFixture::new();
    let mut stream = node.open();
    stream.send(PROGRESS);
    assert_eq!(stream.next().await, None);
    assert_eq!(revision(&stream.create(Create { start_revision: 3, ..key("a") }).await), 1);
    stream.send(PROGRESS);
    assert_eq!(stream.next().await, None);
    node.put("b");
    assert_eq!(stream.summary().await, [(-1, 2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_progress_request_on_a_quiet_range_gets_the_current_revision_after_all_events() {
    let node = WatchFixture::new();
    let mut stream = node.watch(key("quiet")).await;
    for _ in 0..3 {
        let current = node.put("other");
        stream.send(PROGRESS);
        assert_eq!(stream.summary().await, [(-1, current, 0)]);
    }
    let current = node.put("quiet");
    stream.send(PROGRESS);
    assert_eq!(stream.summary().await, [(0, current, 1), (-1, current, 0)]);
}

#[tokio::test(start_paused = true)]
async fn only_quiet_watches_that_ask_for_it_send_their_progress() {
    let node = WatchFixture::new();
    let mut stream = node.watch(key("quiet")).await;
    for request in [key("quiet"), key("a"), Create { start_revision: i64::MAX, ..key("a") }] {
        stream.create(Create { progress_notify: true, ..request }).await;
    }
    node.put("a");
    assert_eq!(stream.summary().await, [(2, 2, 1)]);
    runtime::time::sleep(PROGRESS_INTERVAL).await;
    assert_eq!(stream.summary().await, [(1, 2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_large_revision_is_split_only_on_request() {
    let node = WatchFixture::new();
    let mut stream = node.watch(Create { fragment: true, prev_kv: true, ..all_keys() }).await;
    stream.create(Create { prev_kv: true, ..all_keys() }).await;
    node.put_all(&["a", "b", "c"], 300_000);
    assert_eq!(stream.summary().await, [(0, 2, 3), (1, 2, 3)]);
    node.put_all(&["a", "b", "c"], 300_000);
    let responses = stream.drain().await;
    let parts: Vec<_> = responses.iter().map(|part| (part.watch_id, part.fragment, part.events.len())).collect();
    assert_eq!(parts, [(0, true, 2), (0, false, 1), (1, false, 3)]);
    assert!(responses[0].encoded_len() <= REQUEST_BYTES_MAX);
}

#[tokio::test(start_paused = true)]
async fn permissions_are_checked_at_creation_and_before_events() {
    let node = WatchFixture::new();
    let mut stream = node.watch(key("a")).await;
    node.test.set_denied(true);
    node.put("a");
    for response in [stream.next().await.unwrap(), stream.create(key("a")).await] {
        assert!(response.canceled && response.events.is_empty());
        assert_eq!(response.cancel_reason, "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_gets_no_event_after_its_named_role_has_lost_the_right() {
    use kv_machine::{AuthChange, Grant, User, UserRole};

    let put_role = |grants: Vec<Grant>| AuthChange::PutRole { name: "app".into(), grants };
    let put_user = |roles: &[&str]| AuthChange::PutUserWithRoles {
        name: "ada".into(),
        user: User { id: 1, ..User::default() },
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
    };
    for loss in [put_role(Vec::new()), put_user(&[]), AuthChange::RemoveRole { name: "app".into() }] {
        let node = WatchFixture::new();
        node.test.log.change_users(&put_user(&["app"]));
        node.test.log.change_users(&put_role(vec![Grant::on_prefix(UserRole::Read, "a")]));
        node.test.log.change_users(&AuthChange::SetEnabled(true));
        let mut stream = node.watch(key("a")).await;
        let current = node.put("a");
        assert_eq!(stream.summary().await, [(0, current, 1)]);
        node.test.log.change_users(&loss);
        node.put("a");
        let response = stream.next().await.unwrap();
        assert!(response.canceled && response.events.is_empty(), "{loss:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_or_stopping_node_ends_its_streams_so_that_clients_resume() {
    let failures: [fn(&TestNode); 2] = [|node| node.set_partitioned(true), |node| node.store.service.watch().stop()];
    for fail in failures {
        let node = WatchFixture::new();
        let mut stream = node.watch(key("a")).await;
        fail(&node.test);
        let status = stream.responses.next().await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert_ne!(status.message(), Error::NoLeader.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_node_rejects_watches_until_a_stream_is_dropped() {
    let node = WatchFixture::new();
    let limits = &node.service.limits;
    for (slots, limit) in [(&limits.watches, NODE_WATCHES_MAX), (&limits.streams, STREAMS_MAX)] {
        let _others = slots.try_acquire_many(limit as u32 - 1).unwrap();
        let last = node.watch(key("a")).await;
        assert!(node.open().create(key("a")).await.cancel_reason.contains(&limit.to_string()));
        drop(last);
        runtime::time::sleep(QUIET).await;
        assert_eq!(slots.available_permits(), 1);
        assert!(!node.test.store.service.watch().has_subscriptions());
    }
}

#[tokio::test(start_paused = true)]
async fn large_events_wait_for_memory_and_small_ones_do_not() {
    let node = WatchFixture::new();
    let service = &node.test.store.service;
    let quarter = service.settings().memory.bytes(Share::Watches) / 4;
    let _others = [0, 0, 0, 150_000].map(|free| service.watch().try_reserve(quarter - free).unwrap());
    let slow = node.watch(key("a")).await;
    let (mut large, mut small) = (node.watch(key("b")).await, node.watch(key("c")).await);
    for key in ["a", "b"] {
        node.put_all(&[key], 100_000);
        assert_eq!(large.summary().await, []);
    }
    node.put("c");
    assert_eq!(small.summary().await, [(0, 4, 1)]);
    drop(slow);
    assert_eq!(large.summary().await, [(0, 3, 1)]);
}

#[tokio::test(start_paused = true)]
async fn watches_in_step_share_one_read_and_a_slow_one_reads_by_itself() {
    let node = WatchFixture::new();
    node.test.store.initialize().await.unwrap();
    let (mut fast, mut slow) = (node.open(), node.watch(key("a")).await);
    for _ in 0..10 {
        fast.create(key("a")).await;
    }
    for _ in 0..12 {
        node.put_all(&["a"], 1 << 20);
        assert_eq!(fast.drain().await.len(), 10);
    }
    assert_eq!(node.test.store.service.read().live_event_reads(), 12);
    assert_eq!(slow.summary().await, (2..14).map(|revision| (0, revision, 1)).collect::<Vec<_>>());
    assert!(node.test.store.service.read().live_event_reads() > 12);
}
