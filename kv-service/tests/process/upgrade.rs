//! The previous build and this one in one cluster. `make test-upgrade` builds the previous one and runs these tests.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backup::start_restored;
use crate::cli::{PROGRAM, program_at, run};
use crate::harness::{Cluster, wait_for};
use crate::writers::{self, Journal, Writers};

/// Logs are trimmed soon, so a node that joins needs a snapshot.
const FLAGS: [&str; 6] = ["--snapshot-entries", "200", "--log-tail-entries", "20", "--election-timeout-ms", "1000"];

fn previous() -> PathBuf {
    std::env::var_os("PREVIOUS_KV_SERVICE").expect("set PREVIOUS_KV_SERVICE, or run 'make test-upgrade'").into()
}

async fn make_leader(cluster: &Cluster, id: u64) {
    let client = cluster.http_client(&[id]);
    wait_for("a node leads", async || client.transfer(Some(id)).await.ok().filter(|it| it.leader_id == Some(id))).await;
}

/// Restarts one node after the other with this program. In each mixture every node leads once.
async fn roll(cluster: &mut Cluster, writers: &Writers, program: &Path) {
    for id in 1..=3 {
        // A build must also read what the other leaves after a crash.
        cluster.signal(id, if id == 2 { "KILL" } else { "TERM" });
        cluster.wait_for_exit(id).await;
        writers.progress(30).await;
        cluster.node(id).program = program.to_owned();
        cluster.run(id);
        wait_for("the node is ready", async || cluster.is_ready(id).await.then_some(())).await;
        for leader in 1..=3 {
            make_leader(cluster, leader).await;
            writers.progress(30).await;
        }
    }
}

/// A learner and the command line of this program work with voters of the other one.
async fn join_and_write(cluster: &mut Cluster, id: u64, program: &Path) {
    cluster.add_joining_node(id, 1, &["--learner"]);
    cluster.node(id).program = program.to_owned();
    cluster.run(id);
    cluster.logged(id, "snapshot installed").await;
    for line in ["put greeting hello", "get greeting", "status", "members"] {
        let mut command = program_at(program, cluster.directory.path());
        run(command.args(line.split(' ')).args(["--endpoints", &cluster.http(1)])).ok();
    }
}

async fn a_backup_is_restored_by_either_build(cluster: &Cluster) {
    let backup = cluster.directory.path().join("backup");
    // Node 4 runs this build.
    run(cluster.kv_at(&[4], &["snapshot", "save"]).arg(&backup)).ok();
    let mut old = Cluster::new(cluster.engine, 1, &[]);
    let mut restore = program_at(&previous(), old.directory.path());
    restore.args(["snapshot", "restore", "--engine", cluster.engine, "--data-dir"]);
    run(restore.arg(old.data_dir(1)).arg(&backup)).ok();
    old.node(1).program = previous();
    old.start_all().await;
    let backup = old.directory.path().join("backup");
    run(old.kv(&["snapshot", "save"]).arg(&backup)).ok();
    let new = start_restored(&backup, cluster.engine, 1).await;
    assert_eq!(new.http_client(&[1]).get("greeting").await.unwrap().as_deref(), Some("hello"));
}

async fn rolled_in_and_back(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &FLAGS);
    cluster.nodes.values_mut().for_each(|node| node.program = previous());
    cluster.start_all().await;
    let writers = Writers::start_with_pause(&cluster, Journal::new_all(), Duration::from_millis(10));
    writers.progress(500).await;
    join_and_write(&mut cluster, 4, PROGRAM.as_ref()).await;
    roll(&mut cluster, &writers, PROGRAM.as_ref()).await;
    join_and_write(&mut cluster, 5, &previous()).await;
    roll(&mut cluster, &writers, &previous()).await;
    // Compares the digests of both builds, too.
    writers::check(&cluster, &writers.finish().await).await;
    a_backup_is_restored_by_either_build(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn raft_loses_no_write_while_this_build_is_rolled_in_and_back() {
    rolled_in_and_back("raft").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn paxos_loses_no_write_while_this_build_is_rolled_in_and_back() {
    rolled_in_and_back("paxos").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn users_wait_for_the_last_node_without_them_and_then_end_the_way_back() {
    let mut cluster = Cluster::new("raft", 2, &FLAGS);
    cluster.node(2).program = previous();
    cluster.start_all().await;
    let mut add_user = cluster.kv_at(&[1], &["user", "add", "ada"]);
    if cluster.wait_until_up(2).await.feature_level > 0 {
        // The previous build has users, too.
        run(&mut add_user).ok();
        cluster.assert_same_tables().await;
        return;
    }
    run(&mut add_user).fails(1, &["node 2 runs an older build"]);
    cluster.kill(2);
    cluster.node(2).program = PROGRAM.into();
    cluster.run(2);
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    run(&mut add_user).ok();
    cluster.logged(2, "older builds are refused").await;

    cluster.add_joining_node(3, 1, &["--learner"]);
    cluster.node(3).program = previous();
    cluster.run(3);
    cluster.logged(3, "protocol version").await;
    cluster.kill(2);
    cluster.node(2).program = previous();
    run(&mut cluster.command(2, &cluster.data_dir(2))).fails(1, &["has data format", "run the build that wrote it"]);
}

async fn etcd_waits_for_the_last_node_without_it_and_then_ends_the_way_back(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 2, &FLAGS);
    cluster.enable_etcd();
    (cluster.node(2).program, cluster.node(2).etcd) = (previous(), None);
    cluster.start_all().await;
    let written = cluster.etcd(1).put("k", "v").await;
    cluster.assert_same_tables().await;
    if cluster.wait_until_up(2).await.feature_level > 1 {
        // The previous build has etcd's API, too.
        written.unwrap();
        return;
    }
    assert!(written.unwrap_err().message().contains("node 2 runs an older build"));
    cluster.logged(1, "node 2 runs an older build").await;
    cluster.kill(2);
    cluster.node(2).program = PROGRAM.into();
    cluster.run(2);
    for id in [1, 2] {
        cluster.logged(id, "older builds are refused").await;
    }
    cluster.etcd(1).put("k", "v").await.unwrap();

    let backup = cluster.directory.path().join("backup");
    run(cluster.kv(&["snapshot", "save"]).arg(&backup)).ok();
    let mut restore = program_at(&previous(), cluster.directory.path());
    restore.args(["snapshot", "restore", "--engine", engine, "--data-dir"]);
    run(restore.arg(cluster.directory.path().join("restored")).arg(&backup)).fails(1, &["but this build reads"]);
    cluster.add_joining_node(3, 1, &["--learner"]);
    cluster.node(3).program = previous();
    cluster.run(3);
    cluster.logged(3, "version 207 is required").await;
    cluster.kill(2);
    cluster.node(2).program = previous();
    run(&mut cluster.command(2, &cluster.data_dir(2))).fails(1, &["has data format 208"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn etcd_needs_this_build_on_every_node_under_either_engine() {
    for engine in ["raft", "paxos"] {
        etcd_waits_for_the_last_node_without_it_and_then_ends_the_way_back(engine).await;
    }
}
