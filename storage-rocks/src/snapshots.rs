//! Snapshots of the tables, which are RocksDB checkpoints: taking, keeping, receiving and installing them.
//!
//! ```text
//!   tables ─checkpoint─▶ taking/ ─checksums, manifest─▶ ID/ ─read─▶ stream ─append─▶ incoming/ ─checked─▶ ID/
//!      ▲                                                                                                   │
//!      └────────── replaced ◀─ pointer switched ◀─ opened ◀─ next generation, of hard links ◀───────────────┘
//! ```
//!
//! A checkpoint first flushes all column families together, so it contains all tables as of the same batch, regardless
//! of concurrent writes. Damaged and incomplete snapshots are deleted. An installation can be undone until the pointer
//! is switched.

mod archive;
mod background_io;
mod check;
mod checksum;
mod damaged;
mod incoming;
mod manifest;
mod portable;
mod retained;
mod source_damage;

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{
    AppliedState, LogId, LogIndex, LogStore, Membership, ReadApplied, ScrubCounts, SnapshotId, SnapshotManifest,
    SnapshotStore, StoreError, TableRead, Tables,
};
use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;

pub(crate) use archive::unpack;
pub use archive::{ExportOrigin, check_export, read_export_origin};
pub(crate) use check::SnapshotCheck;
pub(crate) use damaged::DamagedFiles;
pub(crate) use manifest::check_applied;
pub(crate) use portable::Conversions;
pub(crate) use retained::{RetainedSnapshots, SNAPSHOTS, has_snapshot_name, list, load};

use crate::database::check_background;
use crate::error::StorageError;
use crate::files;
use crate::generations::{Generation, Generations};
use crate::log::RocksLog;
use crate::tables::RocksTables;
use checksum::Algorithm;
use incoming::Incoming;

/// The directory of the snapshot that is being taken. RocksDB builds it in `taking.tmp`. The next start removes what a
/// crash leaves of either.
const TAKING: &str = "taking";
const EXPORT_BYTES: usize = 1 << 20;
/// The number of steps in which an export reads records before it writes a part. Records are larger than their
/// compressed files.
const STEPS_PER_EXPORTED_PART: usize = 4;
/// The maximum number of attempts to read the applied state between two batches.
const READS_MAX: usize = 100;

/// A [`SnapshotStore`] on RocksDB, opened by [`RocksStore::open`](crate::RocksStore::open).
pub struct RocksSnapshots {
    pub(crate) generations: Generations,
    pub(crate) retained: RetainedSnapshots,
    pub(crate) damaged: DamagedFiles,
    pub(crate) conversions: Conversions,
    pub(crate) tables: Arc<RocksTables>,
    pub(crate) log: Arc<RocksLog>,
    pub(crate) taking: Mutex<()>,
    pub(crate) applied: ReadApplied,
    pub(crate) scrub_counts: Mutex<ScrubCounts>,
    /// Whether every record of the tables must be read before the next snapshot is taken.
    pub(crate) needs_check: AtomicBool,
    /// The number of snapshots that could not be taken.
    pub(crate) failed: AtomicU64,
}

impl RocksSnapshots {
    /// Writes a snapshot to `out` as one file, verifying it along the way. The file is completed only after every
    /// record of the snapshot was read, because the checksums of its files do not show damage that is older than the
    /// snapshot. Newer snapshots do not evict it during the export. The file has the snapshot's
    /// [portable](SnapshotStore::portable) manifest.
    ///
    /// # Errors
    /// Returns [`StorageError::MissingSnapshot`] if the snapshot does not exist, [`StorageError::DamagedSnapshot`] if
    /// it is damaged, or an I/O error. If the tables have the same damage, they are marked for a
    /// [repair](crate::RocksStore::open_for_repair).
    pub fn export(&self, id: SnapshotId, out: &mut impl Write) -> Result<(), StorageError> {
        self.export_with_cluster(None, id, out)
    }

    /// Works like [`export`](RocksSnapshots::export), and names `cluster` in the file; see [`read_export_origin`].
    ///
    /// # Errors
    /// Fails like [`export`](RocksSnapshots::export).
    pub fn export_with_cluster(
        &self,
        cluster: Option<consensus_api::ClusterId>,
        id: SnapshotId,
        out: &mut impl Write,
    ) -> Result<(), StorageError> {
        let missing = || StorageError::MissingSnapshot { id, have: 0 };
        let pin = self.retained.pin(id).ok_or_else(missing)?;
        let unreadable = |error: StorageError| {
            let error = error.in_snapshot(id);
            if matches!(error, StorageError::DamagedSnapshot { .. }) {
                self.discard_damaged(&pin.snapshot);
                if let Err(error) = self.check_tables() {
                    tracing::warn!(%error, "the tables have failed their check after a failed export");
                }
            }
            error
        };
        let names = self.tables.live().names.clone();
        let tables = Generation::open_to_read(&self.retained.path_of(id), &names).map_err(unreadable)?;
        tables.check_files().map_err(unreadable)?;
        let mut records = tables.cursor();
        archive::write_header(cluster, &*self.portable_manifest(id, u64::MAX)?.ok_or_else(missing)?, out)?;
        let mut offset = 0;
        while offset < pin.snapshot.bytes() {
            let bytes = self.read(id, offset, EXPORT_BYTES)?.ok_or_else(missing)?;
            offset += bytes.len() as u64;
            // Read the records between the parts, so that the receiver does not wait long for any part.
            let steps = if offset < pin.snapshot.bytes() { STEPS_PER_EXPORTED_PART } else { usize::MAX };
            records.advance(&tables.db, steps).map_err(unreadable)?;
            archive::write(out, &bytes)?;
        }
        out.flush().map_err(|source| StorageError::ExportIo { doing: "write", source })
    }

    /// Imports a snapshot from a file that [`export`](RocksSnapshots::export) wrote. It can then be installed.
    ///
    /// # Errors
    /// Fails like [`check_export`], or with an I/O error. The part that was received is then deleted.
    pub fn import(&self, mut input: impl Read) -> Result<SnapshotManifest, StorageError> {
        let snapshot = archive::read_header(&mut input)?;
        let current = self.receive(&snapshot)?;
        let read = archive::read_files(&snapshot, &mut input, &mut |offset, bytes| {
            // Bytes that were received earlier are read again, to verify the file.
            let skip = usize::try_from(current.saturating_sub(offset)).unwrap_or(usize::MAX).min(bytes.len());
            if skip < bytes.len() {
                self.append(snapshot.id, offset + skip as u64, &bytes[skip..])?;
            }
            Ok(())
        });
        read.inspect_err(|_| self.retained.incoming.lock().give_up())?;
        Ok(snapshot)
    }

    /// Deletes a damaged snapshot, after recording which of its damaged files the tables share. If recording fails, the
    /// snapshot stays, because its checksums are the only evidence of the damage. Tables that share a damaged file are
    /// marked for a repair.
    fn discard_damaged(&self, snapshot: &SnapshotManifest) {
        let RocksSnapshots { retained, damaged, tables, .. } = self;
        let directory = retained.path_of(snapshot.id);
        match damaged.record(&directory, snapshot, &[tables.live().path(), &directory.with_file_name(TAKING)]) {
            Ok(()) => {
                retained.discard(snapshot.id);
                self.scrub_counts.lock().damaged_snapshots += 1;
            }
            Err(error) => tracing::error!(%error, "cannot record damaged files; the damaged snapshot is kept"),
        }
        self.mark_tables_with_damaged_file();
    }

    /// Deletes a stored snapshot if this error shows that it is damaged.
    fn discard_if_damaged(&self, id: SnapshotId, error: &StorageError) {
        if let Some(kept) = self.retained.find(id).filter(|_| matches!(error, StorageError::DamagedSnapshot { .. })) {
            tracing::error!(%error, "a snapshot was damaged on the disk");
            self.discard_damaged(&kept);
        }
    }

    /// Deletes all snapshots.
    pub(crate) fn discard_all(&self) {
        self.retained.list().iter().for_each(|snapshot| self.retained.discard(snapshot.id));
    }

    /// Deletes the snapshots that are not being exported. First waits until no snapshot is being taken or installed.
    pub(crate) fn discard_unpinned(&self) {
        let _taking = self.taking.lock();
        let _incoming = self.retained.incoming.lock();
        self.retained.discard_unpinned();
    }

    fn read_applied(&self, tables: &dyn TableRead, what: &str) -> Result<AppliedState, StorageError> {
        (self.applied)(tables).map_err(|source| StorageError::UnreadableAppliedState { what: what.to_owned(), source })
    }

    /// Reads this node's applied state. The state may consist of several records, and a batch may be written between
    /// two reads, so the read is repeated until no write intervenes. A RocksDB snapshot would be simpler, but releasing
    /// it makes RocksDB rewrite old files, which the tables would then no longer share with the last snapshot.
    fn applied_state(&self) -> Result<AppliedState, StorageError> {
        let live = self.tables.live();
        for _ in 0..READS_MAX {
            let before = live.db.latest_sequence_number();
            let applied = self.read_applied(&*live, "this node");
            if live.db.latest_sequence_number() == before {
                return applied;
            }
        }
        self.read_applied(&*self.tables.view(), "this node")
    }

    /// Takes a snapshot, and counts a failure.
    fn take_with(&self, algorithm: Algorithm) -> Result<Arc<SnapshotManifest>, StoreError> {
        let taken = self.take_unless_current(algorithm);
        let has_failed = taken.as_ref().is_err_and(|error| !matches!(error, StorageError::NoMembers));
        self.failed.fetch_add(has_failed.into(), Ordering::Relaxed);
        Ok(taken?)
    }

    /// Takes a snapshot, unless the newest snapshot is up to date. With SHA-256, the snapshot is portable.
    fn take_unless_current(&self, algorithm: Algorithm) -> Result<Arc<SnapshotManifest>, StorageError> {
        let _lock = self.taking.lock();
        let retained = &self.retained;
        if self.needs_check.swap(false, Ordering::AcqRel) {
            self.check_tables()?;
        }
        let live = self.tables.live();
        live.check_undamaged()?;
        live.check_files_and_manifest().map_err(|error| live.note_damage(error))?;
        let applied = self.applied_state()?;
        if applied.membership.is_none() {
            return Err(StorageError::NoMembers);
        }
        if let Some(newest) = retained.list().into_iter().next().filter(|newest| newest.position == applied.position)
            && (algorithm == Algorithm::Xxh3 || checksum::is_portable(&newest.files))
            && self.has_all_writes(newest.id, &live)
        {
            return Ok(newest);
        }
        let taking = retained.directory()?.join(TAKING);
        // RocksDB refuses a checkpoint while the directory of a failed one exists.
        files::remove(&taking.with_extension("tmp"))?;
        files::remove(&taking)?;
        let taken = self.create_checkpoint(&taking, &live, algorithm).map_err(|error| live.note_damage(error));
        taken.and_then(|manifest| retained.keep(&taking, manifest)).inspect_err(|_| files::discard(&taking))
    }

    /// Returns whether the tables were not written after this snapshot. The index does not tell: a program's database is
    /// copied to the tables on demand, without a further entry.
    fn has_all_writes(&self, id: SnapshotId, live: &Generation) -> bool {
        let kept = Generation::open_to_read(&self.retained.path_of(id), &live.names);
        kept.is_ok_and(|kept| kept.db.latest_sequence_number() == live.db.latest_sequence_number())
    }

    /// Takes a snapshot of `live` in the directory `taking`.
    fn create_checkpoint(
        &self,
        taking: &Path,
        live: &Generation,
        algorithm: Algorithm,
    ) -> Result<SnapshotManifest, StorageError> {
        // Check the free space first, because a failed flush is fatal to the tables.
        files::check_free_space(taking.parent().unwrap_or(taking), live.unflushed_bytes()?)?;
        let between_writes = self.tables.checkpoint.lock();
        // The checkpoint's own flush can return early, and the snapshot would then lack the last batches.
        live.flush().or_else(|error| check_background(&live.db).and(Err(error)))?;
        let checkpoint = Checkpoint::new(&live.db).map_err(StorageError::rocks("prepare a snapshot"))?;
        if let Err(source) = checkpoint.create_checkpoint(taking) {
            // The checkpoint flushes again, and a failed flush is fatal to the tables.
            check_background(&live.db)?;
            return Err(StorageError::rocks("take a snapshot of the tables")(source));
        }
        drop(between_writes);
        let applied = self.read_applied(&Generation::open_to_read(taking, &live.names)?, "the snapshot")?;
        let membership = Membership::clone(&applied.membership.as_ref().ok_or(StorageError::NoMembers)?.latest);
        let newest = self.retained.list().into_iter().next();
        let known = newest.as_ref().map(|newest| (self.retained.path_of(newest.id), newest));
        let known = known.as_ref().map(|(directory, newest)| (directory.as_path(), &***newest));
        let mut files = manifest::list_files(taking, known, algorithm)?;
        if let Some(newest) = newest.filter(|_| algorithm == Algorithm::Sha256) {
            self.convert(taking, &newest, &mut files, u64::MAX)?;
        }
        if let Some(file) = self.damaged.find(taking, &files) {
            return Err(StorageError::DamagedTables { file });
        }
        manifest::new(applied.position, applied.log_time, membership, files)
    }

    /// Checks the snapshot that is to be installed, and keeps it if it was just received.
    fn check_and_keep(
        &self,
        incoming: &mut Incoming,
        id: SnapshotId,
        applied: LogIndex,
    ) -> Result<Arc<SnapshotManifest>, StorageError> {
        let retained = &self.retained;
        let check_newer = |snapshot: &SnapshotManifest| match snapshot.position.index {
            index if index < applied => Err(StorageError::OutdatedSnapshot { id, index, applied }),
            _ => Ok(()),
        };
        if let Some(kept) = retained.find(id) {
            check_newer(&kept)?;
            check_files(&retained.path_of(id), &kept).inspect_err(|error| {
                if !error.is_io_error() {
                    self.discard_damaged(&kept);
                }
            })?;
            return Ok(kept);
        }
        let received = incoming.received(id)?.clone();
        check_newer(&received).inspect_err(|_| incoming.give_up())?;
        incoming.check(&received).inspect_err(|error| {
            if !error.is_io_error() {
                incoming.give_up();
            }
        })?;
        // After an error the directory may or may not have been renamed.
        let kept = retained.keep(incoming.path(), received).inspect_err(|_| incoming.give_up())?;
        incoming.clear();
        Ok(kept)
    }

    /// Opens the files of a snapshot as the next generation, reads every record, and checks its applied state against
    /// the manifest.
    fn open_as_tables(&self, snapshot: &SnapshotManifest) -> Result<Generation, StorageError> {
        let directory = self.retained.path_of(snapshot.id);
        let next = self.generations.prepare(&directory, &snapshot.files);
        let next = next.map_err(|error| error.in_snapshot(snapshot.id))?;
        next.check_records().map_err(|error| error.in_snapshot(snapshot.id))?;
        let what = format!("snapshot {}", snapshot.id);
        let found = self.read_applied(&next, &what)?;
        check_applied(snapshot, &found).map_err(|what| StorageError::DamagedSnapshot { id: snapshot.id, what })?;
        Ok(next)
    }

    /// Makes a prepared generation the live tables. They end at `position`.
    pub(crate) fn switch_to(&self, next: Generation, position: LogId) -> Result<(), StorageError> {
        self.generations.switch(&next, position)?;
        let old = self.tables.replace(next);
        self.damaged.retain_files_of(self.tables.live().path());
        self.generations.retire(&old);
        if old.damage.get().is_some() {
            tracing::warn!(index = position.index.0, "damaged tables replaced");
            self.scrub_counts.lock().table_repairs += 1;
        }
        let was_placeholder = old.is_placeholder();
        drop(old);
        if was_placeholder && let Err(error) = self.generations.remove_orphans() {
            tracing::warn!(%error, "cannot remove the damaged tables; the next start tries again");
        }
        Ok(())
    }
}

impl SnapshotStore for RocksSnapshots {
    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        self.take_with(Algorithm::Sha256)
    }

    fn take_local(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        // The disk frees the blocks of a deleted file when the file is closed.
        let evicted = self.retained.open_next_evicted();
        self.take_with(Algorithm::Xxh3).inspect(|_| files::free_slowly(evicted, drop))
    }

    fn portable(&self, snapshot: &Arc<SnapshotManifest>) -> Result<Option<Arc<SnapshotManifest>>, StoreError> {
        Ok(self.portable_manifest(snapshot.id, portable::STEP_BYTES)?)
    }

    fn set_in_transfer(&self, ids: &[SnapshotId]) {
        self.retained.set_in_transfer(ids);
    }

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError> {
        Ok(self.retained.list())
    }

    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StoreError> {
        Ok(self.retained.read(id, offset, bytes_max).inspect_err(|error| self.discard_if_damaged(id, error))?)
    }

    fn report_failed_install(&self) {
        self.needs_check.store(true, Ordering::Release);
    }

    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, StoreError> {
        if let Some(kept) = self.retained.find(manifest.id) {
            return Ok(kept.bytes());
        }
        self.retained.directory()?;
        Ok(self.retained.incoming.lock().receive(manifest)?)
    }

    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StoreError> {
        if let Some(kept) = self.retained.find(id) {
            return Ok(kept.bytes());
        }
        Ok(self.retained.incoming.lock().append(id, offset, bytes)?)
    }

    fn install(&self, id: SnapshotId) -> Result<(), StoreError> {
        let mut incoming = self.retained.incoming.lock();
        // Damaged tables are replaced by any snapshot from which the log continues.
        let is_repair = self.tables.live().damage.get().is_some();
        let applied = if is_repair { self.log.base().index } else { self.applied_state()?.position.index };
        let snapshot = self.check_and_keep(&mut incoming, id, applied)?;
        if snapshot.position.index == applied && !is_repair {
            return Ok(());
        }
        let next = self.open_as_tables(&snapshot).inspect_err(|error| {
            if !error.is_io_error() {
                self.retained.discard(id);
            }
        })?;
        if is_repair {
            self.log.adopt_base_ballot(snapshot.position)?;
        }
        Ok(self.switch_to(next, snapshot.position)?)
    }

    fn cancel_receive(&self) {
        self.retained.incoming.lock().give_up();
    }

    fn installed(&self) -> Result<Option<LogId>, StoreError> {
        let installed = self.generations.live().installed;
        Ok(installed.filter(|installed| installed.index > self.log.base().index))
    }
}

/// Checks every file of the snapshot in `directory` against its checksum.
pub(crate) fn check_files(directory: &Path, manifest: &SnapshotManifest) -> Result<(), StorageError> {
    background_io::check_all(directory, manifest.id, &manifest.files)
}
