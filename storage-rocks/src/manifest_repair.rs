//! Truncates a torn last record of a RocksDB manifest, which is the log of changes to the set of live files.
//!
//! ```text
//!   MANIFEST   record · record · record · ✗        torn by a crash: cut off
//!              record · ✗ · record · record        an intact record follows: damage, an error
//! ```
//!
//! RocksDB accepts a last record that is too short. A disk may also have saved the new length but not the bytes, which
//! leaves zeros; then RocksDB refuses to open. Without the last record the database is as before that flush or
//! compaction: RocksDB deletes the old files only once the record is synced. So the tables may be older than they were,
//! but never older than the trimmed log, which is checked when the log is read.
//!
//! **The assumption**: a damaged *last* record was torn by the crash. It could also have been synced and damaged later;
//! the two cases cannot be told apart. If it was synced, files may be missing. The log detects that by its [batch
//! numbers](crate::recovery_check), and the tables by comparing their applied index with the beginning of the log.
//!
//! The log's check needs both column families to be flushed in one record. But when RocksDB opens the log, it records
//! the replayed batches in two records: without the second record, the batch marks would be in files but the entries
//! would not. Both records are synced before the new manifest is used, so they cannot be torn. The manifest's length at
//! that point is therefore [recorded](record_length), and the manifest is never truncated below it.
//! Compactions begin only afterwards, because their records can be torn. The first open appends a record that can be
//! torn too, but that database has no SST files yet, so it needs no recorded length.
//!
//! Damage before intact records is not left to RocksDB either: it mistakes a header of zeros for padding and skips the
//! rest of the block without an error.
//!
//! The same note names the log's manifest, so it can also replace a missing or damaged file `CURRENT`.
//!
//! The format is defined in RocksDB's `db/log_format.h`, and is the same as for its write-ahead log. Checksums are
//! masked CRC-32C (`util/crc32c.h`).

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::files;
use crate::temporary::PrivateDirectory;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The manifest of an open database is damaged if it is incomplete this many times in a row, at this interval.
const CHECKS_MAX: usize = 10;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The types of a record's first part: full, first.
const FIRST_PARTS: [u8; 2] = [1, 2];
/// The types of a record's last part: full, last.
const LAST_PARTS: [u8; 2] = [1, 4];

/// The number of bytes of a manifest that are known to be synced.
#[derive(Debug, Serialize, Deserialize)]
struct SyncedLength {
    name: String,
    bytes: u64,
}

/// A manifest whose last record is torn.
struct TornManifest {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The end of the last complete record.
    complete: usize,
}

/// Truncates a torn last record of the manifest in `directory`. The database must be closed. If `record` names a note,
/// keeps at least the length in that note; if the note is missing or damaged, truncates nothing unless the database has
/// no SST files.
///
/// # Errors
/// Returns [`StorageError::DamagedManifest`] if an intact record follows the damaged record, or if the damage begins
/// before the length that must be kept.
pub(crate) fn cut_off(directory: &Path, record: Option<&Path>) -> Result<(), StorageError> {
    if let Some(name) = name_for_lost_current(directory, record)? {
        tracing::warn!(path = %directory.display(), "rebuilding the file CURRENT");
        files::replace(&directory.join("CURRENT"), format!("{name}\n").as_bytes())?;
    }
    let Some(torn) = find_torn(directory, record)? else { return Ok(()) };
    let (path, bytes) = (torn.path, torn.bytes.len() - torn.complete);
    tracing::warn!(path = %path.display(), bytes, "truncated the torn last record of a manifest");
    let cut = File::options().write(true).open(&path).and_then(|file| {
        file.set_len(torn.complete as u64)?;
        file.sync_all()
    });
    cut.map_err(StorageError::io("truncate the torn end of", path))
}

/// Checks the manifest of an open database, and the file that names it. `record` is as for [`cut_off`].
///
/// # Errors
/// Returns [`StorageError::DamagedManifest`] if the manifest is missing or has a damaged record.
pub(crate) fn check(directory: &Path, record: Option<&Path>) -> Result<(), StorageError> {
    let mut last = None;
    for _ in 0..CHECKS_MAX {
        let found = read_manifest(directory, record)?;
        if found.as_ref().is_some_and(|(_, bytes)| !bytes.is_empty() && intact_bytes(bytes).0 == bytes.len()) {
            return Ok(());
        }
        // RocksDB may just be appending a record, or starting a new manifest.
        std::thread::sleep(CHECK_INTERVAL);
        last = found;
    }
    Err(StorageError::DamagedManifest { path: directory.join(last.map_or("CURRENT".to_owned(), |(name, _)| name)) })
}

/// Returns the length of the records of a file in this format, or `None` unless they are intact and only zeros follow.
pub(crate) fn intact_length(mut file: File) -> std::io::Result<Option<usize>> {
    let (mut block, mut offset, mut length) = (Vec::new(), 0, 0);
    loop {
        block.clear();
        if file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)? == 0 {
            return Ok(Some(length));
        }
        let intact = intact_bytes(&block).1;
        let follows_zeros = intact > 0 && length < offset;
        if follows_zeros || block[intact..].iter().any(|byte| *byte != 0) {
            return Ok(None);
        }
        (offset, length) = (offset + block.len(), length + intact);
    }
}

/// Returns the name that belongs in the file `CURRENT` if that file is lost, and the recorded manifest is the only one.
pub(crate) fn name_for_lost_current(directory: &Path, record: Option<&Path>) -> Result<Option<String>, StorageError> {
    let Some(record) = record.filter(|_| directory.is_dir()) else { return Ok(None) };
    if current_name(directory)?.is_some() {
        return Ok(None);
    }
    let Some(SyncedLength { name, .. }) = files::read_note(record)? else { return Ok(None) };
    let names =
        fs::read_dir(directory).map_err(StorageError::io("list", directory))?.flatten().map(|it| it.file_name());
    Ok(names.filter(|found| found.as_encoded_bytes().starts_with(b"MANIFEST-")).eq([name.as_str()]).then_some(name))
}

/// Returns the content of the file `CURRENT` if it names a manifest that exists.
fn current_name(directory: &Path) -> Result<Option<String>, StorageError> {
    let text = files::read_if_exists(&directory.join("CURRENT"))?.unwrap_or_default();
    let name = str::from_utf8(&text).ok().and_then(|text| text.strip_suffix('\n'));
    Ok(name.filter(|name| directory.join(name).is_file()).map(str::to_owned))
}

/// Returns the name and the content of the manifest.
fn read_manifest(directory: &Path, record: Option<&Path>) -> Result<Option<(String, Vec<u8>)>, StorageError> {
    let Some(name) = current_name(directory)?.or(name_for_lost_current(directory, record)?) else { return Ok(None) };
    Ok(files::read_if_exists(&directory.join(&name))?.map(|bytes| (name, bytes)))
}

/// A read-only view of a closed database's files as they would be after [`cut_off`].
pub(crate) struct RepairedFiles {
    pub(crate) path: PathBuf,
    _links: Option<PrivateDirectory>,
}

/// Returns `directory` itself if nothing is torn. Otherwise returns a temporary directory with links to the files and a
/// truncated copy of the manifest.
///
/// # Errors
/// Fails like [`cut_off`].
pub(crate) fn view_repaired(directory: &Path, record: Option<&Path>) -> Result<RepairedFiles, StorageError> {
    let torn = find_torn(directory, record)?.map(|torn| (torn.path, torn.bytes[..torn.complete].to_vec()));
    let current =
        name_for_lost_current(directory, record)?.map(|name| ("CURRENT".into(), format!("{name}\n").into_bytes()));
    let replaced: Vec<(PathBuf, Vec<u8>)> = torn.into_iter().chain(current).collect();
    if replaced.is_empty() {
        return Ok(RepairedFiles { path: directory.to_owned(), _links: None });
    }
    let files = link_files(directory, |name| replaced.iter().all(|(file, _)| !file.ends_with(name)))?;
    for (file, content) in replaced {
        let file = files.path.join(file.file_name().unwrap_or_default());
        fs::write(&file, content).map_err(StorageError::io("write", &file))?;
    }
    Ok(files)
}

/// Returns a temporary directory with links to those files of `directory` whose names are wanted.
pub(crate) fn link_files(directory: &Path, is_wanted: impl Fn(&Path) -> bool) -> Result<RepairedFiles, StorageError> {
    let links = PrivateDirectory::new().map_err(StorageError::io("create a directory in", std::env::temp_dir()))?;
    let path = links.path().join("database");
    files::create_directory(&path)?;
    let original = directory.canonicalize().map_err(StorageError::io("access", directory))?;
    for item in fs::read_dir(&original).map_err(StorageError::io("list", &original))? {
        let name = item.map_err(StorageError::io("list", &original))?.file_name();
        if is_wanted(name.as_ref()) {
            symlink(original.join(&name), path.join(&name)).map_err(StorageError::io("create a link in", &path))?;
        }
    }

    Ok(RepairedFiles { path, _links: Some(links) })
}

/// Records the length of the manifest in `directory` durably in the file `record`. Call it right after opening the
/// database.
pub(crate) fn record_length(directory: &Path, record: &Path) -> Result<(), StorageError> {
    let Some(name) = current_name(directory)? else { return Ok(()) };
    let path = directory.join(&name);
    let bytes = fs::metadata(&path).map_err(StorageError::io("read the length of", path))?.len();
    files::write_note(record, &SyncedLength { name, bytes })
}

fn find_torn(directory: &Path, record: Option<&Path>) -> Result<Option<TornManifest>, StorageError> {
    let Some((name, bytes)) = read_manifest(directory, record)? else { return Ok(None) };
    let path = directory.join(&name);
    let (complete, intact) = intact_bytes(&bytes);
    let is_intact = complete == bytes.len();
    let synced = match record {
        None => 0,
        Some(record) => {
            let recorded: Option<SyncedLength> = files::read_note(record)?;
            match recorded.filter(|recorded| recorded.name == name) {
                Some(recorded) => recorded.bytes,
                None if is_intact || !has_sorted_files(directory)? => 0,
                None => u64::MAX,
            }
        }
    };
    if (complete as u64) < synced || contains_record_start(&bytes[intact..]) {
        return Err(StorageError::DamagedManifest { path });
    }
    // RocksDB refuses an empty manifest.
    let is_torn = !is_intact && complete > 0;
    Ok(is_torn.then_some(TornManifest { path, bytes, complete }))
}

fn has_sorted_files(directory: &Path) -> Result<bool, StorageError> {
    for item in fs::read_dir(directory).map_err(StorageError::io("list", directory))? {
        let path = item.map_err(StorageError::io("list", directory))?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the end of the last complete record, and the end of the last intact part of a record.
fn intact_bytes(file: &[u8]) -> (usize, usize) {
    let (mut complete, mut at) = (0, 0);
    while at < file.len() {
        let in_block = BLOCK_BYTES - at % BLOCK_BYTES;
        if in_block < HEADER_BYTES {
            // No header fits: the rest of the block is padding.
            at += in_block;
            continue;
        }
        let Some(bytes) = part_length(&file[at..], in_block) else { break };
        let kind = file[at + 6];
        at += bytes;
        if LAST_PARTS.contains(&kind) {
            complete = at;
        }
    }
    (complete, at.min(file.len()))
}

/// Returns the length of the record part at the start of `bytes`, if it is intact and no longer than `most`.
fn part_length(bytes: &[u8], most: usize) -> Option<usize> {
    let header = bytes.get(..HEADER_BYTES)?;
    let end = HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
    let checked = bytes.get(6..end).filter(|_| end <= most)?;
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let masked = crc32c::crc32c(checked).rotate_right(15).wrapping_add(0xa282_ead8);
    (stored == masked).then_some(end)
}

/// Returns whether an intact first part of a record follows the damage at the start of `bytes`. A last part alone does
/// not count: if a torn record spans two blocks, the disk may have saved only the second block.
fn contains_record_start(bytes: &[u8]) -> bool {
    let begins = |at: usize| bytes.get(at + 6).is_some_and(|kind| FIRST_PARTS.contains(kind));
    (1..bytes.len()).any(|at| begins(at) && part_length(&bytes[at..], BLOCK_BYTES).is_some())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use rocksdb::DB;
    use tempfile::TempDir;

    use super::*;

    /// Returns a closed database after a few flushes, and its manifest.
    fn database() -> (TempDir, PathBuf) {
        flushed(5, 1)
    }

    /// Returns a closed database after `times` flushes of keys of this length, and its manifest. A record contains the
    /// first and the last key of its file.
    fn flushed(times: u8, key_bytes: usize) -> (TempDir, PathBuf) {
        let directory = TempDir::new().unwrap();
        let db = DB::open_default(directory.path()).unwrap();
        for number in 0..times {
            db.put(vec![number; key_bytes], "value").unwrap();
            db.flush().unwrap();
        }
        drop(db);
        let current = fs::read_to_string(directory.path().join("CURRENT")).unwrap();
        let manifest = directory.path().join(current.trim_end());
        (directory, manifest)
    }

    fn opens(directory: &TempDir) -> bool {
        DB::open_default(directory.path()).is_ok()
    }

    fn last_record(file: &[u8]) -> usize {
        (0..file.len()).rev().find(|at| intact_bytes(&file[..*at]).0 == *at).unwrap()
    }

    #[test]
    fn nothing_is_cut_off_from_an_intact_manifest() {
        let (directory, manifest) = database();
        let before = fs::read(&manifest).unwrap();
        assert_eq!(intact_bytes(&before), (before.len(), before.len()));
        cut_off(directory.path(), None).unwrap();
        assert_eq!(fs::read(&manifest).unwrap(), before);
    }

    #[test]
    fn a_last_record_of_zeros_is_cut_off() {
        let (directory, manifest) = database();
        let mut file = fs::read(&manifest).unwrap();
        let start = last_record(&file);
        file[start + HEADER_BYTES + 2..].fill(0);
        fs::write(&manifest, &file).unwrap();
        assert!(!opens(&directory), "the damage prevents opening");
        cut_off(directory.path(), None).unwrap();
        assert_eq!(fs::read(&manifest).unwrap(), file[..start]);
        assert!(opens(&directory));
    }

    #[test]
    fn a_torn_record_of_which_only_the_last_part_was_saved_is_cut_off() {
        let (directory, manifest) = flushed(3, 6000);
        let mut file = fs::read(&manifest).unwrap();
        // The record after the last flush adds no file.
        file.truncate(last_record(&file));
        let start = last_record(&file);
        let boundary = start.next_multiple_of(BLOCK_BYTES);
        assert_eq!((file[start + 6], file[boundary + 6]), (2, 4), "the record spans two blocks");
        file[start..boundary].fill(0);
        fs::write(&manifest, &file).unwrap();
        assert!(!opens(&directory), "the damage prevents opening");
        cut_off(directory.path(), None).unwrap();
        assert_eq!(fs::read(&manifest).unwrap(), file[..start]);
        assert!(opens(&directory));
    }

    #[test]
    fn damage_before_intact_records_is_an_error() {
        let (directory, manifest) = database();
        let sound = fs::read(&manifest).unwrap();
        let before = last_record(&sound[..last_record(&sound)]);
        let damages: [fn(&mut [u8]); 2] = [|step| step[HEADER_BYTES] ^= 1, |step| step[..HEADER_BYTES].fill(0)];
        for damage in damages {
            let mut file = sound.clone();
            damage(&mut file[before..]);
            fs::write(&manifest, &file).unwrap();
            let error = cut_off(directory.path(), None).unwrap_err();
            assert!(matches!(error, StorageError::DamagedManifest { .. }), "{error}");
            assert_eq!(fs::read(&manifest).unwrap(), file, "the file is unchanged");
        }
        assert!(opens(&directory), "RocksDB skips zeros and the records after them");
    }

    #[test]
    fn without_a_recorded_length_only_a_database_without_sorted_files_is_cut_off() {
        for (flushes, is_cut_off) in [(0, true), (1, false)] {
            let (directory, manifest) = flushed(flushes, 1);
            let sound = fs::read(&manifest).unwrap();
            let torn = [&sound[..], &[0; 30]].concat();
            fs::write(&manifest, &torn).unwrap();
            let outcome = cut_off(directory.path(), Some(&directory.path().join("missing note")));
            assert_eq!(outcome.is_ok(), is_cut_off, "{outcome:?}");
            assert_eq!(fs::read(&manifest).unwrap(), if is_cut_off { sound } else { torn });
        }
    }

    #[test]
    fn a_missing_database_is_no_error() {
        cut_off(TempDir::new().unwrap().path(), None).unwrap();
    }
}
