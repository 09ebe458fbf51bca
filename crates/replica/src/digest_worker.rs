//! The digest thread: hashes the tables while the applier applies further entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use consensus_api::LogIndex;
use runtime::worker::{self, Receiver, Sender};
use tokio::sync::oneshot;

use crate::applier::ApplierJob;
use crate::error::{FatalError, fatal};

/// The maximum number of callers that wait for the next digest.
pub(crate) const DIGEST_REQUESTS_MAX: usize = 64;

/// Receives the applied index, and the digest of the tables there.
pub(crate) type DigestReply = oneshot::Sender<(LogIndex, [u8; 32])>;

pub(crate) struct DigestWorker {
    /// `None` wakes the thread, so that it sees that the replica stops.
    pub(crate) requests: Receiver<Option<DigestReply>>,
    pub(crate) jobs: Sender<ApplierJob>,
    /// Cancels the digest that is in progress: it may take minutes.
    pub(crate) is_stopping: Arc<AtomicBool>,
}

impl DigestWorker {
    /// Runs until the replica stops or the tables cannot be read, which is fatal.
    pub(crate) async fn run(self) -> Result<(), FatalError> {
        while !self.is_stopping.load(Ordering::Acquire)
            && let Ok(first) = self.requests.recv().await
        {
            // All callers that are waiting share one digest. Later callers get the next digest, because this digest may
            // miss writes that they have seen.
            let replies: Vec<DigestReply> = [first].into_iter().chain(self.requests.try_iter()).flatten().collect();
            let (sender, task) = worker::channel();
            // If the applier has ended, the replica is about to stop.
            let _ = self.jobs.send(ApplierJob::Digest(sender));
            let Ok(task) = task.recv().await else { return Ok(()) };
            let is_cancelled =
                || self.is_stopping.load(Ordering::Relaxed) || replies.iter().all(oneshot::Sender::is_closed);
            if let Some(digest) = task(&is_cancelled).map_err(fatal(FatalError::Machine))? {
                for reply in replies {
                    // The caller may have given up.
                    let _ = reply.send(digest);
                }
            }
        }
        Ok(())
    }
}
