//! What the library needs from a database that the program owns.

use std::io::{Read, Write};

use super::BoxError;

/// A function that writes a snapshot of a [`Database`]. It runs on another thread while commands continue.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn Write) -> Result<(), BoxError> + Send>;

/// The library's records in a [`Database`], each as a key and a value.
pub type Metadata = Vec<(Vec<u8>, Vec<u8>)>;

/// A transactional database that holds a program's state, and the library's *metadata*: the applied index, and the
/// sessions that execute each command once.
///
/// Every method may block, and every error stops the node, except that of a snapshot.
pub trait Database: Send + 'static {
    /// Sets these keys of the metadata, or deletes those with `None`. Commits that atomically with all commands since
    /// the last call. A crash may lose the latest commits, but no part of one.
    fn commit(&mut self, metadata: &[(&[u8], Option<&[u8]>)]) -> Result<(), BoxError>;

    /// Returns all metadata, in any order.
    fn metadata(&mut self) -> Result<Metadata, BoxError>;

    /// Makes every commit so far survive a power failure. The node trims its log only afterwards.
    ///
    /// Linux may drop the data of a failed sync, and report success for the next sync. So this method or an earlier
    /// [`commit`](Self::commit) must fail after any failed sync, also one that the database has begun by itself.
    fn sync(&mut self) -> Result<(), BoxError>;

    /// Begins a snapshot of the state and the metadata as of the last commit. Commands wait for this call, so leave the
    /// copying to the returned function. The node calls it only for a peer or a backup.
    fn snapshot(&mut self) -> Result<WriteSnapshot, BoxError>;

    /// Atomically replaces the state and the metadata by the snapshot of any node.
    fn install(&mut self, snapshot: &mut dyn Read) -> Result<(), BoxError>;
}
