//! A watch that can resume after any change, even within a revision. HTTP and the native protocol serve such watches.
//!
//! The feed only signals when to read. The pages come from the state machine, because a revision may have more changes
//! than a page can hold. An idle watch sends its progress, so that its client can resume from a recent revision.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_api::{KeyRange, WatchPosition};
use runtime::time::{Instant, sleep_until};
use tokio::sync::OwnedSemaphorePermit;

use super::WatchSlot;
use super::feed::PROGRESS_BYTES;
use super::pages::{Encoder, PageKey, SharedPage};
use super::{CountedWatch, Cursor, Subscription, Watches};
use crate::auth::{Need, Principal};
use crate::error::Error;

/// The interval at which an idle watch sends its progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The id of the only watch of the subscription.
const WATCH_ID: i64 = 0;

/// A watch of one key range.
pub struct Watcher {
    watches: Arc<Watches>,
    subscription: Subscription,
    principal: Arc<Principal>,
    range: KeyRange,
    encoder: Encoder,
    position: WatchPosition,
    /// The page that was read when the watcher was created.
    first: Option<SharedPage>,
    /// Whether the last read has reached the current revision.
    has_caught_up: bool,
    /// When the client last got its position.
    reported_at: Instant,
    /// The total bytes written to the change log up to the last reported position, as in [`kv_machine::Changes::Page`].
    reported_log_bytes: u64,
    /// One of the connection's pages, while the watcher reads or its caller sends.
    page_permit: Option<OwnedSemaphorePermit>,
    slot: WatchSlot,
    _counted: CountedWatch,
}

impl Watches {
    /// Starts a watch of `range` at the position `from`, which may be in the future. With `None`, the watch starts now:
    /// it delivers every write made after this method returns, and no write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`Error::Command`] if a bound is too long, [`Error::OtherCluster`] if the position belongs to another cluster,
    /// [`Error::Compacted`] if it is before the last compaction, which does not affect a watch that is already running,
    /// and the errors of [`Watches::connect`] and [`Watcher::next`].
    pub async fn start(
        self: &Arc<Self>,
        principal: Arc<Principal>,
        range: KeyRange,
        from: Option<WatchPosition>,
        encoder: Encoder,
    ) -> Result<Watcher, Error> {
        let slot = WatchSlot { connection: self.connect(principal)?, _memory: Default::default() };
        slot.start(range, from, encoder).await
    }
}

impl WatchSlot {
    /// Works like [`Watches::start`], on a connection that may have further watchers.
    ///
    /// # Errors
    /// Fails like [`Watches::start`].
    pub async fn start(self, range: KeyRange, from: Option<WatchPosition>, encoder: Encoder) -> Result<Watcher, Error> {
        let (watches, principal) = (self.connection.watches.clone(), self.connection.principal.clone());
        let (source, cluster) = (&watches.source, watches.source.backend.settings.identity.cluster_id);
        source.reader.check_range(&range)?;
        watches.auth.authorize(&principal, Need::Range(&range)).await?;
        if let Some(position) = from.filter(|from| from.is_of_other_cluster(cluster)) {
            return Err(Error::OtherCluster { position });
        }
        let position = match from {
            Some(position) => source.contact.check().await.map(|()| position)?,
            None => source.contact.read().await.map(|()| WatchPosition::before(source.reader.revision() + 1))?,
        };
        // Revisions start at 1.
        if let Some(first_revision) = source.reader.compacted().filter(|first| position.revision.max(1) < *first) {
            return Err(Error::Compacted { first_revision });
        }
        let mut watcher = Watcher {
            watches: watches.clone(),
            subscription: watches.subscribe(),
            principal,
            range,
            encoder,
            position: position.in_cluster(cluster),
            first: None,
            has_caught_up: false,
            reported_at: Instant::now(),
            reported_log_bytes: 0,
            page_permit: None,
            slot: self,
            _counted: watches.count_watch(),
        };
        watcher.first = watcher.read().await?;
        Ok(watcher)
    }
}

impl Watcher {
    /// Returns the position after all changes that were returned so far.
    pub fn position(&self) -> WatchPosition {
        self.position
    }

    /// Encodes the current position as a progress event.
    ///
    /// # Errors
    /// The error of the [`Encoder`].
    pub fn progress(&mut self) -> Result<Bytes, Error> {
        self.reported_at = Instant::now();
        Ok((self.encoder.encode)(self.position, Vec::new(), self.position)?.into())
    }

    /// Waits for the next changes, or until a progress event is due, and returns the encoded events. The changes of one
    /// revision may be split across several calls.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the watch has fallen too far behind, [`Error::Auth`] if its permission was revoked,
    /// [`Error::Busy`] if no memory becomes free, [`Error::Partitioned`] or [`Error::Stopping`]. An error ends the
    /// watch.
    pub async fn next(&mut self) -> Result<Bytes, Error> {
        let events = self.next_unchecked().await?;
        // Authorize after the read, so that no change which follows a revocation is sent.
        Box::pin(self.watches.auth.authorize(&self.principal, Need::Range(&self.range))).await?;
        Ok(events)
    }

    /// Lets another watcher of the connection read. Call it once the result of [`Watcher::next`] was passed on.
    pub fn release_page(&mut self) {
        self.page_permit = None;
    }

    async fn next_unchecked(&mut self) -> Result<Bytes, Error> {
        loop {
            self.watches.source.signal.check_running()?;
            let (page, mut is_progress_due) = match self.first.take() {
                Some(first) => (Some(first), false),
                None => {
                    self.release_page();
                    let is_progress_due = self.wait_for_changes().await?;
                    // Large futures are boxed, because a node has tens of thousands of idle watchers.
                    (Box::pin(self.read()).await?, is_progress_due)
                }
            };
            self.has_caught_up = page.as_ref().is_none_or(|page| !page.has_more());
            if let Some(page) = page {
                self.position = page.next();
                is_progress_due |= page.log_bytes().saturating_sub(self.reported_log_bytes) >= PROGRESS_BYTES;
                if is_progress_due || !page.is_empty() {
                    self.reported_log_bytes = page.log_bytes();
                }
                if !page.is_empty() {
                    self.reported_at = Instant::now();
                    return Ok(page.into_bytes());
                }
            }
            if is_progress_due || self.reported_at.elapsed() >= PROGRESS_INTERVAL {
                return self.progress();
            }
        }
    }

    /// If the watcher has caught up, waits in the feed until its range changes, and skips the revisions in between.
    /// Returns whether it stopped waiting because progress is due.
    async fn wait_for_changes(&mut self) -> Result<bool, Error> {
        if !self.has_caught_up {
            return Ok(false);
        }
        // An earlier call may have been cancelled while the watch was scheduled.
        self.leave_feed();
        let (keys, next_revision) = (self.range.clone(), self.position.revision);
        let progress_due = self.subscription.progress_due();
        self.subscription
            .schedule(WATCH_ID, &Cursor { keys, next_revision, may_be_compacted: false, with_previous: false });
        let is_progress_due = tokio::select! {
            biased;
            () = self.subscription.wait_for_turn() => false,
            () = progress_due => true,
            () = sleep_until(self.reported_at + PROGRESS_INTERVAL) => true,
        };
        self.leave_feed();
        if let Err(failure) = self.subscription.next_turn() {
            // Subscribe to a new feed if possible. The partition may have healed, and this watcher may still be able to
            // read the revisions that the failed feed has missed.
            self.watches.source.signal.check_running()?;
            if matches!(failure, Error::Partitioned(_)) {
                Box::pin(self.watches.source.contact.check()).await?;
            }
            std::mem::replace(&mut self.subscription, self.watches.subscribe()).close([]);
        }
        Ok(is_progress_due)
    }

    fn leave_feed(&mut self) {
        if let Some(revision) = self.subscription.remove(WATCH_ID, &self.range) {
            self.position.complete_before(revision);
        }
    }

    async fn read(&mut self) -> Result<Option<SharedPage>, Error> {
        // The semaphore is never closed.
        self.page_permit = self.slot.connection.pages.clone().acquire_owned().await.ok();
        let key = PageKey { format: self.encoder.name, range: self.range.clone(), from: self.position };
        self.watches.page(key, self.encoder).await
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.subscription.close([(WATCH_ID, &self.range)]);
    }
}
