//! One client's access to the feed.

use std::collections::VecDeque;
use std::sync::Arc;

use kv_api::KeyRange;
use kv_api::mvcc::Rejection;
use kv_api::mvcc::{Event, EventQuery};
use tokio::sync::Notify;

use super::feed::{Feed, Queue, Turn};
use super::recent::{Cursor, PAGE_BYTES_MAX, PAGE_EVENTS_MAX, Page};
use super::source::Source;
use crate::error::Error;

/// Schedules the watches of one client. The caller chooses the watch ids, checks the permissions before it sends a
/// page, and must call [`Subscription::close`] before it drops the subscription.
pub struct Subscription {
    feed: Arc<Feed>,
    source: Arc<Source>,
    id: u64,
    notify: Arc<Notify>,
    page_bytes_max: usize,
}

impl Subscription {
    pub(super) fn new(feed: Arc<Feed>, source: Arc<Source>, page_bytes_max: usize) -> Subscription {
        let mut state = feed.lock();
        state.last_subscription += 1;
        let (id, notify) = (state.last_subscription, Arc::new(Notify::new()));
        state.queues.insert(id, Queue { turns: VecDeque::new(), notify: notify.clone(), wants_previous: false });
        drop(state);
        Subscription { feed, source, id, notify, page_bytes_max }
    }

    /// Queues the watch if it has unsent events; otherwise parks it in the index.
    pub fn schedule(&self, id: i64, cursor: &Cursor) {
        let mut state = self.feed.lock();
        if cursor.with_previous && !std::mem::replace(&mut state.queue(self.id).wants_previous, true) {
            state.previous_wanted_by += 1;
        }
        if cursor.may_be_compacted || state.recent.has_reached(cursor.next_revision) {
            state.enqueue(self.id, Turn { id, from_revision: cursor.next_revision });
        } else {
            state.waiting.insert(&cursor.keys, (self.id, id));
        }
    }

    /// Gives a parked watch a turn even though it has no events, so that it can send its progress.
    pub fn wake(&self, id: i64, keys: &KeyRange) {
        let mut state = self.feed.lock();
        if state.waiting.remove(keys, &(self.id, id)) {
            let from_revision = state.recent.next_revision();
            state.enqueue(self.id, Turn { id, from_revision });
        }
    }

    /// Removes a watch from the index or the queue. Returns the revision before which the watch has no unsent events,
    /// or `None` if the watch was not scheduled.
    pub fn remove(&self, id: i64, keys: &KeyRange) -> Option<u64> {
        let mut state = self.feed.lock();
        if state.waiting.remove(keys, &(self.id, id)) {
            return Some(state.recent.next_revision());
        }
        let turns = &mut state.queue(self.id).turns;
        turns.remove(turns.iter().position(|turn| turn.id == id)?).map(|turn| turn.from_revision)
    }

    /// Closes the subscription. `watches` must list the id and the range of each of its watches.
    pub fn close<'a>(&self, watches: impl IntoIterator<Item = (i64, &'a KeyRange)>) {
        for (id, keys) in watches {
            self.feed.lock().waiting.remove(keys, &(self.id, id));
        }
        let mut state = self.feed.lock();
        if state.queues.remove(&self.id).is_some_and(|queue| queue.wants_previous) {
            state.previous_wanted_by -= 1;
        }
    }

    /// Takes the watch that has been ready the longest, or returns `None` if no watch is ready. Schedule the watch
    /// again after its turn.
    ///
    /// # Errors
    /// The error that stopped the feed, for example [`Error::Partitioned`] or [`Error::Stopping`].
    pub fn next_turn(&self) -> Result<Option<Turn>, Error> {
        let mut state = self.feed.lock();
        match &state.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(state.queue(self.id).turns.pop_front()),
        }
    }

    /// Reads the next page of a watch. `select` converts each event in the watch's range, or returns `None` to skip it.
    ///
    /// # Errors
    /// The errors of [`Reader::events`](crate::read::Reader::events). A revision whose events exceed the memory for
    /// watches counts as compacted, so that the client reads its keys again.
    pub async fn read<E>(&self, cursor: &Cursor, select: impl Fn(&Event) -> Option<E>) -> Result<Page<E>, Error> {
        let (recent, is_lagging) = {
            let recent = &self.feed.lock().recent;
            (recent.read(cursor, &select), recent.lags(cursor.next_revision))
        };
        let mut page = match recent {
            Some(page) => page,
            None => self.read_stored(cursor, select).await?,
        };
        page.is_lagging = is_lagging;
        Ok(page)
    }

    /// Reads a page from the state machine.
    async fn read_stored<E>(&self, cursor: &Cursor, select: impl Fn(&Event) -> Option<E>) -> Result<Page<E>, Error> {
        let _permit = self.source.lagging_reads.acquire().await;
        let mut query = EventQuery {
            keys: cursor.keys.clone(),
            from_revision: cursor.next_revision,
            changes_passed: 0,
            with_previous: cursor.with_previous,
            events_max: PAGE_EVENTS_MAX,
            bytes_max: PAGE_BYTES_MAX,
        };
        let (reader, mut page) = (&self.source.reader, Page::new(cursor.next_revision));
        loop {
            let read = match cursor.may_be_compacted {
                true => reader.events(query.clone()).await?,
                false => reader.live_events(query.clone()).await?,
            };
            read.events.iter().for_each(|event| page.offer(event, cursor, &select));
            page.next_revision = read.next_revision;
            if read.changes_passed == 0 {
                return Ok(page);
            }
            if page.bytes() > self.page_bytes_max {
                return Err(Error::Mvcc(Rejection::Compacted { first_revision: read.next_revision + 1 }));
            }
            (query.from_revision, query.changes_passed) = (read.next_revision, read.changes_passed);
        }
    }

    /// Returns the feed's revision if all watches of the subscription have caught up with it.
    pub fn synced_revision(&self) -> Option<u64> {
        let mut state = self.feed.lock();
        state.queue(self.id).turns.is_empty().then(|| state.recent.next_revision() - 1)
    }

    /// Waits until [`Subscription::next_turn`] has a turn or an error to return. This method is cancel-safe.
    pub async fn wait_for_turn(&self) {
        while self.synced_revision().is_some() && !self.feed.has_failed() {
            self.notify.notified().await;
        }
    }

    /// Waits until the feed has read this revision, or forever if `revision` is `None`. This method is cancel-safe.
    pub async fn wait_for_revision(&self, revision: Option<u64>) {
        let Some(revision) = revision else { return std::future::pending().await };
        let mut receiver = self.feed.lock().revision.subscribe();
        // This cannot fail, because the feed holds the sender.
        let _ = receiver.wait_for(|read| *read >= revision).await;
    }

    /// Returns a future that completes when the feed has read enough further events that an idle watch should send its
    /// progress.
    pub(super) fn progress_due(&self) -> impl Future<Output = ()> + use<> {
        let mut receiver = self.feed.lock().read_bytes.subscribe();
        async move { drop(receiver.changed().await) }
    }
}
