//! Leadership transfer (Raft thesis §3.10), as far as the protocols share it.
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
//! Safety does not depend on it, since the successor campaigns like any other voter. After the timeout it may still act
//! on a late `TimeoutNow`.

use std::time::Duration;

use bincode::{Decode, Encode};
use consensus_api::{Ballot, MonoTime, NodeId, Timing};

/// Requests an immediate campaign. The sender has given up its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TimeoutNow {
    pub ballot: Ballot,
}

/// A transfer in progress, at the old leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transfer {
    pub to: NodeId,
    deadline: MonoTime,
    send_at: MonoTime,
}

impl Transfer {
    /// Starts a transfer that may take one election timeout.
    pub fn new(to: NodeId, timing: &Timing, now: MonoTime) -> Transfer {
        Transfer { to, deadline: now + timing.election_timeout, send_at: now }
    }

    /// Whether the transfer has timed out.
    pub fn is_over(&self, now: MonoTime) -> bool {
        now >= self.deadline
    }

    /// Whether to send [`TimeoutNow`] to a successor that has the whole log: at once, and again every `interval`, since
    /// it may be lost. Not in the last interval, so that the successor does not take over just after this leader has
    /// reported a failure.
    pub fn is_due(&mut self, now: MonoTime, interval: Duration) -> bool {
        let due = now >= self.send_at && now + interval < self.deadline;
        if due {
            self.send_at = now + interval;
        }
        due
    }

    pub fn deadline(&self) -> MonoTime {
        self.deadline
    }
}
