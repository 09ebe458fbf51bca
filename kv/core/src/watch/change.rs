//! Waits for a change of some keys without reading its events, as the waiters of a lock do.

use kv_api::KeyRange;

use super::{Cursor, Subscription, Watches};
use crate::error::Error;

/// Ranges that are scheduled in the feed until this value is dropped. Their positions are their watch ids.
struct Scheduled<'a> {
    subscription: Subscription,
    ranges: &'a [KeyRange],
}

impl Watches {
    /// Waits until a key in one of the ranges may have changed at `from_revision` or later. Returns a revision before which
    /// none has. Changes of other keys cost the caller no CPU time. This method is cancel-safe.
    ///
    /// # Errors
    /// [`Error::Stopping`] if the node is stopping; [`Error::Partitioned`] if it has lost contact with the leader.
    pub async fn wait_for_change(&self, ranges: &[KeyRange], from_revision: u64) -> Result<u64, Error> {
        let scheduled = Scheduled { subscription: self.subscribe(), ranges };
        for (id, keys) in (0..).zip(ranges.iter().cloned()) {
            let cursor = Cursor { keys, next_revision: from_revision, may_be_compacted: false, with_previous: false };
            scheduled.subscription.schedule(id, &cursor);
        }
        scheduled.subscription.wait_for_turn().await;
        self.source.signal.check_running()?;
        match scheduled.subscription.next_turn() {
            Ok(Some(turn)) => Ok(turn.from_revision.max(from_revision)),
            Err(error @ Error::Partitioned(_)) => Err(error),
            // The feed has missed revisions, for example because the node has installed a snapshot.
            Ok(None) | Err(_) => Ok(from_revision),
        }
    }
}

impl Drop for Scheduled<'_> {
    fn drop(&mut self) {
        self.subscription.close((0..).zip(self.ranges));
    }
}
