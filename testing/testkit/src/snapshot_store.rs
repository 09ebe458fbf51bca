//! Conformance tests for a [`SnapshotStore`] and its [`Tables`]. [`run_all`] runs them on blank disks.
//!
//! ```text
//!   source: writes, takes a snapshot ──pieces──▶ target: receives, installs
//!                                       │            │
//!                   lost, duplicated, corrupt        closed, crashed at every point, opened again
//! ```
//!
//! Batch `n` adds a key and writes `n` to both tables. A test can thus check that tables contain all batches up to some
//! `n` and nothing else.

pub mod crashes;
pub mod damage;
pub mod receive;

use std::ops::{ControlFlow, Deref};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use consensus_api::{
    AppliedMembership, AppliedState, Ballot, LogId, LogIndex, LogTime, Member, Membership, NodeId, SnapshotId,
    SnapshotManifest, SnapshotStore, StoreId, Table, TableBatch, TableRead, Tables,
};

/// The tests write to the first two tables. There may be more.
const DATA: Table = Table(0);
const META: Table = Table(1);
const LAST: &[u8] = b"testkit last batch";
/// The size of a piece. It is small, so that a transfer needs many pieces.
const PIECE_BYTES: usize = 1000;

/// A disk, blank at first, on which tables and their snapshots can be opened repeatedly.
pub trait SnapshotDisk: Sized {
    /// The tables under test.
    type Tables: Tables;
    /// The snapshot store under test.
    type Store: SnapshotStore;

    /// Opens the tables and the snapshot store on this disk.
    fn open(&mut self) -> OpenStore<Self>;

    /// Shuts the tables and the snapshot store down cleanly.
    fn close(&mut self, open: OpenStore<Self>) {
        drop(open);
    }

    /// Simulates a power loss without writes in flight.
    fn crash(&mut self, open: OpenStore<Self>);

    /// Adds the applied state to a batch, as the store expects it.
    fn put_applied(batch: &mut TableBatch, applied: &AppliedState);

    /// Opens the closed disk, starts to install the received snapshot, and cuts the power at crash point `point`. Crash
    /// points are the places where a power loss makes a difference, counted from zero. Returns false if the
    /// installation completed first.
    fn crash_during_install(&mut self, manifest: &SnapshotManifest, point: u32) -> bool;

    /// Flips a bit of a stored snapshot while the store is open. `offset` counts bytes from the start of the snapshot's
    /// stream.
    fn corrupt_kept(&mut self, id: SnapshotId, offset: u64);

    /// Flips a bit of the snapshot that is being received, while the store is open. `offset` counts bytes from the
    /// start of the snapshot's stream.
    fn corrupt_received(&mut self, manifest: &SnapshotManifest, offset: u64);

    /// Returns the files that belong neither to the tables nor to a snapshot.
    fn orphans(&self) -> Vec<String>;
}

/// Open tables and their snapshots.
pub struct OpenStore<D: SnapshotDisk> {
    /// The tables, which an installed snapshot replaces.
    pub tables: Arc<D::Tables>,
    /// The store with the snapshots of these tables.
    pub store: Arc<D::Store>,
}

/// Runs every snapshot store test. `blank` must return a new, blank disk at each call.
///
/// # Panics
/// If the store fails a test.
pub fn run_all<D: SnapshotDisk>(mut blank: impl FnMut() -> D) {
    let tests: [fn(&mut dyn FnMut() -> D); 21] = [
        a_snapshot_taken_during_writes_is_consistent,
        the_two_newest_snapshots_are_kept,
        a_snapshot_in_transfer_is_kept_until_the_transfer_ends,
        a_snapshot_can_be_read_in_pieces_of_any_size,
        an_installed_snapshot_can_be_sent_to_another_node,
        views_keep_the_old_tables,
        installed_tables_can_be_written,
        receive::a_transfer_continues_after_an_interruption,
        receive::a_transfer_continues_after_a_restart,
        receive::bytes_at_another_offset_are_ignored,
        receive::a_new_transfer_replaces_the_current_one,
        receive::a_cancelled_transfer_starts_again,
        receive::an_incomplete_snapshot_is_not_installed,
        receive::an_outdated_snapshot_is_rejected,
        receive::installing_a_snapshot_twice_changes_nothing,
        receive::the_last_installed_snapshot_wins,
        damage::corruption_in_transit_is_detected,
        damage::corruption_of_a_received_snapshot_is_detected,
        damage::corruption_of_a_stored_snapshot_is_detected,
        damage::a_changed_manifest_is_rejected,
        crashes::an_installation_is_atomic,
    ];
    for test in tests {
        test(&mut blank);
    }
    crashes::an_installed_snapshot_survives_a_crash(&mut blank);
}

/// Returns the applied state after batch `number`.
fn applied(number: u64) -> AppliedState {
    let member = Member { address: "host:1".into(), store: StoreId(1), priority: 0 };
    let members = [(NodeId(1), member.clone()), (NodeId(2 + number / 100), member)];
    AppliedState {
        position: LogId { index: LogIndex(number), ballot: Ballot::new(1 + number / 10, NodeId(1)) },
        log_time: LogTime { millis: 10 * number },
        membership: Some(AppliedMembership::initial(Arc::new(Membership::of_voters(members)))),
        ..AppliedState::default()
    }
}

fn batch<D: SnapshotDisk>(number: u64) -> TableBatch {
    let mut batch = TableBatch::default();
    // The value is nearly incompressible.
    let value: Vec<u8> = (0..200_u64).map(|i| (((number * 1009 + i) * 0x9e37_79b9) >> 13) as u8).collect();
    batch.put(DATA, key(number), value);
    batch.put(DATA, LAST, number.to_string());
    batch.put(META, LAST, number.to_string());
    D::put_applied(&mut batch, &applied(number));
    batch
}

fn key(number: u64) -> String {
    format!("batch {number:06}")
}

impl<D: SnapshotDisk> OpenStore<D> {
    fn write(&self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.tables.write(batch::<D>(number)).expect("writes");
        }
    }

    fn take(&self) -> Arc<SnapshotManifest> {
        self.store.take().expect("takes")
    }

    fn list(&self) -> Vec<Arc<SnapshotManifest>> {
        self.store.list().expect("lists")
    }

    /// Reads the whole stream in pieces.
    fn stream(&self, manifest: &SnapshotManifest, piece_bytes: usize) -> Vec<u8> {
        let mut stream = Vec::new();
        loop {
            let piece =
                self.store.read(manifest.id, stream.len() as u64, piece_bytes).expect("reads").expect("is kept");
            if piece.is_empty() {
                return stream;
            }
            assert!(piece.len() <= piece_bytes, "{} bytes instead of at most {piece_bytes}", piece.len());
            stream.extend_from_slice(&piece);
        }
    }

    /// Receives the missing part of a snapshot up to `end`.
    fn receive_until(&self, manifest: &SnapshotManifest, stream: &[u8], end: usize) {
        let mut offset = self.store.receive(manifest).expect("receives");
        while offset < end as u64 {
            let from = usize::try_from(offset).expect("fits");
            let piece = &stream[from..end.min(from + PIECE_BYTES)];
            offset = self.store.append(manifest.id, offset, piece).expect("appends");
            assert_eq!(offset, (from + piece.len()) as u64);
        }
    }

    /// Receives a snapshot from another store and installs it.
    fn install_from(&self, source: &OpenStore<D>, manifest: &SnapshotManifest) {
        let stream = source.stream(manifest, PIECE_BYTES);
        self.receive_until(manifest, &stream, stream.len());
        self.store.install(manifest.id).expect("installs");
    }

    fn batch(&self) -> u64 {
        batch_of(&*self.tables)
    }
}

/// Returns the last batch in these tables. Asserts that they contain all batches up to that batch and nothing else.
fn batch_of<T: TableRead + ?Sized>(tables: &T) -> u64 {
    let last = |table| {
        let value = tables.get(table, LAST).expect("reads");
        value.map_or(0, |value| std::str::from_utf8(&value).expect("text").parse::<u64>().expect("a number"))
    };
    let number = last(DATA);
    assert_eq!(number, last(META), "the tables are of different batches");
    let mut found = 0;
    let visit = &mut |seen: &[u8], _: &[u8]| {
        found += 1;
        assert_eq!(seen, key(found).as_bytes(), "a batch is missing");
        ControlFlow::Continue(())
    };
    tables.scan(DATA, b"batch ", Some(b"batch!"), visit).expect("scans");
    assert_eq!(found, number, "the data table is of another batch");
    number
}

/// An open store with its disk.
struct OwnedStore<D: SnapshotDisk> {
    // The fields are dropped in this order.
    open: OpenStore<D>,
    _disk: D,
}

impl<D: SnapshotDisk> OwnedStore<D> {
    fn on(mut disk: D) -> OwnedStore<D> {
        OwnedStore { open: disk.open(), _disk: disk }
    }
}

impl<D: SnapshotDisk> Deref for OwnedStore<D> {
    type Target = OpenStore<D>;

    fn deref(&self) -> &OpenStore<D> {
        &self.open
    }
}

/// Creates a source with a snapshot after `batches` batches, and a blank target.
fn pair<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D, batches: u64) -> (OwnedStore<D>, Arc<SnapshotManifest>, D) {
    let source = OwnedStore::on(blank());
    source.write(1..=batches);
    let manifest = source.take();
    (source, manifest, blank())
}

/// Checks that a snapshot taken during concurrent writes contains exactly the batches up to its position.
pub fn a_snapshot_taken_during_writes_is_consistent<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let source = OwnedStore::on(blank());
    source.write(1..=10);
    let is_finished = AtomicBool::new(false);
    let mut taken = Vec::new();
    thread::scope(|scope| {
        let tables = source.tables.clone();
        let writer = scope.spawn(|| {
            let tables = tables;
            let mut number = 10;
            while !is_finished.load(Ordering::Acquire) && number < 50_000 {
                number += 1;
                tables.write(batch::<D>(number)).expect("writes");
            }
            number
        });
        for _ in 0..4 {
            // Wait for the writer. Otherwise an in-memory store would take all four snapshots before the writer starts.
            let last = || source.tables.get(META, LAST).expect("reads");
            let seen = last();
            while last() == seen && !writer.is_finished() {
                thread::yield_now();
            }
            let manifest = source.take();
            let target = OwnedStore::on(blank());
            target.install_from(&source, &manifest);
            assert_eq!(target.batch(), manifest.position.index.0);
            taken.push(manifest);
        }
        is_finished.store(true, Ordering::Release);
        let written = writer.join().expect("the writer writes");
        assert_eq!(source.batch(), written, "the writer must not block");
    });
    for manifest in &taken {
        let expected = applied(manifest.position.index.0);
        assert_eq!((manifest.position, manifest.log_time), (expected.position, expected.log_time));
        assert_eq!(Some(&manifest.membership), expected.membership.as_ref().map(|applied| &*applied.latest));
    }
    assert!(taken.is_sorted_by_key(|manifest| manifest.position.index));
    assert!(taken[0].position.index < taken[3].position.index, "nothing was written in the meantime");
}

/// Checks that a store keeps only its two newest snapshots, lists the newest first, and still has them after a crash.
pub fn the_two_newest_snapshots_are_kept<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let mut disk = blank();
    let open = disk.open();
    assert_eq!(open.list(), []);
    let mut taken = Vec::new();
    for number in 1..=4 {
        open.write([number]);
        taken.insert(0, open.take());
        taken.truncate(2);
        assert_eq!(open.list(), taken);
    }
    open.tables.flush().expect("flushes");
    disk.crash(open);
    let open = disk.open();
    assert_eq!(open.list(), taken);
    assert_eq!(disk.orphans(), [""; 0]);
    assert_eq!(open.batch(), 4);
}

/// Checks that an older snapshot is kept while it is marked as in transfer, and is deleted afterwards.
pub fn a_snapshot_in_transfer_is_kept_until_the_transfer_ends<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, sent, target) = pair(blank, 10);
    source.store.set_in_transfer(&[sent.id]);
    let [_, older, newest] = [11, 12, 13].map(|number| {
        source.write([number]);
        source.take()
    });
    assert_eq!(source.list(), [newest.clone(), older.clone(), sent.clone()]);
    let target = OwnedStore::on(target);
    target.install_from(&source, &sent);
    assert_eq!(target.batch(), 10);
    source.store.set_in_transfer(&[]);
    assert_eq!(source.list(), [newest, older]);
}

/// Checks that a snapshot's stream does not depend on the size of the reads. A read past the end must be empty, and a
/// read of an unknown snapshot must return `None`.
pub fn a_snapshot_can_be_read_in_pieces_of_any_size<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, _) = pair(blank, 60);
    let whole = source.stream(&manifest, usize::MAX);
    assert_eq!(whole.len() as u64, manifest.bytes());
    for piece_bytes in [1 << 20, 4097, 333] {
        assert!(source.stream(&manifest, piece_bytes) == whole, "pieces of {piece_bytes} bytes give another stream");
    }
    for offset in [manifest.bytes(), manifest.bytes() + 1, u64::MAX] {
        assert_eq!(source.store.read(manifest.id, offset, 100).expect("reads").expect("is kept").len(), 0);
    }
    assert_eq!(source.store.read(SnapshotId(manifest.id.0 ^ 1), 0, 100).expect("reads"), None);
}

/// Checks that a store keeps a snapshot that it has installed, and can send it to a third store.
pub fn an_installed_snapshot_can_be_sent_to_another_node<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, second) = pair(blank, 40);
    let second = OwnedStore::on(second);
    second.install_from(&source, &manifest);
    assert_eq!(second.list(), std::slice::from_ref(&manifest));
    let third = OwnedStore::on(blank());
    third.install_from(&second, &manifest);
    assert_eq!((third.batch(), third.list()), (40, vec![manifest]));
}

/// Checks that a view opened before an installation keeps reading the old tables, and that those tables are deleted
/// when the view is dropped.
pub fn views_keep_the_old_tables<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 50);
    let target = disk.open();
    target.write(1..=20);
    let view = target.tables.view();
    target.write(21..=30);
    target.install_from(&source, &manifest);
    target.write(51..=60);
    target.tables.flush().expect("flushes");
    assert_eq!((batch_of(&*view), target.batch()), (20, 60));
    drop(view);
    assert_eq!(disk.orphans(), [""; 0], "the old tables must be deleted after their last reader");
}

/// Checks that installed tables are durable, accept further writes, and can be the source of a new snapshot.
pub fn installed_tables_can_be_written<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, mut disk) = pair(blank, 30);
    let target = disk.open();
    target.write(1..=5);
    target.install_from(&source, &manifest);
    let persisted = target.tables.get_persisted(META, LAST).expect("reads");
    assert_eq!(persisted.as_deref(), Some(&b"30"[..]));
    target.write(31..=40);
    target.tables.flush().expect("flushes");
    disk.crash(target);
    let target = disk.open();
    assert_eq!(target.batch(), 40);
    target.write(41..=45);
    assert_eq!(target.take().position.index, LogIndex(45));
}
