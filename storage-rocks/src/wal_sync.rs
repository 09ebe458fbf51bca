//! Syncs the write-ahead log, so that a batch waits for the time of one sync.
//!
//! After RocksDB has begun another file, its own synced write waits for four syncs in turn: of the previous file, the new
//! file, the directory and the manifest. Until the flush has ended, further writes may sync the previous file and the
//! manifest again. But that file is durable already, and the flush records it in the manifest. So the batch needs only the
//! new file and its names, which are synced at the same time.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};

use crate::{StorageError, files, wal};

/// The file that has received the last batch. No manual flush may run during a call, since it would begin another file.
pub(crate) struct WalSync {
    log: PathBuf,
    // The file and its synced length.
    current: Option<(File, u64)>,
}

impl WalSync {
    pub(crate) fn new(log: &Path) -> WalSync {
        WalSync { log: log.to_owned(), current: None }
    }

    /// Closes the file. Call this before a batch is written without [`sync`](Self::sync), or a flush may delete the file.
    pub(crate) fn close(&mut self) {
        self.current = None;
    }

    /// Makes the batch that was just written durable, and a new link in the directory `linked_in`. All earlier batches must be
    /// durable.
    pub(crate) fn sync(&mut self, linked_in: Option<&Path>) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("sync the write-ahead log in", &self.log)(error);
        let measure = |mut file: File| file.seek(SeekFrom::End(0)).map(|length| (file, length)).map_err(failed);
        let mut directories = Vec::from_iter(linked_in);
        // RocksDB does not report that it has begun another file.
        let grown = match self.current.take() {
            Some((file, synced)) => Some(measure(file)?).filter(|(_, length)| *length > synced),
            None => None,
        };
        let (file, length) = match grown {
            Some(grown) => grown,
            None => {
                directories.push(&self.log);
                measure(File::options().write(true).open(wal::newest(&self.log)?.1).map_err(failed)?)?
            }
        };
        std::thread::scope(|scope| {
            let spawn =
                |directory| std::thread::Builder::new().spawn_scoped(scope, move || files::sync_directory(directory));
            let threads = Vec::from_iter(directories.iter().copied().map(spawn));
            file.sync_data().map_err(failed)?;
            threads.into_iter().zip(&directories).try_for_each(|(thread, directory)| match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                // At the limit on threads, the batch only takes longer.
                Err(_) => files::sync_directory(directory),
            })
        })?;
        self.current = Some((file, length));
        Ok(())
    }
}
