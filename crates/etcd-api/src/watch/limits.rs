//! The limits that the watches of a node share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Error;

pub(super) const NODE_WATCHES_MAX: usize = 65_536;
pub(super) const STREAM_WATCHES_MAX: usize = 32_768;
/// A stream counts from its first watch on, so that clients without permissions cannot use up the limit.
pub(super) const STREAMS_MAX: usize = 4096;
/// The memory for revisions that exceed a page, while they wait for clients.
pub(super) const LARGE_BYTES_MAX: usize = 128 << 20;
/// How long to wait for that memory before the client is sent to another node.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(40);
/// The maximum number of concurrent reads by lagging watches. It is low, so that the feed does not queue behind them in
/// the store.
const READS_MAX: usize = 2;

pub(super) struct Limits {
    pub(super) watches: Arc<Semaphore>,
    pub(super) streams: Arc<Semaphore>,
    pub(super) reads: Semaphore,
    large_bytes: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            watches: Arc::new(Semaphore::new(NODE_WATCHES_MAX)),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            reads: Semaphore::new(READS_MAX),
            large_bytes: Arc::new(Semaphore::new(LARGE_BYTES_MAX)),
        }
    }
}

impl Limits {
    pub(super) fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.large_bytes.clone().try_acquire_many_owned(permits(bytes)).ok()
    }

    pub(super) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let memory = self.large_bytes.clone().acquire_many_owned(permits(bytes));
        let memory = tokio::time::timeout(MEMORY_TIMEOUT, memory).await.ok().and_then(Result::ok);
        memory.ok_or_else(|| Error::Unavailable("this node waits for too many slow clients".into()))
    }
}

/// Returns the permits for a revision of this size. No revision takes more than a quarter of the memory, so that a
/// single slow client leaves memory for the others.
fn permits(bytes: usize) -> u32 {
    // The cast is exact.
    bytes.min(LARGE_BYTES_MAX / 4) as u32
}
