//! A node without tables fetches a snapshot from a running peer.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{LogIndex, Member, Membership, NodeId, ReplicatedLog, StoreId};
use memory::{MemorySnapshots, MemoryTables};
use replica::transfer::TransferSettings;
use replica::{Parts, Replica, SnapshotSettings, fetch_snapshot};

use crate::gated::PairedTransport;
use crate::parts::{MemoryLog, Solo, TEST_TIMEOUT, config};
use crate::table_machine::{TableMachine, get, put, read_applied};

/// Starts node 1 of two members. It has applied three puts, and has taken a snapshot of them.
async fn start_source(transport: PairedTransport) -> Replica {
    let tables = Arc::new(MemoryTables::new());
    let snapshots = Arc::new(MemorySnapshots::new(tables.clone(), read_applied));
    let mut config = config(NodeId(1), 16, SnapshotSettings::on_demand());
    let member = Member { address: "nowhere:1".into(), store: StoreId(1), priority: 0 };
    config.founders = Membership::of_voters([(NodeId(1), member.clone()), (NodeId(2), member)]);
    let parts = Parts::new(Arc::new(MemoryLog::default()), Arc::new(transport), TableMachine(tables), snapshots);
    let replica = replica::start::<Solo>(config, parts).unwrap();
    for _ in 0..3 {
        replica.propose(put("k", b"v"), TEST_TIMEOUT).await.unwrap();
    }
    assert_eq!(replica.snapshot().await, Ok(LogIndex(3)));
    replica
}

/// Returns the tables after the fetch, or `None` if it takes longer than `timeout`.
async fn fetch(transport: &PairedTransport, base: u64, timeout: Duration) -> Option<Arc<MemoryTables>> {
    let (tables, settings) = (Arc::new(MemoryTables::new()), TransferSettings::default());
    let snapshots = Arc::new(MemorySnapshots::new(tables.clone(), read_applied));
    let fetching = fetch_snapshot(snapshots, transport, LogIndex(base), &settings);
    assert_eq!(tokio::time::timeout(timeout, fetching).await.ok()?.unwrap(), LogIndex(3));
    Some(tables)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_gets_a_snapshot_that_ends_exactly_at_its_base() {
    let (one, two) = PairedTransport::pair();
    let _source = start_source(one).await;
    let tables = fetch(&two, 3, TEST_TIMEOUT).await.unwrap();
    let item = get(&tables, "k").unwrap();
    assert_eq!((item.value, item.version), (b"v".to_vec(), 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_ends_before_the_base_is_not_installed() {
    let (one, two) = PairedTransport::pair();
    let _source = start_source(one).await;
    assert!(fetch(&two, 4, Duration::from_millis(300)).await.is_none());
}
