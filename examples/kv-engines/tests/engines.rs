//! Each added engine in a cluster of three processes.

#![allow(clippy::unwrap_used)]

use std::process::Command;

use local_cluster::LocalCluster;

const PROGRAM: &str = env!("CARGO_BIN_EXE_kv-engines");

/// Runs a command at one node, and returns its output.
fn run(cluster: &LocalCluster, node: u64, words: &[&str]) -> String {
    let flags = ["--endpoints", &cluster.http(node), "--timeout-ms", "60000"];
    let output = cluster.program_command().args(words).args(flags).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

async fn assert_keeps_data(engine: &str, elects_leaders: bool) {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = LocalCluster::new(PROGRAM.as_ref(), engine, 3, directory.path()).unwrap();
    cluster.flags.push("--engine-option=uncommitted-entries-max=100".to_owned());
    let mut cluster = cluster.bootstrap().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let follower = leader % 3 + 1;
    run(&cluster, follower, &["put", "a", "1"]);
    assert!(run(&cluster, follower, &["status"]).contains("uncommitted-entries-max=100"));

    cluster.kill(leader).unwrap();
    if !elects_leaders {
        cluster.start(leader).unwrap();
    }
    cluster.wait_in_sync().await.unwrap();
    assert_eq!(run(&cluster, follower, &["get", "a"]), "1");
    run(&cluster, follower, &["put", "b", "2"]);

    cluster.kill_all().unwrap();
    cluster.start_stopped().unwrap();
    cluster.wait_in_sync().await.unwrap();
    for node in 1..=3 {
        assert_eq!(["a", "b"].map(|key| run(&cluster, node, &["get", key])), ["1", "2"], "at node {node}");
    }
}

#[tokio::test]
async fn each_engine_survives_the_loss_of_its_leader_and_a_restart() {
    for (engine, elects_leaders) in [("raft-rs", true), ("omni", true), ("fixed", false)] {
        println!("engine {engine}");
        assert_keeps_data(engine, elects_leaders).await;
    }
}

#[tokio::test]
async fn each_engine_of_the_kit_survives_the_loss_of_its_coordinator_and_a_restart() {
    for engine in ["plain", "mencius", "fast", "pigpaxos"] {
        println!("engine {engine}");
        assert_keeps_data(engine, true).await;
    }
}

#[test]
fn an_unknown_engine_is_rejected_with_a_list_that_includes_the_added_ones() {
    let output = Command::new(PROGRAM).args(["--engine", "other"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(error.contains("raft, paxos, quepaxa, fixed, raft-rs, omni"), "{error}");
}

#[test]
fn an_added_engine_rejects_the_options_of_other_engines() {
    let arguments = ["--engine", "raft-rs", "--engine-option", "reconfiguration-window=8"];
    let output = Command::new(PROGRAM).args(arguments).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(
        error.contains("no engine option 'reconfiguration-window'") && error.contains("inflight-messages-max"),
        "{error}"
    );
}
