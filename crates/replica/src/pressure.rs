//! Measures the waits in the queues that this node's writes cross, for the [proposer](crate::proposer). This module reads no
//! clock.
//!
//! | queue | the wait is | measured by |
//! | --- | --- | --- |
//! | [disk](disk) | the time that the bytes of a sync add to it | the node of the disk |
//! | [link](links) | how much longer than on the idle link a message among the entries takes | the receiver |
//! | state machine | the time from the commit of an entry until it is applied | this node |
//!
//! A write needs this node's disk and state machine, and the links and disks of a write quorum. If the node forwards it,
//! that is the leader's quorum, and the write also needs both links with the leader. So a slow follower limits only its own
//! clients. Nodes report their waits to each other only while a wait is noticeable.

mod disk;
mod links;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::codec::{self, CodecError};
use consensus_api::{EngineStatus, Lane, LogIndex, MonoTime, NodeId, Pressure, Transport, WriteQuorum};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(crate) use self::disk::UnsyncedWrites;
use self::links::{Links, Marker};

/// The first byte of these messages. An engine's message begins with [`codec::VERSION`].
const TAG: u8 = 0xe5;
/// The wait at which a queue counts as full. It is well below the default election timeout, because heartbeats share a
/// router's queue with the entries, and a leader whose sync takes that long counts as failed.
pub(crate) const WAIT_TARGET: Duration = Duration::from_millis(150);
/// The time between two samples, reports or markers. It is a fraction of [`WAIT_TARGET`].
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// A shorter wait changes no window, so it is not reported.
const NOTICEABLE: Duration = Duration::from_millis(50);
/// How long a report counts, and how long a silent peer counts towards a quorum.
const PEER_LIFETIME: Duration = Duration::from_secs(1);

/// The wait of the last item that has left a queue.
#[derive(Clone, Copy, Debug, Default)]
struct LastWait {
    wait: Duration,
    ended_at: MonoTime,
}

impl LastWait {
    /// A wait counts for as long again as it has lasted. Items that leave together would otherwise hide their queue.
    fn at(self, now: MonoTime) -> Duration {
        if now.since(self.ended_at) <= self.wait { self.wait } else { Duration::ZERO }
    }
}

/// The waits for disks and links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Waits {
    disk: Duration,
    link: Duration,
    /// The part of `link` that is spent in routers.
    routers: Duration,
}

impl Waits {
    fn longest(self) -> Duration {
        self.disk.max(self.link)
    }

    fn or_longer(self, other: Waits) -> Waits {
        Waits {
            disk: self.disk.max(other.disk),
            link: self.link.max(other.link),
            routers: self.routers.max(other.routers),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The waits of the receiver's entries at the sender.
    direct: Waits,
    /// The waits of the sender's entries at its fastest write quorum.
    quorum: Waits,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PressureMessage {
    /// This marker has just been queued on its lane.
    Announcement(Marker),
    Marker(Marker),
    Report(Report),
}

impl PressureMessage {
    fn send(&self, transport: &dyn Transport, to: NodeId, lane: Lane) {
        let mut payload = vec![TAG];
        let Ok(()) = codec::encode_into(self, &mut payload) else { unreachable!("the message has only numbers") };
        transport.send(to, lane, payload.into());
    }

    /// Decodes a payload, or returns `None` if it is another kind of message.
    pub(crate) fn decode_tagged(payload: &[u8]) -> Option<Result<PressureMessage, CodecError>> {
        payload.strip_prefix(&[TAG]).map(codec::decode)
    }
}

/// The latest measurements, which any thread can read.
#[derive(Debug, Default)]
pub(crate) struct Gauges(Mutex<Readings>);

#[derive(Debug, Default)]
struct Readings {
    waits: Waits,
    /// The last index of each group of committed entries that is not applied yet, and the time of its commit. The engine
    /// bounds their size.
    unapplied: VecDeque<(LogIndex, MonoTime)>,
    applied: LastWait,
}

impl Gauges {
    pub(crate) fn on_committed(&self, through: LogIndex, now: MonoTime) {
        self.0.lock().unapplied.push_back((through, now));
    }

    pub(crate) fn on_applied(&self, through: LogIndex, now: MonoTime) {
        let Readings { unapplied, applied, .. } = &mut *self.0.lock();
        *applied = LastWait { wait: unapplied.front().map_or(Duration::ZERO, |(_, at)| now.since(*at)), ended_at: now };
        while unapplied.front().is_some_and(|(last, _)| *last <= through) {
            unapplied.pop_front();
        }
    }

    /// Returns the time since the state machine has last applied an entry.
    pub(crate) fn since_applied(&self, now: MonoTime) -> Duration {
        now.since(self.0.lock().applied.ended_at)
    }

    pub(crate) fn read(&self, now: MonoTime) -> Pressure {
        let Readings { waits, unapplied, applied } = &*self.0.lock();
        let oldest = unapplied.front().map_or(Duration::ZERO, |(_, at)| now.since(*at));
        Pressure::new(waits.disk, waits.link, waits.routers, oldest.max(applied.at(now)))
    }
}

#[derive(Debug, Default)]
struct Peer {
    heard_at: MonoTime,
    report: (Report, MonoTime),
    /// Whether this node has forwarded requests to the peer. In some protocols, each node proposes its own commands.
    gets_requests: bool,
    /// Whether the last report to the peer had a noticeable wait, so that the peer must learn of its end.
    is_warned: bool,
}

/// The driver's measurements of the disks and the links.
#[derive(Debug)]
pub(crate) struct PressureMonitor {
    node: NodeId,
    write_quorum: WriteQuorum,
    pub(crate) unsynced: UnsyncedWrites,
    links: Links,
    peers: BTreeMap<NodeId, Peer>,
    next_sample: MonoTime,
    /// Whether the last sample has found a noticeable wait.
    has_pressure: bool,
}

impl PressureMonitor {
    pub(crate) fn new(node: NodeId, boot: u64, write_quorum: WriteQuorum) -> PressureMonitor {
        let (unsynced, peers, next_sample) = Default::default();
        PressureMonitor {
            node,
            write_quorum,
            unsynced,
            links: Links::new(boot),
            peers,
            next_sample,
            has_pressure: false,
        }
    }

    pub(crate) fn on_heard(&mut self, from: NodeId, now: MonoTime) {
        self.peers.entry(from).or_default().heard_at = now;
    }

    /// Records a message of the engine that was just queued, and marks its lane if that is due.
    pub(crate) fn on_sent(&mut self, transport: &dyn Transport, to: NodeId, lane: Lane, bytes: usize, now: MonoTime) {
        if lane == Lane::Requests {
            self.peers.entry(to).and_modify(|peer| peer.gets_requests = true);
        }
        if let Some(marker) = self.links.on_sent(to, lane, bytes, now) {
            PressureMessage::Announcement(marker).send(transport, to, Lane::Control);
            PressureMessage::Marker(marker).send(transport, to, lane);
        }
    }

    pub(crate) fn on_message(&mut self, from: NodeId, message: PressureMessage, now: MonoTime) {
        self.on_heard(from, now);
        match message {
            PressureMessage::Announcement(marker) => self.links.on_announced(from, marker, now),
            PressureMessage::Marker(marker) => self.links.on_arrived(from, marker, now),
            PressureMessage::Report(report) => self.peers.entry(from).or_default().report = (report, now),
        }
    }

    /// Returns when the driver must run although it has no input. An idle node needs no samples.
    pub(crate) fn deadline(&self) -> MonoTime {
        let may_wait = self.has_pressure || self.unsynced.may_queue() || self.links.awaits_marker();
        if may_wait { self.next_sample } else { MonoTime::NEVER }
    }

    pub(crate) fn is_due(&self, now: MonoTime) -> bool {
        now >= self.next_sample
    }

    /// Publishes the current waits, and reports them to the peers.
    pub(crate) fn sample(&mut self, status: &EngineStatus, transport: &dyn Transport, gauges: &Gauges, now: MonoTime) {
        self.next_sample = now + SAMPLE_INTERVAL;
        self.peers.retain(|node, peer| status.membership.contains(*node) && now.since(peer.heard_at) < PEER_LIFETIME);
        self.links.expire(&status.membership, now);
        let (disk, quorum) = (self.unsynced.wait(now), self.quorum_waits(status, now));
        let mut waits = quorum.or_longer(Waits { disk, ..Waits::default() });
        let forwards_to = |leader: &NodeId| self.peers.get(leader).is_some_and(|peer| peer.gets_requests);
        if let Some(leader) = status.leader.filter(forwards_to) {
            let report = self.report_of(leader, now).unwrap_or_default();
            let links = Waits { disk, ..report.direct }.or_longer(self.links.waits_from(leader, now));
            waits = waits.or_longer(report.quorum).or_longer(links);
        }
        gauges.0.lock().waits = waits;
        self.has_pressure = waits.longest() >= NOTICEABLE;
        for (node, peer) in &mut self.peers {
            let direct = Waits { disk, ..self.links.waits_from(*node, now) };
            let is_noticeable = direct.or_longer(quorum).longest() >= NOTICEABLE;
            if std::mem::replace(&mut peer.is_warned, is_noticeable) || is_noticeable {
                PressureMessage::Report(Report { direct, quorum }).send(transport, *node, Lane::Control);
            }
            self.has_pressure |= is_noticeable;
        }
    }

    /// Returns `None` for a silent peer. A peer that is heard and sends no report has no noticeable wait.
    fn report_of(&self, node: NodeId, now: MonoTime) -> Option<Report> {
        let (report, arrived_at) = self.peers.get(&node)?.report;
        Some(if now.since(arrived_at) < PEER_LIFETIME { report } else { Report::default() })
    }

    /// Returns the waits at the slowest member of the fastest write quorum, or none if this node hears no quorum.
    fn quorum_waits(&self, status: &EngineStatus, now: MonoTime) -> Waits {
        let own = Waits { disk: self.unsynced.wait(now), ..Waits::default() };
        let waits_at = |node| if node == self.node { Some(own) } else { Some(self.report_of(node, now)?.direct) };
        let speed_of = |node| waits_at(node).map(|waits| std::cmp::Reverse((waits.longest(), waits)));
        let slowest = status.membership.quorums().for_writes(self.write_quorum).highest(speed_of);
        slowest.map_or_else(Waits::default, |speed| speed.0.1)
    }
}
