//! A member that bootstraps a new cluster while its old cluster still runs.

use std::fs;

use crate::backup::restore;
use crate::cli::run;
use crate::harness::Cluster;

/// Stops node 1, removes its data directory, and removes `--peer` from its flags.
fn lose_node_one(cluster: &mut Cluster) {
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.node(1).joins = Some(Vec::new());
}

async fn assert_node_one_stops(cluster: &mut Cluster) {
    cluster.run(1);
    assert_eq!(cluster.wait_for_exit(1).await.code(), Some(1));
    assert!(cluster.log_of(1).contains("still runs and dials this node"));
}

async fn a_blank_node_stops_when_its_old_cluster_dials_it(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    lose_node_one(&mut cluster);
    assert_node_one_stops(&mut cluster).await;
    cluster.http_client(&[2, 3]).put_until_ok("k", "undisturbed").await;
}

async fn a_restored_node_runs_only_once_the_old_members_have_stopped(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.http_client(&[1]).put("k", "saved").await.unwrap();
    let backup = cluster.directory.path().join("backup");
    run(cluster.kv_at(&[1], &["snapshot", "save"]).arg(&backup)).ok();
    lose_node_one(&mut cluster);
    restore(&backup, &cluster.data_dir(1), engine, 1).ok();
    assert_node_one_stops(&mut cluster).await;

    cluster.kill_all();
    cluster.run(1);
    cluster.leader_of(&[1]).await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("saved"));
}

tests!(
    raft: [a_restored_node_runs_only_once_the_old_members_have_stopped],
    quepaxa: [a_blank_node_stops_when_its_old_cluster_dials_it],
);
