//! What this node could achieve without the leader, as its heartbeats measure it.
//!
//! A reply to a heartbeat gives the round trip to a peer and the duration of that peer's syncs. From these the node
//! computes its *step*: the time until a majority has stored a request of this node and has responded. A step is what
//! the fast path would cost if this node led, so no slow leader can lengthen it while a majority is fast. The
//! [hedging delay](crate::hedging_delay) follows from it.

use std::cmp::Reverse;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId};

use crate::QuePaxaProtocol;

/// A new sample makes up one part in this many of a smoothed duration, as in TCP (RFC 6298).
pub(crate) const SMOOTHING: u32 = 8;

/// The round trips of the last heartbeats to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RoundTrips {
    samples: Option<[Duration; 3]>,
    // When the first and the last heartbeat since the last reply were sent.
    awaited: Option<(MonoTime, MonoTime)>,
    // The smoothed time from that first heartbeat to a reply. Unlike a round trip, it grows with lost messages.
    wait: Duration,
}

impl RoundTrips {
    pub(crate) fn record_heartbeat(&mut self, now: MonoTime) {
        self.awaited = Some((self.awaited.map_or(now, |(first, _)| first), now));
    }

    /// Returns whether a heartbeat that was sent within this time has no reply yet.
    pub(crate) fn awaits_reply(&self, now: MonoTime, within: Duration) -> bool {
        self.awaited.is_some_and(|(_, last)| now.since(last) < within)
    }

    /// Records a reply. A wait counts up to `wait_max`, so that a partition is soon forgotten.
    pub(crate) fn record_reply(&mut self, round_trip: Duration, now: MonoTime, wait_max: Duration) {
        let [_, second, third] = self.samples.unwrap_or([round_trip; 3]);
        let wait = (self.wait * (SMOOTHING - 1) + self.waited(now).min(wait_max)) / SMOOTHING;
        *self = RoundTrips { samples: Some([second, third, round_trip]), awaited: None, wait };
    }

    fn waited(&self, now: MonoTime) -> Duration {
        self.awaited.map_or(Duration::ZERO, |(first, _)| now.since(first))
    }

    /// Returns the median, which a single late reply does not change.
    pub(crate) fn median(&self) -> Option<Duration> {
        let mut samples = self.samples?;
        samples.sort_unstable();
        Some(samples[1])
    }

    /// Returns how long a request that is sent now is expected to take. A reply that is overdue counts at once.
    pub(crate) fn expected(&self, now: MonoTime) -> Duration {
        if self.samples.is_some() { self.known(now) } else { Duration::MAX }
    }

    /// Works like [`expected`](Self::expected), but assumes the best of a peer that has not replied yet.
    pub(crate) fn known(&self, now: MonoTime) -> Duration {
        self.usual().max(self.waited(now))
    }

    /// Returns how long a request has recently taken, including the repetitions of lost messages.
    pub(crate) fn usual(&self) -> Duration {
        self.median().unwrap_or_default().max(self.wait)
    }
}

impl QuePaxaProtocol {
    /// Computes this node's step from the latest replies.
    pub(crate) fn update_latencies(&mut self) {
        let config = self.log.config();
        let response_time = |node| self.times_of(node).map(|(round_trip, sync)| Reverse(round_trip + sync));
        let step = config.quorums().highest(response_time).map(|Reverse(step)| step);
        self.delay.set_idle_step(step);
    }

    /// Returns the round trip to a node and the duration of its syncs, if the node responds.
    fn times_of(&self, node: NodeId) -> Option<(Duration, Duration)> {
        if node == self.config.node {
            return Some((Duration::ZERO, self.disk.current_latency()));
        }
        let peer = self.peers.get(&node).filter(|_| self.has_responded(node, self.config.timing.election_timeout))?;
        Some((peer.round_trips.median()?, peer.state.sync_latency))
    }
}
