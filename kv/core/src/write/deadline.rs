//! The deadline of a write that waits in a front end's queue.

use std::time::Duration;

use runtime::time::Instant;

use crate::Error;
use crate::limit::Limit;

/// When a write must be proposed, and when its client gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    end: Instant,
    /// Two thirds of the time are for the log. An overloaded queue would otherwise propose only writes that time out.
    start_by: Instant,
}

impl Deadline {
    /// Returns the deadline of a write that enters a queue now, and whose client gives up at `end`.
    pub fn new(now: Instant, end: Instant) -> Deadline {
        Deadline { end, start_by: now + (end - now) / 3 }
    }

    /// Returns when the write must be rejected if it still waits.
    pub fn start_by(self) -> Instant {
        self.start_by
    }

    /// Returns when the client gives up.
    pub fn end(self) -> Instant {
        self.end
    }

    /// Returns the time that is left for a write that leaves its queue now.
    ///
    /// # Errors
    /// [`Error::Busy`] if a third of the time has passed, and [`Error::Unavailable`] if all of it has.
    pub fn start(self, now: Instant) -> Result<Duration, Error> {
        if now >= self.end {
            return Err(Error::Unavailable("earlier writes took too long; retry".into()));
        }
        if now >= self.start_by {
            Limit::Log.report();
            return Err(Error::Busy("too many writes are waiting; retry in a second"));
        }
        Ok(self.end - now)
    }

    /// Returns whether two writes may share an entry. The entry gets the earlier deadline, so that no write is proposed
    /// after its own deadline. That costs the other write at most a quarter of its remaining time.
    pub fn is_close_to(self, other: Deadline, now: Instant) -> bool {
        let (earlier, later) = (self.end.min(other.end), self.end.max(other.end));
        later - earlier <= (later - now) / 4
    }
}
