//! Old copies of a node's data directory, which lack votes and entries that the node has promised since.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::cli::{program, run};
use crate::harness::{Cluster, wait_for};

/// Copies a directory as a user does. Repeated if a file vanishes meanwhile.
async fn copy_directory(from: &Path, to: &Path) {
    wait_for("a complete copy", async || {
        let _ = fs::remove_dir_all(to);
        Command::new("cp").arg("-r").args([from, to]).status().unwrap().success().then_some(())
    })
    .await;
}

async fn assert_refuses_to_run(cluster: &mut Cluster, id: u64, reason: &str) {
    let mark = cluster.mark(id);
    cluster.run(id);
    assert_eq!(cluster.wait_for_exit(id).await.code(), Some(1));
    let lines = cluster.lines_since(mark);
    let is_expected = |line: &String| line.contains(reason) && line.contains("join under a new id");
    assert!(lines.iter().any(is_expected), "{lines:?}");
}

async fn a_copy_of_a_running_node_never_starts(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let leader = cluster.leader().await;
    let victim = cluster.others(leader)[0];
    let copy = cluster.directory.path().join("copy");
    copy_directory(&cluster.data_dir(victim), &copy).await;
    cluster.http_client(&[leader]).put("k", "after the copy").await.unwrap();
    cluster.kill(victim);
    let original = std::mem::replace(&mut cluster.node(victim).data_dir, copy);
    for _ in 0..2 {
        assert_refuses_to_run(&mut cluster, victim, "is a copy that was made while the node ran").await;
    }
    cluster.node(victim).data_dir = original;
    cluster.run(victim);
    cluster.wait_until_up(victim).await;
    cluster.assert_same_tables().await;
}

/// The copy itself is complete, but the node has run since.
async fn peers_reject_an_old_copy_of_a_stopped_node(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let leader = cluster.leader().await;
    let victim = cluster.others(leader)[0];
    cluster.signal(victim, "TERM");
    cluster.wait_for_exit(victim).await;
    let copy = cluster.directory.path().join("copy");
    copy_directory(&cluster.data_dir(victim), &copy).await;
    cluster.run(victim);
    cluster.wait_until_up(victim).await;
    cluster.http_client(&[leader]).put("k", "after the copy").await.unwrap();
    cluster.assert_same_tables().await;
    cluster.kill(victim);
    cluster.node(victim).data_dir = copy;
    assert_refuses_to_run(&mut cluster, victim, "went back in time").await;
    cluster.logged(leader, "went back in time").await;
    assert_refuses_to_run(&mut cluster, victim, "is an old copy").await;
    cluster.http_client(&[leader]).put("k", "undisturbed").await.unwrap();
}

async fn a_copy_of_a_running_node_can_be_recovered_as_a_new_cluster(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 1).await;
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    cluster.kill(1);
    let copy = cluster.directory.path().join("copy");
    copy_directory(&cluster.data_dir(1), &copy).await;
    cluster.node(1).data_dir = copy.clone();
    assert_refuses_to_run(&mut cluster, 1, "recover a new cluster").await;
    run(program(cluster.directory.path()).arg("recover").arg(copy).arg("--confirm")).ok();
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().unwrap(), "v");
}

tests!(each_engine: [a_copy_of_a_running_node_can_be_recovered_as_a_new_cluster, peers_reject_an_old_copy_of_a_stopped_node], paxos: [a_copy_of_a_running_node_never_starts]);
