//! Changes with the items that they have replaced, for watches.

use crate::{Change, Item, KeyRange};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EventQuery {
    pub keys: KeyRange,
    /// At least 1. It may be in the future.
    pub from_revision: u64,
    pub with_previous: bool,
    /// A page has whole revisions. Only a page with a single revision exceeds this limit or the next.
    pub events_max: usize,
    pub bytes_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub change: Change,
    /// The key's item at the revision before, if it was requested, existed, and is not compacted.
    pub previous: Option<Item>,
}

/// All events of a query before `next_revision`. It may be empty although later revisions have some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    pub events: Vec<Event>,
    pub next_revision: u64,
}
