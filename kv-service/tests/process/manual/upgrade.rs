//! The upgrade from the previous build, in which all nodes stop, and then start with this build. `make test-upgrade` builds the
//! previous build and runs these tests.

use std::path::PathBuf;
use std::time::Duration;

use local_cluster::program_at;

use super::upgrade_clients::{MixedClients, NativeLoad};
use crate::backup::start_restored;
use crate::cli::{PROGRAM, run};
use crate::etcd::leases::{attach, grant, remaining_s, wait_for_key};
use crate::harness::Cluster;
use crate::old_copies::{assert_refuses_to_run, copy_directory};
use crate::writers::{self, Journal, Writers};

const NODES: [u64; 3] = [1, 2, 3];
/// Snapshots are frequent, so that a directory has both a snapshot and later entries.
const FLAGS: [&str; 6] = ["--snapshot-entries", "200", "--log-tail-entries", "20", "--election-timeout-ms", "1000"];
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// The TTL of a session and a lease that outlast the test.
const TTL_S: u64 = 600;

fn previous() -> PathBuf {
    std::env::var_os("PREVIOUS_KV_SERVICE").expect("set PREVIOUS_KV_SERVICE, or run 'make test-upgrade'").into()
}

/// Runs the previous build's command line, and returns its output.
fn previous_output_of(cluster: &Cluster, line: &str) -> String {
    let mut command = program_at(&previous(), cluster.directory.path());
    run(command.args(line.split(' ')).env("QUORATE_ENDPOINTS", NODES.map(|id| cluster.http(id)).join(","))).ok()
}

async fn start_previous(engine: &'static str) -> Cluster {
    let mut cluster = Cluster::new(engine, 3, &FLAGS);
    cluster.nodes.values_mut().for_each(|node| node.program = previous());
    cluster.enable_etcd();
    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    cluster
}

/// Stops the running nodes, and gives all nodes this build. It must also read what a crash has left.
async fn stop_for_upgrade(cluster: &mut Cluster) {
    for id in cluster.running() {
        cluster.signal(id, if id == 2 { "KILL" } else { "TERM" });
        cluster.wait_for_exit(id).await;
    }
    cluster.nodes.values_mut().for_each(|node| node.program = PROGRAM.into());
}

async fn an_upgrade_keeps_keys_sessions_and_leases(engine: &'static str) {
    let mut cluster = start_previous(engine).await;
    let session = previous_output_of(&cluster, &format!("session open --ttl {TTL_S}")).trim().to_owned();
    previous_output_of(&cluster, &format!("put ephemeral v --ephemeral --session {session}"));
    grant(cluster.etcd(1), 1, TTL_S);
    cluster.etcd(1).post("/v3/kv/put", &attach(1, "leased"));
    previous_output_of(&cluster, "put saved v");
    let backup = cluster.directory.path().join("backup");
    previous_output_of(&cluster, &format!("snapshot save {}", backup.display()));
    let writers = Writers::start_with_pause(&cluster, Journal::new_all(), WRITE_PAUSE);
    writers.progress(500).await;
    stop_for_upgrade(&mut cluster).await;
    let journals = writers.finish().await;

    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    let writers = Writers::start_with_pause(&cluster, journals, WRITE_PAUSE);
    writers.progress(300).await;
    writers::check(&cluster, &writers.finish().await).await;
    assert!(remaining_s(cluster.etcd(2), 1).await > TTL_S as f64 / 2.0);
    cluster.output_of(&format!("session keep {session} --once"));
    for key in ["ephemeral", "leased"] {
        wait_for_key(cluster.etcd(3), key, true).await;
    }
    cluster.output_of(&format!("session close {session}"));
    cluster.etcd(1).post("/v3/lease/revoke", &serde_json::json!({"ID": 1}));
    for key in ["ephemeral", "leased"] {
        wait_for_key(cluster.etcd(3), key, false).await;
    }
    let restored = start_restored(&backup, engine, 1).await;
    assert!(restored.http_client(&[1]).get("saved").await.unwrap().is_some());
}

async fn the_builds_refuse_each_other_and_the_upgrade_can_still_be_completed(engine: &'static str) {
    let mut cluster = start_previous(engine).await;
    cluster.kill(3);
    cluster.node(3).program = PROGRAM.into();
    cluster.run(3);
    for id in [3, cluster.leader_of(&[1, 2]).await] {
        cluster.logged(id, "protocol version").await;
    }
    cluster.http_client(&[1, 2]).put_until_ok("k", "without node 3").await;
    assert!(!cluster.is_ready(3).await);
    stop_for_upgrade(&mut cluster).await;
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[3]).get("k").await.unwrap().as_deref(), Some("without node 3"));

    cluster.add_joining_node(4, 1, &[]);
    cluster.node(4).program = previous();
    run(&mut cluster.command(4, &cluster.data_dir(4))).fails(1, &["protocol version"]);
    assert_eq!(cluster.wait_until_up(1).await.members.len(), NODES.len());
}

async fn an_old_copy_that_appears_during_the_upgrade_is_refused(engine: &'static str) {
    let mut cluster = start_previous(engine).await;
    let copy = cluster.directory.path().join("copy");
    cluster.signal(3, "TERM");
    cluster.wait_for_exit(3).await;
    copy_directory(&cluster.data_dir(3), &copy).await;
    cluster.start_all().await;
    cluster.kill(2);
    cluster.http_client(&[1, 3]).put_until_ok("k", "after the copy").await;
    stop_for_upgrade(&mut cluster).await;
    cluster.node(3).data_dir = copy;
    for id in [1, 2] {
        cluster.run(id);
        cluster.wait_until_up(id).await;
    }
    assert_refuses_to_run(&mut cluster, 3, "went back in time").await;
    cluster.leader_of(&[1, 2]).await;
    assert_eq!(cluster.http_client(&[1, 2]).get("k").await.unwrap().as_deref(), Some("after the copy"));
}

async fn clients_of_the_previous_build_work_with_this_build(engine: &'static str) {
    let mut cluster = Cluster::start_with_etcd(engine, 3, &FLAGS).await;
    let (clients, load) = (MixedClients::start(&cluster, &previous()).await, NativeLoad::start(&cluster, &previous()));
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.leader_of(&cluster.others(leader)).await;
    cluster.start_all().await;
    load.check().await;
    clients.history.all_succeed().await;
    // The native clients of this example have sessions and a watch.
    let registry = std::env::var_os("PREVIOUS_REGISTRY").expect("set PREVIOUS_REGISTRY, or run 'make test-upgrade'");
    let output = run(program_at(registry.as_ref(), cluster.directory.path()).arg(cluster.address(leader))).ok();
    assert!(output.contains("one has gone"), "{output}");
    for line in ["status", "members", "lock l -- true"] {
        previous_output_of(&cluster, line);
    }
    clients.check(&cluster).await;
}

tests!(@groups [ignore = "needs the previous build: make test-upgrade"]
    each_engine: [
        an_upgrade_keeps_keys_sessions_and_leases,
        the_builds_refuse_each_other_and_the_upgrade_can_still_be_completed,
        an_old_copy_that_appears_during_the_upgrade_is_refused,
        clients_of_the_previous_build_work_with_this_build,
    ],
);
