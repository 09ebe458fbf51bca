//! Probes tell a node which voters it can reach and what state they are in.
//!
//! A probe changes no ballot, restarts no election timer and renews no lease, so it cannot disturb a leader or delay an
//! election. Safety never depends on a probe: it only decides when a node campaigns, resumes its leadership,
//! transfers it or proposes a change, and each of these is safe at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{Ballot, Data, LogIndex, LogTime, MonoTime, NodeId};
use serde::{Deserialize, Serialize};

/// A probe or its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Probe {
    /// Requests a report. A node whose disk hangs does not respond, since it can neither vote nor acknowledge entries.
    Request(Request),
    /// Responds to a request with the state of the probed node.
    Report(Box<Report>),
    /// The [log time](crate::log_clock) of a leader that has appended nothing for a while. It has no response.
    Clock(LogTime),
    /// Asks the receiver to report when this entry is committed and on its disk.
    Confirm(LogIndex),
    /// Responds to [`Probe::Confirm`].
    Confirmed(LogIndex),
    /// Tells a voter that the leader transfers its leadership on trial.
    Trial {
        /// The voter that is on trial.
        successor: NodeId,
        /// What the successor must achieve.
        baseline: Baseline,
    },
    /// Asks the predecessor to campaign, because the leader has failed its trial and steps down.
    TakeOver,
    /// Asks a voter to send padding, so that the leader can tell whether its uplink would carry the load.
    PaddingRequest {
        /// The size of the padding.
        bytes: usize,
    },
    /// Goes to all voters after a [`Probe::PaddingRequest`].
    Padding {
        /// The node that has requested the padding.
        leader: NodeId,
        /// The bytes, which have no meaning.
        data: Data,
    },
    /// Tells the leader that a [`Probe::Padding`] has arrived.
    PaddingArrived {
        /// The sender of the padding.
        voter: NodeId,
        /// The size of the padding.
        bytes: usize,
    },
}

/// What a leader on trial is compared with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Baseline {
    /// The new leader's commit time if no queue delays it.
    pub expected: Duration,
    /// The commit time at which puts take as long as under the predecessor.
    pub break_even: Duration,
    /// The bytes that the predecessor has written during its last checks.
    pub bytes: usize,
}

/// A node's round trip to each peer that responds to it.
pub type RoundTrips = BTreeMap<NodeId, Duration>;

/// The request for a [`Report`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The sender's clock.
    pub sent_at_micros: u64,
    /// The sender's boot id, since another process has another clock.
    pub boot: u64,
    /// Whether the receiver should probe all voters itself, so that its next report describes its links.
    pub probes_voters: bool,
    /// Whether the request only keeps the sender's measurements current. No decision waits for its report.
    pub is_routine: bool,
    /// The index that a node which keeps up with the sender has applied.
    pub must_have_applied: LogIndex,
}

/// The health of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The request to which this report responds.
    pub request: Request,
    /// The node's current ballot.
    pub ballot: Ballot,
    /// The node's applied index.
    pub applied: LogIndex,
    /// The median duration of the node's last writes.
    pub disk_latency: Duration,
    /// The duration of the node's last write, or of the write in progress if that is longer.
    pub recent_disk_latency: Duration,
    /// The peers that have responded to this node's probes within an election timeout.
    pub reached: BTreeSet<NodeId>,
    /// The round trips that the node has measured within three election timeouts.
    pub round_trips: RoundTrips,
    /// The node's recent proposals and reads, as a count that decays. Only the ratios between nodes have a meaning.
    pub request_rate: u32,
    /// The recent moves of the leadership that the node knows of: for a slow disk, for a priority, and for latency.
    pub backoffs: [Backoff; 3],
}

impl Report {
    /// Returns when the request was sent, by the clock of its sender.
    pub fn requested_at(&self) -> MonoTime {
        MonoTime::from_micros(self.request.sent_at_micros)
    }

    /// Returns whether the node's state machine keeps up with the sender of the request.
    pub fn keeps_up(&self) -> bool {
        self.applied >= self.request.must_have_applied
    }
}

/// A series of moves of the leadership for one reason. The longer it is, the longer the next move waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backoff {
    /// The number of moves in the series.
    pub transfers: u32,
    /// The time until the series ends, unless another move continues it.
    pub remaining: Duration,
}
