//! Temporary files and directories, which may hold a copy of the data.
//!
//! A signal ends a process without running destructors. So every temporary path is registered while it exists, and a
//! program that handles signals calls [`remove_temporary_paths`] before it exits.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::files;

/// A removal fails if another thread creates a file in the directory meanwhile.
const REMOVAL_ATTEMPTS_MAX: usize = 10;

/// The path of each [`TemporaryPath`] in this process, the oldest first.
static PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Marks a path for [`remove_temporary_paths`] until this value is dropped. Dropping it does not remove the path.
#[derive(Debug)]
pub struct TemporaryPath(PathBuf);

impl TemporaryPath {
    /// Marks a file or directory, which need not exist yet.
    pub fn register(path: &Path) -> TemporaryPath {
        PATHS.lock().push(path.to_owned());
        TemporaryPath(path.to_owned())
    }
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        PATHS.lock().retain(|path| *path != self.0);
    }
}

/// Removes every [`TemporaryPath`], and returns the paths that cannot be removed.
///
/// The caller must end the process afterwards. Any thread that registers or drops a temporary path from now on blocks
/// forever, so that it cannot give a partly removed directory its final name.
pub fn remove_temporary_paths() -> Vec<PathBuf> {
    let paths = PATHS.lock();
    let remove = |path: &Path| (0..REMOVAL_ATTEMPTS_MAX).any(|_| files::remove(path).is_ok());
    let left: Vec<PathBuf> = paths.iter().rev().filter(|path| !remove(path.as_path())).cloned().collect();
    std::mem::forget(paths);
    left
}

/// A directory in the system's temporary directory that only its owner can access. It is removed on drop.
pub(crate) struct PrivateDirectory {
    directory: TempDir,
    // Dropped after the directory is removed.
    _registered: TemporaryPath,
}

impl PrivateDirectory {
    /// Creates it in the system's temporary directory. In a container with a read-only root, it uses the working directory
    /// or shared memory instead.
    pub(crate) fn new() -> io::Result<PrivateDirectory> {
        let others = [std::env::current_dir().unwrap_or_default(), "/dev/shm".into()];
        PrivateDirectory::within(&std::env::temp_dir()).or_else(|error| match std::env::var_os("TMPDIR") {
            None => others.iter().find_map(|parent| PrivateDirectory::within(parent).ok()).ok_or(error),
            Some(_) => Err(error),
        })
    }

    fn within(parent: &Path) -> io::Result<PrivateDirectory> {
        // The lock is taken first, so that no directory exists without being registered.
        let mut paths = PATHS.lock();
        let directory = tempfile::Builder::new()
            .prefix("quorate-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let path = directory.path().to_owned();
        paths.push(path.clone());
        Ok(PrivateDirectory { directory, _registered: TemporaryPath(path) })
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_temporary_directory_is_private_and_registered_while_it_exists() {
        let directory = PrivateDirectory::new().unwrap();
        let path = directory.path().to_owned();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        assert!(PATHS.lock().contains(&path));
        drop(directory);
        assert!(!path.exists());
        assert!(!PATHS.lock().contains(&path));
    }
}
