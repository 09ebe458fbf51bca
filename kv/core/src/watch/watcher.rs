//! A watch that can resume after any change, even within a revision. HTTP and the native protocol serve such watches.
//!
//! The feed only signals when to read. The pages come from the state machine, because a revision may have more changes
//! than a page can hold. An idle watch sends its progress, so that its client can resume from a recent revision.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_api::protocol::ErrorCode;
use kv_api::{KeyRange, WatchPosition};
use runtime::time::{Instant, sleep_until};
use tokio::sync::OwnedSemaphorePermit;

use super::feed::PROGRESS_BYTES;
use super::pages::{Encoder, PageKey, SharedPage};
use super::{CountedWatch, Cursor, Subscription, Watches};
use crate::auth::{Need, Principal};
use crate::error::Error;
use crate::fairness::AccountPermit;
use crate::limit::Limit;

/// The maximum number of watchers per node, over HTTP and the native protocol together.
pub const WATCHERS_MAX: usize = 1024;
/// The minimum time between two reads of a watcher that has caught up, so that under load each read covers many
/// revisions.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The interval at which an idle watch sends its progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The id of the only watch of the subscription.
const WATCH_ID: i64 = 0;

/// A watch of one key range. It counts towards [`WATCHERS_MAX`] until it is dropped.
pub struct Watcher {
    watches: Arc<Watches>,
    subscription: Subscription,
    principal: Arc<Principal>,
    range: KeyRange,
    encoder: Encoder,
    position: WatchPosition,
    /// The page that was read when the watcher was created.
    first: Option<SharedPage>,
    /// When the last read reached the current revision, or `None` if it did not.
    caught_up_at: Option<Instant>,
    /// When the client last got its position.
    reported_at: Instant,
    /// The total bytes written to the change log up to the last reported position, as in [`kv_machine::Changes::Page`].
    reported_log_bytes: u64,
    _slot: (OwnedSemaphorePermit, AccountPermit, CountedWatch),
}

impl Watches {
    /// Starts a watch of `range` at the position `from`, which may be in the future. With `None`, the watch starts now:
    /// it delivers every write made after this method returns, and no write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`Error::Command`] if a bound is too long, [`Error::OtherCluster`] if the position belongs to another cluster,
    /// [`Error::Compacted`] if it is before the last compaction, which does not affect a watch that is already running,
    /// the code [`ErrorCode::TooBusy`] if the node has [`WATCHERS_MAX`] watchers or the user has half as many, and the
    /// errors of [`Watcher::next`].
    pub async fn start(
        self: &Arc<Self>,
        principal: Arc<Principal>,
        range: KeyRange,
        from: Option<WatchPosition>,
        encoder: Encoder,
    ) -> Result<Watcher, Error> {
        let (source, cluster) = (&self.source, self.source.backend.settings.identity.cluster_id);
        source.reader.check_range(&range)?;
        self.auth.authorize(&principal, Need::Range(&range)).await?;
        if let Some(position) = from.filter(|from| from.is_of_other_cluster(cluster)) {
            return Err(Error::OtherCluster { position });
        }
        let of_user = self.watchers_of_users.try_acquire(self.auth.account(&principal));
        let of_user = of_user.ok_or_else(|| {
            Limit::Watches.report();
            Error::Busy("this user has half of the node's watches; end some")
        })?;
        let slot = self.watcher_slots.clone().try_acquire_owned().map_err(|_| {
            Limit::Watches.report();
            let message =
                format!("this node has {WATCHERS_MAX} watches, which is its limit; end some, or watch at another node");
            Error::refused(ErrorCode::TooBusy, message)
        })?;
        let position = match from {
            Some(position) => source.contact.check().await.map(|()| position)?,
            None => source.contact.read().await.map(|()| WatchPosition::before(source.reader.revision() + 1))?,
        };
        // Revisions start at 1.
        if let Some(first_revision) = source.reader.compacted().filter(|first| position.revision.max(1) < *first) {
            return Err(Error::Compacted { first_revision });
        }
        let mut watcher = Watcher {
            watches: self.clone(),
            subscription: self.subscribe(),
            principal,
            range,
            encoder,
            position: position.in_cluster(cluster),
            first: None,
            caught_up_at: None,
            reported_at: Instant::now(),
            reported_log_bytes: 0,
            _slot: (slot, of_user, self.count_watch()),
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
        self.watches.auth.authorize(&self.principal, Need::Range(&self.range)).await?;
        Ok(events)
    }

    async fn next_unchecked(&mut self) -> Result<Bytes, Error> {
        loop {
            self.watches.source.signal.check_running()?;
            let (page, mut is_progress_due) = match self.first.take() {
                Some(first) => (Some(first), false),
                None => {
                    let is_progress_due = self.wait_for_changes().await?;
                    (self.read().await?, is_progress_due)
                }
            };
            self.caught_up_at = page.as_ref().is_none_or(|page| !page.has_more()).then(Instant::now);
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
        let Some(caught_up_at) = self.caught_up_at else { return Ok(false) };
        sleep_until(caught_up_at + READ_INTERVAL_MIN).await;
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
                self.watches.source.contact.check().await?;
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

    async fn read(&self) -> Result<Option<SharedPage>, Error> {
        let key = PageKey { format: self.encoder.name, range: self.range.clone(), from: self.position };
        self.watches.page(key, self.encoder).await
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.subscription.close([(WATCH_ID, &self.range)]);
    }
}
