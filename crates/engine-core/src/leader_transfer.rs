//! The parts of leadership transfer (Raft thesis §3.10) that the protocols share.
//!
//! ```text
//!   TransferLeadership ──▶ give up the lease, reject new proposals and name the successor
//!                               │ once the successor has the whole log
//!                               ▼
//!                          TimeoutNow{ballot} ──▶ it campaigns at once; no lease grant blocks its votes
//!                               │
//!            it leads  ◀────────┴────────▶  or not within an election timeout: this leader continues
//! ```
//!
//! Safety does not depend on the transfer, since the successor campaigns like any other voter. The successor may still
//! act on a late `TimeoutNow` after the timeout. A leader that hands over by its own decision repeats the transfer
//! at once while slow disks or links explain the delay.

use std::time::Duration;

use consensus_api::{Ballot, MonoTime, NodeId, Timing};
use serde::{Deserialize, Serialize};

/// Requests an immediate campaign. The sender has given up its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeoutNow {
    /// The ballot in which the sender leads.
    pub ballot: Ballot,
}

/// The old leader's state during a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transfer {
    /// The successor.
    pub to: NodeId,
    deadline: MonoTime,
    send_at: MonoTime,
}

impl Transfer {
    /// Starts a transfer that may take one election timeout.
    pub fn new(to: NodeId, timing: &Timing, now: MonoTime) -> Transfer {
        Transfer { to, deadline: now + timing.election_timeout, send_at: now }
    }

    /// Returns whether the transfer has timed out.
    pub fn is_over(&self, now: MonoTime) -> bool {
        now >= self.deadline
    }

    /// Returns whether to send [`TimeoutNow`] to a successor that has the whole log. The message is due at once, and
    /// again every `interval`, since it may be lost. It is not sent in the last interval, so that the successor does
    /// not take over just after this leader has reported a failure.
    pub fn is_due(&mut self, now: MonoTime, interval: Duration) -> bool {
        let due = now >= self.send_at && now + interval < self.deadline;
        if due {
            self.send_at = now + interval;
        }
        due
    }

    /// Returns when the transfer times out.
    pub fn deadline(&self) -> MonoTime {
        self.deadline
    }
}
