//! Watch events: changes, together with the items that they replaced.

use crate::{Change, Item, KeyRange};

/// A query for one page of the changes to a key range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EventQuery {
    /// The keys whose changes are returned.
    pub keys: KeyRange,
    /// The first revision to return. It is at least 1, and may be in the future.
    pub from_revision: u64,
    /// The [`EventPage::changes_passed`] of the previous page, or zero.
    pub changes_passed: u64,
    /// Whether to fill in [`Event::previous`].
    pub with_previous: bool,
    /// The maximum number of events in a page. A page with a single revision may exceed this limit.
    pub events_max: usize,
    /// The maximum size of a page, in bytes. A page with a single revision may exceed this limit.
    pub bytes_max: usize,
}

/// A change that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key, its new item and the revision.
    pub change: Change,
    /// The key's item at the previous revision, if it was requested, existed, and is not compacted.
    pub previous: Option<Item>,
}

/// A page with all of a query's events before `next_revision`. It may be empty even if later revisions have events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    /// The events, in revision order.
    pub events: Vec<Event>,
    /// The revision at which the next page starts.
    pub next_revision: u64,
    /// The number of changes of `next_revision`, to any key, that the pages so far cover. It is zero unless the page ends
    /// within a revision that has megabytes of events.
    pub changes_passed: u64,
}
