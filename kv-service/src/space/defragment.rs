//! Frees unused disk space on an admin's request. Unlike [`reclaim`], it keeps the history and needs no quorum.

use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard, mpsc, oneshot};

use super::{on_disk, reclaim};
use crate::error::ServiceError;
use crate::service::Service;
use crate::store::Disk;

type Request = oneshot::Sender<Result<(), ServiceError>>;

/// Passes requests to the task that reclaims space. So a compaction is completed even if its client leaves.
pub struct Defragmenter {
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

impl Service {
    /// Returns once this node's files are compacted.
    pub(crate) async fn defragment(&self) -> Result<(), ServiceError> {
        let is_in_memory = self.snapshots.is_none();
        if is_in_memory {
            return Ok(());
        }
        let (request, outcome) = oneshot::channel();
        // The receiver lives as long as the sender.
        let _ = self.defragmenter.sender.send(request).await;
        outcome.await.unwrap_or_else(|_| Err(ServiceError::Failed("the node stops; retry after its start".to_owned())))
    }
}

pub(super) async fn serve(service: &Service, disk: &Arc<dyn Disk>, request: Request) {
    if !request.is_closed() {
        // The client may have gone.
        let _ = request.send(compact(service, disk).await);
    }
}

async fn compact(service: &Service, disk: &Arc<dyn Disk>) -> Result<(), ServiceError> {
    // This writes the latest deletions to the tables.
    service.log.snapshot().await?;
    on_disk(disk, |disk| disk.compact_log()).await?;
    let compacted = reclaim::compact_tables(disk, service.kv.items_bytes()).await;
    service.log.snapshot().await?;
    compacted
}
