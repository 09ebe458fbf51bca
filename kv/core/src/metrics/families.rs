//! Encodes a [`Reading`]: the log's position, the queues, the peers and the histograms.

use std::fmt;

use consensus_api::Role;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use replica::Histogram;

use super::format::{Format, to_classic};
use super::{Reading, process};
use crate::limit::Limit;

impl Reading {
    /// Encodes all metrics.
    ///
    /// # Errors
    /// [`fmt::Error`] if the Prometheus encoder fails.
    pub fn into_text(self, format: Format) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        let engine = [("engine", self.status.engine_name.to_string())];
        registry.register("quorate_engine", "The engine that runs", Info::new(engine));
        let node = [("node", self.status.node.to_string()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
        registry.register("quorate_node", "The node's id and version", Info::new(node));
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        text::encode(&mut text, &registry)?;
        Ok(match format {
            Format::Classic => to_classic(&text),
            Format::OpenMetrics => text,
        })
    }

    fn encode_state(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (status, engine, history) = (&self.status, &self.status.engine, self.history_usage);
        for (name, help, value) in [
            ("quorate_era", "How often the engine was switched", u64::from(engine.ballot.era().number)),
            ("quorate_is_leader", "1 if this node leads", u64::from(engine.role == Role::Leader)),
            ("quorate_has_leader", "1 if this node knows a leader", u64::from(engine.leader.is_some())),
            ("quorate_ballot_round", "The term, or the round of the ballot", engine.ballot.round_in_era()),
            ("quorate_voters", "Members that vote", engine.membership.voters.len() as u64),
            ("quorate_last_index", "The last index of the log", engine.last_index.0),
            ("quorate_commit_index", "The last index known to be committed", engine.commit_index.0),
            ("quorate_applied_index", "The last applied index", status.applied_index.0),
            ("quorate_snapshot_index", "The last index that a snapshot covers", status.snapshot_index.0),
            ("quorate_trimmed_index", "The last index removed from the log", engine.base_index.0),
            ("quorate_log_missing_entries", "Entries in the holes of the log", self.counts.replica.holes.entries),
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

    fn encode_queues(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (replica, engine, stalls) = (&self.counts.replica, &self.status.engine, self.status.stalls);
        let queues = [
            ("requests", replica.pending_requests),
            ("messages", replica.pending_messages),
            ("disk", replica.pending_writes),
            ("commit", engine.last_index.0.saturating_sub(engine.commit_index.0)),
            ("apply", self.unapplied_entries()),
        ];
        gauges_by(encoder, "quorate_queue_length", "Items that wait in a queue", "queue", queues)?;
        let stalls = [("engine", stalls.engine), ("disk", stalls.disk), ("applier", stalls.applier)];
        let stalls = stalls.map(|(part, time)| (part, time.as_secs_f64()));
        gauges_by(encoder, "quorate_stall_seconds", "How long a part has made no progress", "part", stalls)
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
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (limit, count) in Limit::counts() {
            let labels = [("limit", limit)];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn encode_scrub(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let scrub = &self.counts.store.scrub;
        for (name, help, value) in [
            ("quorate_scrub_bytes", "Bytes that the scrub has read", scrub.bytes),
            ("quorate_scrub_passes", "Completed passes of the scrub", scrub.passes),
            ("quorate_damaged_snapshots", "Snapshots deleted because they were damaged", scrub.damaged_snapshots),
            ("quorate_table_repairs", "Times that damaged tables were replaced", scrub.table_repairs),
        ] {
            ConstCounter::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }

    fn encode_peers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let connected = self.peers().map(|peer| (peer, u64::from(self.is_connected(peer))));
        gauges_by(encoder, "quorate_peer_connected", "1 if connected in both directions", "peer", connected)?;
        let times = self.peers().filter_map(|peer| Some((peer, self.round_trip(peer)?.as_secs_f64())));
        gauges_by(encoder, "quorate_peer_round_trip_seconds", "QUIC's smoothed round-trip time", "peer", times)?;
        let lags = self.peers().filter_map(|peer| Some((peer, self.lag_entries(peer)?)));
        gauges_by(encoder, "quorate_peer_lag_entries", "At a leader: committed entries that a peer lacks", "peer", lags)
    }

    fn encode_durations(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let replica = &self.counts.replica;
        for (name, help, durations) in [
            ("quorate_log_sync_duration_seconds", "Time to write and sync a batch", &replica.sync_durations),
            ("quorate_apply_duration_seconds", "Time to apply a batch of entries", &replica.apply_durations),
        ] {
            histogram(encoder.encode_descriptor(name, help, None, MetricType::Histogram)?, durations)?;
        }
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

impl Collector for Reading {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_state(&mut encoder)?;
        self.encode_queues(&mut encoder)?;
        self.encode_memory(&mut encoder)?;
        self.encode_limits(&mut encoder)?;
        self.encode_scrub(&mut encoder)?;
        self.encode_peers(&mut encoder)?;
        self.encode_durations(&mut encoder)?;
        encode_process(&mut encoder)?;
        self.counts.encode(encoder)
    }
}

fn encode_process(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    gauge(encoder, "process_open_fds", "Open files and sockets", process::open_files().unwrap_or(0))?;
    gauge(encoder, "process_max_fds", "The limit of open files", process::open_files_max().unwrap_or(u64::MAX))?;
    let metric = encoder.encode_descriptor("process_cpu_seconds", "CPU time used", None, MetricType::Counter)?;
    ConstCounter::new(process::cpu_seconds()).encode(metric)
}

fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    let value = i64::try_from(value).unwrap_or(i64::MAX);
    encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
}

/// Encodes a gauge with one sample for each value of `label`.
fn gauges_by(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    values: impl IntoIterator<Item = (impl ToString, impl EncodeGaugeValue)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (key, value) in values {
        family.encode_family(&[(label, key.to_string())])?.encode_gauge(&value)?;
    }
    Ok(())
}

fn histogram(mut metric: MetricEncoder<'_>, durations: &Histogram) -> fmt::Result {
    // Since prometheus-client 0.25.2, only infinity is written as `+Inf`. Earlier versions required `f64::MAX`.
    let bounds = Histogram::BOUNDS_US.into_iter().map(|micros| f64::from(micros) / 1e6).chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(durations.buckets).collect();
    metric.encode_histogram::<NoLabelSet>(durations.sum.as_secs_f64(), durations.count(), &buckets, None)
}
