//! The rule by which all clients tell a silent node from a slow node. This module does no I/O and reads no clock.
//!
//! A running node responds to a probe within a round trip, however long its requests take. A node that is paused or
//! partitioned from the client sends nothing. So **a node is silent if nothing arrives for three round trips after a probe**,
//! and for at least the stall that the caller tolerates. TCP's own acknowledgements prove nothing, because the kernel sends
//! them for a paused process too.

use std::time::Duration;

use runtime::time::Instant;

/// The time between two checks, beyond a round trip. It covers the scheduling of the node's threads.
pub(crate) const CHECK_MARGIN: Duration = Duration::from_millis(5);
/// The number of checks without a byte after which a node is silent.
/// Checks are counted, and not their time, because a stall of the client itself must not count against the node.
const MISSED_CHECKS: u32 = 3;

/// A probe after which nothing has arrived. Drop it when something arrives.
#[derive(Debug)]
pub(crate) struct Probe {
    sent_at: Instant,
    round_trip: Duration,
    checked_at: Instant,
    missed_checks: u32,
    is_silent: bool,
}

impl Probe {
    /// Records a probe to which a running node would respond within `round_trip`.
    pub(crate) fn sent(round_trip: Duration, now: Instant) -> Probe {
        Probe { sent_at: now, round_trip, checked_at: now, missed_checks: 0, is_silent: false }
    }

    pub(crate) fn check_due(&self) -> Instant {
        self.checked_at + self.round_trip + CHECK_MARGIN
    }

    /// Records a check that has found nothing.
    pub(crate) fn on_missed(&mut self, tolerance: Duration, now: Instant) {
        self.postpone(now);
        self.missed_checks += 1;
        self.is_silent |= self.missed_checks >= MISSED_CHECKS && now >= self.sent_at + tolerance;
    }

    /// Skips a check, because the node has said that it may not read probes.
    pub(crate) fn postpone(&mut self, now: Instant) {
        self.checked_at = now;
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent
    }
}
