//! The connections that the watches of a client [share](kv_api::wire::shared_watches).
//!
//! ```text
//!   watch ── subscribe ──▶ link ── its task: dial ─▶ serve ─▶ lost: every subscription ends ─▶ dial the next node
//! ```
//!
//! A client's first link begins at a random node, and each further connection at the next node. So the watches of many
//! clients, and many watches of one client, spread over the cluster. A link lives as long as a watch holds it.

mod connection;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus_api::ClusterId;
use kv_api::wire::shared_watches::{WATCHES_MAX, WINDOW_BYTES, WatchCommand};
use kv_api::wire::{WatchEvent, WatchRequest};
use parking_lot::Mutex;
use runtime::task::AbortOnDrop;
use runtime::time::Instant;
use tokio::sync::{mpsc, watch};

use self::connection::{Nodes, Outgoing, ReceivedEvent};
use super::dial::Dialer;
use super::driver::DriverStatus;
use super::stream_end::StreamEnd;

/// A link gets no further watches for this long after its node has refused a watch.
const FULL_TIME: Duration = Duration::from_secs(1);

/// The links of a client.
pub(super) struct WatchLinks {
    links: Mutex<Vec<Weak<WatchLink>>>,
    next_node: AtomicU64,
}

impl Default for WatchLinks {
    fn default() -> WatchLinks {
        WatchLinks { links: Mutex::default(), next_node: (runtime::random() >> 1).into() }
    }
}

impl WatchLinks {
    /// Returns a link that has room for one more watch.
    pub(super) fn select(
        &self,
        dialer: &Arc<Dialer>,
        status: &watch::Receiver<DriverStatus>,
        cluster: ClusterId,
    ) -> Arc<WatchLink> {
        let mut links = self.links.lock();
        links.retain(|link| link.strong_count() > 0);
        let mut with_room = links.iter().filter(|link| link.strong_count() < WATCHES_MAX).filter_map(Weak::upgrade);
        if let Some(link) = with_room.find(|link| link.full_at.lock().is_none_or(|at| at.elapsed() > FULL_TIME)) {
            return link;
        }
        let next = self.next_node.fetch_add(1, Ordering::Relaxed).into();
        let nodes = Nodes { dialer: dialer.clone(), status: status.clone(), cluster, next, last: Mutex::default() };
        let (outgoing, receiver) = mpsc::unbounded_channel();
        let task = runtime::spawn(connection::run(nodes, receiver)).abort_on_drop();
        let link = Arc::new(WatchLink { outgoing, next_id: 0.into(), full_at: Mutex::default(), _task: task });
        links.push(Arc::downgrade(&link));
        link
    }
}

/// A connection that is replaced when it fails. Each watch holds one reference.
pub(super) struct WatchLink {
    /// Flow control allows each watch only a few messages in this queue.
    outgoing: mpsc::UnboundedSender<Outgoing>,
    next_id: AtomicU64,
    full_at: Mutex<Option<Instant>>,
    _task: AbortOnDrop<()>,
}

impl WatchLink {
    pub(super) fn mark_full(&self) {
        *self.full_at.lock() = Some(Instant::now());
    }

    /// Starts a watch on the current connection, or on the next connection if there is none.
    pub(super) fn subscribe(&self, request: WatchRequest) -> Subscription {
        let ((sender, deliveries), id) = (mpsc::unbounded_channel(), self.next_id.fetch_add(1, Ordering::Relaxed));
        // If the task has ended with its runtime, the subscription ends at once.
        let _ = self.outgoing.send(Outgoing::Start(id, request, sender));
        Subscription { id, deliveries, outgoing: self.outgoing.clone(), consumed_bytes: 0, acknowledged_bytes: 0 }
    }
}

/// One watch on one connection. Dropping it cancels the watch at the node.
pub(super) struct Subscription {
    id: u64,
    /// Flow control bounds this queue.
    deliveries: mpsc::UnboundedReceiver<Box<ReceivedEvent>>,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    consumed_bytes: u64,
    acknowledged_bytes: u64,
}

impl Subscription {
    /// Acknowledges the earlier events, and waits for the next event. This method is cancel-safe.
    pub(super) async fn next(&mut self) -> Result<WatchEvent, StreamEnd> {
        if self.consumed_bytes - self.acknowledged_bytes >= WINDOW_BYTES / 4 {
            self.acknowledged_bytes = self.consumed_bytes;
            self.send(WatchCommand::Consumed { id: self.id, bytes: self.consumed_bytes });
        }
        let (event, bytes) = (*self.deliveries.recv().await.ok_or(StreamEnd::Cancelled)?)?;
        self.consumed_bytes += bytes as u64;
        Ok(event)
    }

    fn send(&self, command: WatchCommand) {
        // The task may have ended with its runtime.
        let _ = self.outgoing.send(Outgoing::Command(command));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.send(WatchCommand::Cancel(self.id));
    }
}
