//! Reads the data directory of a stopped node without changing it. Damage is reported instead of being fatal.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, AppliedState, Ballot, BallotIndex, BallotRange, EngineError, Era, LogId, LogIndex, Member,
    Membership, REPLACE_NODE, ReadApplied, SnapshotId, StoreIdent, decode_ballot,
};

use crate::damage_mark;
use crate::directory;
use crate::error::{REPAIR_TABLES, StorageError};
use crate::generations::{self, Generation};
use crate::identity;
use crate::integrity::Cursor;
use crate::last_run;
use crate::log::{LogReader, Recovery};
use crate::manifest_repair::view_repaired;
use crate::preflight::{self, ReadOnlyLog};
use crate::record::IDENT_KEY;
use crate::settings::{DEFAULT, ENTRIES};
use crate::slot_states;
use crate::snapshots;

/// The maximum length of [`Inspection::damage`].
const DAMAGES_MAX: usize = 100;

/// The content of a data directory.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// The store's identity, or `None` if it is unreadable or the node stopped before writing it.
    pub ident: Option<StoreIdent>,
    /// The [recorded](crate::RocksStore::record_users_version) version of the users, or zero.
    pub users_version: u32,
    /// The engine's encoded hard state, if any was written.
    pub hard_state: Option<Bytes>,
    /// The last trimmed entry.
    pub base: LogId,
    /// The last commit index that was written.
    pub commit: LogIndex,
    /// The number of readable entries after `base`.
    pub entries: u64,
    /// The ballots of the readable entries.
    pub ballots: BallotIndex,
    /// The indexes above `commit` that have a slot state.
    pub slot_states: BTreeSet<LogIndex>,
    /// The number of the last batch that recovery yields, or zero if there is none.
    pub last_batch: u64,
    /// The number of torn batches that the next start discards.
    pub torn_batches: u64,
    /// The names of the tables that were found.
    pub tables: Vec<String>,
    /// The last applied index that is durable in the tables.
    pub applied: LogIndex,
    /// The membership at the applied index, and the previous membership. It is `None` before the cluster is
    /// bootstrapped.
    pub members: Option<AppliedMembership>,
    /// The membership entries of the log, committed or not.
    pub membership_entries: Vec<(LogIndex, Arc<Membership>)>,
    /// The last entry of the installed snapshot, if one was ever installed.
    pub installed: Option<LogId>,
    /// The stored snapshots, newest first.
    pub snapshots: Vec<InspectedSnapshot>,
    /// Descriptions of the damage that was found, limited to the first 100.
    pub damage: Vec<String>,
    /// Why the directory must not open whatever its files contain, with the remedy: it has diverged, or is an unsafe
    /// copy. The reason is also the first item of `damage`.
    pub refusal: Option<String>,
}

/// A snapshot that [`inspect`] found in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InspectedSnapshot {
    /// The snapshot's id, which is the hash of its manifest.
    pub id: SnapshotId,
    /// The last entry that the snapshot covers.
    pub position: LogId,
    /// The total length of the snapshot's files, in bytes.
    pub bytes: u64,
    /// Whether all files match the manifest. If not, [`Inspection::damage`] says why.
    pub sound: bool,
}

impl Inspection {
    /// Returns the ballot in the hard state.
    ///
    /// # Errors
    /// Fails if the hard state cannot be decoded.
    pub fn promised(&self) -> Result<Ballot, EngineError> {
        decode_ballot(self.hard_state.as_deref())
    }

    /// Returns the latest era that the node has reached.
    pub fn era(&self) -> Era {
        let promised = self.promised().map_or(Era::FIRST, |ballot| ballot.era());
        self.members.as_ref().map_or(promised, |members| members.era.max(promised))
    }

    /// Returns the node's own record from the latest membership, in its log or tables, that lists the node.
    pub fn own_member(&self) -> Option<&Member> {
        let node = self.ident.as_ref()?.owner.node;
        let in_log = self.membership_entries.iter().rev().map(|(_, membership)| membership);
        in_log.chain(self.members.iter().map(|applied| &applied.latest)).find_map(|all| all.members.get(&node))
    }

    /// Returns the ranges of consecutive entries with the same ballot.
    pub fn ballot_ranges(&self) -> impl Iterator<Item = BallotRange> + '_ {
        self.ballots.iter_from(LogIndex::ZERO)
    }

    fn record_error<T: Default>(&mut self, outcome: Result<T, StorageError>) -> T {
        outcome.unwrap_or_else(|error| {
            if self.damage.len() < DAMAGES_MAX {
                self.damage.push(error.to_string());
            }
            T::default()
        })
    }
}

/// Reads the data directory `path`. `tables` and `applied` are as in [`StoreOptions`](crate::StoreOptions).
///
/// # Errors
/// Fails if `path` is not a data directory, is in use or has another format. Damage is not an error, but part of the
/// result.
pub fn inspect(path: &Path, tables: &[&str], applied: ReadApplied) -> Result<Inspection, StorageError> {
    let lock = directory::lock_shared(path)?;
    let mut inspection = Inspection::default();
    inspection.record_error(last_run::check(path, &lock));
    inspection.refusal = inspection.damage.first().cloned();
    let earlier_damage = inspection.damage.len();
    inspect_tables(&mut inspection, path, tables, applied);
    if inspection.damage.len() == earlier_damage {
        inspection.record_error(check_tables(path, tables));
    }
    // The log and the tables have the same kinds of errors, whose remedy is meant for the log.
    for damage in &mut inspection.damage[earlier_damage..] {
        *damage = damage.replace(REPLACE_NODE, REPAIR_TABLES);
    }
    inspect_snapshots(&mut inspection, path);
    let log = ReadOnlyLog::open(path);
    let Some(log) = inspection.record_error(log) else { return Ok(inspection) };
    inspect_opened_log(inspection, path, &log)
}

/// Adds the content of the log of the data directory `path`.
pub(crate) fn inspect_opened_log(
    mut inspection: Inspection,
    path: &Path,
    log: &ReadOnlyLog,
) -> Result<Inspection, StorageError> {
    inspection.torn_batches = inspection.record_error(log.check());
    let mark = inspection.record_error(preflight::last_mark(&log.db));
    inspection.last_batch = mark.number;
    inspection.commit = mark.commit;
    let ident = preflight::get(&log.db, IDENT_KEY, |bytes| identity::with_users(path, bytes));
    if let Err(error @ StorageError::OtherFormat { .. }) = ident {
        // The directory is intact for another build, so the remedy for damage would discard good data.
        return Err(error);
    }
    if let Some((ident, users_version)) = inspection.record_error(ident) {
        (inspection.ident, inspection.users_version) = (Some(ident), users_version);
    }
    if let Some(ident) = &inspection.ident
        && let Some(entries) = log.db.cf_handle(ENTRIES)
    {
        let reader = LogReader { db: &log.db, entries, archive: &log.archive, store: ident.store };
        let earlier_damage = inspection.damage.len();
        inspect_log(&mut inspection, &reader);
        if inspection.damage.len() == earlier_damage {
            // The files may also contain trimmed entries.
            inspection.record_error(Cursor::new(&[DEFAULT, ENTRIES]).advance(&log.db, usize::MAX));
        }
    }
    Ok(inspection)
}

/// Reads only the identity, the era and the members of a data directory. Unlike [`inspect`], it skips the snapshots and
/// the entries that the tables cover.
///
/// # Errors
/// Fails like [`inspect`].
pub fn inspect_members(path: &Path, tables: &[&str], applied: ReadApplied) -> Result<Inspection, StorageError> {
    let _lock = directory::lock_shared(path)?;
    let mut inspection = Inspection::default();
    inspect_tables(&mut inspection, path, tables, applied);
    let log = ReadOnlyLog::open(path);
    let Some(log) = inspection.record_error(log) else { return Ok(inspection) };
    let ident = preflight::get(&log.db, IDENT_KEY, |bytes| identity::from_stored(path, bytes));
    inspection.ident = inspection.record_error(ident);
    if let Some(ident) = &inspection.ident
        && let Some(entries) = log.db.cf_handle(ENTRIES)
    {
        let reader = LogReader { db: &log.db, entries, archive: &log.archive, store: ident.store };
        inspection.hard_state = inspection.record_error(reader.hard_state());
        let mut recovery = Recovery::default();
        let scanned = reader.scan(inspection.applied.next()..=LogIndex(u64::MAX), |entry| {
            entry.map(|entry| recovery.add(entry))?;
            Ok(ControlFlow::Continue(()))
        });
        inspection.record_error(scanned);
        inspection.membership_entries = recovery.finish().memberships;
    }
    Ok(inspection)
}

/// Reads the identity of the data directory `path`. Returns `None` if the directory does not exist or is blank.
///
/// # Errors
/// Fails if the directory is in use, has foreign files or another format, or if its identity cannot be read.
pub fn read_ident(path: &Path) -> Result<Option<StoreIdent>, StorageError> {
    if !path.try_exists().map_err(StorageError::io("access", path))? {
        return Ok(None);
    }
    directory::check_contents(path)?;
    directory::check_not_running(path)?;
    let Some(log) = ReadOnlyLog::open(path)? else { return Ok(None) };
    let ident = preflight::get(&log.db, IDENT_KEY, |bytes| identity::from_stored(path, bytes))?;
    if ident.is_none() {
        // The batch with the identity may have been lost.
        log.check()?;
    }
    Ok(ident)
}

pub(crate) fn inspect_tables(inspection: &mut Inspection, root: &Path, names: &[&str], applied: ReadApplied) {
    let live = inspection.record_error(generations::read_pointer(root).map(Some));
    let Some(live) = live else { return };
    inspection.installed = live.installed;
    let Some(tables) = inspection.record_error(generations::live_path(root, live).map(Some)) else { return };
    if tables.join("CURRENT").exists() {
        let Some(files) = inspection.record_error(view_repaired(&tables, None).map(Some)) else { return };
        inspection.tables = inspection.record_error(generations::list_tables(&files.path));
        inspection.tables.retain(|name| name != DEFAULT);
        let state = inspection.record_error(read_applied(&files.path, names, applied));
        (inspection.applied, inspection.members) = (state.position.index, state.membership);
    }
}

/// Reads every record of the live tables.
fn check_tables(root: &Path, names: &[&str]) -> Result<(), StorageError> {
    let path = generations::live_path(root, generations::read_pointer(root)?)?;
    damage_mark::check_mark(&path)?;
    if !preflight::exists(&path)? {
        return Ok(());
    }
    let files = view_repaired(&path, None)?;
    let names: Arc<[String]> = names.iter().map(|name| (*name).to_owned()).collect();
    let tables = Generation::open_to_read(&files.path, &names)?;
    tables.check_records()
}

fn read_applied(tables: &Path, names: &[&str], applied: ReadApplied) -> Result<AppliedState, StorageError> {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let tables = Generation::open_to_read(tables, &names)?;
    applied(&tables)
        .map_err(|source| StorageError::UnreadableAppliedState { what: "the data directory".into(), source })
}

fn inspect_snapshots(inspection: &mut Inspection, root: &Path) {
    for path in inspection.record_error(snapshots::list(&root.join(snapshots::SNAPSHOTS))) {
        // Other names are remains of interrupted snapshots, which the next start removes.
        let found = if snapshots::has_snapshot_name(&path) {
            inspection.record_error(snapshots::load(&path).map(Some))
        } else {
            None
        };
        let Some(manifest) = found else { continue };
        let sound = inspection.record_error(snapshots::check_files(&path, &manifest).map(|()| true));
        let (position, bytes) = (manifest.position, manifest.bytes());
        inspection.snapshots.push(InspectedSnapshot { id: manifest.id, position, bytes, sound });
    }
    inspection.snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.position.index));
}

fn inspect_log(inspection: &mut Inspection, log: &LogReader<'_>) {
    inspection.base = inspection.record_error(log.base());
    inspection.hard_state = inspection.record_error(log.hard_state());
    let states = inspection.record_error(slot_states::read(log.db, log.store, inspection.base.index));
    inspection.slot_states = states.into_keys().filter(|index| *index > inspection.commit).collect();
    let mut recovery = Recovery::default();
    let scanned = log.scan(inspection.base.index.next()..=LogIndex(u64::MAX), |entry| {
        match entry {
            Ok(entry) => {
                inspection.entries += 1;
                recovery.add(entry);
            }
            Err(error) => inspection.record_error(Err(error)),
        }
        Ok(ControlFlow::Continue(()))
    });
    inspection.record_error(scanned);
    let log = recovery.finish();
    (inspection.ballots, inspection.membership_entries) = (log.ballots, log.memberships);
}
