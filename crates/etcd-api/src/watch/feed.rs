//! Reads the node's new events once, and wakes the watches that they concern.
//!
//! Between its turns, a watch is in one of two places. It *waits* in the index if it has sent all its events that the feed
//! has read, and costs nothing there. Otherwise it is *ready*, in the queue of its stream.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_api::KeyRange;
use kv_api::mvcc::{EventPage, EventQuery, Rejection};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::page::Page;
use super::range_index::RangeIndex;
use super::recent::Recent;
use super::watcher::Watcher;
use crate::{Error, Store};

const READ_EVENTS_MAX: usize = 4096;
const READ_BYTES_MAX: usize = 1 << 20;
/// The feed pauses when it has caught up, so that a read and a response carry many revisions under load. A response costs
/// far more than an event in it, so the pause grows with the watches that were woken.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_PER_WATCH: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(25);

pub(super) struct Feed {
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

struct State {
    recent: Recent,
    /// The last revision of `recent`.
    revision: watch::Sender<u64>,
    /// The ids of the stream and of the watch.
    waiting: RangeIndex<(u64, i64)>,
    queues: HashMap<u64, Queue>,
    last_stream: u64,
    /// Previous items cost reads, so the feed omits them until a watch wants them.
    with_previous: bool,
    failure: Option<Error>,
}

struct Queue {
    turns: VecDeque<Turn>,
    notify: Arc<Notify>,
}

/// A watch that is ready.
pub(super) struct Turn {
    pub(super) id: i64,
    /// The watch has no unsent events before this revision.
    pub(super) from_revision: u64,
}

impl Feed {
    /// Starts a feed that reads the events after the store's current revision, until it is dropped or the store fails.
    pub(super) fn start(store: Arc<dyn Store>) -> Arc<Feed> {
        let revision = store.revision();
        let state = Arc::new(Mutex::new(State {
            recent: Recent::new(revision + 1),
            revision: watch::Sender::new(revision),
            waiting: RangeIndex::default(),
            queues: HashMap::new(),
            last_stream: 0,
            with_previous: false,
            failure: None,
        }));
        Arc::new(Feed { task: tokio::spawn(run(store, state.clone())), state })
    }

    pub(super) fn has_failed(&self) -> bool {
        lock(&self.state).failure.is_some()
    }

    pub(super) fn subscribe(self: &Arc<Feed>) -> Subscription {
        let mut state = lock(&self.state);
        state.last_stream += 1;
        let (stream, notify) = (state.last_stream, Arc::new(Notify::new()));
        state.queues.insert(stream, Queue { turns: VecDeque::new(), notify: notify.clone() });
        Subscription { feed: self.clone(), stream, notify }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run(store: Arc<dyn Store>, state: Arc<Mutex<State>>) {
    let failure = loop {
        match read_next(&*store, &state).await {
            Ok(()) => {}
            // This happens after a snapshot, for example. Another node may still have the events.
            Err(Error::Rejected(Rejection::Compacted { .. })) => {
                break Error::Unavailable("this node has skipped revisions".into());
            }
            Err(error) => break error,
        }
    };
    let mut state = lock(&state);
    state.failure = Some(failure);
    state.queues.values().for_each(|queue| queue.notify.notify_one());
}

async fn read_next(store: &dyn Store, state: &Mutex<State>) -> Result<(), Error> {
    let from_revision = lock(state).recent.next_revision();
    store.wait_for_revision(from_revision).await?;
    let (revision, with_previous) = (store.revision(), lock(state).with_previous);
    let mut query = EventQuery {
        keys: KeyRange::default(),
        from_revision,
        with_previous,
        events_max: READ_EVENTS_MAX,
        bytes_max: READ_BYTES_MAX,
    };
    let page = match store.live_events(query.clone()).await {
        // Previous items may be too large, or removed. That must not cancel the watches that do not want them.
        Err(Error::Rejected(_)) if with_previous => {
            query.with_previous = false;
            store.live_events(query.clone()).await?
        }
        page => page?,
    };
    let has_caught_up = page.next_revision > revision;
    let woken = lock(state).publish(page, query.with_previous);
    // The pause begins after the turns of the woken watches, which may take longer than it.
    tokio::task::yield_now().await;
    if has_caught_up {
        tokio::time::sleep((PAUSE_PER_WATCH * woken).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
    Ok(())
}

impl State {
    /// Returns the number of watches that it has woken.
    fn publish(&mut self, page: EventPage, has_previous: bool) -> u32 {
        let mut woken = 0;
        for event in &page.events {
            for (stream, id) in self.waiting.take(&event.change.key) {
                self.enqueue(stream, Turn { id, from_revision: event.change.revision });
                woken += 1;
            }
        }
        self.revision.send_replace(page.next_revision - 1);
        self.recent.append(page, has_previous);
        woken
    }

    fn enqueue(&mut self, stream: u64, turn: Turn) {
        let queue = self.queue(stream);
        queue.turns.push_back(turn);
        queue.notify.notify_one();
    }

    fn queue(&mut self, stream: u64) -> &mut Queue {
        self.queues.get_mut(&stream).unwrap_or_else(|| unreachable!("a stream closes together with its watches"))
    }
}

/// A stream's access to the feed. It must end with [`Subscription::close`].
pub(super) struct Subscription {
    feed: Arc<Feed>,
    stream: u64,
    notify: Arc<Notify>,
}

impl Subscription {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.feed.state)
    }

    /// Queues the watch if it has unsent events; otherwise parks it in the index.
    pub(super) fn schedule(&self, id: i64, watcher: &Watcher) {
        let mut state = self.state();
        state.with_previous |= watcher.with_previous;
        if watcher.may_be_compacted || watcher.next_revision < state.recent.next_revision() {
            state.enqueue(self.stream, Turn { id, from_revision: watcher.next_revision });
        } else {
            state.waiting.insert(&watcher.keys, (self.stream, id));
        }
    }

    /// Gives a waiting watch a turn although it has no events.
    pub(super) fn wake(&self, id: i64, watcher: &Watcher) {
        let mut state = self.state();
        if state.waiting.remove(&watcher.keys, &(self.stream, id)) {
            let from_revision = state.recent.next_revision();
            state.enqueue(self.stream, Turn { id, from_revision });
        }
    }

    pub(super) fn remove(&self, id: i64, watcher: &Watcher) {
        let mut state = self.state();
        if !state.waiting.remove(&watcher.keys, &(self.stream, id)) {
            state.queue(self.stream).turns.retain(|turn| turn.id != id);
        }
    }

    pub(super) fn close(&self, watchers: &HashMap<i64, Watcher>) {
        for (id, watcher) in watchers {
            self.state().waiting.remove(&watcher.keys, &(self.stream, *id));
        }
        self.state().queues.remove(&self.stream);
    }

    /// Returns the watch that has been ready the longest, or the error that has ended the feed.
    pub(super) fn next_turn(&self) -> Result<Option<Turn>, Error> {
        let mut state = self.state();
        match &state.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(state.queue(self.stream).turns.pop_front()),
        }
    }

    /// See [`Recent::read`].
    pub(super) fn read(&self, watcher: &Watcher) -> Option<Page> {
        self.state().recent.read(watcher)
    }

    /// Returns the feed's revision if all watches of the stream have caught up with it.
    pub(super) fn synced_revision(&self) -> Option<u64> {
        let mut state = self.state();
        state.queue(self.stream).turns.is_empty().then(|| state.recent.next_revision() - 1)
    }

    /// Waits until [`Subscription::next_turn`] has something to return. Cancel-safe.
    pub(super) async fn wait_for_turn(&self) {
        while self.synced_revision().is_some() && !self.feed.has_failed() {
            self.notify.notified().await;
        }
    }

    /// Waits until the feed has read this revision; with `None`, forever. Cancel-safe.
    pub(super) async fn wait_for_revision(&self, revision: Option<u64>) {
        let Some(revision) = revision else { return std::future::pending().await };
        let mut receiver = self.state().revision.subscribe();
        // It cannot fail: the feed has the sender.
        let _ = receiver.wait_for(|read| *read >= revision).await;
    }
}
