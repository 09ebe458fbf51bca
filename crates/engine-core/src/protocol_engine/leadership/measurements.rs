//! Measures the round trips between the voters, their disks and their rates of requests.
//!
//! The leader requests a [`Measurement`] from each voter once per election timeout, and at each of its checks while a
//! change is in sight. The voters measure each other only while the leader has a distant or unreachable voter, so a
//! healthy cluster in one region sends nothing between its followers.
//!
//! A round trip is the minimum of the last samples. A leader is busier than its followers, so the median would make every
//! leader of a loaded cluster look slow.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId, Protocol};

use crate::ProtocolEngine;
use crate::probe::{Measure, Measurement, Probe, RoundTrips};

/// Shorter times are no reason to move the leadership.
pub(super) const NEGLIGIBLE: Duration = Duration::from_millis(5);
/// A peer counts as unreachable if no measurement has arrived for this many election timeouts.
const LIFETIME_TIMEOUTS: u32 = 3;
/// The rate of requests loses one part in this many per election timeout.
const RATE_DECAY: u32 = 8;
/// What one request adds to the rate. A larger unit keeps the rounding from hiding a low rate.
const RATE_UNIT: u32 = 64;

/// What a node has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Measurements {
    pub(super) peers: BTreeMap<NodeId, MeasuredPeer>,
    pub(super) request_rate: u32,
    decays_at: MonoTime,
    requested_at: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct MeasuredPeer {
    pub(super) last: Measurement,
    pub(super) arrived_at: MonoTime,
    // The last round trips, newest first.
    samples: [Duration; 3],
}

impl MeasuredPeer {
    fn is_recent(&self, now: MonoTime, timeout: Duration) -> bool {
        now.since(self.arrived_at) < timeout.saturating_mul(LIFETIME_TIMEOUTS)
    }

    /// Returns the peer's round trips, with this node's value for the link between the two. The scores of both nodes then
    /// use one value for that link, also while it changes.
    pub(super) fn round_trips_with(&self, me: NodeId) -> RoundTrips {
        self.last.round_trips.clone().into_iter().chain([(me, self.round_trip())]).collect()
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.samples.into_iter().min().unwrap_or_default()
    }
}

impl Measurements {
    pub(crate) fn count_request(&mut self) {
        self.request_rate = self.request_rate.saturating_add(RATE_UNIT);
    }

    /// Returns the peers whose last measurement has not expired.
    pub(super) fn recent(&self, now: MonoTime, timeout: Duration) -> impl Iterator<Item = (NodeId, &MeasuredPeer)> {
        self.peers.iter().map(|(node, peer)| (*node, peer)).filter(move |(_, peer)| peer.is_recent(now, timeout))
    }

    pub(super) fn round_trips(&self) -> RoundTrips {
        self.peers.iter().map(|(node, peer)| (*node, peer.round_trip())).collect()
    }

    /// Returns how long a write currently takes on the fastest disk of a peer.
    pub(super) fn fastest_disk(&self) -> Option<Duration> {
        self.peers.values().map(|peer| peer.last.recent_disk_latency).min()
    }

    /// Forgets silent peers and old requests.
    pub(super) fn expire(&mut self, now: MonoTime, timeout: Duration) {
        self.peers.retain(|_, peer| peer.is_recent(now, timeout));
        while self.request_rate > 0 && self.decays_at <= now {
            self.request_rate -= self.request_rate.div_ceil(RATE_DECAY);
            self.decays_at = self.decays_at + timeout;
        }
        self.decays_at = self.decays_at.max(now);
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// At the leader, requests measurements if they are due.
    pub(super) fn measure_if_due(&mut self, members: &Membership, is_urgent: bool) {
        let Measurements { peers, requested_at, .. } = &mut self.measurements;
        let is_rising = peers.values().any(|peer| peer.samples[0] > peer.round_trip() + NEGLIGIBLE);
        if is_urgent || is_rising || self.now.since(*requested_at) >= self.config.timing.election_timeout {
            *requested_at = self.now;
            let is_near = |node| peers.get(&node).is_some_and(|peer| peer.samples[0] <= NEGLIGIBLE);
            let are_all_near = members.all_voters().all(|node| node == self.config.node || is_near(node));
            self.measure_voters(members, !are_all_near, self.placement.earlier_commit());
        }
    }

    fn measure_voters(&mut self, members: &Membership, measures_voters: bool, must_have_applied: LogIndex) {
        let request =
            Measure { sent_at_micros: self.now.micros, boot: self.config.boot, measures_voters, must_have_applied };
        let me = self.config.node;
        for voter in members.all_voters().filter(|voter| *voter != me) {
            self.send_probe(voter, Probe::Measure(request));
        }
    }

    pub(super) fn on_measure(&mut self, from: NodeId, request: Measure) {
        self.measurements.expire(self.now, self.config.timing.election_timeout);
        let measurement = Measurement {
            request,
            applied: self.apply_queue.applied(),
            disk_latency: self.disk.median_latency(),
            recent_disk_latency: self.disk.recent_latency(self.now),
            round_trips: self.measurements.round_trips(),
            request_rate: self.measurements.request_rate,
            backoff: self.slow_leader.backoff(self.now),
        };
        self.send_probe(from, Probe::Measurement(Box::new(measurement)));
        if request.measures_voters {
            self.measure_voters(&self.protocol.status().membership, false, LogIndex::ZERO);
        }
    }

    pub(super) fn on_measurement(&mut self, from: NodeId, last: Measurement) {
        let Measure { sent_at_micros, boot, .. } = last.request;
        let known = self.measurements.peers.get(&from);
        if boot != self.config.boot || known.is_some_and(|known| known.last.request.sent_at_micros >= sent_at_micros) {
            return;
        }
        let sent_at = MonoTime::from_micros(sent_at_micros);
        let sample = self.now.since(sent_at);
        let [second, third, _] = known.map_or([sample; 3], |known| known.samples);
        self.slow_leader.adopt(last.backoff, sent_at, self.now);
        let peer = MeasuredPeer { last, arrived_at: self.now, samples: [sample, second, third] };
        self.measurements.peers.insert(from, peer);
    }
}
