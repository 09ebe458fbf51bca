//! Runs the [bulk client](crate::clients::bulk) beside the faults of a long run, and holds the nodes to the
//! [limits](crate::bounds) that follow from its data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::bounds::Bounds;
use crate::clients::bulk::Bulk;
use crate::cluster::Cluster;
use crate::findings::Findings;
use crate::live_data::{HISTORY_BYTES, LiveData};
use crate::long_outage::installed_snapshots;
use crate::run::Run;

pub(crate) struct DataCheck {
    pub(crate) bounds: Bounds,
    stop: Arc<AtomicBool>,
    client: JoinSet<Result<Bulk, BoxError>>,
}

impl DataCheck {
    /// Returns once the store is filled.
    pub(crate) async fn start(run: &Run, cluster: &Cluster, findings: &Arc<Findings>) -> Result<DataCheck, BoxError> {
        let data = Arc::new(Mutex::new(LiveData::default()));
        let bounds = Bounds::start(cluster, data.clone(), findings.clone())?;
        let nodes = cluster.members().into_iter().filter_map(|id| cluster.processes.etcd_address(id)).collect();
        let mut bulk = Bulk::new(nodes, data, run.store_mb, run.seed);
        bulk.fill().await?;
        cluster.processes.wait_in_sync().await?;
        let (stop, mut client, throttle) = (Arc::new(AtomicBool::new(false)), JoinSet::new(), run.throttle);
        let is_stopped = stop.clone();
        client.spawn(async move { bulk.run(&is_stopped, throttle).await.map(|()| bulk) });
        Ok(DataCheck { bounds, stop, client })
    }

    /// Returns the time for a node to check its own snapshots, and to receive and check one of a peer. All nodes share one
    /// machine, so it allows a second for each MiB.
    pub(crate) fn copy_limit(run: &Run) -> Duration {
        Duration::from_secs(run.store_mb + (HISTORY_BYTES >> 20))
    }

    /// Lets the client finish its cycle, and returns it.
    pub(crate) async fn stop_writes(&mut self) -> Result<Bulk, BoxError> {
        self.stop.store(true, Ordering::Relaxed);
        self.client.join_next().await.ok_or("the bulk client has already stopped")??
    }

    /// Deletes most keys, and checks that the nodes shrink. No other client may write any more. Returns the lines of the
    /// summary.
    pub(crate) async fn finish(self, mut bulk: Bulk, cluster: &Cluster) -> Result<Vec<String>, BoxError> {
        self.bounds.follow(cluster)?;
        bulk.shrink().await?;
        let installs: usize = cluster.members().into_iter().map(|id| installed_snapshots(cluster, id)).sum();
        let (cycles, watches) = (bulk.cycles, bulk.resumed_watches);
        let work =
            format!("{cycles} mass deletes and leases, {watches} resumed watches, {installs} installed snapshots");
        Ok([work].into_iter().chain(self.bounds.finish().await).collect())
    }
}
