//! Follows the end of the write-ahead log, and syncs it with as few disk requests as possible.
//!
//! ```text
//!   000012.log   │ batch 7 │ batch 8 │ 0 0 0 0 0 0 0 0 0 0 │
//!                                    ▲ RocksDB writes here ▲ padding is appended here
//! ```
//!
//! **Padding.** The sync of a file that has grown also writes the file's length and its new blocks to the metadata. So
//! zeros are appended ahead of small batches, which then overwrite blocks that the disk already has. RocksDB's format
//! allows such zeros, and its reader skips them.
//!
//! **A new file.** After RocksDB has begun another file, its own synced write waits for four syncs in turn: of the
//! previous file, the new file, the directory and the manifest. Until the flush has ended, further writes may sync the
//! previous file and the manifest again. But that file is durable already, and the flush records it in the manifest. So
//! the batch needs only the new file and its names, which are synced at the same time.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::{StorageError, files, wal};

/// Larger batches get no padding, because writing their blocks twice would cost more than the metadata.
const PADDED_BATCH_BYTES_MAX: usize = 8 << 10;
/// The number of pages by which the padding grows.
const PADDING_PAGES: usize = 32;
/// Padding is written page by page. Linux would cache a larger write as one unit, and then count the whole unit as
/// written for each batch within it.
const PAGE: [u8; 4096] = [0; 4096];

/// The file that has received the last batch. No manual flush may run during a call, since it would begin another file.
pub(crate) struct WalSync {
    log: PathBuf,
    current: Option<CurrentFile>,
}

struct CurrentFile {
    file: File,
    /// RocksDB's number of the file.
    number: u64,
    /// The offset after the last batch.
    end: usize,
    /// The size of the last batch.
    batch_bytes: usize,
    /// The file has at least this length.
    padded_end: usize,
    is_name_synced: bool,
}

impl WalSync {
    pub(crate) fn new(log: &Path) -> WalSync {
        WalSync { log: log.to_owned(), current: None }
    }

    /// Closes the file. Call this before a batch is written without [`follow`](Self::follow), or a flush may delete the
    /// file.
    pub(crate) fn close(&mut self) {
        self.current = None;
    }

    /// Returns the number of the open file, and the offset after its last batch.
    pub(crate) fn end(&self) -> Option<(u64, usize)> {
        self.current.as_ref().map(|current| (current.number, current.end))
    }

    /// Finds the batch that was just written, which has this number and size. Returns the number of its file.
    pub(crate) fn follow(&mut self, batch: u64, batch_bytes: usize) -> Result<u64, StorageError> {
        let failed = |error| StorageError::io("read the write-ahead log in", &self.log)(error);
        // RocksDB does not report that it has begun another file.
        if let Some(current) = &mut self.current
            && wal::batch_at(&current.file, current.end, batch_bytes).map_err(failed)? == Some(batch)
        {
            (current.end, current.batch_bytes) = (wal::record_end(current.end, batch_bytes), batch_bytes);
            return Ok(current.number);
        }
        let (number, path) = wal::newest(&self.log)?;
        self.current = Some(CurrentFile::open(number, &path, batch_bytes).map_err(failed)?);
        Ok(number)
    }

    /// Makes the batch that was just [found](Self::follow) durable, and a new link in the directory `linked_in`. All
    /// earlier batches must be durable.
    pub(crate) fn sync(&mut self, linked_in: Option<&Path>) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("sync the write-ahead log in", &self.log)(error);
        let Some(current) = &mut self.current else { unreachable!("a batch is synced after it was found") };
        // Without padding, for example on a full disk, a sync only takes longer.
        let _ = current.pad();
        let mut directories = Vec::from_iter(linked_in);
        directories.extend((!current.is_name_synced).then_some(self.log.as_path()));
        std::thread::scope(|scope| {
            let spawn =
                |directory| std::thread::Builder::new().spawn_scoped(scope, move || files::sync_directory(directory));
            let threads = Vec::from_iter(directories.iter().copied().map(spawn));
            current.file.sync_data().map_err(failed)?;
            threads.into_iter().zip(&directories).try_for_each(|(thread, directory)| match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                // At the limit on threads, the batch only takes longer.
                Err(_) => files::sync_directory(directory),
            })
        })?;
        current.is_name_synced = true;
        Ok(())
    }
}

impl CurrentFile {
    fn open(number: u64, path: &Path, batch_bytes: usize) -> io::Result<CurrentFile> {
        let (file, mut end) = (File::options().read(true).write(true).open(path)?, 0);
        // The file may have been padded before it was closed, so its length does not tell.
        wal::follow(&file, 0, |_, record| {
            end = record.end;
            ControlFlow::Continue(())
        })?;
        Ok(CurrentFile { file, number, end, batch_bytes, padded_end: 0, is_name_synced: false })
    }

    /// Appends zeros if the last batch was small, and another batch of its size would not fit.
    fn pad(&mut self) -> io::Result<()> {
        if self.batch_bytes > PADDED_BATCH_BYTES_MAX || self.end + self.batch_bytes <= self.padded_end {
            return Ok(());
        }
        // The zeros begin at the real end of the file, so they can never replace a batch.
        self.padded_end = usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?;
        while self.padded_end < self.end + PADDING_PAGES * PAGE.len() {
            let zeros = &PAGE[self.padded_end % PAGE.len()..];
            self.file.write_all_at(zeros, self.padded_end as u64)?;
            self.padded_end += zeros.len();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use consensus_api::{LogIndex, codec};
    use rocksdb::{DB, WriteBatch};

    use super::*;
    use crate::record::{BATCH_KEY, BatchMark};

    /// Writes and syncs a batch with a value of this size. Returns the number and the length of its file.
    fn write(db: &DB, wal: &mut WalSync, number: u64, value_bytes: usize) -> (u64, u64) {
        let mut batch = WriteBatch::default();
        batch.put(BATCH_KEY, codec::encode(&BatchMark { number, synced: 0, commit: LogIndex::ZERO }).unwrap());
        batch.put(number.to_be_bytes(), vec![7; value_bytes]);
        let bytes = batch.size_in_bytes();
        db.write(batch).unwrap();
        let file = wal.follow(number, bytes).unwrap();
        wal.sync(None).unwrap();
        (file, wal::newest(db.path()).unwrap().1.metadata().unwrap().len())
    }

    #[test]
    fn small_batches_do_not_lengthen_the_file_and_large_batches_get_no_padding() {
        let directory = tempfile::tempdir().unwrap();
        let (db, mut wal) = (DB::open_default(directory.path()).unwrap(), WalSync::new(directory.path()));
        let first = write(&db, &mut wal, 1, 300);
        assert!((2..200).all(|number| write(&db, &mut wal, number, 300) == first));
        let (_, length) = write(&db, &mut wal, 200, 200_000);
        assert_eq!(wal.end(), Some((first.0, length as usize)));
    }

    #[test]
    fn the_end_is_known_at_every_edge_of_a_block_after_a_close_and_in_a_new_file() {
        let directory = tempfile::tempdir().unwrap();
        let (db, mut wal) = (DB::open_default(directory.path()).unwrap(), WalSync::new(directory.path()));
        let mut edges = std::collections::BTreeSet::new();
        for number in (1..200).step_by(2) {
            let (file, _) = write(&db, &mut wal, number, 32_660 + number as usize / 2);
            edges.extend(wal.end().map(|(_, end)| (32 << 10) - end as i64));
            if number % 3 == 0 {
                wal.close();
            }
            // The second batch is padded, and begins at the edge.
            assert_eq!(write(&db, &mut wal, number + 1, 10).0, file);
            let bytes = std::fs::read(wal::newest(db.path()).unwrap().1).unwrap();
            assert_eq!(wal.end(), Some((file, bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1)));
            db.flush().unwrap();
        }
        assert!((0..=8).all(|free_bytes| edges.contains(&free_bytes)), "{edges:?}");
    }
}
