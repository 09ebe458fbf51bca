//! A data directory for tests that can crash, be copied and be damaged.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus_api::{EngineName, LogStore, NodeId, ReadApplied, Store, StoreOwner, Write};
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksLog, RocksStore, StorageError, StoreOptions};
use tempfile::TempDir;
use testkit::log_store::{LogStoreFactory, WrittenPart};

use crate::snapshot_disk::applied;

pub(crate) const OWNER: StoreOwner = StoreOwner::new(NodeId(1), EngineName::new("one"));
pub(crate) const OPTIONS: StoreOptions<'_> =
    StoreOptions { sync: true, tables: &["data", "meta"], applied, memory_bytes: MEMORY_BYTES_DEFAULT };

/// Opens a data directory, which must succeed.
pub(crate) fn open(path: &Path) -> RocksStore {
    RocksStore::open(path, OWNER, OPTIONS).unwrap()
}

/// A data directory. After a crash the test continues on a copy of it, which later writes of the old store do not
/// reach.
pub(crate) struct Disk {
    root: TempDir,
    copies: u32,
    sync: bool,
}

impl Default for Disk {
    fn default() -> Disk {
        Disk { root: TempDir::new().unwrap(), copies: 0, sync: true }
    }
}

impl Disk {
    /// A disk whose log does not sync.
    pub(crate) fn without_sync() -> Disk {
        Disk { sync: false, ..Disk::default() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.root.path().join(self.copies.to_string())
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.path().join("log")
    }

    pub(crate) fn open_store(&self) -> Result<RocksStore, StorageError> {
        RocksStore::open(&self.path(), OWNER, StoreOptions { sync: self.sync, ..OPTIONS })
    }

    /// Opens a store that reads its applied state with `applied`.
    pub(crate) fn open_with(&self, applied: ReadApplied) -> RocksStore {
        RocksStore::open(&self.path(), OWNER, StoreOptions { applied, ..OPTIONS }).unwrap()
    }

    pub(crate) fn open_log(&self) -> Result<RocksLog, StorageError> {
        self.open_store().map(only_the_log)
    }

    /// Continues on a copy of the current files. A store that is still open writes to the old ones.
    pub(crate) fn freeze(&mut self) {
        let from = self.path();
        self.copies += 1;
        copy(&from, &self.path());
    }

    /// The current file of the write-ahead log.
    pub(crate) fn wal(&self) -> PathBuf {
        files_of(&self.log_path(), "log").pop().expect("a write-ahead log")
    }
}

/// The files with this extension, sorted by name.
pub(crate) fn files_of(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    let mut files: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect();
    files.sort();
    files
}

/// Returns the length of a file, without the padding of a write-ahead log.
pub(crate) fn length(path: &Path) -> u64 {
    if path.extension().is_none_or(|extension| extension != "log") {
        return fs::metadata(path).unwrap().len();
    }
    let (bytes, mut end) = (fs::read(path).unwrap(), 0_usize);
    loop {
        // A header has 7 bytes, and lies within a block of 32 KiB.
        let start = if end % 32_768 > 32_768 - 7 { end.next_multiple_of(32_768) } else { end };
        match bytes.get(start..start + 7) {
            Some(&[.., low, high, kind]) if kind != 0 => end = start + 7 + usize::from(u16::from_le_bytes([low, high])),
            _ => return end.min(bytes.len()) as u64,
        }
    }
}

/// Truncates a file to `at` bytes.
pub(crate) fn truncate(path: &Path, at: u64) {
    OpenOptions::new().write(true).open(path).unwrap().set_len(at).unwrap();
}

/// Inverts the bytes in `from..to`.
pub(crate) fn invert(path: &Path, from: u64, to: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; usize::try_from(to - from).unwrap()];
    file.read_exact_at(&mut bytes, from).unwrap();
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
    file.write_all_at(&bytes, from).unwrap();
}

fn only_the_log(store: RocksStore) -> RocksLog {
    let log = store.log();
    drop(store);
    Arc::into_inner(log).expect("the log has no other owner")
}

/// All files below `directory`, by relative path, with their lengths.
fn listing(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![directory.to_owned()];
    while let Some(next) = waiting.pop() {
        for path in fs::read_dir(next).unwrap().map(|item| item.unwrap().path()) {
            match fs::metadata(&path) {
                Ok(item) if item.is_dir() => waiting.push(path),
                Ok(item) => drop(found.insert(path.strip_prefix(directory).unwrap().to_owned(), item.len())),
                // Deleted since it was listed.
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound),
            }
        }
    }
    found
}

/// Copies a directory like [`copy_files`]. The copy stands for the original after a crash, so it lacks the note by which
/// a store recognises a copy. It also lacks the note of the last synced batch, as it may after a power failure, so that
/// a test can tear the last batch.
pub(crate) fn copy(from: &Path, to: &Path) {
    copy_files(from, to);
    for note in [to.join("last-run"), to.join("log/last-synced")] {
        if note.exists() {
            fs::remove_file(note).unwrap();
        }
    }
}

/// Copies a directory consistently. RocksDB creates and deletes files in the background, so the copy is repeated until
/// nothing changed meanwhile.
pub(crate) fn copy_files(from: &Path, to: &Path) {
    loop {
        let before = listing(from);
        let complete = before.keys().all(|path| {
            fs::create_dir_all(to.join(path).parent().unwrap()).unwrap();
            fs::copy(from.join(path), to.join(path)).is_ok()
        });
        if complete && listing(from) == before {
            return;
        }
        fs::remove_dir_all(to).unwrap();
    }
}

impl LogStoreFactory for Disk {
    type Store = RocksLog;

    fn open(&mut self) -> Result<RocksLog, consensus_api::StoreError> {
        Ok(self.open_log()?)
    }

    fn crash(&mut self, store: RocksLog) {
        self.freeze();
        drop(store);
    }

    fn crash_during(&mut self, store: RocksLog, writes: &[Write], reached: WrittenPart) {
        let wal = self.wal();
        let before = length(&wal);
        store.write(writes).expect("writes");
        assert_eq!(self.wal(), wal, "the write is in one file");
        self.freeze();
        drop(store);

        let wal = self.wal();
        let after = length(&wal);
        let middle = before.midpoint(after);
        match reached {
            WrittenPart::Nothing => truncate(&wal, before),
            WrittenPart::FirstHalf => truncate(&wal, middle),
            WrittenPart::Garbled => invert(&wal, middle, after),
            WrittenPart::Everything => {}
        }
    }
}

impl Disk {
    /// Continues on a copy of another directory.
    pub(crate) fn replace_by(&mut self, other: &Path) {
        self.copies += 1;
        if other.exists() {
            copy(other, &self.path());
        }
    }
}
