//! A node finds and repairs damage to its tables, and exposes its metrics.

use std::path::{Path, PathBuf};

use quorate::engine::EngineFactory;
use quorate::{Node, ReplicatedLog, SnapshotSettings, StartError, StopError};

use crate::cluster::{Cluster, Words, add, until, words};

/// Starts a founder that trims its whole log behind each snapshot.
async fn start(cluster: &Cluster, id: u64) -> Result<Node<Words>, StartError> {
    let snapshots = SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 0);
    let builder = cluster.builder(id).peers(cluster.founders.clone()).snapshots(snapshots);
    builder.start(cluster.directory(id), Words::default()).await
}

fn files_in(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// Overwrites the middle of each blob file. The snapshots share these files.
fn damage_values(directory: &Path) {
    let files = files_in(&directory.join("tables"), "blob");
    assert!(!files.is_empty());
    for file in files {
        let mut bytes = std::fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }
}

/// Adds words until the saved state is in a blob file, which a start reads only when it restores the state.
async fn add_many(node: &Node<Words>) -> String {
    let text: Vec<_> = (0..1000_u64).map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
    add(node, &text.concat()).await;
    words(node).await
}

async fn trim(node: &Node<Words>) {
    let applied = node.status().applied_index;
    node.replica().snapshot().await.unwrap();
    until(|| node.status().engine.base_index >= applied).await;
}

async fn damaged_tables_are_rebuilt_from_the_log(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let node = start(&cluster, 1).await.unwrap();
    let all = add_many(&node).await;
    node.shutdown().await.unwrap();
    damage_values(&cluster.directory(1));
    let node = start(&cluster, 1).await.unwrap();
    assert!(words(&node).await == all);
    assert!(node.metrics().contains("\nquorate_table_repairs_total 1\n"));

    trim(&node).await;
    node.shutdown().await.unwrap();
    let generations = std::fs::read_dir(cluster.directory(1)).unwrap().map(|item| item.unwrap().path());
    let tables = generations.filter(|path| path.is_dir() && path.to_str().unwrap().contains("/tables"));
    tables.flat_map(|path| files_in(&path, "blob")).for_each(|file| std::fs::write(file, "lost").unwrap());
    let error = start(&cluster, 1).await.unwrap_err();
    assert!(matches!(error, StartError::NoIntactCopy { .. }), "{error}");
}

/// Damages the tables of a member whose log is trimmed, and starts it again.
async fn repair_from_a_peer(engine: EngineFactory, is_running: bool) {
    let cluster = Cluster::new(engine, 3);
    let (one, two, three) = tokio::try_join!(start(&cluster, 1), start(&cluster, 2), start(&cluster, 3)).unwrap();
    let all = add_many(&three).await;
    trim(&three).await;
    if !is_running {
        three.shutdown().await.unwrap();
    }
    damage_values(&cluster.directory(3));
    let stopped = three.stopped().await;
    assert_eq!(matches!(stopped, Err(StopError::DamagedTables { .. })), is_running, "{stopped:?}");
    let three = start(&cluster, 3).await.unwrap();
    assert!(three.read_stale(Words::text).await.unwrap() == all);
    add(&three, "a").await;
    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown()).unwrap();
}

async fn a_start_fetches_a_snapshot_for_damaged_tables(engine: EngineFactory) {
    repair_from_a_peer(engine, false).await;
}

async fn the_metrics_cover_the_replica_the_store_and_the_transport(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 3);
    let [one, two, three] = cluster.start_three().await;
    add(&one, "a").await;
    until(|| one.metrics().contains("\nquorate_peer_connected{peer=\"2\"} 1\n")).await;
    // The status is published shortly after the reply.
    until(|| one.status().applied_index.0 > 0).await;
    let (text, engine) = (one.metrics(), format!("quorate_engine_info{{engine=\"{}\"}}", engine.name()));
    for series in [&engine, "quorate_applied_index", "quorate_log_syncs_total", "quorate_wire_sent_bytes_total"] {
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        assert!(value.is_some_and(|value| value.parse::<u64>().unwrap() > 0), "{series} in\n{text}");
    }
    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown()).unwrap();
}

with_each_engine!(
    damaged_tables_are_rebuilt_from_the_log,
    a_start_fetches_a_snapshot_for_damaged_tables,
    the_metrics_cover_the_replica_the_store_and_the_transport,
);

mod long {
    use super::*;

    /// The scrub does not depend on the engine, and begins after a minute.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "make test-long runs it"]
    async fn the_scrub_stops_an_embedded_node_at_damage() {
        crate::common::within_limit(repair_from_a_peer(quorate::RAFT, true)).await;
    }
}
