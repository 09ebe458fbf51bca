//! The one error type of logs, tables, snapshot stores and state machines.

use std::error::Error;
use std::fmt;

/// The failure of a log, of tables, of a snapshot store or of a state machine. It displays as the original error, which
/// should name the remedy.
///
/// Every error of a log, of tables or of a state machine stops the replica. Only a
/// [`SnapshotStore`](crate::SnapshotStore) can fail without harm.
#[derive(Debug)]
pub struct StoreError {
    original: Box<dyn Error + Send + Sync>,
    is_fatal: bool,
}

impl StoreError {
    /// Wraps an error after which the stored state may be damaged.
    pub fn fatal(error: impl Into<Box<dyn Error + Send + Sync>>) -> StoreError {
        StoreError { original: error.into(), is_fatal: true }
    }

    /// Wraps the error of an operation that has left the tables unchanged.
    pub fn recoverable(error: impl Into<Box<dyn Error + Send + Sync>>) -> StoreError {
        StoreError { original: error.into(), is_fatal: false }
    }

    /// Returns whether the error was created by [`fatal`](Self::fatal). The replica reads this flag only for the errors
    /// of a snapshot store, and stops after any other error.
    pub fn is_fatal(&self) -> bool {
        self.is_fatal
    }

    /// Returns the original error if it has the type `E`.
    pub fn downcast_ref<E: Error + 'static>(&self) -> Option<&E> {
        self.original.downcast_ref()
    }

    /// Unwraps the original error.
    ///
    /// # Errors
    /// Returns `self` if the original error does not have the type `E`.
    pub fn downcast<E: Error + 'static>(self) -> Result<E, StoreError> {
        self.original.downcast().map(|error| *error).map_err(|original| StoreError { original, ..self })
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.original.fmt(f)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.original.source()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_error_keeps_its_text_and_its_type() {
        let error = StoreError::recoverable(fmt::Error);
        assert_eq!((error.to_string(), error.is_fatal()), (fmt::Error.to_string(), false));
        let Err(error) = error.downcast::<std::io::Error>() else { panic!("it has another type") };
        assert!(!error.is_fatal() && error.downcast::<fmt::Error>().is_ok());
    }
}
