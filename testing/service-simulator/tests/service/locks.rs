//! etcd's lock service, through the JSON gateway.

use consensus_api::{NodeId, ReplicatedLog};
use etcd_proto::{RangeRequest, RangeResponse};
use futures_util::future::join_all;
use hyper::Method;
use kv_cli::grpc;
use kv_client::{HttpClient, HttpError};
use runtime::time::{Instant, sleep};
use serde_json::{Value, json};
use service_simulator::{Cluster, Port};

use crate::{SECOND, assert_same_tables, etcd, get, put, start, until, with_flag};

async fn call(cluster: &Cluster, id: NodeId, path: &str, body: Value) -> Result<Value, HttpError> {
    let client = HttpClient::new([cluster.address(id, Port::Etcd)])?;
    client.call(Method::POST, &format!("/v3/{path}"), Some(&body), 60 * SECOND).await
}

/// Takes the lock `n`, and returns the key that holds it.
async fn lock(cluster: &Cluster, id: NodeId, lease: u64) -> Result<Value, HttpError> {
    Ok(call(cluster, id, "lock/lock", json!({"name": "bg==", "lease": lease})).await?["key"].take())
}

async fn holds_or_waits(cluster: &Cluster, id: NodeId, lease: u64) -> bool {
    let request = RangeRequest { key: format!("n/{lease}").into(), ..RangeRequest::default() };
    etcd(cluster, id).await.unary::<RangeResponse>(grpc::Method::Range, &request).await.unwrap().count == 1
}

async fn renews(cluster: &Cluster, id: NodeId, lease: u64) -> bool {
    call(cluster, id, "lease/keepalive", json!({"ID": lease})).await.is_ok_and(|it| it["result"]["TTL"] == "5")
}

async fn a_lock_excludes_clients_of_all_nodes_and_forgets_one_that_gives_up(engine: &str) {
    let (cluster, ids) = &start(engine).await;
    put(cluster, ids[0], "").await.unwrap();
    join_all((1..=6).zip(ids.iter().cycle()).map(async |(lease, &id)| {
        call(cluster, id, "lease/grant", json!({"ID": lease, "TTL": 600})).await.unwrap();
        for _ in 0..4 {
            let key = lock(cluster, id, lease).await.unwrap();
            put(cluster, id, &(get(cluster, id).await.unwrap() + "+")).await.unwrap();
            call(cluster, id, "lock/unlock", json!({"key": key})).await.unwrap();
        }
    }))
    .await;
    assert_eq!(get(cluster, ids[0]).await.unwrap().len(), 24);

    lock(cluster, ids[0], 1).await.unwrap();
    tokio::select! {
        biased;
        outcome = lock(cluster, ids[1], 2) => panic!("the second client does not wait: {outcome:?}"),
        () = until(async || holds_or_waits(cluster, ids[0], 2).await) => {}
    }
    sleep(SECOND).await;
    assert!(!holds_or_waits(cluster, ids[0], 2).await);
}

/// The election timeout is longer than the leases, so the old leader still leads when both expire by its clock.
async fn a_leader_that_is_cut_off_renews_no_lease_ends_none_and_grants_no_lock(engine: &str) {
    let cluster = &with_flag(engine, "--election-timeout-ms=10000");
    until(async || cluster.leader().is_some()).await;
    let [old, other, _] = crate::leader_first(cluster).await;
    for lease in [1, 2] {
        call(cluster, old, "lease/grant", json!({"ID": lease, "TTL": 5})).await.unwrap();
    }
    lock(cluster, old, 1).await.unwrap();
    let partition = async {
        until(async || holds_or_waits(cluster, old, 2).await).await;
        let held_until = Instant::now() + 5 * SECOND;
        assert!(renews(cluster, old, 1).await);
        sleep(SECOND / 10).await;
        cluster.isolate(&[old]);
        cluster.node(other).unwrap().replica().campaign().await.unwrap();
        let (is_renewed, second_lock) = tokio::join!(renews(cluster, old, 1), lock(cluster, old, 1));
        assert!(!is_renewed && second_lock.is_err(), "{second_lock:?}");
        held_until
    };
    let checks = async {
        let waiter = async { lock(cluster, other, 2).await.map(|_| Instant::now()).unwrap() };
        let (held_until, locked_at) = tokio::join!(partition, waiter);
        assert!(locked_at >= held_until, "two clients held the lock for {:?}", held_until - locked_at);
        cluster.isolate(&[]);
        cluster.wait_for_leader().await.unwrap();
        for id in [old, other] {
            assert_eq!(call(cluster, id, "lease/timetolive", json!({"ID": 1})).await.unwrap()["TTL"], "-1");
            assert!(!holds_or_waits(cluster, id, 1).await && holds_or_waits(cluster, id, 2).await);
        }
    };
    tokio::select! {
        biased;
        () = until(async || !renews(cluster, other, 2).await) => panic!("the waiter's lease was not renewed"),
        () = checks => {}
    }
    assert_same_tables(cluster, &cluster.ids()).await;
}

with_each_engine!(
    a_lock_excludes_clients_of_all_nodes_and_forgets_one_that_gives_up,
    a_leader_that_is_cut_off_renews_no_lease_ends_none_and_grants_no_lock,
);
