//! Leases and watches after a node has caught up by a snapshot.

use std::time::{Duration, Instant};

use etcd_proto::LeaseKeepAliveRequest;
use etcd_proto::lease_client::LeaseClient;
use futures_util::stream;
use kv_client::protocol::MembersReply;
use kv_relay::{Change, LinkPattern};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use super::leases::{LONG_S, attach, grant, remaining_s, wait_for_key};
use super::watch::Watch;
use super::{Endpoint, PATIENT, base64};
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::links::{add_relay, change_links};
use crate::raw_http::ask;

/// The time to live of the leases that expire. Renewals come in time even if several writes in a row stall.
const TTL_S: u64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

async fn start(engine: &'static str) -> Cluster {
    let mut cluster = Cluster::new(engine, 3, &[PATIENT[0], PATIENT[1], "--log-tail-entries=1"]);
    cluster.enable_etcd();
    add_relay(&mut cluster).await;
    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    cluster
}

fn set_cut_off(cluster: &Cluster, id: u64, is_cut: bool) {
    for links in [LinkPattern::out_of(id), LinkPattern::into(id)] {
        change_links(cluster, links, &Change::cut(is_cut));
    }
}

/// Returns the new time to live; zero if the lease has ended.
async fn renew(node: Endpoint, lease: u64) -> Result<u64, Status> {
    let requests = stream::iter([LeaseKeepAliveRequest { id: lease.cast_signed() }]);
    let mut responses = node.grpc(LeaseClient::with_origin).lease_keep_alive(requests).await?.into_inner();
    Ok(responses.message().await?.unwrap().ttl.cast_unsigned())
}

/// A lease that a task keeps alive. Every renewal must succeed.
struct RenewedLease {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Instant>,
}

impl RenewedLease {
    fn grant(node: Endpoint, lease: u64) -> RenewedLease {
        grant(node, lease, TTL_S);
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            loop {
                let sent_at = Instant::now();
                assert_eq!(renew(node, lease).await.unwrap(), TTL_S, "lease {lease}");
                if timeout(RENEWAL_INTERVAL, &mut stopped).await.is_ok() {
                    return sent_at;
                }
            }
        });
        RenewedLease { stop, task }
    }

    /// Returns the time until which the client may rely on the lease.
    async fn stop(self) -> Instant {
        drop(self.stop);
        self.task.await.unwrap() + Duration::from_secs(TTL_S)
    }
}

/// Partitions the leader, and returns the next one, which has no messages on their way to it.
async fn disconnect_leader(cluster: &Cluster, id: u64) -> u64 {
    set_cut_off(cluster, id, true);
    let leader = cluster.elect_one_of(&cluster.others(id)).await;
    let is_gone = |reply: &MembersReply| reply.members.iter().any(|member| member.id == id && member.http.is_none());
    cluster.wait_for_members(leader, "the node is disconnected", is_gone).await;
    leader
}

/// Trims the logs of the others beyond all writes so far, and connects the node again.
async fn catch_up_by_snapshot(cluster: &Cluster, id: u64, leader: u64) {
    let written = cluster.wait_until_up(leader).await.last_index;
    for other in cluster.others(id) {
        wait_for("the log is trimmed", async || {
            cluster.etcd(other).put("filler", "").await.unwrap();
            cluster.http_client(&[other]).with_timeout(TIMEOUT).snapshot().await.unwrap();
            let metrics = ask(&cluster.http(other), "GET", "/metrics", &[], "").body();
            let trimmed = metrics.lines().find_map(|line| line.strip_prefix("quorate_trimmed_index ")).unwrap();
            (trimmed.parse::<u64>().unwrap() >= written).then_some(())
        })
        .await;
    }
    set_cut_off(cluster, id, false);
    cluster.logged(id, "snapshot installed").await;
}

/// Reads and watches of the key `w` can begin at `revision`, and not before.
fn assert_compacted_at(node: Endpoint, revision: i64) {
    let range = |revision: i64| node.post("/v3/kv/range", &json!({"key": base64("w"), "revision": revision})).json();
    assert_eq!(range(revision)["kvs"][0]["mod_revision"], revision.to_string());
    assert_eq!(range(revision - 1)["message"], "etcdserver: mvcc: required revision has been compacted");
    let create = json!({"create_request": {"key": base64("w"), "start_revision": revision - 1}});
    let mut watch = node.post("/v3/watch", &create);
    let mut next = || serde_json::from_str::<Value>(&watch.line().unwrap()).unwrap()["result"].take();
    assert_eq!(next()["created"], true);
    assert_eq!(next()["compact_revision"], revision.to_string());
}

async fn a_node_that_leads_after_a_snapshot_has_the_leases_the_compaction_and_the_events(engine: &'static str) {
    let cluster = start(engine).await;
    let id = cluster.leader().await;
    let (node, [revoked, long, short]) = (cluster.etcd(id), [1, 2, 3]);
    grant(node, revoked, LONG_S);
    node.call("/v3/kv/put", &attach(revoked, "moved"));
    let mut running = Watch::start(node, 0).await.unwrap();

    let leader = disconnect_leader(&cluster, id).await;
    let other = cluster.etcd(leader);
    other.put("w", "1").await.unwrap();
    let compacted = other.put("w", "2").await.unwrap();
    grant(other, long, LONG_S);
    let short_lease = RenewedLease::grant(other, short);
    let puts = [attach(long, "moved"), attach(long, "new"), attach(short, "w")].map(|put| json!({"request_put": put}));
    other.call("/v3/kv/txn", &json!({"success": puts}));
    other.call("/v3/lease/revoke", &json!({"ID": revoked}));
    other.call("/v3/kv/compaction", &json!({"revision": compacted}));
    catch_up_by_snapshot(&cluster, id, leader).await;
    cluster.http_client(&[leader]).with_timeout(TIMEOUT).transfer(Some(id)).await.unwrap();
    let valid_until = short_lease.stop().await;

    assert_compacted_at(node, compacted);
    let mut resumed = Watch::start(node, compacted).await.unwrap();
    assert_eq!(remaining_s(node, revoked).await, -1.0);
    let lease = node.call("/v3/lease/timetolive", &json!({"ID": long, "keys": true}));
    assert_eq!(lease["keys"], json!([base64("moved"), base64("new")]));
    node.call("/v3/lease/revoke", &json!({"ID": long}));
    assert_eq!([node.get("moved").await.unwrap(), node.get("new").await.unwrap()], [None, None]);
    wait_for_key(node, "w", false).await;
    assert!(Instant::now() >= valid_until, "the lease has ended early");

    // A deletion has version 0.
    let last = node.put("w", "again").await.unwrap();
    assert_eq!(resumed.versions_until(last).await, [2, 3, 0, 1]);
    assert_eq!(running.versions_until(last).await, [1, 2, 3, 0, 1]);
    assert_eq!(cluster.leader().await, id);
    cluster.assert_same_tables().await;
}

tests!(
    each_engine: [
        a_node_that_leads_after_a_snapshot_has_the_leases_the_compaction_and_the_events,
    ],
);
