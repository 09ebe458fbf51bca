//! Old copies of a node's data directory, which lack votes and entries that the node has promised since.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::{program, run};
use crate::harness::{Cluster, wait_for};

/// Copies a directory as a user does. Repeated if a file vanishes meanwhile.
pub async fn copy_directory(from: &Path, to: &Path) {
    wait_for("a complete copy", async || {
        let _ = fs::remove_dir_all(to);
        Command::new("cp").arg("-r").args([from, to]).status().unwrap().success().then_some(())
    })
    .await;
}

pub async fn assert_refuses_to_run(cluster: &mut Cluster, id: u64, reason: &str) {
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
    run(program(cluster.directory.path()).arg("recover").arg(copy).args(crate::recover::WHOLE_LOG)).ok();
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().unwrap(), "v");
}

/// Takes what a volume snapshot holds: the files of one instant, and the same lock file.
async fn snapshot_volume(cluster: &mut Cluster, id: u64) -> PathBuf {
    let copy = cluster.directory.path().join("copy");
    cluster.http_client(&[id]).put_until_ok("before", "v").await;
    cluster.assert_same_tables().await;
    cluster.signal(id, "STOP");
    copy_directory(&cluster.data_dir(id), &copy).await;
    cluster.signal(id, "CONT");
    fs::remove_file(copy.join("lock")).unwrap();
    fs::hard_link(cluster.data_dir(id).join("lock"), copy.join("lock")).unwrap();
    copy
}

async fn put_keys(cluster: &Cluster, id: u64, prefix: &str, count: u64) {
    for number in 0..count {
        cluster.http_client(&[id]).put_until_ok(&format!("{prefix}{number}"), "v").await;
    }
}

async fn a_volume_that_was_rolled_back_is_refused(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let leader = cluster.leader().await;
    let victim = cluster.others(leader)[0];
    let snapshot = snapshot_volume(&mut cluster, victim).await;
    put_keys(&cluster, victim, "after", 3).await;
    cluster.kill(victim);
    cluster.node(victim).data_dir = snapshot;
    assert_refuses_to_run(&mut cluster, victim, "this node's volume was rolled back").await;
    assert_refuses_to_run(&mut cluster, victim, "is an old copy").await;
    put_keys(&cluster, leader, "undisturbed", 1).await;
}

/// Starts all nodes, of which only node 1 has the key `lost2`, and node 2 is an old copy.
async fn assert_only_the_copy_stops(cluster: &mut Cluster) {
    let mark = cluster.mark(2);
    [1, 2, 3].into_iter().for_each(|id| cluster.run(id));
    assert_eq!(cluster.wait_for_exit(2).await.code(), Some(1));
    assert!(cluster.lines_since(mark).iter().any(|line| line.contains("went back in time")));
    for id in [1, 3] {
        cluster.http_client(&[id]).put_until_ok("later", "v").await;
        assert_eq!(cluster.http_client(&[id]).get("lost2").await.unwrap().unwrap(), "v");
    }
}

async fn an_old_copy_that_has_started_alone_is_still_refused(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.signal(2, "TERM");
    cluster.wait_for_exit(2).await;
    let copy = cluster.directory.path().join("copy");
    copy_directory(&cluster.data_dir(2), &copy).await;
    cluster.run(2);
    cluster.wait_until_up(2).await;
    cluster.kill(3);
    put_keys(&cluster, 1, "lost", 3).await;
    cluster.kill_all();
    cluster.node(2).data_dir = copy;
    let mark = cluster.mark(2);
    cluster.run(2);
    cluster.line(&[mark], "store opened").await;
    cluster.kill(2);
    assert_only_the_copy_stops(&mut cluster).await;
}

async fn evidence_of_a_rollback_survives_a_restart_of_all_nodes(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let snapshot = snapshot_volume(&mut cluster, 2).await;
    cluster.kill(3);
    put_keys(&cluster, 1, "lost", 3).await;
    cluster.kill_all();
    cluster.node(2).data_dir = snapshot;
    assert_only_the_copy_stops(&mut cluster).await;
}

async fn the_only_copy_of_writes_that_a_rollback_has_lost_is_kept(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let snapshot = snapshot_volume(&mut cluster, 2).await;
    cluster.kill(3);
    put_keys(&cluster, 1, "lost", 30).await;
    cluster.kill_all();
    cluster.node(2).data_dir = snapshot;
    [2, 3].into_iter().for_each(|id| cluster.run(id));
    put_keys(&cluster, 2, "other", 40).await;
    let mark = cluster.mark(1);
    cluster.run(1);
    assert_eq!(cluster.wait_for_exit(2).await.code(), Some(1));
    cluster.line(&[mark], "keep every data directory").await;
    assert!(cluster.http_client(&[1]).get("lost0").await.is_err(), "node 1 must not follow node 3");
    cluster.signal(1, "TERM");
    assert_eq!(cluster.wait_for_exit(1).await.code(), Some(0));
    let mut salvage = program(cluster.directory.path());
    let report =
        run(salvage.arg("salvage").arg(cluster.data_dir(1)).arg("--output").arg(cluster.directory.path().join("kept")))
            .ok();
    let kept: u64 = report.split(' ').nth(1).unwrap().parse().unwrap();
    assert!(kept >= 30, "{report}");
}

tests!(each_engine: [an_old_copy_that_has_started_alone_is_still_refused, evidence_of_a_rollback_survives_a_restart_of_all_nodes, a_volume_that_was_rolled_back_is_refused, the_only_copy_of_writes_that_a_rollback_has_lost_is_kept, a_copy_of_a_running_node_can_be_recovered_as_a_new_cluster, peers_reject_an_old_copy_of_a_stopped_node], paxos: [a_copy_of_a_running_node_never_starts]);
