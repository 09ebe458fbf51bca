//! The metrics of the QUIC transport.

use std::collections::BTreeMap;
use std::fmt;

use consensus_api::{Lane, NodeId, ReplicaStatus};
use prometheus_client::encoding::DescriptorEncoder;
use transport_quic::{LaneCounts, PeerStatus, TransportCounts};

use crate::encode::{counter, counters_by, gauges_by};

/// A metric's name, its help text, and a function that reads its value for a lane.
type LaneMetric = (&'static str, &'static str, fn(&LaneCounts) -> u64);

/// Counters with one value per lane.
const LANE_METRICS: [LaneMetric; 5] = [
    ("quorate_sent_messages", "Messages given to the connections with peers", |lane| lane.sent_messages),
    ("quorate_sent_bytes", "Bytes of the sent messages, without frames", |lane| lane.sent_bytes),
    ("quorate_received_messages", "Messages from peers", |lane| lane.received_messages),
    ("quorate_received_bytes", "Bytes of the received messages, without frames", |lane| lane.received_bytes),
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

/// Encodes the traffic, and the connections to the other members.
///
/// # Errors
/// [`fmt::Error`] if the encoder fails.
pub fn encode_quic(
    encoder: &mut DescriptorEncoder<'_>,
    status: &ReplicaStatus,
    counts: &TransportCounts,
    peers: &BTreeMap<NodeId, PeerStatus>,
) -> fmt::Result {
    let wire = &counts.wire;
    for (name, help, value) in [
        ("quorate_wire_sent_bytes", "Bytes of UDP datagrams sent to peers", wire.sent_bytes),
        ("quorate_wire_sent_datagrams", "UDP datagrams sent to peers", wire.sent_datagrams),
        ("quorate_wire_lost_packets", "Packets to peers that QUIC considers lost", wire.lost_packets),
    ] {
        counter(encoder, name, help, value)?;
    }
    for (metric, help, number) in LANE_METRICS {
        let labels = Lane::ALL.map(|lane| [("lane", name(lane))]);
        counters_by(encoder, metric, help, labels.into_iter().zip(counts.lanes.iter().map(number)))?;
    }
    let members = || status.engine.membership.peers_of(status.node).map(|member| (member, peers.get(&member)));
    let connected = members().map(|(member, peer)| (member, u64::from(peer.is_some_and(PeerStatus::is_connected))));
    gauges_by(encoder, "quorate_peer_connected", "1 if connected in both directions", "peer", connected)?;
    let times = members().filter_map(|(member, peer)| Some((member, peer?.round_trip?.as_secs_f64())));
    gauges_by(encoder, "quorate_peer_round_trip_seconds", "QUIC's smoothed round-trip time", "peer", times)
}
