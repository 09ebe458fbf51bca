//! One reading of a node's state: the source of the metrics, the history and the web page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use consensus_api::{NodeId, ReplicaStatus};
use kv_api::protocol::{BallotWord, Recent};
use kv_machine::HistoryUsage;
use parking_lot::Mutex;
use replica::Histogram;

use super::Counts;
use super::etcd_names::{EtcdCounts, OpenStream, StreamCall};
use super::history::History;
use super::requests::{Interface, Operation, RequestDurations, Series, Timer};
use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::limit::Limit;
use crate::memory::{Memory, ShareUsage};
use crate::space::SpaceMonitor;
use crate::watch::Watches;

/// A function that reads the statistics of the store, the transport and the replica.
pub type CountsSource = Box<dyn Fn() -> Counts + Send + Sync>;

/// Collects the measurements of a node.
pub struct Metrics {
    pub(super) backend: Arc<Backend>,
    space: Arc<SpaceMonitor>,
    watches: Arc<Watches>,
    memory: Memory,
    certificates: Certificates,
    counts: CountsSource,
    requests: RequestDurations,
    pub(super) etcd: Arc<Mutex<EtcdCounts>>,
    pub(super) history: History,
    /// The last known number of sessions. It is cached because a reading must not wait for the state machine, whose
    /// disk may hang.
    sessions: AtomicU64,
    start_unix_s: u64,
}

/// The state of a node at one moment.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The state of the engine and the log.
    pub status: ReplicaStatus,
    /// The word for the ballots of the running engine.
    pub ballot_word: BallotWord,
    /// The statistics of the store, the transport and the replica.
    pub counts: Counts,
    /// The number of keys at the current revision.
    pub keys: u64,
    /// The last known number of open sessions in the cluster.
    pub sessions: u64,
    /// The number of open watches on this node.
    pub watches: u64,
    pub(super) requests: BTreeMap<Series, Histogram>,
    pub(super) memory: Vec<ShareUsage>,
    pub(super) revision: u64,
    pub(super) etcd: EtcdCounts,
    pub(super) history_usage: HistoryUsage,
    pub(super) start_unix_s: u64,
}

impl Metrics {
    pub(crate) fn new(
        backend: Arc<Backend>,
        space: Arc<SpaceMonitor>,
        watches: Arc<Watches>,
        memory: Memory,
        certificates: Certificates,
        counts: CountsSource,
    ) -> Metrics {
        let (requests, etcd, history, sessions) = Default::default();
        let start_unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Metrics {
            backend,
            space,
            watches,
            memory,
            certificates,
            counts,
            requests,
            etcd,
            history,
            sessions,
            start_unix_s,
        }
    }

    /// Starts to measure a request.
    pub fn start_timer(&self, interface: Interface, operation: Operation) -> Timer<'_> {
        Timer::start(&self.requests, interface, operation)
    }

    /// Counts a stream of etcd's API as open until the result is dropped.
    pub fn open_stream(&self, call: StreamCall) -> OpenStream {
        OpenStream::new(self.etcd.clone(), call)
    }

    /// Records requests that the caller has measured, and takes the lock only once for all of them.
    pub fn record(&self, requests: impl IntoIterator<Item = (Series, Duration)>) {
        self.requests.record(requests);
    }

    /// Returns the samples of the last five minutes and the last events.
    pub fn recent(&self) -> Recent {
        self.history.recent()
    }

    /// Returns the time since the service started.
    pub fn uptime(&self) -> Duration {
        self.history.uptime()
    }

    /// Reads the node's state. This takes the store's locks, so do not call it on the engine's thread.
    pub fn read(&self) -> Reading {
        let kv = &self.backend.kv;
        if let Some(count) = kv.try_session_count() {
            self.sessions.store(count as u64, Ordering::Relaxed);
        }
        let (usage, space, certificate_expires_unix_s) =
            (self.space.usage(), self.space.space(), self.certificates.expires_unix_s());
        let counts = (self.counts)();
        Limit::QuicConnections.report_total(counts.transport.limited_connections);
        let status = self.backend.log.status();
        Reading {
            ballot_word: self.backend.settings.engines.ballot_word(status.engine_name.as_str()),
            status,
            counts: Counts { usage, space, certificate_expires_unix_s, ..counts },
            requests: self.requests.read(),
            memory: self.memory.usage().into(),
            keys: kv.key_count() as u64,
            revision: kv.revision(),
            etcd: self.etcd.lock().clone(),
            history_usage: kv.history_usage(),
            sessions: self.sessions.load(Ordering::Relaxed),
            watches: self.watches.count() as u64,
            start_unix_s: self.start_unix_s,
        }
    }
}

impl Reading {
    /// Returns the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.status.engine.membership.members.keys().copied().filter(|node| *node != self.status.node)
    }

    /// Returns whether this node and the peer are connected in both directions.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.counts.peers.get(&peer).is_some_and(transport_quic::PeerStatus::is_connected)
    }

    /// Returns QUIC's smoothed round-trip time to a connected peer.
    pub fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.counts.peers.get(&peer)?.round_trip
    }

    /// Returns the number of committed entries that a peer has not acknowledged, or `None` unless this node is the
    /// peer's leader.
    pub fn lag_entries(&self, peer: NodeId) -> Option<u64> {
        let engine = &self.status.engine;
        Some(engine.commit_index.0.saturating_sub(engine.progress.get(&peer)?.0))
    }

    /// Returns the number of committed entries that this node has not applied yet.
    pub fn unapplied_entries(&self) -> u64 {
        self.status.engine.commit_index.0.saturating_sub(self.status.applied_index.0)
    }
}
