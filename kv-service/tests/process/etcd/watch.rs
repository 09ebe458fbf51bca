//! Watches on real nodes.

use etcd_proto::kv_client::KvClient;
use etcd_proto::watch_client::WatchClient;
use etcd_proto::watch_request::Request;
use etcd_proto::{DeleteRangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use futures_util::{StreamExt, stream};
use local_cluster::etcd::put_request;
use tonic::{Code, Status, Streaming};

use super::{Endpoint, PATIENT};
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::raw_http::ask;

/// A watch on its own connection.
pub struct Watch {
    responses: Streaming<WatchResponse>,
    /// That of the last header.
    revision: i64,
}

impl Watch {
    /// Watches the key `w`.
    pub async fn start(endpoint: Endpoint, start_revision: i64) -> Result<Watch, Status> {
        let create = WatchCreateRequest { key: "w".into(), start_revision, ..WatchCreateRequest::default() };
        Watch::with_requests(endpoint, vec![Request::CreateRequest(create)]).await
    }

    async fn with_requests(endpoint: Endpoint, requests: Vec<Request>) -> Result<Watch, Status> {
        let requests = stream::iter(requests).map(|request| WatchRequest { request: Some(request) });
        let responses = endpoint.grpc(WatchClient::with_origin).watch(requests).await?.into_inner();
        let mut watch = Watch { responses, revision: 0 };
        assert!(watch.next().await?.created);
        Ok(watch)
    }

    async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response = tokio::time::timeout(TIMEOUT, self.responses.message()).await.unwrap()?.unwrap();
        assert!(!response.canceled, "{response:?}");
        self.revision = response.header.unwrap().revision;
        Ok(response)
    }

    /// The versions of the key in the events up to this revision.
    pub async fn versions_until(&mut self, revision: i64) -> Vec<i64> {
        let mut versions = Vec::new();
        while self.revision < revision {
            versions.extend(self.next().await.unwrap().events.into_iter().map(|event| event.kv.unwrap().version));
        }
        versions
    }
}

async fn a_watch_resumes_after_the_leader_is_killed_and_ends_without_a_quorum(engine: &'static str) {
    // A watch ends after some election timeouts without a quorum. A slow write must not take that long.
    let mut cluster = Cluster::start_with_etcd(engine, 3, &["--election-timeout-ms=1000"]).await;
    let (leader, client) = (cluster.leader().await, cluster.client(&[1, 2, 3]).await);
    let others = cluster.others(leader);
    let put = async || client.put("w", "v").await.unwrap().revision as i64;
    let mut first = wait_for("a watch", async || Watch::start(cluster.etcd(leader), 0).await.ok()).await;
    assert_eq!(first.versions_until(put().await).await, [1]);
    put().await;
    cluster.kill(leader);
    put().await;

    let (endpoint, from) = (cluster.etcd(others[0]), first.revision + 1);
    let mut resumed = wait_for("a watch", async || Watch::start(endpoint, from).await.ok()).await;
    assert_eq!(resumed.versions_until(put().await).await, [2, 3, 4]);
    cluster.kill(others[1]);
    assert_eq!(resumed.next().await.unwrap_err().code(), Code::Unavailable);
}

async fn a_watch_on_a_follower_has_exactly_the_later_http_writes_until_the_node_stops(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let leader = cluster.leader().await;
    let (http, follower) = (cluster.http_client(&[leader]), cluster.others(leader)[0]);
    for round in 0..10 {
        let mut watch = Watch::start(cluster.etcd(follower), 0).await.unwrap();
        let written = http.put("w", "seen").await.unwrap();
        assert_eq!(watch.versions_until(written.revision as i64).await, [2 * round + 1]);
        http.put("w", "before the next watch").await.unwrap();
    }
    let mut watch = Watch::start(cluster.etcd(follower), 0).await.unwrap();
    wait_for("only the open watch is counted", async || {
        ask(&cluster.http(follower), "GET", "/metrics", &[], "").body().contains("\nquorate_watches 1\n").then_some(())
    })
    .await;
    cluster.signal(follower, "TERM");
    assert_eq!(watch.next().await.unwrap_err().code(), Code::Unavailable);
}

async fn a_reader_that_takes_nothing_delays_no_other_and_loses_nothing(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let (endpoint, value) = (cluster.etcd(1), "v".repeat(500_000));
    let (mut slow, mut fast) = (Watch::start(endpoint, 0).await.unwrap(), Watch::start(endpoint, 0).await.unwrap());
    // More than the connection's buffers and the node's events in memory together.
    for version in 1..=32 {
        assert_eq!(fast.versions_until(endpoint.put("w", &value).await.unwrap()).await, [version]);
    }
    assert_eq!(slow.versions_until(fast.revision).await, Vec::from_iter(1..=32));
}

async fn a_large_revision_comes_in_fragments_and_progress_follows_it(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let follower = cluster.etcd(cluster.others(cluster.leader().await)[0]);
    let (mut kv, value) = (follower.grpc(KvClient::with_origin), "v".repeat(600_000));
    for key in ["w1", "w2", "w3", "w4", "w5"] {
        kv.put(put_request(key, &value)).await.unwrap();
    }
    let delete = DeleteRangeRequest { key: "w".into(), range_end: "x".into(), prev_kv: false };
    let start_revision = kv.delete_range(delete.clone()).await.unwrap().into_inner().header.unwrap().revision;
    let last_revision = follower.put("other", "").await.unwrap();

    let DeleteRangeRequest { key, range_end, .. } = delete;
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, fragment: true, ..Default::default() };
    let requests = vec![Request::CreateRequest(create), Request::ProgressRequest(WatchProgressRequest {})];
    let mut watch = Watch::with_requests(follower, requests).await.unwrap();
    for expected in [(2, true), (2, true), (1, false)] {
        let WatchResponse { events, fragment, .. } = watch.next().await.unwrap();
        assert_eq!((events.len(), fragment), expected);
        assert!(events.into_iter().all(|event| event.prev_kv.unwrap().value == value));
    }
    let progress = watch.next().await.unwrap();
    assert_eq!((progress.watch_id, progress.events.len(), watch.revision), (-1, 0, last_revision));
}

async fn a_range_delete_that_is_larger_than_the_history_reaches_a_watch(engine: &'static str) {
    // 66 MiB of keys.
    const KEYS: usize = 17_000;
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let mut kv = cluster.etcd(1).grpc(KvClient::with_origin);
    let put = async |key: usize| kv.clone().put(put_request(&format!("{key:04096}"), "")).await.map(drop).unwrap();
    stream::iter(0..KEYS).for_each_concurrent(200, put).await;
    let delete = DeleteRangeRequest { key: "0".into(), range_end: "1".into(), prev_kv: false };
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    assert_eq!(deleted.deleted, KEYS as i64);
    // Each write trims what was there before it.
    cluster.etcd(1).put("w", "").await.unwrap();

    let (key, start_revision) = (format!("{:04096}", 0).into(), deleted.header.unwrap().revision);
    let create = WatchCreateRequest { key, start_revision, ..Default::default() };
    let mut watch = Watch::with_requests(cluster.etcd(1), vec![Request::CreateRequest(create)]).await.unwrap();
    assert_eq!(watch.versions_until(start_revision).await, [0]);
}

async fn an_idle_watch_reports_its_progress_at_the_interval_of_the_flag(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &["--etcd-progress-interval-ms=200"]).await;
    let node = cluster.etcd(1);
    let request = serde_json::json!({"create_request": {"key": super::base64("k"), "progress_notify": true}});
    let mut watch = node.post("/v3/watch", &request);
    let mut next_events = || {
        let response: serde_json::Value = serde_json::from_str(&watch.line().unwrap()).unwrap();
        response["result"]["events"].as_array().map_or(0, Vec::len)
    };
    let since = std::time::Instant::now();
    // The first response confirms the watch.
    assert_eq!([next_events(), next_events()], [0, 0]);
    assert!(since.elapsed().as_secs() < 30);
}

tests!(
    each_engine: [
        a_watch_resumes_after_the_leader_is_killed_and_ends_without_a_quorum,
        an_idle_watch_reports_its_progress_at_the_interval_of_the_flag,
        a_watch_on_a_follower_has_exactly_the_later_http_writes_until_the_node_stops,
    ],
    raft: [a_range_delete_that_is_larger_than_the_history_reaches_a_watch],
    paxos: [a_reader_that_takes_nothing_delays_no_other_and_loses_nothing],
    quepaxa: [a_large_revision_comes_in_fragments_and_progress_follows_it],
);
