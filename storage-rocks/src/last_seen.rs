//! The note `log/last-seen`, which holds the latest [stamp](consensus_api::HistoryUpdate::stamp) of a node that has nothing
//! to write.
//!
//! The note is overwritten without a sync, so it delays no write. It survives a crash of the process. After a power
//! failure it may be older, damaged or missing, and the stamp of the log's last batch remains.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use consensus_api::{Data, codec};

use crate::error::StorageError;
use crate::files;

const NAME: &str = "last-seen";

/// Overwrites the note in the log's directory. A failure is ignored, because the next batch stores a later stamp.
pub(crate) fn write(directory: &Path, stamp: &Bytes) {
    let Ok(bytes) = codec::encode(&Data(stamp.clone())) else { return };
    // Truncating first would leave a moment without a note, and makes ext4 flush the file when it is closed.
    let file = File::options().write(true).create(true).truncate(false).open(directory.join(NAME));
    let _ = file.and_then(|file| file.write_all_at(&bytes, 0).and_then(|()| file.set_len(bytes.len() as u64)));
}

/// Returns the stamp in the note, unless the note is missing or damaged.
pub(crate) fn read(directory: &Path) -> Result<Option<Bytes>, StorageError> {
    let bytes = files::read_if_exists(&directory.join(NAME))?.unwrap_or_default();
    Ok(codec::decode::<Data>(&bytes).ok().map(|stamp| stamp.0))
}
