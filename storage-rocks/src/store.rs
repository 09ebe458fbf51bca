use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus_api::{
    ClusterId, InitialCluster, NodeId, ReadApplied, SnapshotId, Store, StoreCounts, StoreError, StoreIdent, StoreOwner,
    StoreStart,
};
use parking_lot::Mutex;

use crate::damage_mark;
use crate::database::{Database, Durability, memory_bytes};
use crate::directory;
use crate::error::StorageError;
use crate::files;
use crate::generations::Generations;
use crate::identity;
use crate::last_run::{self, LastRun};
use crate::log::RocksLog;
use crate::manifest_repair;
use crate::preflight::{self, ReadOnlyLog};
use crate::record::IDENT_KEY;
use crate::reserve::Reserve;
use crate::settings;
use crate::snapshots::{DamagedFiles, RetainedSnapshots, RocksSnapshots, SNAPSHOTS};
use crate::tables::RocksTables;

/// The options for [`RocksStore::open`].
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions<'a> {
    /// Whether a write to the log waits until it is synced. If not, a power failure may lose acknowledged writes,
    /// including votes.
    pub sync: bool,
    /// The names of the tables. A [`Table`](consensus_api::Table) is an index into this list.
    pub tables: &'a [&'a str],
    /// Reads the applied index and the members from the tables.
    pub applied: ReadApplied,
    /// The memory budget for write buffers and block caches, in bytes; see
    /// [`MEMORY_BYTES_DEFAULT`](crate::MEMORY_BYTES_DEFAULT).
    pub memory_bytes: usize,
}

/// The identity and the version of the users, which share a record.
type StoredIdent = (StoreIdent, u32);

/// What an open accepts, although it would usually be an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tolerates {
    Nothing,
    DamagedTables,
    UnsafeCopy,
}

/// A [`Store`] in a data directory. The directory stays locked until the store and all its parts are dropped.
pub struct RocksStore {
    snapshots: Arc<RocksSnapshots>,
    ident: Mutex<StoredIdent>,
    pub(crate) path: PathBuf,
    pub(crate) reserve: Mutex<Reserve>,
    _lock: File,
}

impl RocksStore {
    /// Opens the data directory `path` for `owner`, and increments its boot count. Creates the store if the directory
    /// does not exist or is empty.
    ///
    /// # Errors
    /// Fails if, for example, the directory is in use, belongs to another node or engine, is damaged, or is an unsafe
    /// copy. The directory is then unchanged, with three exceptions: a torn last record of a RocksDB manifest is
    /// truncated, other users lose access, and the reserve is released if the disk is full.
    pub fn open(path: &Path, owner: StoreOwner, options: StoreOptions<'_>) -> Result<RocksStore, StorageError> {
        RocksStore::open_with(path, owner, options, Tolerates::Nothing)
    }

    /// Works like [`open`](RocksStore::open), but also opens a copy of a running node's files. No node may run on the
    /// result before [`begin_new_cluster`](RocksStore::begin_new_cluster): only the old cluster relies on the promises that a
    /// copy may lack.
    ///
    /// # Errors
    /// Fails like [`open`](RocksStore::open) for any other reason.
    pub fn open_for_new_cluster(
        path: &Path,
        owner: StoreOwner,
        options: StoreOptions<'_>,
    ) -> Result<RocksStore, StorageError> {
        RocksStore::open_with(path, owner, options, Tolerates::UnsafeCopy)
    }

    /// Works like [`open`](RocksStore::open), but also succeeds if only the tables are damaged. If
    /// [`table_damage`](RocksStore::table_damage) then reports damage, the tables must not be used until
    /// [`repair_tables`](RocksStore::repair_tables) or an installed snapshot has replaced them.
    ///
    /// # Errors
    /// Fails like [`open`](RocksStore::open) for any other reason, such as a damaged log.
    pub fn open_for_repair(
        path: &Path,
        owner: StoreOwner,
        options: StoreOptions<'_>,
    ) -> Result<RocksStore, StorageError> {
        let store = RocksStore::open_with(path, owner, options, Tolerates::DamagedTables)?;
        store.check_log_reaches_damaged_tables(options)?;
        store.check_tables_reach_log();
        Ok(store)
    }

    fn open_with(
        path: &Path,
        owner: StoreOwner,
        options: StoreOptions<'_>,
        tolerates: Tolerates,
    ) -> Result<RocksStore, StorageError> {
        let lock = directory::lock(path)?;
        let is_copy = match last_run::check(path, &lock) {
            Err(StorageError::UnsafeCopy { .. }) if tolerates == Tolerates::UnsafeCopy => true,
            checked => checked.map(|()| false)?,
        };
        let reserve = Mutex::new(Reserve::open(path, options.memory_bytes)?);
        let log_path = path.join(directory::LOG);
        let length_record = path.join(directory::LOG_MANIFEST_LENGTH);
        manifest_repair::cut_off(&log_path, Some(&length_record))?;
        let (ident, last_batch) = match ReadOnlyLog::open(path)? {
            Some(log) => check_log(path, &log, owner)?,
            None => (None, 0),
        };
        // Without an identity the log is lost too, and the node must not start as if it were new.
        let (generations, tables) = match tolerates == Tolerates::DamagedTables && ident.is_some() {
            true => damage_mark::open_tables(path, options.tables, options.memory_bytes)?,
            false => Generations::open(path, options.tables, options.memory_bytes)?,
        };
        if ident.is_none() && !tables.is_blank()? {
            return Err(StorageError::TablesWithoutLog { path: path.to_owned() });
        }
        let (mut ident, users_version) = match ident {
            Some(ident) => ident,
            None => (StoreIdent::new(identity::random_store_id()?, owner), 0),
        };
        let mut database = Database::open(&log_path, (options.sync, options.memory_bytes), last_batch)?;
        directory::sync_names(path)?;
        manifest_repair::record_length(&log_path, &length_record)?;
        database.enable_compactions()?;
        ident.boots += 1;
        // This also raises the format of an older directory, so it precedes every other write.
        write_ident(&database, &ident, users_version)?;
        // A copy keeps the note of its original until it has left the cluster.
        database.last_run = (!is_copy).then(|| LastRun::begin(path, &lock)).transpose()?;
        let log = Arc::new(RocksLog::open(database, ident.store)?);
        let tables = Arc::new(RocksTables::new(tables));
        if !tables.live().is_placeholder() {
            generations.remove_orphans()?;
        }
        let damaged = DamagedFiles::load(&path.join(SNAPSHOTS), tables.live().path())?;
        let retained = RetainedSnapshots::open(path)?;
        tracing::info!(path = %path.display(), store = %ident.store, boots = ident.boots, "store opened");
        let (taking, applied, scrub_counts) = (Mutex::default(), options.applied, Mutex::default());
        let (needs_check, failed) = Default::default();
        let snapshots = RocksSnapshots {
            generations,
            retained,
            damaged,
            conversions: Default::default(),
            tables,
            log,
            taking,
            applied,
            scrub_counts,
            needs_check,
            failed,
        };
        Ok(RocksStore {
            snapshots: Arc::new(snapshots),
            ident: Mutex::new((ident, users_version)),
            path: path.to_owned(),
            reserve,
            _lock: lock,
        })
    }

    /// Records durably that a peer has seen a later state of this store. The directory is then an old copy, and cannot be
    /// opened again.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn mark_outdated(&self) -> Result<(), StorageError> {
        self.log().database().last_run.as_ref().map_or(Ok(()), LastRun::mark_outdated)
    }

    /// Records durably that the data differs from that of other nodes. Every later attempt to open the directory fails
    /// with `reason`, which should name the remedy, until an operator deletes the file `diverged`.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn mark_diverged(&self, reason: &str) -> Result<(), StorageError> {
        // The file is written in place, so that it exists even if the disk has no space for its content.
        let written = files::write_synced(&self.path.join(directory::DIVERGED), format!("{reason}\n").as_bytes());
        files::sync_directory(&self.path).and(written)
    }

    /// Returns the previous start of this store, and the last start of each peer that it met while it had format 18.
    ///
    /// # Errors
    /// Fails if the note of the peers exists but cannot be read.
    pub fn counted_starts(&self) -> Result<BTreeMap<NodeId, StoreStart>, StorageError> {
        let mut starts: BTreeMap<_, _> = files::read_note(&self.path.join(directory::PEER_STARTS))?.unwrap_or_default();
        let StoreIdent { owner, store, boots, .. } = self.ident();
        starts.extend((boots > 1).then(|| (owner.node, StoreStart { store, boots: boots - 1, incarnation: 0 })));
        Ok(starts)
    }

    /// Returns the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the highest version of the users that was [recorded](RocksStore::record_users_version), or zero.
    pub fn users_version(&self) -> u32 {
        self.ident.lock().1
    }

    /// Durably records that the cluster's users have reached this version, even if the tables lack it. A lower version
    /// than before has no effect.
    ///
    /// # Errors
    /// Fails if the identity cannot be written.
    pub fn record_users_version(&self, version: u32) -> Result<(), StorageError> {
        let (ident, recorded) = &mut *self.ident.lock();
        if version > *recorded {
            write_ident(self.log().database(), ident, version)?;
            *recorded = version;
        }
        Ok(())
    }

    /// Records durably that this store was restored from a snapshot.
    pub(crate) fn set_restored_from(&self, snapshot: SnapshotId) -> Result<(), StorageError> {
        self.update_ident(|ident| {
            let initial = InitialCluster { restored_from: Some(snapshot), ..ident.initial.clone() };
            Ok(StoreIdent { initial, ..ident.clone() })
        })
    }

    pub(crate) fn update_ident(
        &self,
        change: impl FnOnce(&StoreIdent) -> Result<StoreIdent, StorageError>,
    ) -> Result<(), StorageError> {
        let (ident, users_version) = &mut *self.ident.lock();
        let next = change(ident)?;
        if next != *ident {
            write_ident(self.log().database(), &next, *users_version)?;
            *ident = next;
        }
        Ok(())
    }
}

impl Store for RocksStore {
    type Log = RocksLog;
    type Tables = RocksTables;
    type Snapshots = RocksSnapshots;

    fn log(&self) -> Arc<RocksLog> {
        self.snapshots.log.clone()
    }

    fn tables(&self) -> Arc<RocksTables> {
        self.snapshots.tables.clone()
    }

    fn snapshots(&self) -> Arc<RocksSnapshots> {
        self.snapshots.clone()
    }

    fn ident(&self) -> StoreIdent {
        self.ident.lock().0.clone()
    }

    fn bind_cluster(&self, initial: InitialCluster) -> Result<ClusterId, StoreError> {
        let expected = initial.cluster_id();
        let other = |found| StorageError::OtherCluster { path: self.path.clone(), found, expected };
        self.update_ident(|ident| ident.bound_to(initial).map_err(other))?;
        Ok(expected)
    }

    fn counts(&self) -> StoreCounts {
        let (log, tables) = (self.log(), self.tables().live());
        let scrub = *self.snapshots.scrub_counts.lock();
        StoreCounts {
            scrub,
            failed_snapshots: self.snapshots.failed.load(std::sync::atomic::Ordering::Relaxed),
            log: self.log().counts(),
            table_writes: self.tables().writes(),
            memory_bytes: memory_bytes(&log.database().db, &[settings::ENTRIES, settings::DEFAULT])
                + memory_bytes(&tables.db, &tables.names),
        }
    }
}

/// Returns the store's identity and the number of the log's last batch, or why the store must not be opened.
fn check_log(path: &Path, log: &ReadOnlyLog, owner: StoreOwner) -> Result<(Option<StoredIdent>, u64), StorageError> {
    let ident = preflight::get(&log.db, IDENT_KEY, |bytes| identity::with_users(path, bytes))?;
    if let Some((ident, _)) = &ident {
        identity::check_owner(ident, path, owner)?;
    }
    let torn = log.check()?;
    if torn > 0 {
        tracing::warn!(path = %path.display(), batches = torn, "discarded torn batches at the end of the log");
    }
    let last_batch = preflight::last_mark(&log.db)?.number;
    if ident.is_none() && last_batch > 0 {
        return Err(StorageError::NotADataDirectory {
            path: path.to_owned(),
            found: "a log without an identity".into(),
        });
    }
    Ok((ident, last_batch))
}

fn write_ident(database: &Database, ident: &StoreIdent, users_version: u32) -> Result<(), StorageError> {
    let stored = identity::to_stored(ident, users_version)?;
    database.commit(stored.1.0.len(), None, Durability::Synced, |batch| batch.put(IDENT_KEY, &stored))
}
