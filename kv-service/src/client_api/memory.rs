//! A memory budget shared by all QUIC clients.
//!
//! ```text
//!   requests ─ counted while they are unanswered ─▶ above the limit, busy connections are not read
//!   results ── room for the largest possible one ─▶ released once it is written to the client
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kv_client::protocol::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::http::ApiError;

/// The memory for the outstanding requests of all connections.
const REQUESTS_BYTES_MAX: usize = 256 << 20;
/// The memory for the results of scans and transactions, which can be far larger than their requests.
const RESULTS_BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
pub(super) struct ClientMemory {
    request_bytes: AtomicUsize,
    /// One permit per byte.
    results: Arc<Semaphore>,
}

impl Default for ClientMemory {
    fn default() -> ClientMemory {
        ClientMemory { request_bytes: AtomicUsize::new(0), results: Arc::new(Semaphore::new(RESULTS_BYTES_MAX)) }
    }
}

impl ClientMemory {
    pub(super) fn has_room_for_requests(&self) -> bool {
        self.request_bytes.load(Ordering::Relaxed) < REQUESTS_BYTES_MAX
    }

    pub(super) fn add_request(&self, bytes: usize) {
        self.request_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove_requests(&self, bytes: usize) {
        self.request_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Waits for memory for results of up to `bytes_max`. Returns `None` if their size is negligible.
    ///
    /// # Errors
    /// [`ErrorCode::TooBusy`] if no memory becomes free in time.
    pub(super) async fn reserve(
        &self,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
        if bytes_max == 0 {
            return Ok(None);
        }
        // The cast is exact: at most RESULTS_BYTES_MAX.
        let room = self.results.clone().acquire_many_owned(bytes_max.min(RESULTS_BYTES_MAX) as u32);
        let room = tokio::time::timeout(timeout, room).await.ok().and_then(Result::ok);
        let message = "the results for other clients take the node's memory; retry later";
        room.map(Some).ok_or_else(|| ApiError::new(ErrorCode::TooBusy, message))
    }
}
