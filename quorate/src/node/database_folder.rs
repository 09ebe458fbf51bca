//! Chooses the folder of a program's own database.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::machine::{MachineError, MachineKind};

const NAME: &str = "database";

/// Holds the temporary folder of a store without a directory, until the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct DatabaseFolder(Arc<Mutex<Option<TempDir>>>);

impl DatabaseFolder {
    /// Creates the folder for a store with this directory. Returns an empty path if the state machine needs none.
    pub(crate) fn create(&self, kind: MachineKind, directory: Option<&Path>) -> Result<PathBuf, MachineError> {
        let created = match directory {
            _ if kind != MachineKind::OwnDatabase => Ok(PathBuf::new()),
            Some(directory) => create_in(directory),
            None => self.temporary(),
        };
        created.map_err(|error| MachineError::Database(format!("cannot create its folder ({error})").into()))
    }

    fn temporary(&self) -> io::Result<PathBuf> {
        let mut kept = self.0.lock();
        let folder = kept.take().map_or_else(TempDir::new, Ok)?;
        Ok(kept.insert(folder).path().to_owned())
    }
}

#[expect(clippy::disallowed_methods, reason = "it runs on a thread that may wait")]
fn create_in(directory: &Path) -> io::Result<PathBuf> {
    let folder = directory.join(NAME);
    fs::create_dir_all(&folder)?;
    File::open(directory)?.sync_all().map(|()| folder)
}
