//! Reads the node's new events once, and wakes the watches whose ranges they affect.
//!
//! A watch reads one page per *turn*. Between turns it is in one of two places. If it has sent all of its events that
//! the feed has read, it is *parked* in the range index, where it uses no CPU. Otherwise it is *ready*, and waits in
//! its subscription's queue.
//!
//! **The feed waits only under load.** Each woken watch must be followed by some idle time, and idle time is saved. If that does
//! not suffice, the feed pauses. Writes then get the thread, and each socket write of a watch covers several revisions.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kv_api::KeyRange;
use kv_api::mvcc::{EventPage, EventQuery, Rejection};
use parking_lot::{Mutex, MutexGuard};
use runtime::task::JoinHandle;
use runtime::time::{Instant, sleep_until};
use tokio::sync::{Notify, watch};

use super::range_index::RangeIndex;
use super::recent::{Recent, memory_bytes};
use super::source::Source;
use crate::error::Error;

/// An idle watch sends its progress after this many bytes of changes in other ranges. The node evicts old changes by
/// size, and this is a small fraction of what it keeps, so the client can always resume from its last position.
pub(super) const PROGRESS_BYTES: u64 = kv_machine::CHANGE_LOG_BYTES_DEFAULT / 16;
pub(super) const READ_EVENTS_MAX: usize = 4096;
const READ_BYTES_MAX: usize = 1 << 20;
/// The idle time for each woken watch, which is about the CPU time of its turn.
const IDLE_PER_WATCH: Duration = Duration::from_micros(20);
/// The longest pause that one read causes, and the longest idle time that is saved for a burst.
const PAUSE_MAX: Duration = Duration::from_millis(25);

pub(super) struct Feed {
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

pub(super) struct State {
    pub(super) recent: Recent,
    /// The last revision of `recent`.
    pub(super) revision: watch::Sender<u64>,
    /// The total size of all events read so far. Receivers are notified at each multiple of [`PROGRESS_BYTES`].
    pub(super) read_bytes: watch::Sender<u64>,
    /// The parked watches, each as a subscription id and a watch id.
    pub(super) waiting: RangeIndex<(u64, i64)>,
    pub(super) queues: HashMap<u64, Queue>,
    pub(super) last_subscription: u64,
    /// The number of open subscriptions that have asked for previous items. Previous items cost extra reads, so the
    /// feed omits them while this is zero.
    pub(super) previous_wanted_by: usize,
    pub(super) failure: Option<Error>,
}

pub(super) struct Queue {
    pub(super) turns: VecDeque<Turn>,
    pub(super) notify: Arc<Notify>,
    pub(super) wants_previous: bool,
}

/// A watch's turn to read its next page.
#[derive(Debug)]
pub struct Turn {
    /// The id with which the watch was scheduled.
    pub id: i64,
    /// The watch has no unsent events before this revision.
    pub from_revision: u64,
}

impl Feed {
    /// Starts a feed that reads the events after the current revision, until it is dropped or fails.
    pub(super) fn start(source: Arc<Source>) -> Arc<Feed> {
        let revision = source.reader.revision();
        let state = Arc::new(Mutex::new(State {
            recent: Recent::new(revision + 1),
            revision: watch::Sender::new(revision),
            waiting: RangeIndex::default(),
            queues: HashMap::new(),
            last_subscription: 0,
            read_bytes: watch::Sender::new(0),
            previous_wanted_by: 0,
            failure: None,
        }));
        Arc::new(Feed { task: runtime::spawn(run(source, state.clone())), state })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.lock().failure.is_some()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(source: Arc<Source>, state: Arc<Mutex<State>>) {
    let (mut changes_passed, mut next_read) = (0, Instant::now());
    let failure = loop {
        match read_next(&source, &state, changes_passed, &mut next_read).await {
            Ok(passed) => changes_passed = passed,
            // The node lacks some events, for example after it has installed a snapshot. Another node may still have
            // them.
            Err(Error::Mvcc(Rejection::Compacted { .. })) => {
                break Error::Unavailable("this node has skipped revisions".into());
            }
            Err(error) => break error,
        }
    };
    let mut state = state.lock();
    state.failure = Some(failure);
    state.queues.values().for_each(|queue| queue.notify.notify_one());
}

/// Reads and publishes a page. Takes and returns the position within a revision; see [`EventPage::changes_passed`].
/// Each woken watch delays `next_read`, which lies in the past while idle time is saved.
async fn read_next(
    source: &Source,
    state: &Mutex<State>,
    changes_passed: u64,
    next_read: &mut Instant,
) -> Result<u64, Error> {
    let from_revision = state.lock().recent.next_revision();
    source.wait_for_revision(from_revision).await?;
    let revision = source.reader.revision();
    let with_previous = changes_passed == 0 && state.lock().previous_wanted_by > 0;
    let mut query = EventQuery {
        keys: KeyRange::default(),
        from_revision,
        changes_passed,
        with_previous,
        events_max: READ_EVENTS_MAX,
        bytes_max: READ_BYTES_MAX,
    };
    let page = match source.reader.live_events(query.clone()).await {
        // The previous items may be removed already. That must not cancel the watches that do not need them.
        Err(Error::Mvcc(_)) if with_previous => {
            query.with_previous = false;
            source.reader.live_events(query.clone()).await?
        }
        page => page?,
    };
    let (has_caught_up, changes_passed) = (page.next_revision > revision, page.changes_passed);
    let saved = (Instant::now() - *next_read).min(PAUSE_MAX);
    let woken = state.lock().publish(page, query.with_previous);
    // The woken watches take their turns first, because that time is not idle.
    tokio::task::yield_now().await;
    *next_read = Instant::now() + (IDLE_PER_WATCH * woken).min(PAUSE_MAX) - saved;
    // Even a timer that is due waits for the next millisecond.
    if has_caught_up && Instant::now() < *next_read {
        sleep_until(*next_read).await;
    }
    Ok(changes_passed)
}

impl State {
    /// Adds a page to the recent events, and wakes the affected watches. Returns the number of woken watches.
    fn publish(&mut self, page: EventPage, has_previous: bool) -> u32 {
        let mut woken = 0;
        for event in &page.events {
            for (subscription, id) in self.waiting.take(&event.change.key) {
                self.enqueue(subscription, Turn { id, from_revision: event.change.revision });
                woken += 1;
            }
        }
        self.revision.send_replace(page.next_revision - 1);
        let bytes = page.events.iter().map(memory_bytes).sum::<usize>() as u64;
        self.read_bytes.send_if_modified(|total| {
            let before = std::mem::replace(total, *total + bytes);
            before / PROGRESS_BYTES != *total / PROGRESS_BYTES
        });
        self.recent.append(page, has_previous);
        woken
    }

    pub(super) fn enqueue(&mut self, subscription: u64, turn: Turn) {
        let queue = self.queue(subscription);
        queue.turns.push_back(turn);
        queue.notify.notify_one();
    }

    pub(super) fn queue(&mut self, subscription: u64) -> &mut Queue {
        self.queues
            .get_mut(&subscription)
            .unwrap_or_else(|| unreachable!("a subscription closes together with its watches"))
    }
}
