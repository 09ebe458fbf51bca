//! Frees unused disk space on an admin's request, and removes compacted values from the tables and the snapshots.
//! Unlike [`reclaim`](super::reclaim), it keeps the history from the last compaction on, and needs no quorum.

use kv_api::protocol::ErrorCode;
use tokio::sync::{Mutex, MutexGuard, mpsc, oneshot};

use super::SpaceMonitor;
use crate::error::{BoxError, Error};

const INCOMPLETE: &str = "deleted values remain in this node's files, because the disk has too little free space to rewrite \
                          them; free space on the disk, and defragment again";

/// Receives whether all deleted values were removed.
pub(super) type Request = oneshot::Sender<Result<bool, BoxError>>;

/// Passes requests to the task that reclaims space, so that a compaction completes even if its client disconnects.
pub(super) struct Defragmenter {
    sender: mpsc::Sender<Request>,
    receiver: Mutex<mpsc::Receiver<Request>>,
}

impl Default for Defragmenter {
    fn default() -> Defragmenter {
        let (sender, receiver) = mpsc::channel(1);
        Defragmenter { sender, receiver: Mutex::new(receiver) }
    }
}

impl Defragmenter {
    pub(super) async fn requests(&self) -> MutexGuard<'_, mpsc::Receiver<Request>> {
        self.receiver.lock().await
    }
}

impl SpaceMonitor {
    /// Returns once this node's files are compacted. Fails if deleted values remain in them.
    pub(crate) async fn defragment(&self) -> Result<(), Error> {
        if self.disk.is_none() {
            return Ok(());
        }
        let (request, outcome) = oneshot::channel();
        // The receiver lives as long as the sender.
        let _ = self.defragmenter.sender.send(request).await;
        let is_complete = outcome.await.map_err(|_| Error::stopping())?.map_err(Error::internal)?;
        if is_complete { Ok(()) } else { Err(Error::refused(ErrorCode::NoSpace, INCOMPLETE)) }
    }
}
