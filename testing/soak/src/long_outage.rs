//! Ends a long outage: the node returns only once no peer has the entries that it lacks, so it must install a snapshot.

use std::time::Duration;

use futures_util::future::join_all;

use crate::BoxError;
use crate::cluster::{Cluster, within};
use crate::faults::RECOVERY_LIMIT;

const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(3);

/// Trims the logs of the other nodes, starts the node, and waits until it has installed a snapshot and is ready.
pub(crate) async fn end(cluster: &mut Cluster, id: u64) -> Result<(), BoxError> {
    let (limit, before) = (RECOVERY_LIMIT + cluster.copy_limit, installed_snapshots(cluster, id));
    let trimmed = trim_logs(cluster, &cluster.others(id), RECOVERY_LIMIT).await;
    trimmed.ok_or_else(|| format!("the peers of node {id} have not trimmed their logs within {RECOVERY_LIMIT:?}"))?;
    cluster.processes.start(id)?;
    let has_recovered = async || installed_snapshots(cluster, id) > before && cluster.processes.is_ready(id).await;
    let recovered = within(limit, async || has_recovered().await.then_some(())).await;
    recovered
        .ok_or_else(|| format!("node {id} has not recovered from a snapshot within {limit:?}; see node{id}.log").into())
}

pub(crate) fn installed_snapshots(cluster: &Cluster, id: u64) -> usize {
    cluster.processes.log_of(id).matches("snapshot installed").count()
}

/// Takes snapshots until the nodes have trimmed an entry that was written during the outage. A fixed number of snapshots would
/// not do: a node keeps its log for a while if a peer was catching up.
async fn trim_logs(cluster: &Cluster, nodes: &[u64], limit: Duration) -> Option<()> {
    let last_index = within(limit, async || {
        let statuses = join_all(nodes.iter().map(|id| cluster.processes.status(*id))).await;
        statuses.into_iter().try_fold(0, |index, status| Some(status?.last_index.max(index)))
    })
    .await?;
    let trim = async |id: u64| {
        if trimmed_index(cluster, id).await? > last_index {
            return Some(());
        }
        cluster.client(&[id]).ok()?.take_snapshot(Default::default(), limit).await.ok()?;
        tokio::time::sleep(SNAPSHOT_INTERVAL).await;
        None
    };
    let trim = &trim;
    join_all(nodes.iter().map(|&id| within(limit, async move || trim(id).await))).await.into_iter().collect()
}

async fn trimmed_index(cluster: &Cluster, id: u64) -> Option<u64> {
    let metrics = cluster.processes.fetch(id, "/metrics").await.ok()?;
    metrics.lines().find_map(|line| line.strip_prefix("quorate_trimmed_index ")?.parse().ok())
}
