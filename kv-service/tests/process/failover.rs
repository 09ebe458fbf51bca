//! Killed nodes: with a quorum the cluster serves and loses no acknowledged write; without one it rejects requests in time.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kv_client::HttpError;
use local_cluster::{Access, Api, ApiClient, Write};
use serde_json::Value;

use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT, wait_for};
use crate::writers::{Writers, check};

async fn no_acknowledged_write_is_lost_when_nodes_are_killed(engine: &'static str) {
    const KILLS: usize = 6;
    let mut cluster = Cluster::start_with(engine, 3, &QUICK_ELECTIONS).await;
    let writers = Writers::start(&cluster);
    let mut pauses = Vec::new();
    for _ in 0..KILLS {
        writers.progress(50).await;
        let leader = cluster.leader().await;
        let client = cluster.http_client(&cluster.others(leader));
        cluster.kill(leader);
        pauses.push(client.put_until_ok("k", "after").await);
        writers.progress(50).await;
        cluster.run(leader);
        cluster.wait_until_up(leader).await;
    }
    let journals = writers.finish().await;
    check(&cluster, &journals).await;
    pauses.sort();
    println!("{engine}: service paused for {pauses:?} with an election timeout of 200 ms");
    // Followers suspect the leader after one to two election timeouts, and the election takes a few round trips. The rest
    // is reserve for a busy machine.
    assert!(pauses[KILLS / 2] < Duration::from_millis(1800), "{pauses:?}");

    let writers = Writers::resume(&cluster, journals);
    writers.progress(200).await;
    cluster.kill_all();
    let journals = writers.finish().await;
    cluster.start_all().await;
    check(&cluster, &journals).await;
}

/// Writes one byte through each client at the same time. Every write must succeed.
async fn write_through_all(clients: &[Box<dyn ApiClient>]) {
    let writes = clients.iter().enumerate().map(async |(number, client)| {
        let write = if client.can_append() { Write::Append("x".into()) } else { Write::Put("x".into()) };
        client.write(&format!("k{number}"), &write).await.unwrap_or_else(|error| panic!("client {number}: {error}"));
    });
    join_all(writes).await;
}

/// The writes begin right after the fault, so the followers forward them to the failed leader.
async fn no_write_at_a_follower_fails_when_the_leader_is_paused_or_killed(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &[]);
    cluster.enable_etcd();
    cluster.start_all().await;
    for (round, signal) in ["STOP", "KILL"].into_iter().enumerate() {
        let leader = cluster.leader().await;
        let mut clients = Vec::new();
        for follower in cluster.others(leader) {
            for api in [Api::Http, Api::Native, Api::Etcd] {
                clients.push(Access::new(&cluster, &[follower], TIMEOUT).connect(api).await.unwrap());
            }
        }
        write_through_all(&clients).await;
        cluster.signal(leader, signal);
        write_through_all(&clients).await;
        if signal == "STOP" {
            cluster.signal(leader, "CONT");
        }
        for (number, client) in clients.iter().enumerate().filter(|(_, client)| client.can_append()) {
            assert_eq!(client.get(&format!("k{number}")).await.unwrap(), Some("xx".repeat(round + 1)));
        }
    }
}

async fn five_nodes_serve_with_three_and_reject_requests_with_two(engine: &'static str) {
    let flags = [&QUICK_ELECTIONS[..], &["--request-timeout-ms", "500"]].concat();
    let mut cluster = Cluster::start_with(engine, 5, &flags).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(leader);
    cluster.http_client(&[leader]).put("k", "five").await.unwrap();
    cluster.kill(followers[0]);
    cluster.kill(followers[1]);
    cluster.http_client(&[leader]).put("k", "three").await.unwrap();
    assert_eq!(cluster.http_client(&[followers[2]]).get("k").await.unwrap().as_deref(), Some("three"));

    cluster.kill(followers[2]);
    // The leader may accept the first write before it notices the lost quorum; then the outcome is unknown.
    let first = cluster.http_client(&[leader]).put("maybe", "x").await;
    assert!(first.is_err(), "two of five nodes acknowledged a write");
    for id in cluster.running() {
        // Too short for a retry by the client.
        let client = cluster.http_client(&[id]).with_timeout(Duration::from_millis(900));
        let since = Instant::now();
        let rejected = client.put("rejected", "x").await;
        assert!(since.elapsed() < Duration::from_millis(1500), "rejected after {:?}", since.elapsed());
        let Err(HttpError::Api { status: 503, message, .. }) = &rejected else { panic!("node {id}: {rejected:?}") };
        // A node names the missing voters once their connections have timed out.
        assert!(message.contains("quorum of the nodes") || message.contains("3 are needed"), "{message}");
        let rejected = client.get("k").await;
        assert!(matches!(&rejected, Err(HttpError::Api { status: 503, .. })), "node {id}: {rejected:?}");
    }

    cluster.run(followers[2]);
    cluster.leader().await;
    let client = cluster.http_client(&cluster.running());
    assert_eq!(client.get("k").await.unwrap().as_deref(), Some("three"));
    assert_eq!(client.get("rejected").await.unwrap(), None, "a rejected write was applied");
    client.put("k", "three again").await.unwrap();
}

fn role_changes(log: &str) -> Vec<Value> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["message"] == "role").collect()
}

async fn each_role_change_is_logged_with_its_time_in_microseconds(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &[&QUICK_ELECTIONS[..], &["--log-format", "json"]].concat());
    // `start_all` would skip the pre-vote.
    cluster.run_all();
    // A thread of its own writes the log, so the status may show a role before the log does. And if two election timers
    // expire together, the first leader may be replaced a few milliseconds later.
    let log = wait_for("the log of the leader ends with that role", async || {
        let log = cluster.log_of(cluster.leader().await);
        role_changes(&log).last().is_some_and(|change| change["role"] == "leader").then_some(log)
    })
    .await;
    let changes = role_changes(&log);
    let roles: Vec<&str> = changes.iter().filter_map(|change| change["role"].as_str()).collect();
    if engine == "quepaxa" {
        // A claim of the leadership has no pre-vote. A later leader may have been proposed by its predecessor.
        let is_candidate = |change: &Value| change["role"].as_str().is_some_and(|role| role.ends_with("candidate"));
        let is_election = |pair: &[Value]| is_candidate(&pair[0]) && pair[1]["role"] == "leader";
        let was_elected = |id| role_changes(&cluster.log_of(id)).windows(2).any(is_election);
        assert!(roles.ends_with(&["leader"]) && cluster.running().into_iter().any(was_elected), "{roles:?}");
    } else {
        assert!(roles.ends_with(&["pre-candidate", "candidate", "leader"]), "{roles:?}");
    }
    for change in &changes {
        let (_, fraction) = change["timestamp"].as_str().unwrap().rsplit_once('.').unwrap();
        assert_eq!(fraction.len(), "123456Z".len(), "{change}");
        assert!(change["ballot"].is_string(), "{change}");
    }
}

/// The election timeout is longer than the put may take.
#[cfg(target_os = "linux")]
async fn a_killed_leader_is_replaced_without_a_timeout(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &["--election-timeout-ms=20000"]).await;
    let leader = cluster.leader().await;
    let client = cluster.http_client(&cluster.others(leader));
    client.put_until_ok("k", "before").await;
    for id in cluster.running() {
        cluster
            .wait_for_members(id, "all nodes are connected", |all| all.members.iter().all(|it| it.http.is_some()))
            .await;
    }
    cluster.kill(leader);
    let since = Instant::now();
    client.put("k", "after").await.unwrap();
    cluster.leader().await;
    assert!(since.elapsed() < Duration::from_secs(5), "{:?}", since.elapsed());
}

#[cfg(target_os = "linux")]
mod with_icmp {
    use super::*;

    tests!(each_engine: [a_killed_leader_is_replaced_without_a_timeout]);
}

tests!(
    each_engine: [
        no_acknowledged_write_is_lost_when_nodes_are_killed,
        no_write_at_a_follower_fails_when_the_leader_is_paused_or_killed,
        five_nodes_serve_with_three_and_reject_requests_with_two,
        each_role_change_is_logged_with_its_time_in_microseconds,
    ],
);
