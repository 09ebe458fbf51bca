//! With a quorum, every node serves. Without one, the nodes reject requests in time and say why.

use etcd_proto::{PutRequest, PutResponse};
use futures_util::future::join_all;
use hyper::Method;
use kv_cli::grpc;
use kv_client::{ClientError, HttpError, WriteOptions};
use runtime::time::{Instant, sleep};
use serde_json::Value;
use service_simulator::{Cluster, Port};

use crate::{SECOND, TIMEOUT, etcd, get, http, leader_first, put, readiness, start, until, with_flag};

/// The writes begin right after the fault, so the followers forward them to the failed leader.
async fn no_write_at_a_follower_fails_when_the_leader_fails(engine: &str) {
    let faults: [fn(&Cluster, _); 3] = [|cluster, id| cluster.set_paused(id, true), Cluster::kill, Cluster::power_off];
    let (cluster, _) = start(engine).await;
    for (round, fault) in (1..).zip(faults) {
        let ([leader, followers @ ..], mut clients) = (leader_first(&cluster).await, Vec::new());
        for id in followers {
            let native = cluster.client().endpoints([cluster.address(id, Port::Native)]).connect().await.unwrap();
            clients.push((http(&cluster, &[id]), native, etcd(&cluster, id).await));
        }
        let request = PutRequest { key: "etcd".into(), ..PutRequest::default() };
        let write_through_all = || {
            join_all(clients.iter().map(async |(http, native, etcd)| {
                let outcomes = tokio::join!(
                    http.append(b"k", "x".into(), WriteOptions::default()),
                    native.append("k", "x"),
                    etcd.unary::<PutResponse>(grpc::Method::Put, &request),
                );
                assert!(matches!(outcomes, (Ok(_), Ok(_), Ok(_))), "fault {round}: {outcomes:?}");
            }))
        };
        write_through_all().await;
        fault(&cluster, leader);
        write_through_all().await;
        assert_eq!(get(&cluster, followers[0]).await.unwrap(), "x".repeat(8 * round));
        cluster.set_paused(leader, false);
        cluster.start(leader).unwrap();
        sleep(3 * SECOND).await;
    }
}

async fn five_nodes_serve_with_three_and_reject_requests_with_two(engine: &str) {
    let cluster = Cluster::of(engine, 5).await.unwrap();
    let leader = cluster.leader().unwrap();
    let followers = Vec::from_iter(cluster.ids().into_iter().filter(|id| *id != leader));
    put(&cluster, leader, "five").await.unwrap();
    followers[..2].iter().for_each(|id| cluster.kill(*id));
    put(&cluster, leader, "three").await.unwrap();
    assert_eq!(get(&cluster, followers[2]).await.unwrap(), "three");

    cluster.kill(followers[2]);
    // The leader may accept the first write before it notices the lost quorum, so that write keeps the value.
    put(&cluster, leader, "three").await.unwrap_err();
    for id in [leader, followers[3]] {
        let since = Instant::now();
        let rejected = put(&cluster, id, "rejected").await;
        assert!(since.elapsed() < 3 * SECOND, "rejected after {:?}", since.elapsed());
        let Err(HttpError::Api { status: 503, message, .. }) = &rejected else { panic!("node {id}: {rejected:?}") };
        assert!(message.contains("3 are needed"), "{message}");
        assert!(matches!(get(&cluster, id).await, Err(HttpError::Api { status: 503, .. })));
    }

    cluster.start(followers[2]).unwrap();
    cluster.wait_for_leader().await.unwrap();
    assert_eq!(get(&cluster, leader).await.unwrap(), "three");
    put(&cluster, leader, "three again").await.unwrap();
}

async fn a_write_that_only_the_leader_logs_has_an_unknown_outcome(engine: &str) {
    let (cluster, [leader, followers @ ..]) = start(engine).await;
    let client = cluster.client().endpoints([cluster.address(leader, Port::Native)]).connect().await.unwrap();
    client.put("k", "1").await.unwrap();
    followers.into_iter().for_each(|id| cluster.kill(id));
    let error = client.put("k", "2").await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown { .. }), "{error}");
}

async fn a_node_is_ready_exactly_while_writes_succeed(engine: &str) {
    let (cluster, [leader, second, last]) = start(engine).await;
    for id in cluster.ids() {
        until(async || readiness(&cluster, id).await.is_ok()).await;
    }
    cluster.kill(leader);
    put(&cluster, second, "v").await.unwrap();
    readiness(&cluster, second).await.unwrap();

    cluster.kill(second);
    sleep(2 * SECOND).await;
    let reason = readiness(&cluster, last).await.unwrap_err().to_string();
    assert!(reason.contains("voters") || reason.contains("a quorum"), "{reason}");
    http(&cluster, &[last]).call::<(), Value>(Method::GET, "/health/live", None, TIMEOUT).await.unwrap();

    cluster.start(leader).unwrap();
    until(async || readiness(&cluster, last).await.is_ok()).await;
    put(&cluster, last, "w").await.unwrap();
}

#[test]
fn a_campaign_that_cannot_succeed_is_rejected_and_the_leader_stays() {
    for engine in ["raft", "paxos"] {
        runtime::simulation::run(1, async {
            let cluster = with_flag(engine, "--write-quorum=1");
            let [_, follower, gone] = leader_first(&cluster).await;
            let (ballot, client) = (cluster.status(follower).unwrap().engine.ballot, http(&cluster, &[follower]));
            cluster.kill(gone);
            sleep(3 * SECOND).await;
            let error = client.call::<(), Value>(Method::POST, "/v1/leader/campaign", None, TIMEOUT).await.unwrap_err();
            assert_eq!(error.code(), Some(kv_client::protocol::ErrorCode::NoQuorum));
            assert!(error.to_string().contains(&format!("3 are needed; start node {gone}")), "{error}");
            put(&cluster, follower, "v").await.unwrap();
            assert_eq!(cluster.status(follower).unwrap().engine.ballot, ballot);
        });
    }
}

with_each_engine!(
    no_write_at_a_follower_fails_when_the_leader_fails,
    five_nodes_serve_with_three_and_reject_requests_with_two,
    a_write_that_only_the_leader_logs_has_an_unknown_outcome,
    a_node_is_ready_exactly_while_writes_succeed,
);
