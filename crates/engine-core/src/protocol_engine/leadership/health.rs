//! The health table, which has each peer's latest [`Report`] and the round trip to it. Every rule about leadership reads it.
//!
//! The leader probes each voter once per election timeout, whatever the options say, and at each of its checks while a
//! decision is in sight. The voters probe each other only when they are asked to, so a healthy cluster in one region and
//! without priorities sends nothing between its followers.
//!
//! A round trip is the minimum of the last samples. A leader is busier than its followers, so the median would make every
//! leader of a loaded cluster look slow.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Protocol};

use crate::ProtocolEngine;
use crate::probe::{Probe, Report, Request, RoundTrips};

/// Shorter times are no reason to move the leadership.
pub(super) const NEGLIGIBLE: Duration = Duration::from_millis(5);
/// A peer is forgotten if no report has arrived for this many election timeouts, so two reports may be lost.
const LIFETIME_TIMEOUTS: u32 = 3;
/// The rate of requests loses one part in this many per election timeout.
const RATE_DECAY: u32 = 8;
/// What one request adds to the rate. A larger unit keeps the rounding from hiding a low rate.
const RATE_UNIT: u32 = 64;

/// What a node knows about its peers, and the rate of its own requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Health {
    peers: BTreeMap<NodeId, Peer>,
    pub(super) request_rate: u32,
    decays_at: MonoTime,
    probed_at: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) report: Report,
    pub(super) arrived_at: MonoTime,
    // The last round trips, newest first.
    samples: [Duration; 3],
}

impl Peer {
    pub(super) fn round_trip(&self) -> Duration {
        self.samples.into_iter().min().unwrap_or_default()
    }
}

impl Health {
    pub(crate) fn count_request(&mut self) {
        self.request_rate = self.request_rate.saturating_add(RATE_UNIT);
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns what is known about a peer, unless it has been silent for long.
    pub(super) fn peer(&self, node: NodeId) -> Option<&Peer> {
        let lifetime = self.config.timing.election_timeout.saturating_mul(LIFETIME_TIMEOUTS);
        self.health.peers.get(&node).filter(|peer| self.now.since(peer.arrived_at) < lifetime)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.health.peers.keys().filter_map(|node| Some((*node, self.peer(*node)?)))
    }

    pub(super) fn round_trips(&self) -> RoundTrips {
        self.peers().map(|(node, peer)| (node, peer.round_trip())).collect()
    }

    /// Returns a peer's report if it was requested within an election timeout. Such a peer can take part in a quorum.
    pub(super) fn current_report(&self, node: NodeId) -> Option<&Report> {
        let report = &self.peer(node)?.report;
        (self.now.since(report.requested_at()) < self.config.timing.election_timeout).then_some(report)
    }

    /// Returns whether the node has responded to a probe that was sent at `since` or later.
    pub(super) fn has_reported(&self, node: NodeId, since: MonoTime) -> bool {
        self.current_report(node).is_some_and(|report| report.requested_at() >= since)
    }

    /// Forgets silent peers and old requests.
    pub(super) fn expire_health(&mut self) {
        let silent = Vec::from_iter(self.health.peers.keys().copied().filter(|node| self.peer(*node).is_none()));
        let (health, timeout) = (&mut self.health, self.config.timing.election_timeout);
        health.peers.retain(|node, _| !silent.contains(node));
        while health.request_rate > 0 && health.decays_at <= self.now {
            health.request_rate -= health.request_rate.div_ceil(RATE_DECAY);
            health.decays_at = health.decays_at + timeout;
        }
        health.decays_at = health.decays_at.max(self.now);
    }

    /// At one of the leader's checks, probes the voters if that is due. If a decision waits for reports, `wanted` names the
    /// voters whose own links matter to it.
    pub(super) fn probe_if_due(&mut self, wanted: Option<&[NodeId]>) {
        let is_rising = self.peers().any(|(_, peer)| peer.samples[0] > peer.round_trip() + NEGLIGIBLE);
        let is_outdated = self.now.since(self.health.probed_at) >= self.config.timing.election_timeout;
        if wanted.is_some() || is_rising || is_outdated {
            self.health.probed_at = self.now;
            let is_near =
                |node| node == self.config.node || self.peer(node).is_some_and(|it| it.samples[0] <= NEGLIGIBLE);
            let members = self.protocol.status().membership;
            let are_all_near = members.all_voters().all(is_near);
            // A voter with a priority may have to take over at any time.
            let may_lead = |voter| members.priority(voter) > 0 || wanted.unwrap_or_default().contains(&voter);
            self.probe_voters(wanted.is_none(), |voter| !are_all_near || may_lead(voter));
        }
    }

    /// Probes all voters, and asks those that `probes_voters` selects to probe all voters too.
    pub(super) fn probe_voters(&mut self, is_routine: bool, probes_voters: impl Fn(NodeId) -> bool) {
        let (me, members) = (self.config.node, self.protocol.status().membership);
        let (sent_at_micros, boot, must_have_applied) =
            (self.now.micros, self.config.boot, self.placement.earlier_commit());
        for voter in members.all_voters().filter(|node| *node != me) {
            let request =
                Request { sent_at_micros, boot, probes_voters: probes_voters(voter), is_routine, must_have_applied };
            self.send_probe(voter, Probe::Request(request));
        }
    }

    pub(super) fn on_report_request(&mut self, from: NodeId, request: Request) {
        self.expire_health();
        let report = Report {
            request,
            ballot: self.leadership.ballot,
            applied: self.apply_queue.applied(),
            disk_latency: self.disk.median_latency(),
            recent_disk_latency: self.disk.recent_latency(self.now),
            reached: self.peers().map(|(node, _)| node).filter(|node| self.current_report(*node).is_some()).collect(),
            round_trips: self.round_trips(),
            request_rate: self.health.request_rate,
            backoffs: self.placement.backoffs(self.now),
        };
        self.send_probe(from, Probe::Report(Box::new(report)));
        if request.probes_voters {
            self.probe_voters(request.is_routine, |_| false);
        }
    }

    /// Keeps the report, unless a later one is known or an earlier process has requested it.
    pub(super) fn record_report(&mut self, from: NodeId, report: Report) {
        let (known, requested_at) = (self.peer(from), report.requested_at());
        if report.request.boot != self.config.boot || known.is_some_and(|it| it.report.requested_at() >= requested_at) {
            return;
        }
        let sample = self.now.since(requested_at);
        let [second, third, _] = known.map_or([sample; 3], |known| known.samples);
        self.placement.adopt(report.backoffs, requested_at, self.now);
        self.health.peers.insert(from, Peer { report, arrived_at: self.now, samples: [sample, second, third] });
    }
}
