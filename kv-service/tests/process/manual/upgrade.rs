//! The previous build and this one in one cluster. `make test-upgrade` builds the previous one and runs these tests.
//!
//! Both builds must have the same data format and protocol version; otherwise see [`other_format`](crate::other_format).

use std::path::{Path, PathBuf};
use std::time::Duration;

use local_cluster::program_at;

use super::upgrade_clients::{MixedClients, NativeLoad};
use crate::backup::start_restored;
use crate::cli::{PROGRAM, run};
use crate::engine_options::LOCAL_READS;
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

/// Runs the previous build's example `registry`, whose native clients have sessions and a watch.
fn watch_with_the_previous_client(cluster: &Cluster, id: u64) {
    let registry = std::env::var_os("PREVIOUS_REGISTRY").expect("set PREVIOUS_REGISTRY, or run 'make test-upgrade'");
    let output = run(program_at(registry.as_ref(), cluster.directory.path()).arg(cluster.address(id))).ok();
    assert!(output.contains("one has gone"), "{output}");
}

/// Restarts one node after the other with this program. In each mixture every node leads once, and serves all clients.
async fn roll(cluster: &mut Cluster, writers: &Writers, clients: &MixedClients, program: &Path) {
    for id in 1..=3 {
        let load = NativeLoad::start(cluster, &previous());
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
            clients.history.all_succeed().await;
            watch_with_the_previous_client(cluster, leader);
        }
        load.check().await;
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
    cluster.enable_etcd();
    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    let clients = MixedClients::start(&cluster, &previous()).await;
    let writers = Writers::start_with_pause(&cluster, Journal::new_all(), Duration::from_millis(10));
    writers.progress(500).await;
    join_and_write(&mut cluster, 4, PROGRAM.as_ref()).await;
    roll(&mut cluster, &writers, &clients, PROGRAM.as_ref()).await;
    join_and_write(&mut cluster, 5, &previous()).await;
    roll(&mut cluster, &writers, &clients, &previous()).await;
    let journals = writers.finish().await;
    clients.check(&cluster).await;
    // Compares the digests of both builds, too.
    writers::check(&cluster, &journals).await;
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
async fn quepaxa_loses_no_write_while_this_build_is_rolled_in_and_back() {
    rolled_in_and_back("quepaxa").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn users_and_etcds_api_work_in_a_cluster_of_both_builds() {
    for engine in ["raft", "paxos", "quepaxa"] {
        let mut cluster = Cluster::new(engine, 2, &FLAGS);
        cluster.enable_etcd();
        cluster.node(2).program = previous();
        cluster.start_all().await;
        for id in 1..=2 {
            cluster.etcd(id).put("k", "v").await.unwrap();
        }
        run(&mut cluster.kv_at(&[1], &["user", "add", "ada"])).ok();
        cluster.assert_same_tables().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn direct_acknowledgements_work_beside_a_voter_of_version_0_1() {
    for engine in ["raft", "paxos", "quepaxa"] {
        let mut cluster = Cluster::new(engine, 3, &FLAGS);
        for id in [1, 2] {
            cluster.node(id).environment = [("QUORATE_ENGINE_OPTIONS", "direct-acks=true".into())].into();
        }
        cluster.node(3).program = previous();
        cluster.start_all().await;
        let writers = Writers::start_with_pause(&cluster, Journal::new_all(), Duration::from_millis(10));
        for leader in 1..=3 {
            make_leader(&cluster, leader).await;
            writers.progress(200).await;
        }
        writers::check(&cluster, &writers.finish().await).await;
        assert!(!cluster.log_of(3).contains("message dropped"), "{}", cluster.log_of(3));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous build: make test-upgrade"]
async fn version_0_1_neither_joins_a_cluster_with_local_reads_nor_runs_its_directory() {
    for engine in ["raft", "paxos", "quepaxa"] {
        let mut cluster = Cluster::start_with(engine, 1, &LOCAL_READS).await;
        cluster.http_client(&[1]).put("k", "v").await.unwrap();
        cluster.flags.clear();
        cluster.add_joining_node(2, 1, &[]);
        cluster.node(2).program = previous();
        run(&mut cluster.command(2, &cluster.data_dir(2))).fails(1, &["local-reads"]);
        assert_eq!(cluster.wait_until_up(1).await.members.len(), 1);

        cluster.kill(1);
        cluster.node(1).program = previous();
        run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["invalid engine options"]);
        cluster.node(1).program = PROGRAM.into();
        cluster.run(1);
        cluster.leader_of(&[1]).await;
        assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
    }
}
