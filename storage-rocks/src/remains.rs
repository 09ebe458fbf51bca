//! Opens whatever can be opened in a damaged data directory, read-only, for a salvage.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use consensus_api::{LogIndex, SharedEntry, StoreId, TableRead};

use crate::directory;
use crate::error::StorageError;
use crate::generations::{Generation, generations_in};
use crate::inspect::{Inspection, inspect_opened_log};
use crate::log::LogReader;
use crate::manifest_repair::{RepairedFiles, view_repaired};
use crate::preflight::ReadOnlyLog;
use crate::settings::ENTRIES;
use crate::snapshots::{self, SNAPSHOTS};

/// The tables, snapshots and log of a stopped node. Unlike in a store, a read that fails does not affect other reads.
pub struct Remains {
    tables: Vec<(Generation, RepairedFiles)>,
    log: Option<ReadOnlyLog>,
    is_log_complete: bool,
    _lock: File,
}

impl Remains {
    /// Opens the data directory `root`, whose tables have these names.
    ///
    /// # Errors
    /// Fails if `root` is not a data directory, cannot be listed or is in use.
    pub fn open(root: &Path, tables: &[&str]) -> Result<Remains, StorageError> {
        let lock = directory::lock_shared(root)?;
        let names: Arc<[String]> = tables.iter().map(|name| (*name).to_owned()).collect();
        let stored =
            snapshots::list(&root.join(SNAPSHOTS))?.into_iter().filter(|path| snapshots::has_snapshot_name(path));
        let open = |path: std::path::PathBuf| {
            let files = view_repaired(&path, None).ok()?;
            Some((Generation::open_damaged(&files.path, &names).ok()?, files))
        };
        let tables = generations_in(root)?.into_iter().chain(stored).filter_map(open).collect();
        let log = ReadOnlyLog::open(root).ok().flatten();
        let is_log_complete = log.as_ref().is_some_and(|log| log.check().is_ok());
        let log = if is_log_complete { log } else { ReadOnlyLog::open_past_damage(root).ok().flatten().or(log) };
        let lacks_manifest = || crate::manifest_repair::check(&root.join(directory::LOG), None).is_err();
        let log = log.or_else(|| lacks_manifest().then(|| ReadOnlyLog::open_without_manifest(root).ok())?);
        Ok(Remains { tables, log, is_log_complete, _lock: lock })
    }

    /// Adds the log to an [inspection](crate::inspect()) of the directory `root` that could not open it.
    ///
    /// # Errors
    /// Fails if the directory has another format.
    pub fn complete(&self, root: &Path, found: Inspection) -> Result<Inspection, StorageError> {
        match self.log.as_ref().filter(|_| found.ident.is_none()) {
            Some(log) => inspect_opened_log(found, root, log),
            None => {
                // An inspection ends at the first damage, as a start does.
                let mark = self.log.as_ref().and_then(|log| crate::preflight::last_mark(&log.db).ok());
                Ok(Inspection { commit: mark.map_or(found.commit, |mark| mark.commit.max(found.commit)), ..found })
            }
        }
    }

    /// Returns the tables and the snapshots whose manifests are readable.
    pub fn tables(&self) -> impl Iterator<Item = &dyn TableRead> {
        self.tables.iter().map(|(tables, _)| tables as &dyn TableRead)
    }

    /// Returns whether the log could be opened, and has all batches that were synced. An entry may still be unreadable.
    pub fn is_log_complete(&self) -> bool {
        self.is_log_complete
    }

    /// Reads the log of the store `store` from `first` on: at least one entry, and about `bytes_max` bytes. The entries end
    /// before any damage. Returns `None` if the first entry is damaged or trimmed, and no entries after the log's end.
    pub fn read_log(&self, store: StoreId, first: LogIndex, bytes_max: usize) -> Option<Vec<SharedEntry>> {
        let log = self.log.as_ref()?;
        let reader = LogReader { db: &log.db, entries: log.db.cf_handle(ENTRIES)?, archive: &log.archive, store };
        reader.base().ok().filter(|base| base.index < first)?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let scanned = reader.scan(first..=LogIndex(u64::MAX), |entry| {
            let entry = entry?;
            bytes += entry.size_bytes();
            entries.push(entry);
            Ok(if bytes >= bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        (scanned.is_ok() || !entries.is_empty()).then_some(entries)
    }
}
