//! Runs the shared tests for stores, and some for the simulated faults.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::error::Error;
use std::sync::Arc;

use consensus_api::*;
use memory::{MemoryLog, MemorySnapshotError, MemorySnapshots, MemoryStore, MemoryTables};
use testkit::log_store::{LogStoreFactory, WrittenPart};
use testkit::snapshot_store::{OpenStore, SnapshotDisk};
use testkit::{log_store, snapshot_store, store};

const META: Table = Table(1);
const APPLIED: &[u8] = b"applied";

fn read_applied(tables: &dyn TableRead) -> Result<AppliedState, Box<dyn Error + Send + Sync>> {
    let Ok(Some(bytes)) = tables.get(META, APPLIED) else { return Ok(AppliedState::default()) };
    let (position, log_time, membership) = codec::decode(&bytes)?;
    Ok(AppliedState { position, log_time, membership, ..AppliedState::default() })
}

/// Keeps all writes across restarts.
#[derive(Default)]
struct LogDisk(MemoryLog);

impl LogStoreFactory for LogDisk {
    type Store = MemoryLog;

    fn open(&mut self) -> Result<MemoryLog, consensus_api::StoreError> {
        Ok(self.0.clone())
    }

    fn crash(&mut self, _: MemoryLog) {}

    fn crash_during(&mut self, store: MemoryLog, writes: &[Write], reached: WrittenPart) {
        if reached == WrittenPart::Everything {
            store.write(writes).unwrap();
        }
    }
}

#[test]
fn the_log_passes_the_log_store_tests() {
    log_store::run_all(LogDisk::default);
}

/// Keeps tables and snapshots across restarts.
struct TablesDisk {
    tables: Arc<MemoryTables>,
    store: Arc<MemorySnapshots>,
}

impl TablesDisk {
    fn blank() -> TablesDisk {
        let tables = Arc::new(MemoryTables::new());
        TablesDisk { store: Arc::new(MemorySnapshots::new(tables.clone(), read_applied)), tables }
    }
}

impl SnapshotDisk for TablesDisk {
    type Tables = MemoryTables;
    type Store = MemorySnapshots;

    fn open(&mut self) -> OpenStore<TablesDisk> {
        OpenStore { tables: self.tables.clone(), store: self.store.clone() }
    }

    fn crash(&mut self, _: OpenStore<TablesDisk>) {
        self.tables.crash(0);
        self.store.crash(true);
    }

    fn put_applied(batch: &mut TableBatch, applied: &AppliedState) {
        let AppliedState { position, log_time, membership, .. } = applied;
        batch.put(META, APPLIED, codec::encode(&(position, log_time, membership)).unwrap());
    }

    /// There are two points: before and after the installation.
    fn crash_during_install(&mut self, manifest: &SnapshotManifest, point: u32) -> bool {
        if point > 0 {
            self.store.install(manifest.id).unwrap();
        }
        self.tables.crash(0);
        self.store.crash(true);
        point < 2
    }

    fn corrupt_kept(&mut self, id: SnapshotId, offset: u64) {
        assert!(self.store.flip_bit(id, offset));
    }

    fn corrupt_received(&mut self, manifest: &SnapshotManifest, offset: u64) {
        assert!(self.store.flip_bit(manifest.id, offset));
    }

    fn orphans(&self) -> Vec<String> {
        Vec::new()
    }
}

#[test]
fn snapshots_pass_the_snapshot_store_tests() {
    snapshot_store::run_all(TablesDisk::blank);
}

#[test]
fn the_store_keeps_its_identity() {
    let owner = StoreOwner::new(NodeId(1), EngineName::new("any"));
    store::keeps_its_identity(|store: Option<MemoryStore>| match store {
        None => MemoryStore::new(StoreId(5), owner, read_applied),
        Some(store) => {
            store.reopen();
            store
        }
    });
}

/// Tables with twenty keys.
fn written() -> Arc<MemoryTables> {
    let tables = Arc::new(MemoryTables::new());
    for key in 0..20_u8 {
        let mut batch = TableBatch::default();
        batch.put(Table(0), vec![key], vec![0; 100]);
        tables.write(batch).unwrap();
    }
    tables
}

#[test]
fn an_incoming_snapshot_may_survive_a_crash() {
    let from = MemorySnapshots::new(written(), read_applied);
    let manifest = from.take().unwrap();
    for (survives, expected) in [(true, 100), (false, 0)] {
        let to = MemorySnapshots::new(Arc::default(), read_applied);
        to.receive(&manifest).unwrap();
        to.append(manifest.id, 0, &from.read(manifest.id, 0, 100).unwrap().unwrap()).unwrap();
        to.crash(survives);
        assert_eq!(to.receive(&manifest).unwrap(), expected);
    }
}

#[test]
fn a_local_snapshot_gets_its_checksums_in_steps_when_it_leaves() {
    let (tables, value) = (written(), bytes::Bytes::from(vec![7; 1 << 20]));
    tables
        .write(TableBatch { changes: (0..70).map(|key| (Table(2), vec![key].into(), Some(value.clone()))).collect() })
        .unwrap();
    let store = MemorySnapshots::new(tables, read_applied);
    let (local, complete) = (store.take_local().unwrap(), store.take().unwrap());
    assert_ne!(local.id, complete.id);
    assert_eq!([(); 2].map(|()| store.portable(&local).unwrap()), [None, Some(complete.clone())]);
    assert_eq!(store.portable(&complete).unwrap(), Some(complete.clone()));
    let end = |id| store.read(id, local.bytes() - 100, 200).unwrap().unwrap();
    assert_eq!((end(local.id).len(), end(local.id)), (100, end(complete.id)));
}

#[test]
fn a_full_disk_changes_neither_tables_nor_snapshots() {
    let tables = written();
    let store = MemorySnapshots::new(tables.clone(), read_applied);
    let manifest = store.take().unwrap();
    store.set_full(true);
    assert!(matches!(store.take().unwrap_err().downcast(), Ok(MemorySnapshotError::Full)));
    assert!(matches!(store.receive(&manifest).unwrap_err().downcast(), Ok(MemorySnapshotError::Full)));
    assert_eq!(store.list().unwrap(), [manifest]);
    assert_eq!(tables.get(Table(0), &[19]).unwrap(), Some(vec![0; 100].into()));
    store.set_full(false);
    assert!(store.take().is_ok());
}
