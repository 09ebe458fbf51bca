//! Takes snapshots for backups and streams them as files, for every interface.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{ReplicatedLog, SnapshotId, SnapshotManifest};
use futures_util::stream::{self, BoxStream};
use kv_client::protocol::ErrorCode;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::http::ApiError;
use crate::service::Service;
use crate::store::Backups;

/// The maximum number of concurrent snapshot downloads. Each download prevents the deletion of a snapshot.
const DOWNLOADS_MAX: usize = 2;
/// How many chunks may wait for the connection. A chunk has up to a megabyte.
const CHUNKS_MAX: usize = 4;
/// If a client reads nothing for this long, the download ends, and the node may delete the snapshot.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Takes a snapshot of what this node has applied.
pub(crate) async fn take(
    log: &dyn ReplicatedLog,
    snapshots: &Arc<dyn Backups>,
) -> Result<Arc<SnapshotManifest>, ApiError> {
    // A snapshot changes nothing, so report its failure like a failed read.
    let index = log.snapshot().await.map_err(|error| ApiError::for_read(&error, log.status().engine.leader))?;
    find(snapshots, |snapshot| snapshot.position.index >= index)
}

/// Limits the downloads of a node.
pub struct Downloads(Arc<Semaphore>);

impl Default for Downloads {
    fn default() -> Downloads {
        Downloads(Arc::new(Semaphore::new(DOWNLOADS_MAX)))
    }
}

impl Downloads {
    /// Starts to stream a snapshot's file in chunks. The stream ends with an error if the file is incomplete.
    pub(crate) fn start(
        &self,
        snapshots: Arc<dyn Backups>,
        id: SnapshotId,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ApiError> {
        let permit = self.0.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| ApiError::new(ErrorCode::TooBusy, "too many snapshot downloads; retry later"))?;
        let (chunks, body) = mpsc::channel(CHUNKS_MAX);
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            let mut out = ChunkWriter { chunks, runtime };
            let last = match snapshots.export(id, &mut out) {
                Ok(()) => Ok(Bytes::new()),
                Err(error) => {
                    tracing::warn!(%error, "snapshot download failed");
                    Err(io::Error::other(error))
                }
            };
            // The client may have gone.
            let _ = out.send(last);
            drop(permit);
        });
        Ok(Box::pin(stream::unfold(Some(body), |body| async { next_chunk(body?).await })))
    }
}

/// Returns the next chunk of the file. An empty chunk marks the end. If the channel closes without one, the sending
/// thread has failed, which must be an error and not the end.
async fn next_chunk(mut body: Receiver) -> Option<(io::Result<Bytes>, Option<Receiver>)> {
    match body.recv().await {
        Some(Ok(chunk)) if chunk.is_empty() => None,
        Some(Ok(chunk)) => Some((Ok(chunk), Some(body))),
        Some(Err(error)) => Some((Err(error), None)),
        None => Some((Err(io::Error::other("the snapshot download failed")), None)),
    }
}

type Receiver = mpsc::Receiver<io::Result<Bytes>>;

/// Writes to a download from a blocking thread.
struct ChunkWriter {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
}

impl ChunkWriter {
    fn send(&self, chunk: io::Result<Bytes>) -> io::Result<()> {
        let sent = tokio::time::timeout(STALL_MAX, self.chunks.send(chunk));
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")),
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        self.send(Ok(Bytes::copy_from_slice(bytes))).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn snapshots_of(service: &Service) -> Result<&Arc<dyn Backups>, ApiError> {
    let snapshots = service.snapshots.as_ref();
    snapshots.ok_or_else(|| {
        let message = "a memory store has no snapshots to download; run the node with --store disk";
        ApiError::new(ErrorCode::Unsupported, message)
    })
}

/// Returns the newest snapshot for which `wanted` is true.
pub(crate) fn find(
    snapshots: &Arc<dyn Backups>,
    wanted: impl Fn(&SnapshotManifest) -> bool,
) -> Result<Arc<SnapshotManifest>, ApiError> {
    let kept = snapshots.list().map_err(|error| ApiError::internal(error.to_string()))?;
    kept.into_iter().find(|snapshot| wanted(snapshot)).ok_or_else(|| {
        let message = "this node does not have that snapshot; take one with POST /v1/snapshot";
        ApiError::new(ErrorCode::NotFound, message)
    })
}
