//! One reading of a node's state: the source of the metrics, the history and the web page.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use consensus_api::{NodeId, ReplicaStatus};
use replica::Histogram;

use super::Counts;
use super::history::History;
use super::requests::{RequestDurations, Series};
use crate::service::Service;

/// The measurements that the service itself keeps.
#[derive(Debug)]
pub struct Observed {
    pub(crate) requests: RequestDurations,
    pub(crate) history: History,
    /// The last known number of sessions. A reading must not wait for the state machine, whose disk may hang.
    sessions: AtomicU64,
    start_unix_s: u64,
}

impl Default for Observed {
    fn default() -> Observed {
        let (requests, history, sessions) = Default::default();
        let start_unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Observed { requests, history, sessions, start_unix_s }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) status: ReplicaStatus,
    pub(crate) counts: Counts,
    pub(crate) requests: BTreeMap<Series, Histogram>,
    pub(crate) keys: u64,
    pub(crate) revision: u64,
    pub(crate) sessions: u64,
    pub(crate) watches: u64,
    pub(crate) start_unix_s: u64,
}

impl Reading {
    pub(crate) fn of(service: &Service) -> Reading {
        let observed = &service.observed;
        if let Some(count) = service.kv.try_session_count() {
            observed.sessions.store(count as u64, Ordering::Relaxed);
        }
        Reading {
            status: service.log.status(),
            counts: (service.counts)(),
            requests: observed.requests.read(),
            keys: service.kv.key_count() as u64,
            revision: service.kv.revision(),
            sessions: observed.sessions.load(Ordering::Relaxed),
            watches: service.watches.count() as u64,
            start_unix_s: observed.start_unix_s,
        }
    }

    /// Returns the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.status.engine.membership.members.keys().copied().filter(|node| *node != self.status.node)
    }

    /// Returns whether there is a connection in each direction.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.counts.peers.get(&peer).is_some_and(|peer| peer.sending && peer.receiving)
    }

    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.counts.peers.get(&peer)?.round_trip
    }

    /// Returns the committed entries that a peer has not confirmed. Only a leader knows them.
    pub(crate) fn lag_entries(&self, peer: NodeId) -> Option<u64> {
        let engine = &self.status.engine;
        Some(engine.commit_index.0.saturating_sub(engine.progress.get(&peer)?.0))
    }

    /// Returns the committed entries that this node has yet to apply.
    pub(crate) fn unapplied_entries(&self) -> u64 {
        self.status.engine.commit_index.0.saturating_sub(self.status.applied_index.0)
    }
}
