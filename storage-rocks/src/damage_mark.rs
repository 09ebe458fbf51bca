//! The mark on tables that are known to be damaged. A store with such tables opens with a placeholder, until they are
//! [repaired](crate::repair).

use std::path::Path;

use crate::error::StorageError;
use crate::files;
use crate::generations::{self, Generation, Generations};

/// The file that marks tables as damaged. It contains the reason as text.
pub(crate) const MARK: &str = "DAMAGED";

/// Returns whether the tables of the data directory `root` were marked as damaged while they were in use.
pub fn has_marked_tables(root: &Path) -> bool {
    generations::read_pointer(root).is_ok_and(|live| generations::path_of(root, live.number).join(MARK).exists())
}

/// Fails with [`StorageError::NeedsRepair`] if the tables in `path` are marked as damaged.
pub(crate) fn check_mark(path: &Path) -> Result<(), StorageError> {
    match files::read_if_exists(&path.join(MARK))? {
        Some(what) => Err(StorageError::NeedsRepair { what: String::from_utf8_lossy(&what).into_owned() }),
        None => Ok(()),
    }
}

/// Opens the live tables, or a placeholder if they are damaged.
pub(crate) fn open_tables(
    root: &Path,
    tables: &[&str],
    memory_bytes: usize,
) -> Result<(Generations, Generation), StorageError> {
    let opened = generations::read_pointer(root)
        .and_then(|live| check_mark(&generations::live_path(root, live)?))
        .and_then(|()| Generations::open(root, tables, memory_bytes));
    let error = match opened {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    let Some(what) = error.damage() else { return Err(error) };
    let (generations, placeholder) = Generations::open_placeholder(root, tables, memory_bytes)?;
    placeholder.damage.get_or_init(|| what);
    Ok((generations, placeholder))
}

impl Generation {
    /// Marks the tables as damaged, so that the next start replaces them. The first reason stays.
    pub(crate) fn mark_damaged(&self, what: &str) {
        self.damage.get_or_init(|| {
            tracing::error!(damage = what, "the tables are damaged");
            // The damage may be that the directory was removed.
            let created = files::create_directory(self.path());
            if let Err(error) = created.and_then(|()| files::replace(&self.path().join(MARK), what.as_bytes())) {
                tracing::warn!(%error, "the tables are not marked as damaged; the next start may use them again");
            }
            what.to_owned()
        });
    }

    /// Marks the tables if an error of theirs reports damage. Returns the error to pass on.
    pub(crate) fn note_damage(&self, error: StorageError) -> StorageError {
        let Some(what) = error.damage() else { return error };
        self.mark_damaged(&what);
        StorageError::NeedsRepair { what }
    }

    /// Fails if the tables are known to be damaged.
    pub(crate) fn check_undamaged(&self) -> Result<(), StorageError> {
        self.damage.get().map_or(Ok(()), |what| Err(StorageError::NeedsRepair { what: what.clone() }))
    }
}
