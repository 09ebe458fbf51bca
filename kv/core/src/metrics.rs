//! Collects the node's Prometheus metrics and its recent history. `docs/reference/metrics.md` lists them.
//!
//! Counters start at zero when the process starts. They are not read atomically, so they may disagree by a few
//! requests.

mod etcd_names;
mod events;
mod families;
mod history;
mod process;
mod reading;
mod requests;

use std::collections::BTreeMap;

use consensus_api::{NodeId, StoreCounts};
use replica::ReplicaCounts;
use transport_quic::{PeerStatus, TransportCounts};

use crate::space::{Space, Usage};

pub use etcd_names::{OpenStream, StreamCall};
pub use node_metrics::Format;
pub use reading::{CountsSource, Metrics, Reading};
pub use replica::{ReportedLog, SummaryRange};
pub use requests::{Interface, Operation, Outcome, Series, Timer};

/// The statistics of the store, the transport and the replica, together with the node's space usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The statistics of the log and the tables.
    pub store: StoreCounts,
    /// The statistics of the connections to peers.
    pub transport: TransportCounts,
    /// The connection status of each peer.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// The replica's counters, queue lengths and durations.
    pub replica: ReplicaCounts,
    /// The number of log lines that were dropped because standard error was not read.
    pub dropped_log_lines: u64,
    /// The size of the data and of the key index. The service sets this field; a [`CountsSource`] need not.
    pub usage: Usage,
    /// The space limits and the latest disk measurement. The service sets this field.
    pub space: Space,
    /// When the node's certificate or its CA expires, in seconds since the Unix epoch. The service sets this field.
    pub certificate_expires_unix_s: u64,
}
