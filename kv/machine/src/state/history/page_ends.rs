//! Where the latest pages of watches have ended within a revision.
//!
//! A position counts the changes of its range since the start of the revision. Without this cache, each page of a large
//! range delete would read all earlier pages again.

use std::collections::VecDeque;

use kv_api::KeyRange;
use parking_lot::Mutex;

use super::change_log::Segment;

const ENDS_MAX: usize = 256;

/// For each page, newest first: its range, the changes of that range that are read in the last revision, and the next change.
#[derive(Default)]
pub(crate) struct PageEnds(Mutex<VecDeque<(KeyRange, u64, Segment)>>);

impl PageEnds {
    pub(crate) fn insert(&self, range: &KeyRange, changes_read: u64, next: Segment) {
        let mut ends = self.0.lock();
        ends.truncate(ENDS_MAX - 1);
        ends.push_front((range.clone(), changes_read, next));
    }

    /// Returns the change that follows the first `changes_read` changes of a range at `revision`, if it is known.
    pub(crate) fn get(&self, range: &KeyRange, revision: u64, changes_read: u64) -> Option<Segment> {
        let ends = self.0.lock();
        ends.iter()
            .find(|(keys, read, next)| (next.revision, *read, keys) == (revision, changes_read, range))
            .map(|end| end.2)
    }
}
