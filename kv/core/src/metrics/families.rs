//! Encodes a [`Reading`]: the metrics that every node has, and those of the key-value service.

use std::fmt;

use node_metrics::encode::{counter, counters_by, gauge, gauges_by, histogram};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::{Counts, Format, Reading, process};
use crate::limit::Limit;

impl Reading {
    /// Encodes all metrics.
    ///
    /// # Errors
    /// [`fmt::Error`] if the Prometheus encoder fails.
    pub fn into_text(self, format: Format) -> Result<String, fmt::Error> {
        node_metrics::to_text(&self.status.clone(), format, move |encoder| self.encode(encoder))
    }

    /// Works like [`Reading::into_text`], and adds the main metrics under etcd's names.
    ///
    /// # Errors
    /// The errors of that function.
    pub fn into_text_for_etcd(self, format: Format) -> Result<String, fmt::Error> {
        let status = self.status.clone();
        node_metrics::to_text(&status, format, move |encoder| self.encode(encoder).and(self.encode_etcd_names(encoder)))
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (status, counts) = (&self.status, &self.counts);
        node_metrics::encode_replica(encoder, status, &counts.replica)?;
        node_metrics::encode_store(encoder, &counts.store)?;
        node_metrics::encode_quic(encoder, status, &counts.transport, &counts.peers)?;
        self.encode_state(encoder)?;
        self.encode_memory(encoder)?;
        self.encode_limits(encoder)?;
        self.encode_durations(encoder)?;
        encode_process(encoder)?;
        gauges(counts).into_iter().try_for_each(|(name, help, value)| gauge(encoder, name, help, value))?;
        let help = "Log lines dropped because standard error was not read";
        counter(encoder, "quorate_dropped_log_lines", help, counts.dropped_log_lines)
    }

    fn encode_state(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let history = self.history_usage;
        for (name, help, value) in [
            ("quorate_keys", "Keys in the store", self.keys),
            ("quorate_revision", "The revision of the store", self.revision),
            ("quorate_history_oldest_revision", "The oldest revision to watch from", history.oldest_revision),
            ("quorate_history_bytes", "The size of the changes in the history", history.bytes),
            ("quorate_history_memory_bytes", "The memory that the history uses", history.memory_bytes),
            ("quorate_sessions", "Open sessions of the cluster", self.sessions),
            ("quorate_watches", "Open watches of this node", self.watches),
            ("quorate_start_timestamp_seconds", "When the node began to serve", self.start_unix_s),
        ] {
            gauge(encoder, name, help, value)?;
        }
        Ok(())
    }

    fn encode_memory(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let limits = self.memory.iter().map(|share| (share.name, share.limit_bytes as u64));
        gauges_by(encoder, "quorate_memory_limit_bytes", "The size of a share of --memory-mb", "share", limits)?;
        let reserved = self.memory.iter().filter_map(|share| Some((share.name, share.reserved_bytes? as u64)));
        gauges_by(encoder, "quorate_memory_reserved_bytes", "The part of a share that is reserved", "share", reserved)
    }

    fn encode_limits(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let index_bytes_max = self.counts.space.index_bytes_max.unwrap_or(0);
        gauge(encoder, "quorate_index_limit_bytes", "The limit of the index of all keys", index_bytes_max)?;
        let (name, help) = ("quorate_limit_reached", "Requests and connections that have reached a limit");
        counters_by(encoder, name, help, Limit::counts().into_iter().map(|(limit, count)| ([("limit", limit)], count)))
    }

    fn encode_durations(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = ("quorate_request_duration_seconds", "Time from a request's arrival to its response");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        let value = |variant: &dyn fmt::Debug| format!("{variant:?}").to_lowercase();
        for ((interface, operation, outcome), durations) in &self.requests {
            let labels =
                [("interface", value(interface)), ("operation", value(operation)), ("outcome", value(outcome))];
            histogram(family.encode_family(&labels)?, durations)?;
        }
        Ok(())
    }
}

/// Returns each gauge that has no labels: its name, its help text and its value.
fn gauges(counts: &Counts) -> [(&'static str, &'static str, u64); 9] {
    [
        ("process_resident_memory_bytes", "Resident memory of the process", process::resident_bytes().unwrap_or(0)),
        ("quorate_index_memory_bytes", "Approximate memory of the index of all keys", counts.usage.index_bytes),
        (
            "quorate_disk_available_bytes",
            "Free space on the disk of the data directory",
            counts.space.disk.available_bytes,
        ),
        (
            "quorate_disk_size_bytes",
            "Used and free space on the disk of the data directory",
            counts.space.disk.size_bytes,
        ),
        (
            "quorate_disk_required_bytes",
            "Free space below which the data may not grow",
            counts.space.disk.required_bytes,
        ),
        ("quorate_quota_bytes", "The quota of keys and values, or 0", counts.space.quota_bytes.unwrap_or(0)),
        ("quorate_quota_used_bytes", "The size of all keys and values", counts.usage.items_bytes),
        (
            "quorate_no_space",
            "1 while a limit of space is reached or an alarm is raised",
            counts.space.check(counts.usage).is_err().into(),
        ),
        (
            "quorate_certificate_expiry_timestamp_seconds",
            "When the node's certificate or its CA expires",
            counts.certificate_expires_unix_s,
        ),
    ]
}

fn encode_process(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    gauge(encoder, "process_open_fds", "Open files and sockets", process::open_files().unwrap_or(0))?;
    gauge(encoder, "process_max_fds", "The limit of open files", process::open_files_max().unwrap_or(u64::MAX))?;
    let metric = encoder.encode_descriptor("process_cpu_seconds", "CPU time used", None, MetricType::Counter)?;
    ConstCounter::new(process::cpu_seconds()).encode(metric)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use consensus_api::Lane;

    use super::*;
    use crate::testing::FakeLog;

    #[tokio::test]
    async fn every_number_has_one_line() {
        let mut counts = Counts::default();
        counts.store.table_writes = 4;
        counts.store.log.rewritten_bytes = 7;
        counts.replica.elections_started = 2;
        counts.replica.slow_iterations[1] = 3;
        counts.dropped_log_lines = 6;
        counts.transport.wire.lost_packets = 5;
        counts.transport.lanes[Lane::Replication as usize].sent_bytes = 9;
        let service = FakeLog::alone().service_with(|parts| parts.counts = Box::new(move || counts.clone()));
        let mut reading = service.metrics().read();
        reading.counts.usage.index_bytes = 8;
        let text = reading.into_text(Format::OpenMetrics).unwrap();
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
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let series: Vec<_> = samples.map(|line| line.rsplit_once(' ').unwrap().0).collect();
        assert_eq!(series.len(), BTreeSet::from_iter(&series).len());
        assert_eq!(series.iter().filter(|name| name.contains("{lane=")).count(), 5 * Lane::ALL.len());
    }
}
