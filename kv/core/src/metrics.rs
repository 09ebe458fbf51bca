//! Collects the node's Prometheus metrics and its recent history. `docs/metrics.md` explains each metric.
//!
//! Counters start at zero when the process starts. They are not read atomically, so they may disagree by a few
//! requests.

mod events;
mod families;
mod format;
mod history;
mod process;
mod reading;
mod requests;

use std::collections::BTreeMap;
use std::fmt;

use consensus_api::{Lane, NodeId, StoreCounts};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use replica::{ITERATIONS, ReplicaCounts};
use transport_quic::{LaneCounts, PeerStatus, TransportCounts};

use crate::space::{Space, Usage};

pub use format::Format;
pub use history::Recent;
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

impl Counts {
    /// Returns each counter that has no labels: its name without the `_total` suffix, its help text and its value.
    fn scalar_metrics(&self) -> [(&'static str, &'static str, u64); 14] {
        let Counts { store: StoreCounts { log, table_writes, .. }, transport, replica, dropped_log_lines, .. } = self;
        let wire = &transport.wire;
        [
            ("quorate_log_syncs", "Waits for the disk, by the log", log.syncs),
            ("quorate_log_writes", "Batches written to the log", log.writes),
            ("quorate_log_entries", "Entries written to the log", log.entries),
            ("quorate_log_bytes", "Payload bytes of the entries written to the log", log.bytes),
            (
                "quorate_log_rewritten_entries",
                "Entries written to the log where one had been written before",
                log.rewritten_entries,
            ),
            ("quorate_log_rewritten_bytes", "Payload bytes of the rewritten entries", log.rewritten_bytes),
            ("quorate_tables_writes", "Batches written to the state machine's tables", *table_writes),
            ("quorate_wire_sent_bytes", "Bytes of UDP datagrams sent to peers", wire.sent_bytes),
            ("quorate_wire_sent_datagrams", "UDP datagrams sent to peers", wire.sent_datagrams),
            ("quorate_wire_lost_packets", "Packets to peers that QUIC took for lost", wire.lost_packets),
            ("quorate_applied_entries", "Entries applied by the state machine", replica.applied_entries),
            ("quorate_elections_started", "Times this node became a candidate", replica.elections_started),
            ("quorate_leaderships", "Times this node became the leader", replica.leaderships),
            ("quorate_dropped_log_lines", "Log lines dropped because standard error was not read", *dropped_log_lines),
        ]
    }
}

/// Returns each gauge that has no labels: its name, its help text and its value.
fn gauges(counts: &Counts) -> [(&'static str, &'static str, u64); 10] {
    [
        ("process_resident_memory_bytes", "Resident memory of the process", process::resident_bytes().unwrap_or(0)),
        ("quorate_store_memory_bytes", "Memory of the store's buffers and caches", counts.store.memory_bytes),
        ("quorate_index_memory_bytes", "Approximate memory of the index of all keys", counts.usage.index_bytes),
        (
            "quorate_disk_available_bytes",
            "Free space on the disk of the data directory",
            counts.space.disk.available_bytes,
        ),
        ("quorate_disk_size_bytes", "Used and free space on that disk", counts.space.disk.size_bytes),
        (
            "quorate_disk_required_bytes",
            "Free space below which the data may not grow",
            counts.space.disk.required_bytes,
        ),
        ("quorate_quota_bytes", "The quota of keys and values, or 0", counts.space.quota_bytes.unwrap_or(0)),
        ("quorate_quota_used_bytes", "The size of all keys and values", counts.usage.items_bytes),
        (
            "quorate_no_space",
            "1 while new keys are rejected for lack of space",
            counts.space.check(counts.usage).is_err().into(),
        ),
        (
            "quorate_certificate_expiry_timestamp_seconds",
            "When the node's certificate or its CA expires",
            counts.certificate_expires_unix_s,
        ),
    ]
}

/// A metric's name, its help text, and a function that reads its value for a lane.
type LaneMetric = (&'static str, &'static str, fn(&LaneCounts) -> u64);

/// Counters with one value per lane.
const LANE_METRICS: [LaneMetric; 5] = [
    ("quorate_sent_messages", "Messages given to the connections with peers", |lane| lane.sent_messages),
    ("quorate_sent_bytes", "Bytes of these messages, without frames", |lane| lane.sent_bytes),
    ("quorate_received_messages", "Messages from peers", |lane| lane.received_messages),
    ("quorate_received_bytes", "Bytes of these messages, without frames", |lane| lane.received_bytes),
    (
        "quorate_dropped_messages",
        "Messages to connected peers that were too large, or found their queue full",
        |lane| lane.dropped_messages,
    ),
];

fn name(lane: Lane) -> &'static str {
    match lane {
        Lane::Control => "control",
        Lane::Replication => "replication",
        Lane::Requests => "requests",
        Lane::CatchUp => "catch_up",
        Lane::Bulk => "bulk",
    }
}

impl Collector for Counts {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, value) in self.scalar_metrics() {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(value).encode(metric)?;
        }
        for (name, help, value) in gauges(self) {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?;
        }
        for (metric, help, number) in LANE_METRICS {
            let mut family = encoder.encode_descriptor(metric, help, None, MetricType::Counter)?;
            for (lane, counts) in Lane::ALL.into_iter().zip(&self.transport.lanes) {
                let labels = [("lane", name(lane))];
                ConstCounter::new(number(counts)).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Loop iterations of over 50 ms in threads that must not wait";
        let mut family = encoder.encode_descriptor("quorate_slow_iterations", help, None, MetricType::Counter)?;
        for ((thread, cause), count) in ITERATIONS.into_iter().zip(self.replica.slow_iterations) {
            let labels = [("thread", thread), ("cause", cause)];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn every_number_has_one_line_per_lane_or_a_single_line() {
        let mut counts = Counts::default();
        counts.store.table_writes = 4;
        counts.store.log.rewritten_bytes = 7;
        counts.replica.elections_started = 2;
        counts.replica.slow_iterations[1] = 3;
        counts.dropped_log_lines = 6;
        counts.usage.index_bytes = 8;
        counts.transport.wire.lost_packets = 5;
        counts.transport.lanes[Lane::Replication as usize].sent_bytes = 9;
        let (mut registry, mut text) = (prometheus_client::registry::Registry::default(), String::new());
        registry.register_collector(Box::new(counts.clone()));
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "quorate_log_rewritten_bytes_total 7",
            "quorate_tables_writes_total 4",
            "quorate_elections_started_total 2",
            "quorate_wire_lost_packets_total 5",
            "quorate_sent_bytes_total{lane=\"replication\"} 9",
            "quorate_sent_bytes_total{lane=\"bulk\"} 0",
            "quorate_leaderships_total 0",
            "quorate_slow_iterations_total{thread=\"engine\",cause=\"message\"} 3",
            "quorate_dropped_log_lines_total 6",
            "quorate_index_memory_bytes 8",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        let numbers = text.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(
            numbers,
            gauges(&counts).len()
                + counts.scalar_metrics().len()
                + LANE_METRICS.len() * Lane::ALL.len()
                + ITERATIONS.len()
        );
    }
}
