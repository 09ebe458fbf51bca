//! The note `log/last-synced`, which names a batch that is known to be synced.
//!
//! RocksDB does not track the newest file of its write-ahead log. Without this note, the loss of that file or of its
//! end would look like a crash before the lost batches were written.
//!
//! ```text
//!   write batch 7 ──▶ sync ──▶ overwrite the note with 7, without a sync ──▶ acknowledge
//! ```
//!
//! The note is written only after the sync, so it never names a batch that a power failure can remove. After a crash of
//! the process it names the last acknowledged batch. After a power failure it may be older, damaged or missing, and
//! then proves less or nothing.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::error::StorageError;
use crate::files;

const NAME: &str = "last-synced";

/// The open note. Failures to write it are ignored, because an older note is still true.
pub(crate) struct LastSynced(Option<File>);

impl LastSynced {
    /// Starts an empty note in the log's directory. Call it only once the recovered batches are in table files.
    pub(crate) fn create(directory: &Path) -> LastSynced {
        let path = directory.join(NAME);
        // The old note may have another owner or length. If it cannot be removed, the creation fails too.
        let _ = fs::remove_file(&path);
        let file = File::create_new(&path).inspect_err(|error| {
            tracing::warn!(%error, path = %path.display(), "cannot create a note; a short log may go undetected");
        });
        LastSynced(file.ok())
    }

    /// Records that all batches up to `batch` are synced.
    pub(crate) fn record(&self, batch: u64) {
        if let Some(file) = &self.0 {
            let _ = file.write_all_at(&encode(batch), 0);
        }
    }
}

/// Returns the batch that the note in the log's directory names, or zero if the note is missing or damaged.
pub(crate) fn read(directory: &Path) -> Result<u64, StorageError> {
    let bytes = files::read_if_exists(&directory.join(NAME))?.unwrap_or_default();
    let batch = bytes.first_chunk::<8>().map_or(0, |number| u64::from_le_bytes(*number));
    Ok(if bytes == encode(batch) { batch } else { 0 })
}

/// Returns the number and its checksum. The length is fixed, so each note overwrites all of the previous note.
fn encode(batch: u64) -> [u8; 12] {
    let (number, mut bytes) = (batch.to_le_bytes(), [0; 12]);
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&crc32c::crc32c(&number).to_le_bytes());
    bytes
}
