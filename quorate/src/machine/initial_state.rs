//! Remembers the fingerprint of the initial state outside the tables. Damaged tables may be replaced by blank tables,
//! and the log is then applied to whatever state the program passes at that start.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use consensus_api::{StoreError, codec};
use tempfile::NamedTempFile;

use super::error::MachineError;

const FILE: &str = "initial-state";

/// Stores the fingerprint, or compares it with the one that the same version has stored. A damaged file counts as missing.
#[expect(clippy::disallowed_methods, reason = "the adapter is opened on a thread that may wait")]
pub(super) fn check(directory: &Path, version: u32, fingerprint: u64) -> Result<(), MachineError> {
    let path = directory.join(FILE);
    if let Some(stored) = fs::read(&path).ok().and_then(|bytes| codec::decode::<(u32, u64)>(&bytes).ok()) {
        return if stored.0 == version && stored.1 != fingerprint {
            Err(MachineError::OtherInitialState)
        } else {
            Ok(())
        };
    }
    let bytes = codec::encode(&(version, fingerprint))?;
    // The file gets its name only once it is synced. Otherwise the next start would trust a file whose sync has failed.
    let synced = NamedTempFile::new_in(directory).and_then(|mut file| {
        file.write_all(&bytes)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(directory)?.sync_all()
    });
    Ok(synced
        .map_err(|error| StoreError::fatal(format!("cannot write {}: {error}; check the disk", path.display())))?)
}
