//! Leases, locks and elections on real nodes. No claim needs a fast machine: times are checked only against lower bounds.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_proto::lock::lock_client::LockClient;
use etcd_proto::lock::{LockRequest, UnlockRequest};
use serde_json::{Value, json};

use super::{Endpoint, PATIENT, base64};
use crate::cli::Running;
use crate::harness::{Cluster, poll_every, wait_for};
use crate::raw_http::ask;

const SHORT_S: u64 = 2;
pub const LONG_S: u64 = 600;
const POLL: Duration = Duration::from_millis(100);

/// Only the test changes the leader.
async fn start(engine: &'static str) -> Cluster {
    Cluster::start_with_etcd(engine, 3, &PATIENT).await
}

pub fn grant(node: Endpoint, id: u64, ttl_s: u64) {
    node.call("/v3/lease/grant", &json!({"ID": id, "TTL": ttl_s}));
}

pub fn attach(id: u64, key: &str) -> Value {
    json!({"key": base64(key), "lease": id})
}

/// -1 if the lease has ended.
pub async fn remaining_s(node: Endpoint, id: u64) -> f64 {
    let response = wait_for("the node has a leader", async || {
        Some(node.post("/v3/lease/timetolive", &json!({"ID": id}))).filter(|response| response.status != 503)
    });
    let response = response.await;
    assert_eq!(response.status, 200);
    response.json()["TTL"].as_str().map_or(0.0, |text| text.parse().unwrap())
}

pub async fn wait_for_key(node: Endpoint, key: &str, exists: bool) {
    wait_for("a key comes or goes", async || (node.get(key).await.unwrap().is_some() == exists).then_some(())).await;
}

async fn a_lease_renewed_at_a_follower_expires_under_a_leader_without_the_api(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &PATIENT);
    cluster.enable_etcd();
    cluster.node(1).etcd = None;
    assert_eq!(cluster.start_all().await, 1);
    let node = cluster.etcd(2);
    wait_for("the API takes writes", async || node.put("other", "").await.ok()).await;
    let granted_at = Instant::now();
    grant(node, 1, SHORT_S);
    node.post("/v3/kv/put", &attach(1, "k"));
    let mut renewed_at = granted_at;
    poll_every(POLL, "the lease was renewed for a second", async || {
        let sent_at = Instant::now();
        if node.call("/v3/lease/keepalive", &json!({"ID": 1}))["result"]["TTL"] == "2" {
            renewed_at = sent_at;
        } else {
            assert!(renewed_at.elapsed().as_secs() >= SHORT_S, "a renewal in time failed");
        }
        (granted_at.elapsed().as_secs() >= 1).then_some(())
    })
    .await;
    wait_for_key(cluster.etcd(3), "k", false).await;
    assert!(renewed_at.elapsed().as_secs() >= SHORT_S, "the key was gone after {:?}", renewed_at.elapsed());
    assert_eq!(remaining_s(node, 1).await, -1.0);
    cluster.assert_same_tables().await;
}

async fn a_lease_has_its_full_time_after_a_restart(engine: &'static str) {
    let mut cluster = start(engine).await;
    grant(cluster.etcd(1), 1, LONG_S);
    cluster.etcd(1).call("/v3/kv/put", &attach(1, "k"));
    let node = cluster.etcd(1);
    poll_every(POLL, "a second passes", async || (remaining_s(node, 1).await < LONG_S as f64 - 1.0).then_some(()))
        .await;
    let since = Instant::now();
    cluster.kill_all();
    cluster.run_all();
    cluster.elect_one_of(&[1, 2, 3]).await;
    cluster.wait_for_etcd().await;
    for id in cluster.running() {
        let used_s = LONG_S as f64 - remaining_s(cluster.etcd(id), 1).await;
        assert!(used_s <= since.elapsed().as_secs_f64().ceil(), "{used_s} s in {:?}", since.elapsed());
    }
    assert_eq!(cluster.etcd(2).get("k").await.unwrap().unwrap().lease, 1);
    cluster.etcd(2).call("/v3/lease/revoke", &json!({"ID": 1}));
    assert_eq!(cluster.etcd(3).get("k").await.unwrap(), None);
    cluster.assert_same_tables().await;
}

async fn lock(node: Endpoint, lease: u64) -> Bytes {
    let request = LockRequest { name: "n".into(), lease: lease.cast_signed() };
    node.grpc(LockClient::with_origin).lock(request).await.unwrap().into_inner().key
}

async fn unlock(node: Endpoint, key: Bytes) {
    node.grpc(LockClient::with_origin).unlock(UnlockRequest { key }).await.unwrap();
}

async fn etcdctl_shares_locks_and_elections_with_the_services(engine: &'static str) {
    let cluster = start(engine).await;
    let node = cluster.etcd(2);
    grant(node, 1, LONG_S);
    for arguments in [["lock", "n", "--ttl=600"], ["elect", "n", "value"]] {
        let mut holder = Running::start(cluster.etcd(1).etcdctl_command().args(arguments));
        let key = holder.line().trim().to_owned();
        let waiter = tokio::spawn(lock(node, 1));
        wait_for_key(node, "n/1", true).await;
        assert_eq!(node.call("/v3/election/leader", &json!({"name": base64("n")}))["kv"]["key"], base64(key));
        assert!(!waiter.is_finished());
        holder.interrupt();
        unlock(node, waiter.await.unwrap()).await;
    }
}

async fn a_user_needs_roles_on_all_keys_of_a_lease(engine: &'static str) {
    let cluster = start(engine).await;
    let root = cluster.enable_auth().await;
    let (ada, writer) = (cluster.add_user(&root, "ada", "read,write a/"), cluster.add_user(&root, "bob", "write ''"));
    let allows = |id, token: &str, path: &str, body: &Value| {
        let (address, token) = (cluster.etcd(id).address(), format!("Bearer {token}"));
        let response = ask(&address, "POST", &format!("/v3/{path}"), &[("Authorization", &token)], &body.to_string());
        let response = response.body();
        assert_ne!(response.contains("header"), response.contains("permission denied"), "{path}: {response}");
        response.contains(if path == "lease/keepalive" { "TTL" } else { "header" })
    };
    let (lease, keys) = (json!({"ID": 1, "TTL": LONG_S}), json!({"ID": 1, "keys": true}));
    let (put, txn) = (attach(1, "a/k"), json!({"failure": [{"request_put": attach(1, "a/k")}]}));
    let calls = [
        ("kv/put", &put),
        ("kv/txn", &txn),
        ("lease/keepalive", &lease),
        ("lease/timetolive", &keys),
        ("lease/revoke", &lease),
    ];
    assert_ne!(cluster.etcd(1).post("/v3/lease/grant", &lease).status, 200);
    assert!(allows(2, &ada, "lease/grant", &lease));
    let reader = cluster.add_user(&root, "eve", "read ''");
    assert!(!["lease/grant", "lease/keepalive", "lease/revoke"].iter().any(|path| allows(2, &reader, path, &lease)));
    let (other, takeover) = (cluster.add_user(&root, "joe", "write b/"), attach(1, "b/x"));
    assert!(!allows(2, &other, "kv/put", &takeover), "the lease has no keys, but it has an owner");
    assert!(!["lease/keepalive", "lease/revoke"].iter().any(|path| allows(2, &other, path, &lease)));
    assert_eq!(calls.map(|(path, body)| allows(2, &ada, path, body)), [true; 5]);
    assert!(allows(2, &ada, "lease/grant", &lease) && allows(1, &root, "kv/put", &attach(1, "b")));
    assert_eq!(calls.map(|(path, body)| allows(2, &ada, path, body)), [false; 5]);
    assert!(allows(2, &ada, "lease/timetolive", &lease));
    assert_eq!(calls.map(|(path, body)| allows(3, &writer, path, body)), [true, true, true, false, true]);
    let name = json!({"name": base64("b")});
    assert!(!["lock/lock", "election/leader", "election/observe"].iter().any(|path| allows(2, &writer, path, &name)));
}

tests!(
    each_engine: [
        a_lease_renewed_at_a_follower_expires_under_a_leader_without_the_api,
        a_lease_has_its_full_time_after_a_restart,
    ],
    paxos: [a_user_needs_roles_on_all_keys_of_a_lease],
);

with_prerequisites!(needs_etcdctl, each_engine: [etcdctl_shares_locks_and_elections_with_the_services]);
