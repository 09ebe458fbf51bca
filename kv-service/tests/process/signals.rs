//! What signals do to nodes and commands.

use std::fs;

use crate::certificates::with_certificates;
use crate::cli::Running;
use crate::harness::{Cluster, signal, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn sighup_makes_a_node_read_its_certificates() {
    let mut cluster = with_certificates("raft", 1);
    cluster.start_all().await;
    cluster.signal(1, "HUP");
    cluster.logged(1, "the certificates are unchanged").await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_stops_neither_a_node_without_certificates_nor_the_backup_schedule() {
    let cluster = Cluster::start("paxos", 1).await;
    let (directory, log) = (cluster.directory.path().join("backups"), cluster.directory.path().join("schedule-log"));
    let mut command = cluster.kv(&["snapshot", "save", "--every", "100ms"]);
    let mut schedule = Running::start(command.arg(&directory).stderr(fs::File::create(&log).unwrap()));
    assert!(schedule.line().contains("backup-000001-"));
    cluster.signal(1, "HUP");
    signal(schedule.child.id(), "HUP");
    cluster.logged(1, "received SIGHUP").await;
    let is_reported = || fs::read_to_string(&log).unwrap().contains("received SIGHUP");
    wait_for("the schedule reports the signal", async || is_reported().then_some(())).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    assert!(schedule.line().contains("backup-000002-"));
    assert_eq!(schedule.interrupt(), Some(0));
}
