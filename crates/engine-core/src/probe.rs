//! Probes tell a node which voters it can reach and what state they are in.
//!
//! A probe changes no ballot, restarts no election timer and renews no lease, so it cannot disturb a leader or delay an
//! election. Safety never depends on a probe: it only decides when a node campaigns, resumes its leadership,
//! transfers it or proposes a change, and each of these is safe at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{Ballot, LogIndex, LogTime, MonoTime, NodeId};
use serde::{Deserialize, Serialize};

/// A probe or its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Probe {
    /// Requests a report. A node whose disk hangs does not respond, since it can neither vote nor acknowledge entries.
    Request {
        /// The sender's clock, which the report repeats.
        sent_at_micros: u64,
        /// Whether the receiver should probe all voters itself, to fill [`Report::reached`] in its next reports.
        probes_voters: bool,
    },
    /// Responds to a request with the state of the probed node.
    Report(Report),
    /// Requests a measurement. A node whose disk hangs does not respond.
    Measure(Measure),
    /// Responds to [`Probe::Measure`].
    Measurement(Box<Measurement>),
    /// The [log time](crate::log_clock) of a leader that has appended nothing for a while. It has no response.
    Clock(LogTime),
    /// Asks the receiver to report when this entry is committed and on its disk.
    Confirm(LogIndex),
    /// Responds to [`Probe::Confirm`].
    Confirmed(LogIndex),
    /// The leader transfers its leadership to the receiver on trial. Its own commits have taken this long.
    Trial(Duration),
    /// The sender's commits were slower than its predecessor's, so it returns the leadership.
    TrialFailed,
}

/// A node's round trip to each peer that responds to it.
pub type RoundTrips = BTreeMap<NodeId, Duration>;

/// The request for a [`Measurement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Measure {
    /// The sender's clock.
    pub sent_at_micros: u64,
    /// The sender's boot id, since another process has another clock.
    pub boot: u64,
    /// Whether the receiver should measure all voters itself, to fill [`Measurement::round_trips`] next time.
    pub measures_voters: bool,
    /// The index that a node which keeps up with the sender has applied.
    pub must_have_applied: LogIndex,
}

/// How well a node would serve as the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Measurement {
    /// The request to which this measurement responds.
    pub request: Measure,
    /// The node's applied index.
    pub applied: LogIndex,
    /// The median duration of the node's last writes.
    pub disk_latency: Duration,
    /// The duration of the node's last write, or of the write in progress if that is longer.
    pub recent_disk_latency: Duration,
    /// The round trips that the node has measured within three election timeouts.
    pub round_trips: RoundTrips,
    /// The node's recent proposals and reads, as a count that decays. Only the ratios between nodes have a meaning.
    pub request_rate: u32,
    /// The recent transfers away from slow leaders that the node knows of.
    pub backoff: Backoff,
}

/// A series of transfers away from slow leaders. The longer it is, the longer the next transfer waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backoff {
    /// The number of transfers in the series.
    pub transfers: u32,
    /// The time until the series ends, unless another transfer continues it.
    pub remaining: Duration,
}

/// The state of a node that was probed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// When the request was sent, by the clock of its sender.
    pub requested_at_micros: u64,
    /// The node's current ballot.
    pub ballot: Ballot,
    /// The node's applied index.
    pub applied: LogIndex,
    /// The median duration of the node's last writes.
    pub disk_latency: Duration,
    /// The peers that have responded to this node's probes within an election timeout.
    pub reached: BTreeSet<NodeId>,
}

impl Report {
    /// Returns when the request was sent, by the clock of its sender.
    pub fn requested_at(&self) -> MonoTime {
        MonoTime::from_micros(self.requested_at_micros)
    }
}

/// The latest report of each peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Reports(BTreeMap<NodeId, Report>);

impl Reports {
    /// Keeps the report unless a later one is known. A report from the future was requested before a restart.
    pub(crate) fn record(&mut self, from: NodeId, report: Report, now: MonoTime) {
        let is_latest = self.0.get(&from).is_none_or(|known| known.requested_at() <= report.requested_at());
        if is_latest && report.requested_at() <= now {
            self.0.insert(from, report);
        }
    }

    /// Removes the reports that were requested `age_max` ago or earlier.
    pub(crate) fn expire(&mut self, now: MonoTime, age_max: Duration) {
        self.0.retain(|_, report| now.since(report.requested_at()) < age_max);
    }

    pub(crate) fn senders(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Report> {
        self.0.get(&node)
    }
}
