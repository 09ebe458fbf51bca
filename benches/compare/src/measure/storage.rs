//! Measures one piece of [work for the storage](Storage) through etcd's API. The keys of the case must have been
//! [written](super::ranges::write_keys).

use std::cell::Cell;
use std::time::{Duration, Instant};

use compare::BoxError;
use etcd_proto::kv_client::KvClient;
use etcd_proto::maintenance_client::MaintenanceClient;
use etcd_proto::{CompactRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest, SnapshotRequest};
use futures_util::future::try_join_all;
use local_cluster::etcd::{Channel, channel, put_request, range_request, resume_watches};
use tokio::time::{sleep, timeout};

use super::closed_loop::{self, wait_until_idle};
use super::cluster::Cluster;
use super::ranges::{PREFIX, PREFIX_END, connect, current_revision, key, write_every};
use crate::figure::Figure;
use crate::hosts::Signal;
use crate::plan::Storage;
use crate::results::Point;

const WATCHES: u64 = 200;
/// The puts that a follower misses. etcd keeps the 5,000 entries before its snapshot.
const MISSED_PUTS: u64 = 8000;
const MISSED_PUTS_IN_FLIGHT: u64 = 8;
/// What Quorate and etcd log after an install.
const INSTALLED: [&str; 2] = ["snapshot installed", "applied snapshot"];

pub(super) async fn measure(work: Storage, cluster: &mut Cluster<'_>) -> Result<Point, BoxError> {
    let figures = match work {
        Storage::ResumeWatches => return measure_watches(cluster).await,
        Storage::Backup => vec![(Figure::BackupShare, backup_share(cluster).await?)],
        Storage::Defragment => puts_during_defragmentation(cluster).await?,
        Storage::Install => vec![(Figure::InstallMemoryRatio, install_memory_ratio(cluster).await?)],
    };
    Ok(Point { figures: figures.into_iter().collect(), ..Point::default() })
}

/// Each watched key is written again at the end, so a watch has passed the whole history once it has two events.
async fn measure_watches(cluster: &Cluster<'_>) -> Result<Point, BoxError> {
    let (case, node) = (cluster.setup.case, cluster.nodes[&cluster.client()].etcd);
    let step = case.keys.div_ceil(WATCHES) as usize;
    write_every(cluster, step).await?;
    let keys: Vec<_> = (0..case.keys).step_by(step).map(|number| key(number, case.key_bytes).into()).collect();
    // The first write has the revision 2.
    let operation = async |_| Ok(resume_watches(node, &keys, 2, 2).await?);
    Ok(closed_loop::measure(cluster, "watch", 1, operation).await?.0)
}

async fn backup_share(cluster: &Cluster<'_>) -> Result<f64, BoxError> {
    let before = backup_bytes(cluster).await?;
    let all = DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: false };
    connect(cluster).delete_range(all).await?;
    compact(cluster).await?;
    sleep(Duration::from_millis(cluster.setup.case.window_ms)).await;
    Ok(backup_bytes(cluster).await? as f64 / before as f64)
}

pub(super) async fn backup_bytes(cluster: &Cluster<'_>) -> Result<usize, BoxError> {
    let (mut parts, mut bytes) = (maintenance(cluster).snapshot(SnapshotRequest {}).await?.into_inner(), 0);
    while let Some(part) = parts.message().await? {
        bytes += part.blob.len();
    }
    Ok(bytes)
}

/// Replaces every second key first, so that every part of the files has garbage.
async fn puts_during_defragmentation(cluster: &Cluster<'_>) -> Result<Vec<(Figure, f64)>, BoxError> {
    write_every(cluster, 2).await?;
    compact(cluster).await?;
    wait_until_idle(cluster).await?;
    let (took, longest, began) = (Cell::new(None), Cell::new(Duration::ZERO), Instant::now());
    let put_until_done = async |number: u64| {
        let mut client = connect(cluster);
        while took.get().is_none() {
            let sent = Instant::now();
            // etcd gives up on a put after seven seconds. The put then waits on as a retry.
            while let Err(status) = client.put(put_request(&format!("put/{number}"), &closed_loop::letters(256))).await
            {
                if !status.message().contains("request timed out") {
                    return Err(status.into());
                }
            }
            longest.set(longest.get().max(sent.elapsed()));
        }
        Ok::<_, BoxError>(())
    };
    let defragment = async {
        maintenance(cluster).defragment(DefragmentRequest {}).await?;
        took.set(Some(began.elapsed()));
        Ok(())
    };
    let puts = try_join_all((0..cluster.setup.case.clients.unwrap_or(1)).map(put_until_done));
    within_timeout(cluster, async { tokio::try_join!(puts, defragment) }).await?;
    let times = [(Figure::MaxUs, longest.get()), (Figure::ChangeUs, took.get().unwrap_or_default())];
    Ok(times.map(|(figure, time)| (figure, time.as_micros() as f64)).into())
}

async fn install_memory_ratio(cluster: &mut Cluster<'_>) -> Result<f64, BoxError> {
    let follower = cluster.id(2);
    wait_until_caught_up(cluster, follower).await?;
    let mut peaks = Vec::new();
    for missed_puts in [0, MISSED_PUTS] {
        let installs = count_installs(cluster, follower).await?;
        cluster.signal(follower, Signal::Kill).await?;
        let put_some = async |number: u64| {
            let mut client = connect(cluster);
            for _ in 0..missed_puts / MISSED_PUTS_IN_FLIGHT {
                client.put(put_request(&format!("put/{number}"), "missed")).await?;
            }
            Ok::<_, BoxError>(())
        };
        try_join_all((0..MISSED_PUTS_IN_FLIGHT).map(put_some)).await?;
        cluster.start_node(follower).await?;
        wait_until_caught_up(cluster, follower).await?;
        if (count_installs(cluster, follower).await? > installs) != (missed_puts > 0) {
            return Err("the follower must install a snapshot only after its second restart; set the flags for \
                        snapshots as in 33-etcd-install.toml"
                .into());
        }
        let machines = cluster.setup.hosts.usage(&cluster.name).await?;
        let usage = machines.iter().find_map(|machine| machine.nodes.get(&cluster.process_of(follower)));
        peaks.push(usage.ok_or("the follower has exited")?.peak_memory_bytes as f64);
    }
    Ok(peaks[1] / peaks[0])
}

async fn count_installs(cluster: &Cluster<'_>, id: u64) -> Result<usize, BoxError> {
    let logs = cluster.collect().await?;
    let log = logs.iter().find(|(name, _)| *name == format!("node{id}.log")).ok_or("a node has no log")?;
    Ok(INSTALLED.iter().map(|words| log.1.matches(words).count()).sum())
}

async fn wait_until_caught_up(cluster: &Cluster<'_>, id: u64) -> Result<(), BoxError> {
    let (revision, (channel, origin)) = (current_revision(cluster).await?, channel(cluster.nodes[&id].etcd));
    let client = KvClient::with_origin(channel, origin);
    let has_revision = async || {
        let response = client.clone().range(RangeRequest { serializable: true, ..range_request(PREFIX) }).await;
        Ok(response.ok().and_then(|response| response.into_inner().header).filter(|found| found.revision >= revision))
    };
    within_timeout(cluster, cluster.wait(has_revision)).await?;
    wait_until_idle(cluster).await
}

async fn compact(cluster: &Cluster<'_>) -> Result<(), BoxError> {
    let revision = current_revision(cluster).await?;
    connect(cluster).compact(CompactRequest { revision, physical: true }).await?;
    Ok(())
}

fn maintenance(cluster: &Cluster<'_>) -> MaintenanceClient<Channel> {
    let (channel, origin) = channel(cluster.nodes[&cluster.client()].etcd);
    MaintenanceClient::with_origin(channel, origin)
}

pub(super) async fn within_timeout<R>(
    cluster: &Cluster<'_>,
    work: impl Future<Output = Result<R, BoxError>>,
) -> Result<R, BoxError> {
    let limit = Duration::from_millis(cluster.setup.case.timeout_ms);
    timeout(limit, work).await.map_err(|_| "the work has timed out; raise timeout_ms")?
}
