//! The archive: the files of the write-ahead log that contain large records. The database has only a [`Locator`] for
//! such a record, so a flush does not write the record a second time.
//!
//! ```text
//!   log/000012.log ──hard link── log/archive/12-3456.log       file 12; its large records begin in batch 3456
//!   RocksDB deletes this name    a trim deletes this name
//!   after a flush                once no entry needs the file
//!
//!   write ──▶ first large record of this file? ──▶ link ──▶ sync the file and archive/ ──▶ acknowledge
//! ```
//!
//! RocksDB deletes a file only after a later write or a manual flush has begun the next file. The
//! [database](crate::database) allows neither before the link is durable. A start closes the gap that a crash leaves:
//! it archives all files before RocksDB replays them.
//!
//! RocksDB's own archive is not used, because RocksDB moves files into it without syncing the directory, and keeps
//! files without large records too.

mod batch_index;
mod listing;
mod remover;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use consensus_api::LogIndex;
use nix::errno::Errno;
use parking_lot::Mutex;

use self::batch_index::BatchIndexes;
use self::listing::ArchivedFile;
use self::remover::Remover;
use crate::directory;
use crate::error::StorageError;
use crate::files;
use crate::record::Locator;
use crate::wal;

/// Bounds on the large records of a batch or of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Located {
    lowest: LogIndex,
    highest: LogIndex,
    last_batch: u64,
}

impl Located {
    pub(crate) fn of(locator: &Locator) -> Located {
        Located { lowest: locator.index, highest: locator.index, last_batch: locator.batch }
    }

    /// Widens `bounds`, so that they also cover these records.
    pub(crate) fn add_to(self, bounds: &mut Option<Located>) {
        let other = bounds.unwrap_or(self);
        *bounds = Some(Located {
            lowest: self.lowest.min(other.lowest),
            highest: self.highest.max(other.highest),
            last_batch: self.last_batch.max(other.last_batch),
        });
    }
}

/// The name of an archived file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    /// RocksDB's number of the file.
    number: u64,
    /// No earlier batch of the file has a record that is in use.
    first_batch: u64,
}

/// The file that a scan has read last. Consecutive entries usually share a file, which is then opened only once.
#[derive(Default)]
pub(crate) struct OpenFile(Option<(FileName, File)>);

impl OpenFile {
    fn get(&mut self, name: FileName, path: &Path) -> io::Result<&File> {
        let file = match self.0.take() {
            Some((open, file)) if open == name => file,
            _ => File::open(path)?,
        };
        Ok(&self.0.insert((name, file)).1)
    }
}

pub(crate) struct Archive {
    /// The directory of the log's database.
    log: PathBuf,
    /// Sorted by name.
    files: Mutex<Vec<ArchivedFile>>,
    /// The number of the last of the files, if this run has linked it. It is locked from before a batch with large
    /// records is written until `files` covers the batch.
    linked: Mutex<Option<u64>>,
    /// Increases whenever files are removed from `files`.
    removals: AtomicU64,
    remover: Remover,
    indexes: Mutex<BatchIndexes>,
    can_link: bool,
    _lock: Option<File>,
}

impl Archive {
    /// Opens the archive of the database in `log`, and adds the files that RocksDB is about to replay and delete. Call
    /// [`remove_unused`](Archive::remove_unused) before the first large record is written.
    pub(crate) fn open(log: &Path) -> Result<Archive, StorageError> {
        let path = listing::directory(log);
        files::create_directories(&path)?;
        // The log may outlive its store, and with it the lock of the data directory.
        let lock_path = path.join("lock");
        let lock = directory::lock_file(&lock_path, log)?;
        listing::copy_live_files(log)?;
        let can_link = listing::can_link(&lock_path)?;
        Ok(Archive { can_link, _lock: Some(lock), ..Archive::with_files(log, listing::archived(log)?) })
    }

    /// Opens the archive of a closed database without changing anything.
    pub(crate) fn open_to_read(log: &Path) -> Result<Archive, StorageError> {
        let mut found = listing::archived(log)?;
        let unarchived = listing::unarchived(log, &found)?;
        found.extend(unarchived);
        Ok(Archive::with_files(log, found))
    }

    fn with_files(log: &Path, mut found: Vec<ArchivedFile>) -> Archive {
        found.sort_by_key(|file| file.name);
        Archive {
            log: log.to_owned(),
            files: Mutex::new(found),
            linked: Mutex::new(None),
            removals: AtomicU64::new(0),
            remover: Remover::default(),
            indexes: Mutex::default(),
            can_link: false,
            _lock: None,
        }
    }

    /// Returns whether the file system has hard links. If not, all records must be stored in the database.
    pub(crate) fn can_link(&self) -> bool {
        self.can_link
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// Calls `write`, which must write one batch with these large records and return the number of its file, and keeps
    /// that file. Returns the directory that the caller must sync, if it has a new link.
    pub(crate) fn retain(
        &self,
        located: Located,
        write: impl FnOnce() -> Result<u64, StorageError>,
    ) -> Result<Option<PathBuf>, StorageError> {
        let mut linked = self.linked.lock();
        let is_new = Some(write()?) != *linked;
        if is_new {
            let file = listing::link_newest(&self.log, located.last_batch)?;
            *linked = Some(file.name.number);
            self.files.lock().push(file);
        }
        if let Some(file) = self.files.lock().last_mut() {
            located.add_to(&mut file.located);
        }
        Ok(is_new.then(|| listing::directory(&self.log)))
    }

    /// Calls `read`, which finds locators in the database and reads their records. Repeats the call if it fails while
    /// files are removed, because it may have found a locator that no longer exists. So a trim waits for no read.
    pub(crate) fn retry_after_removal<T, E>(&self, mut read: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        loop {
            let removals = self.removals.load(Ordering::SeqCst);
            let outcome = read();
            if outcome.is_ok() || self.removals.load(Ordering::SeqCst) == removals {
                return outcome;
            }
        }
    }

    /// Returns the encoded record that a locator names.
    pub(crate) fn read(&self, locator: &Locator, open: &mut OpenFile) -> Result<Vec<u8>, StorageError> {
        self.read_once(locator, open).or_else(|_| {
            // A locator is visible before its file is linked.
            drop(self.linked.lock());
            self.read_once(locator, open)
        })
    }

    fn read_once(&self, locator: &Locator, open: &mut OpenFile) -> Result<Vec<u8>, StorageError> {
        let lacks = |path: PathBuf, why: &str| StorageError::IncompleteFile {
            path,
            what: format!("lacks entry {} of the log, because {why}", locator.index),
        };
        let found = file_of(&mut self.files.lock(), locator.batch).map(|file| (file.name, file.path.clone()));
        let Some((name, path)) = found else { return Err(lacks(listing::directory(&self.log), "a file is missing")) };
        match open.get(name, &path).and_then(|file| self.read_from(name, file, locator)) {
            Ok(Some(bytes)) if bytes.starts_with(&locator.header) => Ok(bytes),
            Ok(_) => Err(lacks(path, "the file is damaged or the next file is missing")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(lacks(path, "the file is missing")),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(lacks(path, "the file is too short")),
            Err(error) if error.raw_os_error() == Some(Errno::EIO as i32) => Err(lacks(path, "the file is unreadable")),
            Err(error) => Err(StorageError::io("read", path)(error)),
        }
    }

    fn read_from(&self, name: FileName, file: &File, locator: &Locator) -> io::Result<Option<Vec<u8>>> {
        let start = self.indexes.lock().find(name, file, locator.batch)?;
        start.map(|start| wal::read_part(file, start, locator.offset, locator.bytes)).transpose()
    }

    /// Notes that the database has this locator. A start calls it for each locator.
    pub(crate) fn note_use(&self, locator: &Locator) {
        if let Some(file) = file_of(&mut self.files.lock(), locator.batch) {
            Located::of(locator).add_to(&mut file.located);
        }
    }

    /// Durably deletes the files for which no use was [noted](Archive::note_use). After a power failure, RocksDB and
    /// the log may use their numbers again.
    pub(crate) fn remove_unused(&self) -> Result<(), StorageError> {
        for file in self.take(|file| file.located.is_none()) {
            fs::remove_file(&file.path).map_err(StorageError::io("remove", &file.path))?;
        }
        // The oldest file usually begins with trimmed entries, which have no locators.
        if let Some(located) = self.files.lock().first_mut().and_then(|file| file.located.as_mut()) {
            located.lowest = LogIndex::ZERO;
        }
        files::sync_directory(&listing::directory(&self.log))
    }

    /// Begins to delete the files that are unused since the synced batch `batch` removed all entries up to `through`.
    pub(crate) fn remove_trimmed(&self, batch: u64, through: LogIndex) {
        let is_trimmed = |located: Located| located.last_batch < batch && located.highest <= through;
        self.remove(|file| file.located.is_some_and(is_trimmed));
    }

    /// Returns the files that contain an entry at or below `base`, each with its highest index.
    pub(crate) fn partly_trimmed(&self, base: LogIndex) -> Vec<(FileName, LogIndex)> {
        let all = self.files.lock();
        let used = all.iter().filter_map(|file| Some((file.name, file.located?)));
        let trimmed = used.filter(|(_, located)| base > LogIndex::ZERO && located.lowest <= base);
        trimmed.map(|(name, located)| (name, located.highest)).collect()
    }

    /// Returns the free space of the archive's disk.
    pub(crate) fn available_bytes(&self) -> Result<u64, StorageError> {
        Ok(files::file_system(&self.log)?.available_bytes)
    }

    /// Returns whether the file `name` contains the record of this locator.
    pub(crate) fn is_in(&self, name: FileName, locator: &Locator) -> bool {
        file_of(&mut self.files.lock(), locator.batch).is_some_and(|file| file.name == name)
    }

    /// Begins to delete a file whose last locator a synced batch has replaced.
    pub(crate) fn remove_file(&self, name: FileName) {
        self.remove(|file| file.name == name);
    }

    /// Waits until the files whose deletion has begun are gone.
    pub(crate) fn wait_for_removals(&self) {
        self.remover.wait();
    }

    fn remove(&self, is_unused: impl Fn(&ArchivedFile) -> bool) {
        let unused = self.take(is_unused);
        if !unused.is_empty() {
            self.remover.remove(unused.into_iter().map(|file| file.path).collect());
        }
    }

    /// Removes files from the list, and returns them.
    fn take(&self, is_unused: impl Fn(&ArchivedFile) -> bool) -> Vec<ArchivedFile> {
        let mut linked = self.linked.lock();
        let mut all = self.files.lock();
        if all.last().is_some_and(&is_unused) {
            // If RocksDB still writes to this file, the next large record links it again.
            *linked = None;
        }
        let (unused, used): (Vec<_>, Vec<_>) = std::mem::take(&mut *all).into_iter().partition(is_unused);
        *all = used;
        self.removals.fetch_add(u64::from(!unused.is_empty()), Ordering::SeqCst);
        unused
    }
}

/// Returns the file that contains a batch with large records. If a torn batch was discarded and the next batch took its
/// number, the later file has the valid batch.
fn file_of(all: &mut [ArchivedFile], batch: u64) -> Option<&mut ArchivedFile> {
    all.iter_mut().rfind(|file| file.name.first_batch <= batch)
}
