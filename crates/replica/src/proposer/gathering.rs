//! Lets the clients of a closed loop share one round of replication. This module reads no clock.
//!
//! ```text
//!   without   │ round of 1 │ round of 9 │ round of 6 │ round of 8 │ …
//!   with      │ round of 16 │ the clients return │ round of 16 │ …
//! ```
//!
//! A round costs almost the same for one write as for dozens. So **a cut waits until as many writes have arrived as were
//! recently under way together**, which a lone client never has to do. The clients get the time of one round to return. If
//! they need longer, they are slow or do not depend on the replies. That is a *miss*, and gathering then pauses for a number
//! of writes that grows with each miss.

use std::time::Duration;

use runtime::time::Instant;

use super::Class;

/// With more writes under way, the fixed cost of a round is small beside the cost of its writes, and no cut waits.
const WRITES_MAX: usize = 32;
/// A longer round mostly waits for the network or the disk, and does not displace other rounds.
const RETURN_TIME_MAX: Duration = Duration::from_millis(2);
/// A miss multiplies the pause by the first factor, and a success divides it by the second. So gathering stays on only while
/// nine waits in ten succeed. In an open loop, each success adds the arrivals of a round to the next wait, which soon misses.
const PAUSE_GROWTH: f64 = 4.0;
const PAUSE_DECAY: f64 = 1.17;
/// The longest pause, in writes. An open loop has a miss after each pause, which must stay out of its 99th percentile.
const PAUSE_WRITES_MAX: f64 = 8192.0;
/// The first pause. A short burst of writes ends before gathering begins.
const PAUSE_WRITES_INITIAL: usize = 1024;
/// After this time without a write in flight, the next writes are another load, to which earlier misses do not apply.
const IDLE_TIME: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct GatherPolicy {
    is_on: bool,
    in_flight: usize,
    /// The maximum number of writes that have waited or were in flight together, since the last cut.
    peak: usize,
    return_time: Duration,
    replied_at: Option<Instant>,
    /// The end of the current wait, if there is one.
    until: Option<Instant>,
    /// Whether an urgent write is among the arrivals.
    is_hurried: bool,
    /// The length of the last pause, less what later successes have earned.
    pause_writes: f64,
    /// The number of writes until the pause ends.
    paused_writes: usize,
}

impl GatherPolicy {
    pub(super) fn new(is_on: bool) -> GatherPolicy {
        GatherPolicy {
            is_on,
            in_flight: 0,
            peak: 0,
            return_time: Duration::ZERO,
            replied_at: None,
            until: None,
            is_hurried: false,
            pause_writes: PAUSE_WRITES_INITIAL as f64,
            paused_writes: PAUSE_WRITES_INITIAL,
        }
    }

    /// Returns whether this many arrivals should wait for more.
    pub(super) fn expects_more_than(&self, arrivals: usize) -> bool {
        self.is_on && self.paused_writes == 0 && !self.is_hurried && (arrivals + 1..=WRITES_MAX).contains(&self.peak)
    }

    /// Records a write, with which this many are waiting. Returns whether it ends the current wait.
    pub(super) fn on_arrival(&mut self, arrivals: usize, class: Class, now: Instant) -> bool {
        self.is_hurried |= class == Class::Urgent;
        self.peak = self.peak.max(self.in_flight + arrivals);
        self.until.is_some_and(|until| now >= until || !self.expects_more_than(arrivals))
    }

    /// Returns until when these arrivals should wait for more, or `None` if they should be cut now.
    pub(super) fn wait_until(&mut self, arrivals: usize, now: Instant) -> Option<Instant> {
        let until = self.until.take();
        if self.expects_more_than(arrivals) && until.is_none_or(|until| now < until) {
            self.until = until.or(Some(now + self.return_time));
        } else if until.is_some() && arrivals >= self.peak {
            self.pause_writes = (self.pause_writes / PAUSE_DECAY).max(1.0);
        } else if until.is_some() && !self.is_hurried {
            self.pause_writes = (self.pause_writes * PAUSE_GROWTH).min(PAUSE_WRITES_MAX);
            // The cast only drops the fraction.
            self.paused_writes = self.pause_writes as usize;
        }
        self.until
    }

    /// Records that these writes are in flight.
    pub(super) fn on_cut(&mut self, writes: usize) {
        self.in_flight += writes;
        (self.peak, self.is_hurried) = (self.in_flight, false);
        self.paused_writes = self.paused_writes.saturating_sub(writes);
    }

    /// Records that these writes have ended, which were cut at `cut_at`.
    pub(super) fn on_replies(&mut self, writes: usize, cut_at: Instant, now: Instant) {
        if self.replied_at.replace(now).is_some_and(|earlier| cut_at - earlier >= IDLE_TIME) {
            self.pause_writes = self.pause_writes.min(PAUSE_WRITES_INITIAL as f64);
            self.paused_writes = self.paused_writes.min(PAUSE_WRITES_INITIAL);
        }
        self.in_flight -= writes;
        self.return_time = (now - cut_at).min(RETURN_TIME_MAX);
        self.until = self.until.map(|_| now + self.return_time);
    }
}
