//! The newest events of all keys, in memory, and the pages that watches read from them.

use std::collections::VecDeque;

use kv_api::KeyRange;
use kv_api::mvcc::{Event, EventPage};

use super::feed::READ_EVENTS_MAX;

/// The maximum number of events in a page, as in etcd. Only a page with a single revision exceeds it.
pub const PAGE_EVENTS_MAX: usize = 1000;
/// The maximum size of a page's keys and values, in bytes. Only a page with a single revision or change exceeds it.
pub const PAGE_BYTES_MAX: usize = 64 << 10;
const RECENT_BYTES_MAX: usize = 8 << 20;
/// A read stops after the revision in which it has scanned this many events, because it holds the feed's lock.
const SCANNED_MAX: usize = 4096;
/// A watch lags once the feed is more events ahead of it than one read of the feed adds.
const LAG_EVENTS_MAX: usize = READ_EVENTS_MAX;

/// The keys and the position of a watch.
#[derive(Clone, Debug)]
pub struct Cursor {
    /// The watched key range.
    pub keys: KeyRange,
    /// The first revision whose events have not been sent. It does not advance while the watch is parked in the feed.
    pub next_revision: u64,
    /// Whether the watch starts in the past and has not read yet, so that its start revision may be compacted.
    pub may_be_compacted: bool,
    /// Whether the events need their previous items.
    pub with_previous: bool,
}

/// The events of a watch from its position up to, but excluding, `next_revision`.
#[derive(Debug)]
pub struct Page<E> {
    /// The selected events, in revision order.
    pub events: Vec<E>,
    /// The revision at which the next page starts.
    pub next_revision: u64,
    /// Whether the watch was thousands of events, or megabytes, behind the feed when it read this page.
    pub is_lagging: bool,
    /// The size of the keys and values.
    payload_bytes: usize,
}

impl<E> Page<E> {
    pub(super) fn new(next_revision: u64) -> Page<E> {
        Page { events: Vec::new(), next_revision, is_lagging: false, payload_bytes: 0 }
    }

    /// Returns the memory use of the events, in bytes.
    pub fn bytes(&self) -> usize {
        self.payload_bytes + size_of_val(&*self.events)
    }

    /// Returns whether the page exceeds [`PAGE_EVENTS_MAX`] or [`PAGE_BYTES_MAX`].
    pub fn is_large(&self) -> bool {
        self.events.len() > PAGE_EVENTS_MAX || self.payload_bytes > PAGE_BYTES_MAX
    }

    /// Adds the event if it is in the cursor's range and `select` converts it.
    pub(super) fn offer(&mut self, event: &Event, cursor: &Cursor, select: &impl Fn(&Event) -> Option<E>) {
        if cursor.keys.contains(&event.change.key)
            && let Some(selected) = select(event)
        {
            self.events.push(selected);
            self.payload_bytes += payload_bytes(event, cursor.with_previous);
        }
    }
}

pub(super) struct Recent {
    /// All events from `first_revision` up to, but excluding, `next_revision`.
    events: VecDeque<Event>,
    bytes: usize,
    first_revision: u64,
    next_revision: u64,
    /// Events have their previous items from this revision on.
    previous_from: u64,
}

impl Recent {
    pub(super) fn new(next_revision: u64) -> Recent {
        Recent {
            events: VecDeque::new(),
            bytes: 0,
            first_revision: next_revision,
            next_revision,
            previous_from: next_revision,
        }
    }

    pub(super) fn next_revision(&self) -> u64 {
        self.next_revision
    }

    /// Returns whether the feed has read any event of this revision or of a later revision.
    pub(super) fn has_reached(&self, revision: u64) -> bool {
        revision < self.next_revision.max(self.first_revision)
    }

    pub(super) fn append(&mut self, page: EventPage, has_previous: bool) {
        self.next_revision = page.next_revision;
        if !has_previous {
            self.previous_from = page.next_revision;
        }
        if page.changes_passed > 0 {
            // Watches read such a large revision from the state machine.
            self.first_revision = page.next_revision + 1;
        }
        for event in page.events {
            self.bytes += memory_bytes(&event);
            self.events.push_back(event);
            while self.bytes > RECENT_BYTES_MAX
                && let Some(oldest) = self.events.pop_front()
            {
                self.bytes -= memory_bytes(&oldest);
                self.first_revision = self.first_revision.max(oldest.change.revision + 1);
            }
        }
    }

    /// Returns whether a watch whose next revision is `from` has fallen behind the feed.
    pub(super) fn lags(&self, from: u64) -> bool {
        let newest_too_old = self.events.iter().nth_back(LAG_EVENTS_MAX);
        from < self.first_revision || newest_too_old.is_some_and(|event| event.change.revision >= from)
    }

    /// Returns the next page of a watch, or `None` if the watch must read from the state machine instead.
    pub(super) fn read<E>(&self, cursor: &Cursor, select: &impl Fn(&Event) -> Option<E>) -> Option<Page<E>> {
        let from = cursor.next_revision;
        if cursor.may_be_compacted || from < self.first_revision || (cursor.with_previous && from < self.previous_from)
        {
            return None;
        }
        let start = self.events.partition_point(|event| event.change.revision < from);
        let mut rest = self.events.range(start..).enumerate().peekable();
        let mut page = Page::new(self.next_revision.max(from));
        while let Some(&(scanned, first)) = rest.peek() {
            let (revision, earlier_events, payload_bytes) =
                (first.change.revision, page.events.len(), page.payload_bytes);
            while let Some((_, event)) = rest.next_if(|(_, event)| event.change.revision == revision) {
                page.offer(event, cursor, select);
            }
            if scanned >= SCANNED_MAX || (page.is_large() && earlier_events > 0) {
                page.events.truncate(earlier_events);
                page.events.shrink_to_fit();
                return Some(Page { next_revision: revision, payload_bytes, ..page });
            }
        }
        Some(page)
    }
}

fn payload_bytes(Event { change, previous }: &Event, with_previous: bool) -> usize {
    let items = change.item.iter().chain(previous.as_ref().filter(|_| with_previous));
    change.key.len() + items.map(|item| item.value.len()).sum::<usize>()
}

pub(super) fn memory_bytes(event: &Event) -> usize {
    size_of::<Event>() + payload_bytes(event, true)
}
