//! What a node knows of its peers from their heartbeats: whether they are reachable, and whether they keep up.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{LogIndex, MonoTime, NodeId};

use crate::message::Heartbeat;

/// A node lags if it lacks entries that another node stored this many election timeouts ago.
const LAG_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub(crate) version: u64,
    pub(crate) last: Heartbeat,
    /// When that heartbeat arrived, and when any message last arrived.
    pub(crate) arrived_at: MonoTime,
    heard_at: MonoTime,
}

/// The end of the stored committed entries at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) own: LogIndex,
    /// The highest index among the reachable peers.
    pub(crate) of_peers: LogIndex,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    timeout: Duration,
    // The peers that were heard within the timeout, as of the last sample.
    heard: BTreeMap<NodeId, Peer>,
    samples: VecDeque<(MonoTime, Progress)>,
    /// The progress of `LAG_TIMEOUTS` ago.
    pub(crate) earlier: Progress,
}

impl Peers {
    pub(crate) fn new(timeout: Duration) -> Peers {
        Peers { timeout, ..Peers::default() }
    }

    /// Records a heartbeat. Returns false if a later heartbeat has overtaken it.
    pub(crate) fn record(&mut self, from: NodeId, version: u64, last: Heartbeat, now: MonoTime) -> bool {
        let is_new = self.get(from).is_none_or(|peer| peer.last.boot != last.boot || peer.last.number < last.number);
        if is_new {
            self.heard.insert(from, Peer { version, last, arrived_at: now, heard_at: now });
        }
        is_new
    }

    /// Records any message from a peer.
    pub(crate) fn record_contact(&mut self, from: NodeId, now: MonoTime) {
        self.heard.entry(from).and_modify(|peer| peer.heard_at = now);
    }

    /// Samples the progress, and forgets silent peers. Call this once per heartbeat interval.
    pub(crate) fn sample(&mut self, own: LogIndex, now: MonoTime) {
        self.heard.retain(|_, peer| now.since(peer.heard_at) < self.timeout);
        let of_peers = self.reachable(now).map(|(_, peer)| peer.last.stored).max().unwrap_or_default();
        self.samples.push_back((now, Progress { own, of_peers }));
        let old = self.samples.partition_point(|(at, _)| now.since(*at) >= self.timeout.saturating_mul(LAG_TIMEOUTS));
        self.earlier = self.samples.drain(..old).next_back().map_or(self.earlier, |(_, progress)| progress);
    }

    /// Treats a peer as unreachable until its next heartbeat.
    pub(crate) fn suspect(&mut self, node: NodeId) {
        self.heard.entry(node).and_modify(|peer| peer.last.hears_receiver = false);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.heard.remove(&node);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.heard.get(&node)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.heard.keys().copied()
    }

    pub(crate) fn stored(&self, node: NodeId) -> LogIndex {
        self.get(node).map_or(LogIndex::ZERO, |peer| peer.last.stored)
    }

    /// Returns whether messages have recently passed in both directions.
    pub(crate) fn is_reachable(&self, node: NodeId, now: MonoTime) -> bool {
        self.get(node).is_some_and(|peer| peer.last.hears_receiver && now.since(peer.heard_at) < self.timeout)
    }

    pub(crate) fn reachable(&self, now: MonoTime) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.heard.iter().map(|(node, peer)| (*node, peer)).filter(move |(node, _)| self.is_reachable(*node, now))
    }

    /// Returns whether a peer is reachable, and does not lag behind this node.
    pub(crate) fn is_current(&self, node: NodeId, now: MonoTime) -> bool {
        self.is_reachable(node, now)
            && self.get(node).is_some_and(|it| it.last.stored >= self.earlier.own && !it.last.is_catching_up)
    }
}
