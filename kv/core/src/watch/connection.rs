//! The limits on [watchers](super::Watcher). A node limits the number of their connections, because each connection may
//! hold pages. The watchers that share a connection are limited by their memory.

use std::sync::Arc;

use kv_api::KeyRange;
use kv_api::protocol::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Watches;
use crate::Error;
use crate::auth::Principal;
use crate::fairness::AccountPermit;
use crate::limit::Limit;
use crate::memory::Reservation;

/// The maximum number of connections with watchers per node, over HTTP and the native protocol together.
pub const WATCH_CONNECTIONS_MAX: usize = 1024;
/// The maximum number of watchers of a connection that read or hold a page.
const PAGES_MAX: usize = 2;
/// The memory of an idle watcher with its task, apart from its range.
pub const WATCHER_BYTES: usize = 2560;

/// A connection with watchers. It counts towards [`WATCH_CONNECTIONS_MAX`] until it is dropped.
pub struct WatchConnection {
    pub(super) watches: Arc<Watches>,
    pub(super) principal: Arc<Principal>,
    pub(super) pages: Arc<Semaphore>,
    _permits: (OwnedSemaphorePermit, AccountPermit),
}

/// The right to [start](WatchSlot::start) one watcher.
pub struct WatchSlot {
    pub(super) connection: Arc<WatchConnection>,
    pub(super) _memory: [Reservation; 2],
}

impl Watches {
    /// Registers a connection with watchers.
    ///
    /// # Errors
    /// The code [`ErrorCode::TooBusy`] if the node has [`WATCH_CONNECTIONS_MAX`] connections, or the user half as many.
    pub fn connect(self: &Arc<Self>, principal: Arc<Principal>) -> Result<Arc<WatchConnection>, Error> {
        let of_user = self.connections_of_users.try_acquire(self.auth.account(&principal)).ok_or_else(|| {
            Limit::Watches.report();
            Error::Busy("this user has half of the node's watches; end some")
        })?;
        let of_node = self.connections.clone().try_acquire_owned().map_err(|_| {
            Limit::Watches.report();
            let limit = format!("this node has {WATCH_CONNECTIONS_MAX} connections with watches, which is its limit");
            Error::refused(ErrorCode::TooBusy, format!("{limit}; end some, or watch at another node"))
        })?;
        let pages = Arc::new(Semaphore::new(PAGES_MAX));
        Ok(Arc::new(WatchConnection { watches: self.clone(), principal, pages, _permits: (of_node, of_user) }))
    }
}

impl WatchConnection {
    /// Reserves the memory for a watcher of this range.
    ///
    /// # Errors
    /// [`Error::Busy`] if the watchers of the node or of the user have used up their memory.
    pub fn reserve(self: Arc<Self>, range: &KeyRange) -> Result<WatchSlot, Error> {
        let (Watches { auth, memory, watcher_memory, .. }, bytes) = (&*self.watches, WATCHER_BYTES + 2 * range.bytes());
        let of_watchers = watcher_memory.for_account(auth.account(&self.principal)).try_reserve(bytes);
        let reserved = [of_watchers.inspect_err(|_| Limit::Watches.report())?, memory.try_reserve(bytes)?];
        Ok(WatchSlot { connection: self, _memory: reserved })
    }
}
