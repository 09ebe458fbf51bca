//! Counters of a transport: messages and bytes per lane, and the traffic on the wire.
//!
//! ```text
//!   message ─▶ queue ─▶ sent ══ datagrams, acknowledgements, retransmissions ══▶ received ─▶ inbox
//!                └─▶ dropped                 (counted by QUIC)
//! ```
//!
//! Lanes are counted once per batch. QUIC counts the wire traffic per connection, which is read on demand; a
//! [`ConnectionMeter`] preserves the counts of a closed connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Incoming, Lane};
use parking_lot::Mutex;
use quinn::Connection;

/// A transport's traffic counters since it was bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransportCounts {
    /// The traffic of each lane, in the order of [`Lane::ALL`].
    pub lanes: [LaneCounts; Lane::ALL.len()],
    /// The UDP traffic of all connections to and from peers, including closed connections.
    pub wire: WireCounts,
    /// The number of incoming connections that were refused at a limit on connections.
    pub limited_connections: u64,
}

/// The traffic of one lane with all peers. Byte counts cover only the messages, without frame headers, encryption and
/// retransmissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneCounts {
    /// The number of messages passed to QUIC, whether or not they arrived.
    pub sent_messages: u64,
    /// The total size of the sent messages.
    pub sent_bytes: u64,
    /// The number of messages read from the peers' streams.
    pub received_messages: u64,
    /// The total size of the received messages.
    pub received_bytes: u64,
    /// Messages dropped because a queue was full or because they were too large. Messages to a disconnected peer are
    /// not counted.
    pub dropped_messages: u64,
}

/// The traffic at the level of UDP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireCounts {
    /// The bytes sent, without UDP and IP headers.
    pub sent_bytes: u64,
    /// The number of datagrams sent, including acknowledgements and retransmissions.
    pub sent_datagrams: u64,
    /// Packets that QUIC considered lost.
    pub lost_packets: u64,
}

impl WireCounts {
    fn of(connection: &Connection) -> WireCounts {
        let stats = connection.stats();
        WireCounts {
            sent_bytes: stats.udp_tx.bytes,
            sent_datagrams: stats.udp_tx.datagrams,
            lost_packets: stats.path.lost_packets,
        }
    }

    fn add(&mut self, other: WireCounts) {
        self.sent_bytes += other.sent_bytes;
        self.sent_datagrams += other.sent_datagrams;
        self.lost_packets += other.lost_packets;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    lanes: Mutex<[LaneCounts; Lane::ALL.len()]>,
    wire: Mutex<WireTotals>,
    limited_connections: Mutex<u64>,
}

#[derive(Debug, Default)]
struct WireTotals {
    ended: WireCounts,
    open: BTreeMap<usize, Connection>,
}

impl Counters {
    pub(crate) fn sent(&self, lane: Lane, batch: &[Bytes]) {
        let counts = &mut self.lanes.lock()[lane as usize];
        counts.sent_messages += batch.len() as u64;
        counts.sent_bytes += batch.iter().map(|message| message.len() as u64).sum::<u64>();
    }

    pub(crate) fn received(&self, lane: Lane, batch: &[Incoming]) {
        let counts = &mut self.lanes.lock()[lane as usize];
        counts.received_messages += batch.len() as u64;
        counts.received_bytes += batch.iter().map(|message| message.payload.len() as u64).sum::<u64>();
    }

    pub(crate) fn dropped(&self, lane: Lane) {
        self.lanes.lock()[lane as usize].dropped_messages += 1;
    }

    pub(crate) fn limited_connection(&self) {
        *self.limited_connections.lock() += 1;
    }

    /// Includes a connection in the wire counts.
    pub(crate) fn meter(self: &Arc<Self>, connection: &Connection) -> ConnectionMeter {
        self.wire.lock().open.insert(connection.stable_id(), connection.clone());
        ConnectionMeter { counters: Arc::clone(self), connection: connection.stable_id() }
    }

    pub(crate) fn read(&self) -> TransportCounts {
        let wire = self.wire.lock();
        let mut total = wire.ended;
        wire.open.values().map(WireCounts::of).for_each(|counts| total.add(counts));
        let limited_connections = *self.limited_connections.lock();
        TransportCounts { lanes: *self.lanes.lock(), wire: total, limited_connections }
    }
}

/// Includes a connection in the wire counts while it is open, and preserves its final counts on drop. Hold it only
/// while the connection is in use: it keeps the connection open.
#[derive(Debug)]
pub(crate) struct ConnectionMeter {
    counters: Arc<Counters>,
    connection: usize,
}

impl Drop for ConnectionMeter {
    fn drop(&mut self) {
        let mut wire = self.counters.wire.lock();
        if let Some(connection) = wire.open.remove(&self.connection) {
            wire.ended.add(WireCounts::of(&connection));
        }
    }
}
