//! Watches: the changes of a range in order, over HTTP and over QUIC.
//!
//! ```text
//!   state machine ── new revision ──▶ Watches ──┬─▶ Watcher ─ its position ─▶ pages ─▶ client
//!                                               └─▶ Watcher ─ its position ─┘  shared by watchers at the same position
//! ```
//!
//! - **Changes are not queued for watchers.** A watcher is woken by a new revision and reads the state machine's recent
//!   changes from its own position. If it is too slow, its position is compacted ([`WatchError::Compacted`]).
//! - **The memory of all watchers together is limited** (`pages`).
//! - **A quiet watch sends its progress**, so that the client can resume from a recent revision. The node removes old
//!   changes by their size, so progress is due after so many bytes of changes in other ranges, too.
//! - **A partitioned node ends its watches** (`contact`); otherwise the clients would wait there for changes that
//!   the node does not get.

mod contact;
mod format;
mod pages;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::RequestError;
use kv_client::WatchPosition;
use kv_client::wire::FrameError;
use kv_machine::{CHANGE_LOG_BYTES_DEFAULT, KeyRange, KvError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::auth::{AuthError, Need, Principal};
use crate::service::Service;
use contact::Contact;
use pages::{PageKey, Pages, SharedPage};

pub use format::WatchFormat;
pub(crate) use format::push_event;

/// The maximum number of watchers per node, over HTTP and QUIC together.
pub const WATCHERS_MAX: usize = 1024;
/// The shortest time between two reads of a watcher that has caught up. Under load it then reads many revisions at once.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// A quiet watch sends its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A quiet watch also sends its progress after this many bytes of changes in other ranges, which is a small part of
/// what a node keeps.
const PROGRESS_BYTES: u64 = CHANGE_LOG_BYTES_DEFAULT / 16;

/// Why there is no watcher or no further page.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    #[error("this node has {WATCHERS_MAX} watches, which is its limit; end some, or watch at another node")]
    TooMany,
    #[error("the watches of this node wait for too many slow clients; watch at another node")]
    NoMemory,
    /// Some changes after the watcher's position are no longer available.
    #[error("changes before revision {first_revision} are no longer available; read the keys, then watch from there")]
    Compacted {
        /// The first revision whose changes are available.
        first_revision: u64,
    },
    #[error("the position {position} is one of another cluster; read the keys, then watch from there")]
    OtherCluster { position: WatchPosition },
    #[error("this node is cut off from the leader and may miss changes; watch at another node from your last position")]
    CutOff(#[source] RequestError),
    #[error("the node is stopping; watch at another node from your last position")]
    Stopping,
    #[error(transparent)]
    Denied(#[from] AuthError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The tables cannot be read, so the node must stop.
    #[error(transparent)]
    Tables(#[from] KvError),
}

/// What wakes the watchers.
#[derive(Clone, Copy, Debug, Default)]
struct Signal {
    /// The newest revision; zero before the first.
    revision: u64,
    stopping: bool,
}

/// What the watchers of a node share.
#[derive(Debug)]
pub struct Watches {
    signal: watch::Sender<Signal>,
    slots: Arc<Semaphore>,
    /// The watches of etcd's API, which has its own limits.
    etcd_watches: AtomicIsize,
    pages: Pages,
    contact: Contact,
}

impl Watches {
    pub fn new(election_timeout: Duration) -> Watches {
        Watches {
            signal: watch::Sender::default(),
            slots: Arc::new(Semaphore::new(WATCHERS_MAX)),
            etcd_watches: AtomicIsize::new(0),
            pages: Pages::default(),
            contact: Contact::new(election_timeout),
        }
    }

    /// Returns a callback that the state machine must call with each new revision, once the revision is readable.
    pub fn announcer(&self) -> impl Fn(u64) + Send + 'static {
        let signal = self.signal.clone();
        move |revision| signal.send_modify(|signal| signal.revision = revision)
    }

    pub fn count(&self) -> usize {
        WATCHERS_MAX - self.slots.available_permits() + self.etcd_watches.load(Ordering::Relaxed).unsigned_abs()
    }

    pub(crate) fn count_etcd(&self, change: isize) {
        self.etcd_watches.fetch_add(change, Ordering::Relaxed);
    }

    /// Stops all watchers. New watchers stop at once.
    pub fn stop(&self) {
        self.signal.send_modify(|signal| signal.stopping = true);
    }
}

/// A watch. Dropping it frees its slot.
pub struct Watcher {
    service: Arc<Service>,
    principal: Arc<Principal>,
    range: KeyRange,
    format: WatchFormat,
    position: WatchPosition,
    /// The page that was read when the watcher was created.
    first: Option<SharedPage>,
    signal: watch::Receiver<Signal>,
    /// When the watcher last caught up.
    caught_up_at: Option<Instant>,
    /// When the client last got its position.
    reported_at: Instant,
    /// The size of the change log at that position, as in [`kv_machine::Changes::Page`].
    reported_log_bytes: u64,
    _slot: OwnedSemaphorePermit,
}

impl Watcher {
    /// Watches `range` from a position on, which may be in the future. With `None` it starts now: the watch has every
    /// write from this call on, and none that was acknowledged before.
    ///
    /// # Errors
    /// [`WatchError`], also if the position is already compacted.
    pub async fn start(
        service: Arc<Service>,
        principal: Arc<Principal>,
        range: KeyRange,
        from: Option<WatchPosition>,
        format: WatchFormat,
    ) -> Result<Watcher, WatchError> {
        service.authorize(&principal, Need::Range(&range)).await?;
        let (watches, cluster) = (&service.watches, service.identity.cluster_id);
        if let Some(position) = from.filter(|from| from.is_of_other_cluster(cluster)) {
            return Err(WatchError::OtherCluster { position });
        }
        let slot = watches.slots.clone().try_acquire_owned().map_err(|_| WatchError::TooMany)?;
        let signal = watches.signal.subscribe();
        let position = match from {
            Some(position) => {
                watches.contact.check(&service).await.map_err(WatchError::CutOff)?;
                position
            }
            None => {
                watches.contact.read(&service).await.map_err(WatchError::CutOff)?;
                WatchPosition::before(service.kv.revision() + 1)
            }
        };
        let mut watcher = Watcher {
            position: position.in_cluster(cluster),
            service,
            principal,
            range,
            format,
            first: None,
            signal,
            caught_up_at: None,
            reported_at: Instant::now(),
            reported_log_bytes: 0,
            _slot: slot,
        };
        watcher.first = watcher.read().await?;
        Ok(watcher)
    }

    /// Returns the position after all changes that were returned so far.
    pub fn position(&self) -> WatchPosition {
        self.position
    }

    /// Returns the current position as an event.
    pub fn progress(&mut self) -> Result<Bytes, WatchError> {
        self.reported_at = Instant::now();
        Ok(self.format.encode(self.position, Vec::new(), self.position)?.into())
    }

    /// Waits for the next changes, or until progress is due. Returns them as encoded events. The changes of one revision
    /// may come in several parts.
    ///
    /// # Errors
    /// [`WatchError`]. There are no further events.
    pub async fn next(&mut self) -> Result<Bytes, WatchError> {
        let events = self.next_unchecked().await?;
        // Authorize after the read, so that no change which follows a revocation is sent.
        self.service.authorize(&self.principal, Need::Range(&self.range)).await?;
        Ok(events)
    }

    async fn next_unchecked(&mut self) -> Result<Bytes, WatchError> {
        loop {
            if self.signal.borrow().stopping {
                return Err(WatchError::Stopping);
            }
            let page = match self.first.take() {
                Some(first) => Some(first),
                None => self.read().await?,
            };
            let Some(page) = page else {
                self.caught_up_at = Some(Instant::now());
                while !self.service.wait_for_revision(self.position.revision).await? {
                    if self.reported_at.elapsed() >= PROGRESS_INTERVAL {
                        return self.progress();
                    }
                }
                continue;
            };
            self.position = page.next();
            self.caught_up_at = (!page.has_more()).then(Instant::now);
            let unreported_bytes = page.log_bytes().saturating_sub(self.reported_log_bytes);
            if !page.is_empty() {
                (self.reported_at, self.reported_log_bytes) = (Instant::now(), page.log_bytes());
                return Ok(page.into_bytes());
            }
            if unreported_bytes >= PROGRESS_BYTES || self.reported_at.elapsed() >= PROGRESS_INTERVAL {
                self.reported_log_bytes = page.log_bytes();
                return self.progress();
            }
        }
    }

    async fn read(&self) -> Result<Option<SharedPage>, WatchError> {
        if let Some(caught_up_at) = self.caught_up_at {
            tokio::time::sleep_until(caught_up_at + READ_INTERVAL_MIN).await;
        }
        let key = PageKey { format: self.format, range: self.range.clone(), from: self.position };
        let page = self.service.watches.pages.get(&self.service.kv, key).await;
        page.inspect_err(|error| {
            if let WatchError::Tables(error) = error {
                self.service.stop_if_broken(error);
            }
        })
    }
}

impl Service {
    /// Waits for the revision `next`. Returns false if it has not arrived for some time, and the node has confirmed
    /// that it does not exist elsewhere.
    pub(crate) async fn wait_for_revision(&self, next: u64) -> Result<bool, WatchError> {
        let (watches, mut signal) = (&self.watches, self.watches.signal.subscribe());
        // The revision that the node has started with was never announced.
        let is_reached = self.kv.revision() >= next;
        let quiet = async {
            tokio::time::sleep(watches.contact.interval()).await;
            watches.contact.check(self).await
        };
        // Completes at once if a revision was announced since the read.
        let new_revision = signal.wait_for(|signal| is_reached || signal.stopping || signal.revision >= next);
        tokio::select! {
            signal = new_revision => match signal {
                Ok(signal) if !signal.stopping => Ok(true),
                _ => Err(WatchError::Stopping),
            },
            checked = quiet => checked.map(|()| false).map_err(WatchError::CutOff),
        }
    }
}
