//! The note `log/last-seen`, which holds the latest [stamp](consensus_api::HistoryUpdate::stamp) of a node that has nothing
//! to write.
//!
//! The note is replaced without a sync, so it delays no write. It survives a crash of the process. After a power
//! failure it may be older, damaged or missing, and the stamp of the log's last batch remains.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use consensus_api::{Data, codec};

use crate::error::StorageError;
use crate::files;

/// The note, and its successor until that is complete.
const NAMES: [&str; 2] = ["last-seen", "last-seen.next"];

/// Replaces the note in the log's directory. A failure is ignored, because the next batch stores a later stamp.
pub(crate) fn write(directory: &Path, stamp: &Bytes) {
    let Ok(bytes) = codec::encode(&Data(stamp.clone())) else { return };
    let [note, next] = NAMES.map(|name| directory.join(name));
    let _ = fs::remove_file(&next);
    if File::create_new(&next).and_then(|mut file| file.write_all(&bytes)).is_ok() {
        // ext4 would flush a file that is renamed over another.
        let _ = fs::remove_file(&note);
        let _ = fs::rename(next, note);
    }
}

/// Returns the stamps in the note and in its successor. Each is `None` if its file is missing or damaged.
pub(crate) fn read(directory: &Path) -> [Result<Option<Bytes>, StorageError>; 2] {
    NAMES.map(|name| {
        let bytes = files::read_if_exists(&directory.join(name))?.unwrap_or_default();
        Ok(codec::decode::<Data>(&bytes).ok().map(|stamp| stamp.0))
    })
}
