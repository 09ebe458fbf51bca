//! Remembers that the disk has reported an I/O error to a task whose failures are otherwise harmless.
//!
//! The kernel reports a failed sync only once. If it goes to the sync of a directory after a change of options, later
//! syncs succeed although that directory may lack entries. So the log accepts no further write, which stops the node.

use std::sync::OnceLock;

use crate::error::StorageError;

/// The text of `EIO`. RocksDB reports no error numbers.
const IO_ERROR: &str = "Input/output error";

#[derive(Debug, Default)]
pub(crate) struct DiskFailure(OnceLock<String>);

impl DiskFailure {
    /// Returns `outcome`, and remembers its error if that is an I/O error of the disk.
    pub(crate) fn record<T>(&self, outcome: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Some(reason) = outcome.as_ref().err().map(ToString::to_string).filter(|text| text.contains(IO_ERROR)) {
            self.0.get_or_init(|| reason);
        }
        outcome
    }

    /// Fails if an I/O error was recorded.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.0.get().map_or(Ok(()), |reason| Err(StorageError::DiskFailed { reason: reason.clone() }))
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn an_io_error_is_remembered_and_a_full_disk_is_not() {
        let failure = DiskFailure::default();
        for (errno, has_failed) in [(Errno::NOSPC, false), (Errno::IO, true), (Errno::NOSPC, true)] {
            assert!(failure.record::<()>(Err(StorageError::io("sync", "reserve")(errno.into()))).is_err());
            assert_eq!(failure.check().is_err(), has_failed);
        }
    }
}
