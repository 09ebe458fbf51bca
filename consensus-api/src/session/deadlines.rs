//! Tracks the deadlines of sessions. Deadlines are in log time, so they have the same order at every replica. An overdue
//! session may end once the [timers](super::RenewalTimers) of a node have confirmed its age.
//!
//! ```text
//!   last request ──► deadline = request + ttl ──► log time beyond it: overdue
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::time::LogTime;

/// The deadlines of all open sessions. Equal deadlines are ordered by `Id`. That order decides which session expires at
/// which entry, so it must be the same in all builds.
#[derive(Debug)]
pub struct Deadlines<Id> {
    order: BTreeSet<(LogTime, Id)>,
    /// The number of deadlines with each time to live.
    ttls: BTreeMap<u64, usize>,
}

impl<Id> Default for Deadlines<Id> {
    fn default() -> Self {
        Deadlines { order: BTreeSet::new(), ttls: BTreeMap::new() }
    }
}

impl<Id: Clone + Ord + Debug> Deadlines<Id> {
    /// Adds the deadline of a session.
    ///
    /// # Panics
    /// If the session already has this deadline.
    pub fn add(&mut self, id: Id, last_active: LogTime, ttl_ms: u64) {
        assert!(self.order.insert((deadline(last_active, ttl_ms), id.clone())), "{id:?} has two deadlines");
        *self.ttls.entry(ttl_ms).or_default() += 1;
    }

    /// Removes a deadline.
    ///
    /// # Panics
    /// If it was not [added](Self::add) with the same arguments.
    pub fn remove(&mut self, id: Id, last_active: LogTime, ttl_ms: u64) {
        let key = (deadline(last_active, ttl_ms), id);
        assert!(self.order.remove(&key), "{:?} had no deadline", key.1);
        if let Some(count) = self.ttls.get_mut(&ttl_ms) {
            *count -= 1;
            if *count == 0 {
                self.ttls.remove(&ttl_ms);
            }
        }
    }

    /// Returns the id with the earliest deadline, if that deadline is before `now`.
    pub fn first_before(&self, now: LogTime) -> Option<Id> {
        self.order.first().filter(|(deadline, _)| *deadline < now).map(|(_, id)| id.clone())
    }

    /// Returns the ids whose deadlines are before `now`, with the earliest deadline first.
    pub fn all_before(&self, now: LogTime) -> impl Iterator<Item = &Id> {
        self.order.iter().take_while(move |(deadline, _)| *deadline < now).map(|(_, id)| id)
    }

    /// Returns a time at or before the last renewal of every session, or `None` if there are no deadlines.
    pub fn renewed_since(&self) -> Option<LogTime> {
        let (first, longest_ttl_ms) = (self.order.first()?.0, self.ttls.keys().next_back()?);
        Some(LogTime { millis: first.millis.saturating_sub(*longest_ttl_ms) })
    }

    /// Returns the shortest time to live in milliseconds, or `None` if there are no deadlines.
    pub fn shortest_ttl_ms(&self) -> Option<u64> {
        self.ttls.keys().next().copied()
    }
}

/// Returns the last moment at which a session has not expired.
#[inline]
pub fn deadline(last_active: LogTime, ttl_ms: u64) -> LogTime {
    LogTime { millis: last_active.millis.saturating_add(ttl_ms) }
}
