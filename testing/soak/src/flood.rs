//! Checks that a node stays within `--memory-mb` while clients ask it to hold several times as much.
//!
//! The nodes run with the smallest limit. Hostile clients send large bodies that never end, and leave large values,
//! scans and events unread. Meanwhile other clients write large values as fast as the cluster accepts them.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use local_cluster::LocalCluster;
use procfs::process::Process;

use crate::BoxError;
use crate::findings::Findings;
use crate::hostile::{HostileClients, LARGE_KEY, LARGE_VALUE_BYTES};

/// The value of `--memory-mb`.
pub(crate) const MEMORY_MB: u64 = 256;
const WRITERS: usize = 16;
/// The shares that the flood must fill at least by half. Otherwise it would show nothing.
const FLOODED_SHARES: [&str; 2] = ["requests", "responses"];
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the flood may continue after its duration, until it has filled the shares.
const FILL_TIME_MAX: Duration = Duration::from_secs(30);

/// Floods the leader for at least `duration`, and prints the peak memory of each node. A node that exceeds its limit
/// is a finding.
pub(crate) async fn run(
    engine: &str,
    cluster: LocalCluster,
    duration: Duration,
    findings: &Findings,
) -> Result<(), BoxError> {
    let leader = cluster.wait_for_leader().await?;
    let (client, value) = (cluster.client_with_window(WRITERS).await?, "v".repeat(LARGE_VALUE_BYTES));
    client.put(LARGE_KEY, value.clone()).await?;
    let hostile = HostileClients::flood(cluster.http(leader).parse()?).await?;
    let end = Instant::now() + duration;
    let write = async |writer: usize| {
        let mut puts = 0;
        while puts == 0 || Instant::now() < end {
            client.put(format!("{LARGE_KEY}-{writer}"), value.clone()).await?;
            puts += 1;
        }
        Ok::<u64, BoxError>(puts)
    };
    let (puts, ()) = tokio::try_join!(try_join_all((0..WRITERS).map(write)), until_filled(&cluster, leader, end))?;
    drop(hostile);
    cluster.wait_in_sync().await?;
    check_memory(engine, &cluster, "in the flood", findings).await?;
    println!("{engine}: the cluster accepted {} large puts during the flood", puts.iter().sum::<u64>());
    Ok(())
}

/// Prints the peak memory of each node. A node that exceeds [`MEMORY_MB`] plus its index is a finding.
pub(crate) async fn check_memory(
    engine: &str,
    cluster: &LocalCluster,
    when: &str,
    findings: &Findings,
) -> Result<(), BoxError> {
    for (id, pid) in cluster.pids() {
        let peak_mb = Process::new(pid.cast_signed())?.status()?.vmhwm.ok_or("a node has ended")? >> 10;
        let index_mb = gauge(&cluster.fetch(id, "/metrics").await?, "quorate_index_memory_bytes")?.div_ceil(1 << 20);
        let line = format!("node {id} had at most {peak_mb} MiB resident, of {MEMORY_MB} + {index_mb} for the index");
        println!("{engine}: {when}, {line}");
        if peak_mb > MEMORY_MB + index_mb {
            findings.add(format!("over the memory limit: {line}"));
        }
    }
    Ok(())
}

/// Waits until each of the [`FLOODED_SHARES`] has been half full once.
async fn until_filled(cluster: &LocalCluster, node: u64, end: Instant) -> Result<(), BoxError> {
    for share in FLOODED_SHARES {
        loop {
            let metrics = cluster.fetch(node, "/metrics").await?;
            let bytes = |name: &str| gauge(&metrics, &format!("quorate_memory_{name}_bytes{{share=\"{share}\"}}"));
            if 2 * bytes("reserved")? >= bytes("limit")? {
                break;
            }
            if Instant::now() > end + FILL_TIME_MAX {
                return Err(format!("the flood has not filled the share {share}, so it shows nothing").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn gauge(metrics: &str, name: &str) -> Result<u64, BoxError> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.ok_or_else(|| format!("the node has no metric {name}"))?.parse()?)
}
