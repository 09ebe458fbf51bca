//! Killed nodes: with a quorum the cluster serves and loses no acknowledged write.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::{Cluster, QUICK_ELECTIONS, wait_for};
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
        each_role_change_is_logged_with_its_time_in_microseconds,
    ],
);
