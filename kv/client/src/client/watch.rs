//! A watch that resumes at another node. [`WatchPosition`] ensures that no change is lost or repeated.
//!
//! ```text
//!   node ── events ──▶ task, keeps its position ── changes ──▶ Watch ──▶ caller
//! ```

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use consensus_api::ClusterId;
use futures_core::Stream;
use kv_api::{Change, KeyRange};
use runtime::random;
use runtime::task::AbortOnDrop;
use runtime::time::Instant;
use runtime::time::timeout;
use tokio::sync::{mpsc, oneshot, watch};

use super::driver::DriverStatus;
use super::request_tracker::RETRY_BACKOFF;
use super::stream_end::StreamEnd;
use super::watch_link::WatchLink;
use super::{CLOSED, Client, ClientError};
use crate::WatchPosition;
use crate::error::without_advice;
use crate::wire::{WatchEvent, WatchRequest};

/// The maximum number of undelivered changes. At this limit the client stops reading the stream.
const UNREAD_MAX: usize = 256;
/// The maximum size of the bounds that are sent to a node, which has a lower limit of its own.
const RANGE_BYTES_MAX: usize = 60 << 10;

/// A change with the position after it. An error is the last item.
type WatchItem = Result<(Change, WatchPosition), ClientError>;

/// A stream that delivers each change of a range once, in revision order; see [`Client::watch`]. It resumes
/// automatically, at another node if necessary. The watches of a client share a connection to any node, apart from
/// its requests. A slow reader slows down only its own watch, for which the client buffers 256 changes, 1 MiB and one frame.
///
/// The stream ends when the client is closed, or after an error such as:
///
/// * [`ClientError::Compacted`]: the watch fell too far behind.
/// * [`ClientError::Incompatible`]: the nodes now belong to another cluster.
/// * [`ClientError::Denied`]: the user may no longer read the range.
/// * [`ClientError::TooManyWatches`]: no node had capacity for the watch within the request timeout.
pub struct Watch {
    changes: mpsc::Receiver<WatchItem>,
    /// The position after the last change that was returned to the caller.
    position: WatchPosition,
    /// The position of the task, which may have read further.
    read_through: watch::Receiver<WatchPosition>,
    _task: AbortOnDrop<()>,
}

impl Client {
    /// Resumes a watch from a [`Watch::position`], which may come from an earlier run of the program.
    ///
    /// # Errors
    /// Fails like [`Client::watch`], or with [`ClientError::Incompatible`] if the position belongs to another cluster,
    /// for example the cluster whose backup this cluster was restored from. In that case, read the keys and start a new
    /// watch.
    pub async fn resume_watch(&self, range: KeyRange, position: WatchPosition) -> Result<Watch, ClientError> {
        Watch::begin(self.clone(), range, Some(position)).await
    }
}

impl Watch {
    /// Returns once a node has started the watch.
    pub(super) async fn begin(
        client: Client,
        range: KeyRange,
        from: Option<WatchPosition>,
    ) -> Result<Watch, ClientError> {
        // The node would close the connection, and so interrupt the other watches.
        if range.bytes() > RANGE_BYTES_MAX {
            let message =
                format!("the bounds of the range have {} bytes, which no key has; shorten them", range.bytes());
            return Err(ClientError::TooLarge { message });
        }
        let (sender, changes) = mpsc::channel(UNREAD_MAX);
        let (started_sender, started) = oneshot::channel();
        let (read_sender, read_through) = watch::channel(WatchPosition::before(1));
        let (interruption, last_interruption) = watch::channel("no node started the watch".to_owned());
        let start_timeout = client.inner.request_timeout;
        let task = WatchTask {
            connections: client.inner.status.clone(),
            client,
            range,
            position: from,
            started: Some(started_sender),
            changes: sender,
            read_through: read_sender,
            interruption,
            full_since: None,
            link: None,
            // Shorter than the caller's timeout, so that the reason still reaches the caller.
            start_timeout: start_timeout * 3 / 4,
        };
        // On an error, dropping the watch stops its task.
        let task = runtime::spawn(task.run()).abort_on_drop();
        let mut watch = Watch { changes, position: WatchPosition::before(1), read_through, _task: task };
        watch.position = match timeout(start_timeout, started).await {
            Ok(Ok(started)) => started?,
            Ok(Err(_)) => return Err(ClientError::NoResponse { reason: CLOSED.to_owned() }),
            Err(_) => return Err(ClientError::NoResponse { reason: last_interruption.borrow().clone() }),
        };
        Ok(watch)
    }

    /// Waits for the next change. Returns `None` after an error, or once the client is closed.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the position after the changes returned so far, for [`Client::resume_watch`]. The position advances even
    /// if the range does not change. Store it periodically, because nodes keep only recent changes.
    pub fn position(&self) -> WatchPosition {
        // Read this before checking the channel: the task publishes a position only after it has queued all earlier
        // changes.
        let read_through = *self.read_through.borrow();
        let order = |position: &WatchPosition| (position.revision, position.delivered);
        let is_ahead = order(&read_through) > order(&self.position);
        if is_ahead && self.changes.is_empty() { read_through } else { self.position }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("position", &self.position).finish_non_exhaustive()
    }
}

impl Stream for Watch {
    type Item = Result<Change, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let delivery = ready!(self.changes.poll_recv(context));
        Poll::Ready(delivery.map(|delivery| {
            delivery.map(|(change, position)| {
                self.position = position;
                change
            })
        }))
    }
}

struct WatchTask {
    connections: watch::Receiver<DriverStatus>,
    /// Keeps the connection open.
    client: Client,
    range: KeyRange,
    /// `None` until a node has said where the watch starts.
    position: Option<WatchPosition>,
    /// Resolved when the watch has started.
    started: Option<oneshot::Sender<Result<WatchPosition, ClientError>>>,
    changes: mpsc::Sender<WatchItem>,
    read_through: watch::Sender<WatchPosition>,
    /// Why the last attempt has failed, for a caller whose watch does not start in time.
    interruption: watch::Sender<String>,
    /// The time since which nodes have reported too many watches.
    full_since: Option<Instant>,
    /// The shared connection, once the watch has used it.
    link: Option<Arc<WatchLink>>,
    /// How long to wait for a node with capacity for the watch, or for a node of this cluster.
    start_timeout: Duration,
}

impl WatchTask {
    async fn run(mut self) {
        // The driver probes the node while this reference exists.
        let _registration = self.client.inner.watches.upgrade().inspect(|driver| driver.notify_one());
        self.client.inner.submissions.notify();
        let mut attempts = 0;
        loop {
            let cluster = match self.connection().await {
                Some(Ok(cluster)) => cluster,
                Some(Err(error)) => return self.fail(error).await,
                None => return,
            };
            let (before, since) = (self.position, Instant::now());
            let mut connections = self.connections.clone();
            let end = tokio::select! {
                biased;
                end = self.read_stream(cluster) => end,
                // The status ends with the driver, when the client is closed.
                () = async { while connections.changed().await.is_ok() {} } => return,
            };
            // After progress, start again with the shortest delay.
            if self.position != before || since.elapsed() > RETRY_BACKOFF.max {
                attempts = 0;
            }
            let pause = RETRY_BACKOFF.delay(attempts, random());
            attempts += 1;
            let error = match end {
                StreamEnd::Cancelled => return,
                StreamEnd::Failed(error) => Some(error),
                StreamEnd::Full(message) => {
                    self.link.take().inspect(|link| link.mark_full());
                    let since = *self.full_since.get_or_insert_with(Instant::now);
                    // Fail now if the timeout would expire during the delay.
                    (since.elapsed() + pause >= self.start_timeout).then_some(ClientError::TooManyWatches { message })
                }
                StreamEnd::Interrupted(reason) => {
                    tracing::debug!(reason, "watch interrupted");
                    self.interruption.send_replace(format!("no node started the watch: {}", without_advice(&reason)));
                    None
                }
            };
            if let Some(error) = error {
                return self.fail(error).await;
            }
            tokio::select! {
                biased;
                () = runtime::time::sleep(pause) => {}
                () = self.changes.closed() => return,
            }
        }
    }

    /// Waits for a connection. Returns `None` if the client was closed. Fails if there is no connection for
    /// `start_timeout` and the last node denied access or was incompatible. For example, the node's cluster may have
    /// been restored from a backup of the original cluster, which is gone. A running watch fails at once if a node
    /// denies access.
    async fn connection(&mut self) -> Option<Result<ClusterId, ClientError>> {
        loop {
            // A denial is newer than the watch if the watch has started, because each connection clears the failure.
            let has_started = self.started.is_none();
            let decided = self.connections.wait_for(move |status| {
                let is_denied = matches!(status.failure, Some(ClientError::Denied { .. }));
                status.connection.is_some() || (has_started && is_denied)
            });
            if let Ok(decided) = timeout(self.start_timeout, decided).await {
                let status = decided.ok()?;
                return status.connection.map(Ok).or(status.failure.clone().map(Err));
            }
            let failure = self.connections.borrow().failure.clone();
            if let Some(error @ (ClientError::Incompatible { .. } | ClientError::Denied { .. })) = failure {
                return Some(Err(error));
            }
        }
    }

    /// Reports the error, unless the watch was dropped.
    async fn fail(mut self, error: ClientError) {
        let _ = match self.started.take() {
            Some(started) => started.send(Err(error)).map_err(drop),
            None => self.changes.send(Err(error)).await.map_err(drop),
        };
    }

    /// Delivers the changes of one stream.
    async fn read_stream(&mut self, cluster: ClusterId) -> StreamEnd {
        let inner = &self.client.inner;
        let link = self.link.get_or_insert_with(|| inner.watch_links.select(&inner.dialer, &inner.status, cluster));
        let mut events = link.subscribe(WatchRequest { range: self.range.clone(), from: self.position });
        loop {
            let end = match events.next().await {
                Ok(event) => self.on_event(event).await,
                Err(end) => Some(end),
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    async fn on_event(&mut self, event: WatchEvent) -> Option<StreamEnd> {
        match event {
            WatchEvent::Started { at } => {
                self.position = Some(at);
                self.read_through.send_replace(at);
                self.full_since = None;
                if let Some(started) = self.started.take() {
                    // A dropped watch is noticed with the first change.
                    let _ = started.send(Ok(at));
                }
                None
            }
            WatchEvent::Changes { changes, through } => {
                let Some(mut position) = self.position else {
                    return Some(StreamEnd::Interrupted("the node sent changes before the start".to_owned()));
                };
                for change in changes {
                    position.advance(change.revision);
                    if self.changes.send(Ok((change, position))).await.is_err() {
                        return Some(StreamEnd::Cancelled);
                    }
                    self.position = Some(position);
                }
                position.complete_before(through.saturating_add(1));
                self.position = Some(position);
                self.read_through.send_replace(position);
                None
            }
            WatchEvent::Compacted { first } => Some(StreamEnd::Failed(ClientError::Compacted { first })),
            WatchEvent::Failed(failure) => Some(failure.into()),
        }
    }
}
