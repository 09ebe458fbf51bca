//! Serves watches, which deliver the changes of a key range in order.
//!
//! ```text
//!   state machine ─ new events, read once ─▶ feed ─ wakes the watches of their keys ─▶ Subscription ─▶ client
//!        └───────── older events, for a watch that lags ─────────────────────────────────────┘
//! ```
//!
//! - **Events are not queued per watch.** A watch is only a position. It reads the next page when it has unsent events
//!   and its client has taken the previous page. If the client is too slow, the watch fails as compacted.
//! - **An idle watch uses no CPU.** It is parked in the feed's range index until a key in its range changes.
//! - **A partitioned node ends its watches.** Otherwise their clients would wait for changes that the node never
//!   receives.
//!
//! A [`Subscription`] serves many watches in pages of whole revisions, as etcd's API requires. A [`Watcher`] is a
//! single watch with its own subscription, and its pages may end within a revision.

mod change;
mod connection;
mod contact;
mod feed;
mod pages;
mod range_index;
mod recent;
mod source;
mod subscription;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::auth::Auth;
use crate::backend::Backend;
use crate::error::Error;
use crate::fairness::AccountLimits;
use crate::memory::{MemoryPool, Reservation};
use crate::read::Reader;
use feed::Feed;
use pages::Pages;
use source::Source;

pub use connection::{WATCH_CONNECTIONS_MAX, WATCHER_BYTES, WatchConnection, WatchSlot};
pub use feed::Turn;
pub use pages::Encoder;
pub use recent::{Cursor, PAGE_BYTES_MAX, PAGE_EVENTS_MAX, Page};
pub use source::RevisionSignal;
pub use subscription::Subscription;
pub use watcher::Watcher;

/// How long a watch waits for memory before its client is told to use another node. This is longer than the front ends
/// wait for a client that reads nothing (up to 30 s), so that such clients are disconnected first.
pub const MEMORY_TIMEOUT: Duration = Duration::from_secs(40);

const TOO_MANY_WATCHERS: &str = "this node has no memory for another watch; end some, or raise --memory-mb";

/// Starts watches, and holds the state that all watches of a node share.
pub struct Watches {
    source: Arc<Source>,
    auth: Arc<Auth>,
    /// The subscriptions own the feed, so a node without watches reads no events.
    feed: Mutex<Weak<Feed>>,
    count: Arc<AtomicUsize>,
    connections: Arc<Semaphore>,
    connections_of_users: AccountLimits,
    pages: Pages,
    memory: MemoryPool,
    /// The part of `memory` that watchers may take. The rest suffices for the largest page.
    watcher_memory: MemoryPool,
}

/// Counts one watch in the node's metrics until it is dropped.
#[derive(Debug)]
pub struct CountedWatch(Arc<AtomicUsize>);

impl Drop for CountedWatch {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Watches {
    pub(crate) fn new(
        backend: Arc<Backend>,
        auth: Arc<Auth>,
        reader: Arc<Reader>,
        signal: RevisionSignal,
        memory: MemoryPool,
    ) -> Watches {
        Watches {
            source: Arc::new(Source::new(backend, reader, signal)),
            auth,
            feed: Mutex::default(),
            count: Arc::default(),
            connections: Arc::new(Semaphore::new(WATCH_CONNECTIONS_MAX)),
            connections_of_users: AccountLimits::new(WATCH_CONNECTIONS_MAX),
            pages: Pages::default(),
            watcher_memory: MemoryPool::new(memory.capacity_bytes() / 4 * 3, TOO_MANY_WATCHERS),
            memory,
        }
    }

    /// Subscribes to the events after the current revision. The first subscription starts the feed on the current
    /// runtime, which must not be the engine's thread.
    pub fn subscribe(&self) -> Subscription {
        let mut current = self.feed.lock();
        let feed =
            current.upgrade().filter(|feed| !feed.has_failed()).unwrap_or_else(|| Feed::start(self.source.clone()));
        *current = Arc::downgrade(&feed);
        Subscription::new(feed, self.source.clone(), self.memory.capacity_bytes())
    }

    /// Returns whether the node reads new events for some subscription.
    #[cfg(any(test, feature = "testing"))]
    pub fn has_subscriptions(&self) -> bool {
        self.feed.lock().strong_count() > 0
    }

    /// Completes once this node lags by more than the request timeout, although it may still apply entries.
    pub async fn wait_until_lagging(&self) {
        loop {
            runtime::time::sleep(self.source.backend.settings.request_timeout).await;
            if self.source.reader.shared_barrier().await.is_err_and(|error| error.code().is_node_failure()) {
                return;
            }
        }
    }

    /// Reserves memory for a page that exceeds [`PAGE_BYTES_MAX`], without waiting. Returns `None` if the memory is not
    /// free.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        self.memory.try_reserve(self.charge(bytes)).ok()
    }

    /// Works like [`Watches::try_reserve`], but waits until slow clients have read their pages or are disconnected.
    ///
    /// # Errors
    /// [`Error::Busy`] if the memory is not free after 40 s.
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation, Error> {
        self.memory.reserve(self.charge(bytes), MEMORY_TIMEOUT).await
    }

    /// Returns the bytes to reserve for a page. The charge is capped at a quarter of the pool, so that one slow client
    /// cannot block the others.
    fn charge(&self, bytes: usize) -> usize {
        bytes.min(self.memory.capacity_bytes() / 4)
    }

    /// Counts a watch in the node's metrics until the returned guard is dropped.
    pub fn count_watch(&self) -> CountedWatch {
        self.count.fetch_add(1, Ordering::Relaxed);
        CountedWatch(self.count.clone())
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Ends all current and future watches with [`Error::Stopping`].
    pub fn stop(&self) {
        self.source.signal.stop();
    }
}
