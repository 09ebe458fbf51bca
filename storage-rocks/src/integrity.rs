//! Checks that a RocksDB database is complete and readable.
//!
//! When RocksDB opens a database, it checks only some SST files, and no blob file. [`check_files`] compares all
//! files with the lengths in the manifest, and reads none. A [`Cursor`] reads every record, so that RocksDB verifies
//! the checksums of its block and of its value.

use std::fs;
use std::io;
use std::path::Path;

use rocksdb::{ColumnFamily, DB, ReadOptions, properties};

use crate::error::StorageError;
use crate::generations::Generation;

/// A step ends once it has read this many bytes.
pub(crate) const STEP_BYTES: u64 = 1 << 20;
/// The size of the header and the footer of a blob file, as defined in RocksDB's `db/blob/blob_log_format.h`.
const VALUE_FILE_FRAME_BYTES: u64 = 30 + 32;

/// A file that the database uses, with its length according to the manifest.
#[derive(Debug, PartialEq, Eq)]
struct LiveFile {
    name: String,
    bytes: u64,
}

impl LiveFile {
    /// Parses a line of the property `rocksdb.sstables`, which is the only list of blob files in RocksDB's C API.
    fn parse(line: &str) -> Option<LiveFile> {
        if let Some(rest) = line.strip_prefix("blob_file_number: ") {
            let first_number = |text: &str| -> Option<u64> { text.split(' ').next()?.parse().ok() };
            let (number, bytes) = (first_number(rest)?, first_number(rest.split_once(" total_blob_bytes: ")?.1)?);
            return Some(LiveFile { name: format!("{number:06}.blob"), bytes: bytes + VALUE_FILE_FRAME_BYTES });
        }
        let (number, rest) = line.strip_prefix(' ')?.split_once(':')?;
        let (number, bytes): (u64, u64) = (number.parse().ok()?, rest.split_once('[')?.0.parse().ok()?);
        Some(LiveFile { name: format!("{number:06}.sst"), bytes })
    }
}

fn live_files(db: &DB, family: &ColumnFamily) -> Result<Vec<LiveFile>, StorageError> {
    let text = db.property_value_cf(family, properties::SSTABLES).map_err(StorageError::rocks("list the files"))?;
    Ok(text.unwrap_or_default().lines().filter_map(LiveFile::parse).collect())
}

/// Checks that every file of these column families is in `directory`, with the right length.
pub(crate) fn check_files(db: &DB, directory: &Path, families: &[impl AsRef<str>]) -> Result<(), StorageError> {
    for family in families.iter().filter_map(|name| db.cf_handle(name.as_ref())) {
        for file in live_files(db, family)? {
            let path = directory.join(&file.name);
            let what = match fs::metadata(&path) {
                Ok(found) if found.len() == file.bytes => continue,
                Ok(found) => format!("has {} bytes instead of {}", found.len(), file.bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
                Err(error) => return Err(StorageError::io("read the length of", path)(error)),
            };
            // A compaction may have deleted the file since it was listed.
            if live_files(db, family)?.contains(&file) {
                return Err(StorageError::IncompleteFile { path, what });
            }
        }
    }
    Ok(())
}

/// Reads the records of some column families in steps. It keeps no file open between two steps.
pub(crate) struct Cursor {
    /// The families that remain. The last one is being read.
    families: Vec<String>,
    /// The next and the last key of the family that is being read. The last key is fixed by the first step, because
    /// records may be appended faster than they are read.
    rest: Option<(Vec<u8>, Vec<u8>)>,
}

impl Cursor {
    pub(crate) fn new(families: &[impl AsRef<str>]) -> Cursor {
        let families = families.iter().map(|name| name.as_ref().to_owned()).collect();
        Cursor { families, rest: None }
    }

    /// Reads the next records. Returns their size, or `None` if all records were read before.
    pub(crate) fn step(&mut self, db: &DB) -> Result<Option<u64>, StorageError> {
        let Some(name) = self.families.last() else { return Ok(None) };
        let bytes = match db.cf_handle(name) {
            Some(family) => self.read(db, family).map_err(StorageError::rocks("read the stored records"))?,
            None => 0,
        };
        if self.rest.is_none() {
            self.families.pop();
        }
        Ok(Some(bytes))
    }

    /// Takes at most `steps` steps.
    pub(crate) fn advance(&mut self, db: &DB, steps: usize) -> Result<(), StorageError> {
        for _ in 0..steps {
            if self.step(db)?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn read(&mut self, db: &DB, family: &ColumnFamily) -> Result<u64, rocksdb::Error> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        // A compaction reads the trimmed entries that are still in files, and fails if they are damaged. No other
        // option makes an iterator read them.
        #[allow(deprecated)]
        options.set_ignore_range_deletions(true);
        let mut iterator = db.raw_iterator_cf_opt(family, options);
        let (next, last) = match self.rest.take() {
            Some(rest) => rest,
            None => {
                iterator.seek_to_last();
                iterator.status()?;
                (Vec::new(), iterator.key().unwrap_or_default().to_vec())
            }
        };
        iterator.seek(&next);
        let mut bytes = 0;
        while let Some((key, value)) = iterator.item() {
            if key > last.as_slice() {
                break;
            }
            bytes += (key.len() + value.len()) as u64;
            if bytes >= STEP_BYTES {
                let mut next = key.to_vec();
                next.push(0);
                self.rest = Some((next, last));
                return Ok(bytes);
            }
            iterator.next();
        }
        iterator.status().map(|()| bytes)
    }
}

impl Generation {
    /// Checks that every file of the tables is there, with the right length.
    pub(crate) fn check_files(&self) -> Result<(), StorageError> {
        check_files(&self.db, self.path(), &self.names[..])
    }

    /// Also checks the manifest, which open tables never read, but which each snapshot and the next start need.
    pub(crate) fn check_files_and_manifest(&self) -> Result<(), StorageError> {
        self.check_files()?;
        crate::manifest_repair::check(self.path(), None)
    }

    /// Returns a cursor at the first record of the tables.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor::new(&self.names[..])
    }

    /// Checks the files, and reads every record of the tables.
    pub(crate) fn check_records(&self) -> Result<(), StorageError> {
        self.check_files()?;
        self.cursor().advance(&self.db, usize::MAX)
    }
}
