//! All disks of a cluster are full together. Each is a small tmpfs in a mount namespace, which needs `unshare` and
//! either root or user namespaces.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use kv_client::{Client, ClientError};

use crate::harness::{Cluster, poll_every, wait_for};
use crate::observe::disk_usage;
use crate::quota::gauge;
use crate::raw_http::ask;

const NODES: [u64; 3] = [1, 2, 3];
/// Set in the process that runs a test in its namespace: the directory with the mounts.
const MOUNTS: &str = "FULL_DISK_MOUNTS";
const VALUE_BYTES: usize = 256 << 10;
/// What another program has on each disk of 256 MiB.
const OTHER_BYTES: u64 = 64 << 20;
const RESERVE_BYTES: u64 = 64 << 20;
const POLL: Duration = Duration::from_millis(100);

/// Runs a test of this program again, with a small disk for each node.
fn run_on_small_disks(size_mb: u64, test: &str) {
    let directory = tempfile::TempDir::new().unwrap();
    let mount = format!("mkdir -p $0/$id && mount -t tmpfs -o size={size_mb}m tmpfs $0/$id");
    let script = format!("for id in 1 2 3; do {mount} || exit; done; exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    command.args(["--mount", "sh", "-c", &script]).arg(directory.path()).env(MOUNTS, directory.path());
    let output = command.arg(std::env::current_exe().unwrap()).args(["--ignored", "--exact", test]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

async fn wait_until_all(cluster: &Cluster, are_full: bool) {
    let is_so = |id: &u64| gauge(cluster, *id, "quorate_no_space") == u64::from(are_full);
    let what = if are_full { "all disks are full" } else { "all disks have room" };
    poll_every(POLL, what, async || NODES.iter().all(is_so).then_some(())).await;
}

/// Puts keys until compaction makes no more room. Returns their number.
async fn put_until_full(cluster: &Cluster, client: &Client, value: &Bytes) -> usize {
    let mut count = 0;
    poll_every(POLL, "the values fill the disks", async || {
        loop {
            match client.put(format!("k{count}"), value.clone()).await {
                Ok(_) => count += 1,
                // Earlier rejections must end, because the log has a second copy of each value.
                Err(ClientError::NoSpace { .. }) => return (count * VALUE_BYTES >= 32 << 20).then_some(()),
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
    cluster.assert_same_tables().await;
    count
}

fn other_file(disk: &Path) -> File {
    let mut file = File::create(disk.join("other")).unwrap();
    file.write_all(&vec![0; OTHER_BYTES as usize]).unwrap();
    file
}

async fn nodes_start_on_full_disks_and_deletes_free_space(engine: &'static str) {
    let Some(mounts) = std::env::var_os(MOUNTS).map(PathBuf::from) else {
        return run_on_small_disks(
            256,
            &format!("full_disk::needs_mounts::{engine}::nodes_start_on_full_disks_and_deletes_free_space"),
        );
    };
    let disk = |id: u64| mounts.join(id.to_string());
    let others = NODES.map(|id| other_file(&disk(id)));
    // Without an election, no write has an unknown outcome.
    let mut cluster = Cluster::new(engine, 3, &["--election-timeout-ms", "5000"]);
    NODES.into_iter().for_each(|id| cluster.node(id).data_dir = disk(id).join("data"));
    let leader = cluster.start_all().await;
    cluster.logged(leader, "snapshot_bytes=33554432").await;
    let value: Bytes = (0..VALUE_BYTES).map(|_| rand::random::<u8>()).collect();
    let count = put_until_full(&cluster, &cluster.client(&[leader]).await, &value).await;
    cluster.logged(leader, "the disk is filling up").await;

    let has_reserve = |id: &u64| disk(*id).join("data/reserve").metadata().unwrap().blocks() * 512 >= RESERVE_BYTES;
    wait_for("all nodes are paused with their reserves", async || {
        NODES.iter().all(has_reserve).then_some(())?;
        NODES.into_iter().for_each(|id| cluster.signal(id, "STOP"));
        if NODES.iter().all(has_reserve) {
            return Some(());
        }
        NODES.into_iter().for_each(|id| cluster.signal(id, "CONT"));
        None
    })
    .await;
    cluster.kill_all();
    for mut file in &others {
        while file.write_all(&[0; 1 << 16]).is_ok() {}
    }
    let leader = cluster.start_all().await;
    for id in NODES {
        cluster.logged(id, "starting with the reserve").await;
    }
    let client = cluster.client(&[leader]).await;
    wait_until_all(&cluster, true).await;
    ask(&cluster.http(leader), "PUT", "/v1/kv/new", &[], "v").into_error(507, "no_space");

    // Each file keeps some values, and must be rewritten.
    let (kept, deleted): (Vec<_>, Vec<_>) = (0..count).partition(|number| number % 5 == 0);
    for number in deleted {
        assert!(client.delete(format!("k{number}")).await.unwrap().deleted);
    }
    let has_shrunk = |id: &u64| disk_usage(&disk(*id).join("data")) < (count * VALUE_BYTES / 2) as u64;
    poll_every(POLL, "the deleted values are gone", async || NODES.iter().all(has_shrunk).then_some(())).await;
    // As when the disks became full.
    others.iter().for_each(|file| file.set_len(OTHER_BYTES).unwrap());
    wait_until_all(&cluster, false).await;
    poll_every(POLL, "a put is accepted", async || client.put("new", "v").await.ok()).await;
    for number in kept {
        assert!(client.get(format!("k{number}")).await.unwrap().unwrap().value.0 == value);
    }
    cluster.assert_same_tables().await;
}

/// Values of 4 KiB need the most free space for their compaction.
async fn the_advised_quota_is_reached_before_the_disk_is_full(engine: &'static str) {
    const DISK_MB: u64 = 700;
    let Some(mounts) = std::env::var_os(MOUNTS).map(PathBuf::from) else {
        let test =
            format!("full_disk::long::needs_mounts::{engine}::the_advised_quota_is_reached_before_the_disk_is_full");
        return run_on_small_disks(DISK_MB, &test);
    };
    let mut cluster = Cluster::new(engine, 1, &["--quota-mb", &(DISK_MB / 4).to_string()]);
    cluster.node(1).data_dir = mounts.join("1/data");
    cluster.start_all().await;
    let client = &cluster.client(&[1]).await;
    let value: &Bytes = &(0..4096).map(|_| rand::random::<u8>()).collect();
    let fill = async |writer: u64| {
        let mut number = 0;
        loop {
            match client.put(format!("{number}/{writer}"), value.clone()).await {
                Ok(_) => number += 1,
                Err(error) => return error.to_string(),
            }
        }
    };
    for error in futures_util::future::join_all((0..32).map(fill)).await {
        assert!(error.contains("quota of"), "{error}");
    }
}

with_prerequisites!(needs_mounts, quepaxa: [nodes_start_on_full_disks_and_deletes_free_space]);

mod long {
    use super::*;

    with_prerequisites!(needs_mounts, raft: [the_advised_quota_is_reached_before_the_disk_is_full]);
}
