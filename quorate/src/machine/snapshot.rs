//! How the state of an in-memory state machine is saved and restored.

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use twox_hash::XxHash3_64;

use super::encoding::RoundTrip;
use super::shape::shape_of;
use super::{BoxError, encoding, fingerprint};

/// A state that can be written to a stream, and read from it.
///
/// **Every serde type implements this trait**, with the names of its fields. Implement it yourself only
/// for a state with a format of its own.
pub trait Snapshot {
    /// Writes the whole state.
    ///
    /// # Errors
    /// Any error stops the node.
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError>;

    /// Replaces the whole state, including caches, with a state that this node or another node has saved.
    ///
    /// # Errors
    /// Any error stops the node.
    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError>;

    /// Hashes the state. The default hashes what [`save`](Self::save) writes, so equal states must give equal bytes.
    ///
    /// The hash of a serde type ignores the order of maps and of `HashSet`s.
    ///
    /// # Errors
    /// Any error stops the node.
    fn hash_state(&self) -> Result<u64, BoxError> {
        let mut hasher = Hasher(XxHash3_64::new());
        self.save(&mut hasher)?;
        Ok(std::hash::Hasher::finish(&hasher.0))
    }

    #[doc(hidden)]
    fn round_trip(&self) -> Result<Option<RoundTrip>, BoxError> {
        Ok(None)
    }

    #[doc(hidden)]
    fn shape(&self) -> u64 {
        0
    }
}

impl<T: Serialize + DeserializeOwned> Snapshot for T {
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError> {
        encoding::write(self, to)
    }

    fn round_trip(&self) -> Result<Option<RoundTrip>, BoxError> {
        RoundTrip::of(self).map(Some)
    }

    fn shape(&self) -> u64 {
        shape_of::<T>()
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        *self = encoding::read(from)?;
        Ok(())
    }

    fn hash_state(&self) -> Result<u64, BoxError> {
        fingerprint(self)
    }
}

struct Hasher(XxHash3_64);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        std::hash::Hasher::write(&mut self.0, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
