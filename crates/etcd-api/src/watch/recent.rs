//! The newest events of all keys, in memory.

use std::collections::VecDeque;

use kv_api::mvcc::{Event, EventPage};

use super::page::{PAGE_BYTES_MAX, PAGE_EVENTS_MAX, Page, payload_bytes};
use super::watcher::Watcher;

const RECENT_BYTES_MAX: usize = 8 << 20;
/// A read stops after the revision in which it has scanned this many events, because it holds the feed's lock.
const SCANNED_MAX: usize = 4096;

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

    pub(super) fn append(&mut self, page: EventPage, has_previous: bool) {
        self.next_revision = page.next_revision;
        if !has_previous {
            self.previous_from = page.next_revision;
        }
        for event in page.events {
            self.bytes += memory_bytes(&event);
            self.events.push_back(event);
            while self.bytes > RECENT_BYTES_MAX
                && let Some(oldest) = self.events.pop_front()
            {
                self.bytes -= memory_bytes(&oldest);
                self.first_revision = oldest.change.revision + 1;
            }
        }
    }

    /// Returns the next page of a watch, or `None` if it must ask the store.
    pub(super) fn read(&self, watcher: &Watcher) -> Option<Page> {
        let from = watcher.next_revision;
        if watcher.may_be_compacted
            || from < self.first_revision
            || (watcher.with_previous && from < self.previous_from)
        {
            return None;
        }
        let start = self.events.partition_point(|event| event.change.revision < from);
        let mut rest = self.events.range(start..).enumerate().peekable();
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(&(scanned, first)) = rest.peek() {
            let (revision, before) = (first.change.revision, events.len());
            while let Some((_, event)) = rest.next_if(|(_, event)| event.change.revision == revision) {
                events.extend(watcher.select(event));
            }
            bytes += payload_bytes(&events[before..]);
            let is_too_large = events.len() > PAGE_EVENTS_MAX || bytes > PAGE_BYTES_MAX;
            if scanned >= SCANNED_MAX || (is_too_large && before > 0) {
                events.truncate(before);
                events.shrink_to_fit();
                return Some(Page { events, next_revision: revision });
            }
        }
        Some(Page { events, next_revision: self.next_revision.max(from) })
    }
}

fn memory_bytes(event: &Event) -> usize {
    let values: usize = event.change.item.iter().chain(&event.previous).map(|item| item.value.len()).sum();
    size_of::<Event>() + event.change.key.len() + values
}
