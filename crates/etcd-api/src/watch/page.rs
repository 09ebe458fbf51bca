//! The events that a watch sends in one turn.

use etcd_proto::{Event, WatchResponse};
use prost::Message;

use crate::REQUEST_BYTES_MAX;

/// The maximum number of events in a page, as in etcd. Only a page with a single revision exceeds this limit or the
/// page's byte limit.
pub(super) const PAGE_EVENTS_MAX: usize = 1000;
pub(super) const PAGE_BYTES_MAX: usize = 64 << 10;
/// Leaves space for the other fields of a response.
const FRAGMENT_BYTES_MAX: usize = REQUEST_BYTES_MAX - 128;
/// The maximum size of the tag and the length of an event.
const EVENT_PREFIX_BYTES: usize = 5;

/// The events of a watch from its position up to, but excluding, `next_revision`.
pub(super) struct Page {
    pub(super) events: Vec<Event>,
    pub(super) next_revision: u64,
}

impl Page {
    /// Returns the memory that the events take.
    pub(super) fn bytes(&self) -> usize {
        payload_bytes(&self.events) + size_of_val(&*self.events)
    }

    /// Returns whether the page is a revision that exceeds the limits.
    pub(super) fn is_large(&self) -> bool {
        self.events.len() > PAGE_EVENTS_MAX || payload_bytes(&self.events) > PAGE_BYTES_MAX
    }
}

/// Returns the size of the keys and values.
pub(super) fn payload_bytes(events: &[Event]) -> usize {
    let bytes = |Event { kv, prev_kv, .. }: &Event| {
        kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len()) + prev_kv.as_ref().map_or(0, |kv| kv.value.len())
    };
    events.iter().map(bytes).sum()
}

/// Splits a response into parts that have at most the size of a request, or a single event. Send them without other
/// responses in between: Go's client joins the fragments of only one watch at a time.
pub(super) fn fragments(mut response: WatchResponse) -> Vec<WatchResponse> {
    let (mut parts, mut bytes) = (Vec::new(), 0);
    for event in std::mem::take(&mut response.events) {
        let event_bytes = EVENT_PREFIX_BYTES + event.encoded_len();
        if bytes > 0 && bytes + event_bytes > FRAGMENT_BYTES_MAX {
            let events = std::mem::take(&mut response.events);
            parts.push(WatchResponse { events, fragment: true, ..response.clone() });
            bytes = 0;
        }
        bytes += event_bytes;
        response.events.push(event);
    }
    parts.push(response);
    parts
}
