//! Snapshots under load: logs and memory stay bounded, and lagging followers catch up.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::cli::{Running, program};
use crate::harness::Cluster;
use crate::observe::{data_files, disk_usage, file_names, log_field, memory_bytes};
use crate::writers::{Writers, check};

const CONNECTIONS: usize = 128;
/// Fewer than the entries, so most puts are overwrites.
const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 16 << 10;

/// Writes at least `entries` entries through one node.
async fn write_entries(cluster: &Cluster, node: u64, entries: u64) {
    let since = Instant::now();
    let next = Arc::new(AtomicU64::new(0));
    let mut connections = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let (client, next) = (cluster.http_client(&[node]), next.clone());
        connections.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= entries {
                    return;
                }
                client.put_until_ok(&(number % KEYS).to_string(), &format!("{number:VALUE_BYTES$}")).await;
            }
        });
    }
    connections.join_all().await;
    println!("{}: {entries} entries in {:?}", cluster.engine, since.elapsed());
}

const SNAPSHOT_ENTRIES: u64 = 1_000;
const TAIL: u64 = 200;
/// The test writes this many entries twice. The first half fills RocksDB's write buffers.
const HALF: u64 = 10_000;
/// The growth of a leader's memory during the second half, 160 MB, while a follower is down. An unbounded queue would hold
/// all of it.
const GROWTH_MAX: u64 = 64 << 20;
/// After 320 MB of entries. Most of it is write-ahead logs.
const DISK_BYTES_MAX: u64 = 100 << 20;

async fn logs_stay_bounded_and_a_lagging_follower_catches_up(engine: &'static str) {
    let (entries, tail) = (SNAPSHOT_ENTRIES.to_string(), TAIL.to_string());
    let flags = ["--snapshot-entries", &entries, "--log-tail-entries", &tail, "--log-level", "info,replica=debug"];
    let mut cluster = Cluster::start_with(engine, 3, &flags).await;
    let leader = cluster.leader().await;
    let lagging = cluster.others(leader)[0];
    cluster.kill(lagging);
    write_entries(&cluster, leader, HALF).await;
    let after_half = cluster.resident_bytes(leader);
    write_entries(&cluster, leader, HALF).await;
    let at_the_end = cluster.resident_bytes(leader);
    println!("{engine}: the leader's memory grows from {after_half} to {at_the_end} bytes");
    assert!(at_the_end < after_half + GROWTH_MAX, "unbounded memory");

    let writers = Writers::start(&cluster);
    writers.progress(50).await;
    let mark = cluster.mark(lagging);
    cluster.run(lagging);
    let line = cluster.line(&[mark], "snapshot installed").await;
    let goal = cluster.wait_until_up(leader).await.commit_index;
    cluster.wait_for_status(lagging, "the follower catches up", |status| status.applied_index >= goal).await;
    writers.progress(50).await;
    check(&cluster, &writers.finish().await).await;
    let installed = log_field(&line, "index");
    assert!(installed >= Some(2 * HALF - 2 * SNAPSHOT_ENTRIES), "{line}");
    // The sender of a snapshot keeps the log after it for half a minute. A restart ends that.
    cluster.kill_all();
    cluster.start_all().await;
    the_log_is_trimmed_and_disk_usage_bounded(&mut cluster).await;
    two_snapshots_are_kept_and_other_files_removed(&mut cluster).await;
}

async fn the_log_is_trimmed_and_disk_usage_bounded(cluster: &mut Cluster) {
    let mut covered = Vec::new();
    for id in cluster.running() {
        let mark = cluster.mark(id);
        cluster.http_client(&[id]).put("k", "one more").await.unwrap();
        let index = cluster.http_client(&[id]).snapshot().await.unwrap();
        let is_trimmed = |line: &str| {
            let base = line.split("log trimmed base=").nth(1);
            base.is_some_and(|base| base.trim().parse::<u64>().unwrap() >= index - TAIL)
        };
        cluster.find_line(&[mark], is_trimmed, async || false).await;
        assert_eq!(cluster.wait_until_up(id).await.snapshot_index, index);
        covered.push((id, index));
    }
    cluster.kill_all();
    for (id, index) in covered {
        let (found, bytes) = (cluster.inspect(id), disk_usage(&cluster.data_dir(id)));
        println!("{} node {id}: {bytes} bytes on the disk, log {}", cluster.engine, found["entries"]);
        assert!(bytes < DISK_BYTES_MAX, "{bytes}");
        // The log starts after the older snapshot at the earliest.
        let older = found["snapshots"][1]["index"].as_u64().unwrap();
        assert_eq!(found["base"]["index"].as_u64(), Some(older.max(index - TAIL)), "{found}");
        assert!(found["entries"].as_u64().unwrap() < TAIL + 50, "a restart reads more than the tail: {found}");
    }
}

async fn two_snapshots_are_kept_and_other_files_removed(cluster: &mut Cluster) {
    let snapshots = |cluster: &Cluster, id: u64| cluster.data_dir(id).join("snapshots");
    for id in 1..=3 {
        for stray in ["taking", "00ff00ff00ff00ff00ff00ff00ff00ff", "of an operator"] {
            fs::create_dir_all(snapshots(cluster, id).join(stray)).unwrap();
            fs::write(snapshots(cluster, id).join(stray).join("000001.sst"), "stray").unwrap();
        }
    }
    cluster.start_all().await;
    cluster.assert_same_tables().await;
    cluster.kill_all();
    for id in 1..=3 {
        let found = cluster.inspect(id);
        let kept = found["snapshots"].as_array().unwrap().iter();
        let mut kept: Vec<&str> = kept.map(|snapshot| snapshot["id"].as_str().unwrap()).collect();
        kept.sort_unstable();
        assert_eq!(kept.len(), 2);
        assert_eq!(file_names(&snapshots(cluster, id)), kept, "there are other files");
    }
}

/// The follower is paused repeatedly until the entries that it needs are trimmed.
async fn a_slow_follower_needs_few_snapshots(engine: &'static str) {
    const STOPS: u32 = 5;
    let cluster = Cluster::start_with(engine, 3, &["--snapshot-entries", "1000", "--log-tail-entries", "100"]).await;
    let leader = cluster.leader().await;
    let slow = cluster.others(leader)[0];
    let mark = cluster.mark(slow);
    for _ in 0..STOPS {
        cluster.signal(slow, "STOP");
        write_entries(&cluster, leader, 1500).await;
        cluster.signal(slow, "CONT");
        write_entries(&cluster, leader, 1000).await;
    }
    cluster.assert_same_tables().await;
    let installed = |line: &String| line.contains("replica::applier") && line.contains("snapshot installed");
    let installations = cluster.lines_since(mark).iter().filter(|line| installed(line)).count();
    println!("{engine}: {STOPS} stops, {installations} installations");
    assert!(installations <= 2, "{installations} installations");
}

/// Each snapshot flushes a small file per table. Without compaction, every snapshot would have more files to link, sync and
/// send than the previous one.
#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_many_small_snapshots_are_compacted() {
    const SNAPSHOTS: usize = 60;
    let cluster = Cluster::start("raft", 1).await;
    let client = cluster.http_client(&[1]).with_timeout(Duration::from_secs(30));
    for number in 0..SNAPSHOTS {
        client.put("k", &number.to_string()).await.unwrap();
        client.snapshot().await.unwrap();
    }
    let snapshots = cluster.data_dir(1).join("snapshots");
    for name in file_names(&snapshots) {
        let files = data_files(&snapshots.join(&name)).len();
        assert!(files < SNAPSHOTS / 2, "{files} files in {name}");
    }
}

mod long {
    use super::*;

    long_tests!(
        each_engine: [logs_stay_bounded_and_a_lagging_follower_catches_up, a_slow_follower_needs_few_snapshots],
    );

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "make test-long runs it"]
    async fn a_store_in_memory_needs_no_more_than_the_limit_and_its_data() {
        const KEYS: usize = 26;
        let cluster = Cluster::new("raft", 1, &[]);
        let mut command = program(cluster.directory.path());
        command.args(["--engine=raft", "--store=memory", "--memory-mb=256"]);
        let node = Running::start(command.args(["--listen", &cluster.address(1), "--http", &cluster.http(1)]));
        let (client, value) = (cluster.http_client(&[1]), "v".repeat(1 << 20));
        for number in 0..600 {
            client.put_until_ok(&(number % KEYS).to_string(), &value).await;
        }
        let peak_mb = memory_bytes(node.child.id(), "VmHWM:") >> 20;
        assert_eq!(node.interrupt(), Some(0));
        assert!(peak_mb <= 256 + KEYS as u64, "{peak_mb} MiB");
    }
}
