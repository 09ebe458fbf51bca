//! Power failures, which remove unsynced data, and disk errors. See the crate `power-loss`.

use std::io;

use kv_client::protocol::RoleReply;
use power_loss::{Disk, UnsyncedData};

use crate::harness::{QUICK_ELECTIONS, wait_for};
use crate::power_cluster::PowerCluster;
use crate::writers::{Journal, Writers, check, stored};

/// Causes a disk fault. Asserts that the node exits with one error that names the reason.
async fn exits_on(cluster: &mut PowerCluster, id: u64, fault: fn(&Disk) -> io::Result<()>, reason: &str) {
    let mark = cluster.mark(id);
    fault(&cluster.disks[&id]).unwrap();
    assert_eq!(cluster.wait_for_exit(id).await.code(), Some(1));
    let lines = cluster.lines_since(mark);
    let errors: Vec<&String> = lines.iter().filter(|line| line.starts_with("kv-service: ")).collect();
    let is_expected = |error: &str| error.contains(reason) && error.contains("restart the node");
    assert!(matches!(errors[..], [error] if is_expected(error)), "{errors:?}");
}

/// Twice: all three nodes lose power, then the leader, then a leader whose sync has failed.
async fn a_power_failure_loses_no_acknowledged_write(engine: &'static str) {
    let mut cluster = PowerCluster::start(engine, 3, &QUICK_ELECTIONS).await;
    let (mut journals, mut lost_bytes) = (Journal::new_all(), 0);
    for round in 0..6 {
        let writers = Writers::resume(&cluster, journals);
        writers.progress(100).await;
        let unsynced = |id| if round % 2 == 0 { UnsyncedData::Lost } else { UnsyncedData::Torn(10 * round + id) };
        if round % 3 == 0 {
            lost_bytes += cluster.lose_power_everywhere(unsynced);
            journals = writers.finish().await;
            cluster.start_all().await;
        } else {
            let leader = cluster.leader().await;
            if round % 3 == 1 {
                cluster.kill(leader);
            } else {
                exits_on(&mut cluster, leader, Disk::fail_next_sync, "Input/output error").await;
            }
            cluster.lose_power(leader, unsynced(leader));
            writers.progress(50).await;
            cluster.run(leader);
            cluster.wait_until_up(leader).await;
            writers.progress(50).await;
            journals = writers.finish().await;
        }
        check(&cluster, &journals).await;
    }
    assert!(lost_bytes > 0, "there was no unsynced data to lose");
}

/// A single node has the only copy of its acknowledged writes.
async fn a_node_exits_on_a_disk_error_and_keeps_acknowledged_writes(engine: &'static str) {
    let mut cluster = PowerCluster::start(engine, 1, &[]).await;
    let mut journals = Journal::new_all();
    type Fault = fn(&Disk) -> io::Result<()>;
    let faults: [(Fault, &str, UnsyncedData); 2] = [
        (Disk::fail_next_sync, "Input/output error", UnsyncedData::Lost),
        (Disk::fill, "No space left on device", UnsyncedData::Torn(1)),
    ];
    for (fault, reason, unsynced) in faults {
        let writers = Writers::resume(&cluster, journals);
        writers.progress(100).await;
        exits_on(&mut cluster, 1, fault, reason).await;
        journals = writers.finish().await;
        cluster.lose_power(1, unsynced);
        cluster.start_all().await;
        check(&cluster, &journals).await;
    }
}

/// Starts a single node, which loses power at its `sync`-th sync, or once it serves. Returns whether it served.
async fn start_and_lose_power_at(cluster: &mut PowerCluster, sync: u64) -> bool {
    cluster.disks[&1].kill_at_sync(sync).unwrap();
    cluster.run(1);
    let serves = wait_for("the node exits or serves", async || {
        if cluster.has_exited(1) {
            return Some(false);
        }
        cluster.status(1).await.filter(|status| status.role == RoleReply::Leader).map(|_| true)
    })
    .await;
    cluster
        .lose_power_everywhere(|_| if sync.is_multiple_of(2) { UnsyncedData::Lost } else { UnsyncedData::Torn(sync) });
    serves
}

/// Power is lost at each sync of the first start, and of a start that replays a log.
async fn a_node_starts_after_a_power_failure_at_any_sync_of_an_earlier_start(engine: &'static str) {
    for sync in 1..100 {
        let mut cluster = PowerCluster::new(engine, 1, &QUICK_ELECTIONS);
        let first = start_and_lose_power_at(&mut cluster, sync).await;
        cluster.start_all().await;
        cluster.http_client(&[1]).put("k", "kept").await.unwrap();
        cluster.lose_power_everywhere(|_| UnsyncedData::Lost);
        let second = start_and_lose_power_at(&mut cluster, sync).await;
        cluster.start_all().await;
        let value = cluster.http_client(&[1]).get("k").await.unwrap();
        assert_eq!(value.as_deref(), Some("kept"), "power was lost at sync {sync} of the second start");
        if first && second {
            assert!(sync > 10, "{sync} syncs are too few for a start");
            println!("{engine}: {sync} syncs before a node serves");
            return;
        }
    }
    panic!("no start was completed");
}

tests!(
    each_engine: [
        a_power_failure_loses_no_acknowledged_write,
        a_node_exits_on_a_disk_error_and_keeps_acknowledged_writes,
    ],
);

/// Shows that the tests above notice a missing sync.
#[tokio::test(flavor = "multi_thread")]
async fn without_sync_a_power_failure_loses_acknowledged_writes() {
    let mut cluster = PowerCluster::start("raft", 3, &["--no-sync"]).await;
    for id in 1..=3 {
        cluster.logged(id, "a power failure loses acknowledged writes").await;
    }
    let writers = Writers::start(&cluster);
    writers.progress(150).await;
    cluster.lose_power_everywhere(|_| UnsyncedData::Lost);
    let journals = writers.finish().await;
    cluster.start_all().await;
    let (mut acknowledged, mut remaining) = (0, 0);
    for journal in &journals {
        acknowledged += journal.acknowledged.len();
        remaining += stored(&cluster, journal).await.len();
    }
    println!("{remaining} of {acknowledged} acknowledged appends remain");
    assert!(remaining < acknowledged, "no write was lost: these tests do not notice a missing sync");
    cluster.assert_same_tables().await;
}

mod long {
    use super::*;

    long_tests!(each_engine: [a_node_starts_after_a_power_failure_at_any_sync_of_an_earlier_start]);
}
