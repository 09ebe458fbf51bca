//! A disk that hangs without an error, as behind a broken controller or on a frozen file system.

use std::time::{Duration, Instant};

use power_loss::Disk;

use crate::harness::{QUICK_ELECTIONS, wait_for};
use crate::power_cluster::PowerCluster;
use crate::writers::{Writers, check};

/// The leader has to notice, and another node to be elected: some election timeouts of 200 ms. The rest is reserve for a busy
/// machine.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);

/// First no sync returns, then no write either.
async fn a_leader_whose_disk_hangs_is_replaced_until_the_disk_is_back(engine: &'static str) {
    let cluster = PowerCluster::start(engine, 3, &QUICK_ELECTIONS).await;
    let writers = Writers::start(&cluster);
    for hang in [Disk::hang_syncs, Disk::freeze] {
        writers.progress(100).await;
        let old = cluster.leader().await;
        let others = cluster.others(old);
        let since = Instant::now();
        hang(&cluster.disks[&old]).unwrap();
        for id in &others {
            let is_replaced = |leader| others.contains(&leader);
            cluster
                .wait_for_status(*id, "another node leads", |status| status.leader_id.is_some_and(is_replaced))
                .await;
        }
        let elapsed = since.elapsed();
        println!("{engine}: another node leads after {elapsed:?}");
        assert!(elapsed < REPLACED_WITHIN, "{elapsed:?}");
        writers.progress(100).await;
        wait_for("the node is not ready", async || (!cluster.is_ready(old).await).then_some(())).await;

        cluster.disks[&old].end_sync_delay().unwrap();
        cluster.disks[&old].thaw().unwrap();
        wait_for("the node is ready again", async || cluster.is_ready(old).await.then_some(())).await;
    }
    check(&cluster, &writers.finish().await).await;
}

tests!(each_engine: [a_leader_whose_disk_hangs_is_replaced_until_the_disk_is_back]);
