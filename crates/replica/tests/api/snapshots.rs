//! Tests of snapshots in running replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::gated::{GatedSnapshots, PairedTransport};
use crate::parts::{MemoryLog, Solo, TEST_TIMEOUT, config};
use crate::table_machine::{TableMachine, get, put, read_applied};
use bytes::Bytes;
use consensus_api::*;
use futures_util::future::join_all;
use memory::{MemorySnapshots, MemoryTables};
use replica::{Parts, Replica, SnapshotSettings};

/// A node with its stores.
struct RunningReplica {
    replica: Replica,
    log: Arc<MemoryLog>,
    tables: Arc<MemoryTables>,
    store: Arc<GatedSnapshots>,
}

fn start_on(id: u64, wire: PairedTransport, snapshots: SnapshotSettings) -> RunningReplica {
    let tables = Arc::new(MemoryTables::new());
    let store = Arc::new(GatedSnapshots::new(MemorySnapshots::new(tables.clone(), read_applied)));
    start_over(id, wire, snapshots, (Arc::default(), tables, store))
}

/// Starts on existing stores.
fn start_over(
    id: u64,
    wire: PairedTransport,
    snapshots: SnapshotSettings,
    (log, tables, store): (Arc<MemoryLog>, Arc<MemoryTables>, Arc<GatedSnapshots>),
) -> RunningReplica {
    let config = config(NodeId(id), 1024, snapshots);
    let parts = Parts::new(log.clone(), Arc::new(wire), TableMachine(tables.clone()), store.clone());
    let replica = replica::start::<Solo>(config, parts).unwrap();
    RunningReplica { replica, log, tables, store }
}

fn start(snapshots: SnapshotSettings) -> RunningReplica {
    start_on(1, PairedTransport::pair().0, snapshots)
}

fn without_tail() -> SnapshotSettings {
    SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 0)
}

impl RunningReplica {
    async fn put(&self, count: u64) -> LogIndex {
        let command = |number| put(&format!("key {number}"), &[7; 100]);
        let puts = (0..count).map(|number| self.replica.propose(command(number), TEST_TIMEOUT));
        let responses = join_all(puts).await;
        responses.into_iter().map(|response| response.unwrap().index).max().unwrap()
    }

    fn base(&self) -> LogIndex {
        self.replica.status().engine.base_index
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(TEST_TIMEOUT, met).await.is_ok(), "{what}");
}

#[tokio::test]
async fn a_requested_snapshot_covers_all_acknowledged_writes_and_trims_the_log() {
    let node = start(SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 10));
    node.put(50).await;
    node.tables.flush().unwrap();
    assert_eq!(node.replica.snapshot().await, Ok(LogIndex(50)));
    until("the log is trimmed", || node.base() == LogIndex(40)).await;
    assert_eq!(node.log.base().index, LogIndex(40));
    assert_eq!(node.replica.status().snapshot_index, LogIndex(50));
    assert_eq!(node.put(1).await, LogIndex(51));
}

#[tokio::test]
async fn the_log_is_never_trimmed_past_the_persisted_index() {
    let node = start(without_tail());
    node.put(20).await;
    node.tables.flush().unwrap();
    node.put(20).await;
    assert_eq!(node.replica.snapshot().await, Ok(LogIndex(40)));
    until("the log is trimmed", || node.base() == LogIndex(20)).await;
    node.tables.flush().unwrap();
    assert_eq!(node.replica.snapshot().await, Ok(LogIndex(40)));
    until("the log is trimmed further", || node.base() == LogIndex(40)).await;
}

#[tokio::test]
async fn automatic_snapshots_keep_the_log_short() {
    let node = start(SnapshotSettings::default().with(|settings| {
        settings.entries = 100;
        settings.tail_entries = 10;
    }));
    for _ in 0..20 {
        let last = node.put(50).await;
        node.tables.flush().unwrap();
        until("a snapshot", || node.replica.status().snapshot_index.0 + 100 > last.0).await;
    }
    assert!(node.store.takes.begun() >= 8, "{} snapshots", node.store.takes.begun());
    until("the log is short", || 1000 - node.base().0 <= 200).await;
}

#[tokio::test]
async fn entries_from_before_a_restart_count_towards_the_next_snapshot() {
    let node = start(without_tail());
    node.put(50).await;
    node.replica.shutdown().await;
    node.replica.stopped().await.unwrap();
    let entries = node.log.read(LogIndex(1)..=LogIndex(50), usize::MAX).unwrap();
    let bytes: u64 = consensus_api::records(&entries).map(|record| record.size_bytes() as u64).sum();

    let stores = (node.log.clone(), node.tables.clone(), node.store.clone());
    // The stagger lowers the limit of node 1 by 2 %, which is one entry.
    let settings = without_tail().with(|settings| settings.bytes = bytes + bytes / 10);
    let again = start_over(1, PairedTransport::pair().0, settings, stores);
    assert_eq!(again.put(6).await, LogIndex(56));
    until("a snapshot is taken", || again.replica.status().snapshot_index > LogIndex(50)).await;
}

#[tokio::test]
async fn a_full_disk_fails_the_snapshot_and_nothing_else() {
    let node = start(without_tail());
    node.put(5).await;
    node.store.inner.set_full(true);
    let refused = node.replica.snapshot().await;
    assert!(
        matches!(&refused, Err(RequestError::SnapshotFailed { reason }) if reason.contains("disk is full")),
        "{refused:?}"
    );
    assert_eq!(node.put(1).await, LogIndex(6));
    assert_eq!(node.base(), LogIndex::ZERO);
    node.store.inner.set_full(false);
    assert_eq!(node.replica.snapshot().await, Ok(LogIndex(6)));
}

#[tokio::test]
async fn requests_during_a_snapshot_share_the_next_one() {
    let node = Arc::new(start(without_tail()));
    node.put(5).await;
    node.store.takes.hold();
    let first = tokio::spawn({
        let node = node.clone();
        async move { node.replica.snapshot().await }
    });
    until("the first has begun", || node.store.takes.begun() == 1).await;
    assert_eq!(node.put(5).await, LogIndex(10));
    let (responses, ()) = tokio::join!(join_all((0..20).map(|_| node.replica.snapshot())), async {
        // All requests arrive before the first snapshot is done.
        assert_eq!(node.put(5).await, LogIndex(15));
        node.store.takes.release();
    });
    assert!(first.await.unwrap().is_ok());
    assert!(responses.iter().all(|response| *response == Ok(LogIndex(15))), "{responses:?}");
    assert_eq!(node.store.takes.begun(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_from_a_peer_replaces_the_tables() {
    let (one, two) = PairedTransport::pair();
    let (source, other) = (start_on(1, one, without_tail()), start_on(2, two, without_tail()));
    source.put(500).await;
    other.put(3).await;
    assert_eq!(source.replica.snapshot().await, Ok(LogIndex(500)));
    // The snapshot replaces this entry, or another one at its index, so it is never applied here.
    other.log.writes.hold();
    let lost = other.replica.propose(Bytes::from("lost"), TEST_TIMEOUT);
    let sent = async {
        // This engine does not answer a leader transfer.
        let _ = source.replica.transfer_leadership(Some(NodeId(2)), Duration::from_millis(1)).await;
    };
    let (outcome, ()) = tokio::join!(lost, sent);
    assert!(matches!(outcome, Err(RequestError::Unknown { .. })), "{outcome:?}");
    other.log.writes.release();
    until("the engine continues from the snapshot", || other.base() == LogIndex(500)).await;
    assert_eq!(other.log.base().index, LogIndex(500));
    assert_eq!(other.replica.read_barrier(ReadMode::Index, TEST_TIMEOUT).await, Ok(LogIndex(500)));
    assert_eq!(other.replica.digest().await.unwrap(), source.replica.digest().await.unwrap());
    assert_eq!(other.replica.status().snapshot_index, LogIndex(500));
    assert_eq!((other.put(5).await, source.put(5).await), (LogIndex(505), LogIndex(505)));
    // The ids of the requests differ, and so do the digests. The keys are the same.
    for key in ["key 4", "key 499"] {
        let item = |node: &RunningReplica| get(&node.tables, key);
        assert!(item(&other).is_some() && item(&other) == item(&source), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_a_full_disk_installs_the_snapshot_later() {
    let (one, two) = PairedTransport::pair();
    let (source, other) = (start_on(1, one, without_tail()), start_on(2, two, without_tail()));
    source.put(50).await;
    source.replica.snapshot().await.unwrap();
    other.store.inner.set_full(true);
    let send = || source.replica.transfer_leadership(Some(NodeId(2)), Duration::from_millis(1));
    let _ = send().await;
    until("the transfer has begun", || other.store.received.load(Ordering::SeqCst) > 0).await;
    assert_eq!(other.put(3).await, LogIndex(3));
    other.store.inner.set_full(false);
    while other.base() != LogIndex(50) {
        let _ = send().await;
    }
    assert_eq!(other.replica.digest().await.unwrap(), source.replica.digest().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stopped_during_an_installation_restarts_from_the_snapshot() {
    let (one, two) = PairedTransport::pair();
    let (source, other) = (start_on(1, one, without_tail()), start_on(2, two, without_tail()));
    source.put(50).await;
    source.replica.snapshot().await.unwrap();
    other.put(3).await;
    other.store.installs.hold();
    let _ = source.replica.transfer_leadership(Some(NodeId(2)), Duration::from_millis(1)).await;
    until("the installation has begun", || other.store.installs.begun() == 1).await;
    let ((), ()) = tokio::join!(other.replica.shutdown(), async {
        // The engine's task ends at once, so the log is not trimmed.
        let read = || other.replica.read_barrier(ReadMode::Index, Duration::from_millis(1));
        while !matches!(read().await, Err(RequestError::Stopped { .. })) {}
        other.store.installs.release();
    });
    other.replica.stopped().await.unwrap();
    assert_eq!(other.log.base().index, LogIndex::ZERO);

    let stores = (other.log.clone(), other.tables.clone(), other.store.clone());
    let again = start_over(2, PairedTransport::pair().0, without_tail(), stores);
    assert_eq!((again.base(), again.log.base().index), (LogIndex(50), LogIndex(50)));
    assert_eq!(again.replica.digest().await.unwrap(), source.replica.digest().await.unwrap());
    assert_eq!(again.put(1).await, LogIndex(51));
}
