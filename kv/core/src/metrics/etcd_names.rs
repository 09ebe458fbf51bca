//! Encodes the main metrics under etcd's names, so that its usual alert rules and dashboards have series.
//!
//! The series differ from etcd's in these ways:
//!
//! - Leader changes are the term or the round, so failed elections count too.
//! - A proposal is an entry, which can hold many writes. Failed writes of every API count.
//! - The backend's commit duration is the time to apply a batch, and all histograms have other buckets.
//! - Without `--quota-mb`, the quota is the size of the disk.
//! - The gRPC series cover Range, Put, DeleteRange and Txn, which count when they end. The two counters also cover the
//!   streams Watch and LeaseKeepAlive. Every rejected call has the code `InvalidArgument`.
//! - The bytes of clients include TLS, and the bytes of peers have no label for the peer.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use consensus_api::NodeId;
use consensus_api::Role;
use node_metrics::encode::{counter, counters_by, gauge, histogram};
use parking_lot::Mutex;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use replica::Histogram;

use super::{Interface, Operation, Outcome, Reading};
use crate::listener::ETCD_PORT_BYTES;

/// The labels `grpc_type`, `grpc_service` and `grpc_method`.
type Call = [(&'static str, &'static str); 3];

/// A call of etcd's API whose open streams the dashboards show.
#[derive(Clone, Copy, Debug)]
pub enum StreamCall {
    /// The call `Watch`.
    Watch,
    /// The call `LeaseKeepAlive`.
    LeaseKeepAlive,
}

/// The service and the method of each [`StreamCall`].
const STREAM_CALLS: [(&str, &str); 2] = [("etcdserverpb.Watch", "Watch"), ("etcdserverpb.Lease", "LeaseKeepAlive")];

/// The measurements that exist only under etcd's names.
#[derive(Clone, Debug, Default)]
pub(super) struct EtcdCounts {
    /// For each [`StreamCall`], the streams that have started and that have ended.
    streams: [(u64, u64); 2],
    round_trips: BTreeMap<NodeId, Histogram>,
}

impl EtcdCounts {
    pub(super) fn sample_round_trips(&mut self, now: &Reading) {
        self.round_trips.retain(|peer, _| now.status.engine.membership.contains(*peer));
        for (peer, round_trip) in now.peers().filter_map(|peer| Some((peer, now.round_trip(peer)?))) {
            self.round_trips.entry(peer).or_default().record(round_trip);
        }
    }
}

/// Counts a stream as open until it is dropped.
pub struct OpenStream(Arc<Mutex<EtcdCounts>>, StreamCall);

impl OpenStream {
    pub(super) fn new(counts: Arc<Mutex<EtcdCounts>>, call: StreamCall) -> OpenStream {
        counts.lock().streams[call as usize].0 += 1;
        OpenStream(counts, call)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.lock().streams[self.1 as usize].1 += 1;
    }
}

impl Reading {
    pub(super) fn encode_etcd_names(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        self.etcd_gauges().into_iter().try_for_each(|(name, help, value)| gauge(encoder, name, help, value))?;
        let is_write =
            |operation| matches!(operation, Operation::Put | Operation::Append | Operation::Delete | Operation::Txn);
        let failed = self.requests.iter().filter(|((_, operation, outcome), _)| {
            is_write(*operation) && matches!(outcome, Outcome::Unavailable | Outcome::Unknown)
        });
        let failed = failed.map(|(_, durations)| durations.count()).sum();
        counter(encoder, "etcd_server_proposals_failed", "Writes that got no reply from the log", failed)?;
        counter(
            encoder,
            "etcd_server_leader_changes_seen",
            "The term, or the round",
            self.status.engine.ballot.round_in_era(),
        )?;
        let replica = &self.counts.replica;
        for (name, help, durations) in [
            ("etcd_disk_wal_fsync_duration_seconds", "Time to write and sync a batch", &replica.sync_durations),
            ("etcd_disk_backend_commit_duration_seconds", "Time to apply a batch of entries", &replica.apply_durations),
        ] {
            histogram(encoder.encode_descriptor(name, help, None, MetricType::Histogram)?, durations)?;
        }
        self.encode_network(encoder)?;
        self.encode_calls(encoder)
    }

    fn encode_network(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let [received, sent] = ETCD_PORT_BYTES.each_ref().map(|bytes| bytes.load(Ordering::Relaxed));
        let lanes = || self.counts.transport.lanes.iter();
        for (name, help, bytes) in [
            ("etcd_network_client_grpc_received_bytes", "Bytes from the clients of this port", received),
            ("etcd_network_client_grpc_sent_bytes", "Bytes to the clients of this port", sent),
            ("etcd_network_peer_received_bytes", "Bytes from all peers", lanes().map(|lane| lane.received_bytes).sum()),
            ("etcd_network_peer_sent_bytes", "Bytes to all peers", lanes().map(|lane| lane.sent_bytes).sum()),
        ] {
            counter(encoder, name, help, bytes)?;
        }
        let (name, help) = ("etcd_network_peer_round_trip_time_seconds", "Samples of QUIC's smoothed round-trip time");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (peer, samples) in &self.etcd.round_trips {
            histogram(family.encode_family(&[("To", format!("{:x}", peer.0))])?, samples)?;
        }
        Ok(())
    }

    fn etcd_gauges(&self) -> [(&'static str, &'static str, u64); 11] {
        let (engine, space, in_use) = (&self.status.engine, &self.counts.space, self.counts.usage.items_bytes);
        // The rules divide by the quota.
        let quota = space.quota_bytes.or(Some(space.disk.size_bytes).filter(|bytes| *bytes > 0)).unwrap_or(u64::MAX);
        [
            ("etcd_server_has_leader", "1 if this node knows a leader", engine.leader.is_some().into()),
            ("etcd_server_is_leader", "1 if this node leads", (engine.role == Role::Leader).into()),
            (
                "etcd_server_is_learner",
                "1 if this node does not vote",
                (!engine.membership.is_voter(self.status.node)).into(),
            ),
            ("etcd_server_proposals_committed_total", "The commit index", engine.commit_index.0),
            ("etcd_server_proposals_applied_total", "The applied index", self.status.applied_index.0),
            ("etcd_server_proposals_pending", "Requests that wait for the log", self.counts.replica.pending_requests),
            ("etcd_server_quota_backend_bytes", "The quota, or else the size of the disk", quota),
            ("etcd_mvcc_db_total_size_in_bytes", "The size of the tables", in_use.max(space.disk.tables_bytes)),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "The size of all keys and values", in_use),
            ("etcd_debugging_mvcc_keys_total", "Keys in the store", self.keys),
            ("etcd_debugging_mvcc_current_revision", "The revision of the store", self.revision),
        ]
    }

    fn encode_calls(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (mut handled, mut durations) = (BTreeMap::<_, u64>::new(), BTreeMap::<Call, Histogram>::new());
        for ((_, operation, outcome), found) in self.requests.iter().filter(|(series, _)| series.0 == Interface::Etcd) {
            let Some(call @ [kind, service, method]) = call_of(*operation) else { continue };
            *handled.entry([kind, service, method, ("grpc_code", code_of(*outcome))]).or_default() += found.count();
            durations.entry(call).or_default().merge(found);
        }
        let mut started = BTreeMap::new();
        // The rates of requests and of errors need series before the first request.
        for call @ [kind, service, method] in
            [Operation::Get, Operation::Put, Operation::Delete, Operation::Txn].into_iter().filter_map(call_of)
        {
            started.insert(call, durations.get(&call).map_or(0, Histogram::count));
            handled.entry([kind, service, method, ("grpc_code", code_of(Outcome::Unavailable))]).or_default();
        }
        for ((service, method), (opened, ended)) in STREAM_CALLS.into_iter().zip(self.etcd.streams) {
            let call @ [kind, service, method] =
                [("grpc_type", "bidi_stream"), ("grpc_service", service), ("grpc_method", method)];
            started.insert(call, opened);
            handled.insert([kind, service, method, ("grpc_code", code_of(Outcome::Cancelled))], ended);
        }
        counters_by(encoder, "grpc_server_started", "Calls of the KV service, and opened streams", started)?;
        counters_by(encoder, "grpc_server_handled", "Completed calls of the KV service, and ended streams", handled)?;
        let (name, help) = ("grpc_server_handling_seconds", "Time from a call's arrival to its response");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        durations.iter().try_for_each(|(call, durations)| histogram(family.encode_family(call)?, durations))
    }
}

fn call_of(operation: Operation) -> Option<Call> {
    let method = match operation {
        Operation::Get => "Range",
        Operation::Put => "Put",
        Operation::Delete => "DeleteRange",
        Operation::Txn => "Txn",
        _ => return None,
    };
    Some([("grpc_type", "unary"), ("grpc_service", "etcdserverpb.KV"), ("grpc_method", method)])
}

/// Returns the most frequent gRPC code of an outcome.
fn code_of(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Ok => "OK",
        Outcome::Rejected => "InvalidArgument",
        Outcome::Limited => "ResourceExhausted",
        Outcome::Unavailable => "Unavailable",
        Outcome::Unknown => "Unknown",
        Outcome::Error => "Internal",
        Outcome::Cancelled => "Canceled",
    }
}
