//! Measures how long entries wait for a link, in the sender's transport and in the routers.
//!
//! ```text
//!   sender    control lane:  announcement ──── path ──── routers ──▶
//!             entries' lane: marker ── the sender's entries ──── path ──── routers ──▶
//! ```
//!
//! The announcement [overtakes](Lane::priority) the sender's entries, so the marker arrives later by their wait. The wait
//! in the routers is what the announcement takes beyond the fastest announcement. Neither needs synchronised clocks.
//!
//! A longer path looks like a queue in a router at first. But windows shrink until a real queue is short, so a delay that
//! lasts for [`PATH_MEMORY`] belongs to the path.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{Lane, Membership, MonoTime, NodeId};
use serde::{Deserialize, Serialize};

use super::{LastWait, SAMPLE_INTERVAL, WAIT_TARGET, Waits};

/// A lane gets a marker only after this many bytes, so a light load needs few markers. It is half of the smallest window.
const MARKED_BYTES_MIN: usize = 8 << 10;
/// A marker that has not arrived after this time was lost with its connection.
const MARKER_LIFETIME: Duration = Duration::from_secs(5);
const AWAITED_MAX: usize = (MARKER_LIFETIME.as_millis() / SAMPLE_INTERVAL.as_millis()) as usize;
/// The time in which windows drain a router's queue. A path that has had no marker for this long is measured anew.
const PATH_MEMORY: Duration = Duration::from_secs(3);
/// The clocks of two nodes drift apart by at most one part in this many.
const DRIFT_PARTS: u32 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    lane: Lane,
    /// The sender's boot id, since another process may have another clock.
    boot: u64,
    /// The sender's clock, which also identifies the marker within its lane.
    sent_at_micros: u64,
}

/// The delay of the announcements without a queue.
#[derive(Debug)]
struct Path {
    /// When the last announcement was sent, and when it would have arrived on the idle path.
    sent_at_micros: u64,
    due_at: MonoTime,
    /// When an announcement last took at most [`WAIT_TARGET`] too long, and the least excess since.
    timely_at: MonoTime,
    excess_min: Duration,
}

impl Path {
    /// Returns when this announcement would have arrived on the idle path.
    fn due_at(path: &mut Option<Path>, sent_at_micros: u64, now: MonoTime) -> MonoTime {
        let fresh = |due_at| Path { sent_at_micros, due_at, timely_at: now, excess_min: Duration::MAX };
        let gap = |last: &Path| Duration::from_micros(sent_at_micros.saturating_sub(last.sent_at_micros));
        let next = path.take().filter(|last| gap(last) < PATH_MEMORY).map_or(fresh(now), |last| {
            let due_at = (last.due_at + gap(&last) + gap(&last) / DRIFT_PARTS).min(now);
            let excess_min = last.excess_min.min(now.since(due_at));
            if excess_min <= WAIT_TARGET {
                fresh(due_at)
            } else if now.since(last.timely_at) >= PATH_MEMORY {
                fresh(due_at + excess_min)
            } else {
                Path { timely_at: last.timely_at, excess_min, ..fresh(due_at) }
            }
        });
        path.insert(next).due_at
    }
}

#[derive(Debug, Default)]
struct Outgoing {
    unmarked_bytes: usize,
    next_marker_at: MonoTime,
}

#[derive(Debug, Default)]
struct Incoming {
    boot: u64,
    last_arrived: u64,
    path: Option<Path>,
    /// The markers that were announced and have not arrived, with the times at which they were due.
    awaited: VecDeque<(u64, MonoTime)>,
    last_wait: LastWait,
    /// How late the last announcement was.
    routers: Duration,
}

/// The lanes with entries, to and from each peer.
#[derive(Debug)]
pub(super) struct Links {
    boot: u64,
    outgoing: BTreeMap<(NodeId, Lane), Outgoing>,
    incoming: BTreeMap<(NodeId, Lane), Incoming>,
}

impl Links {
    pub(super) fn new(boot: u64) -> Links {
        Links { boot, outgoing: BTreeMap::new(), incoming: BTreeMap::new() }
    }

    /// Returns the marker that must follow a message, if one is due.
    pub(super) fn on_sent(&mut self, to: NodeId, lane: Lane, bytes: usize, now: MonoTime) -> Option<Marker> {
        if !matches!(lane, Lane::Replication | Lane::Requests) {
            return None;
        }
        let outgoing = self.outgoing.entry((to, lane)).or_default();
        outgoing.unmarked_bytes += bytes;
        if outgoing.unmarked_bytes < MARKED_BYTES_MIN || now < outgoing.next_marker_at {
            return None;
        }
        *outgoing = Outgoing { unmarked_bytes: 0, next_marker_at: now + SAMPLE_INTERVAL };
        Some(Marker { lane, boot: self.boot, sent_at_micros: now.micros })
    }

    pub(super) fn on_announced(&mut self, from: NodeId, marker: Marker, now: MonoTime) {
        let incoming = self.lane_of(from, marker);
        let due_at = Path::due_at(&mut incoming.path, marker.sent_at_micros, now);
        incoming.routers = now.since(due_at);
        if marker.sent_at_micros > incoming.last_arrived && incoming.awaited.len() < AWAITED_MAX {
            incoming.awaited.push_back((marker.sent_at_micros, due_at));
        } else if marker.sent_at_micros == incoming.last_arrived {
            incoming.last_wait = LastWait { wait: now.since(due_at), ended_at: now };
        }
    }

    pub(super) fn on_arrived(&mut self, from: NodeId, marker: Marker, now: MonoTime) {
        let incoming = self.lane_of(from, marker);
        if let Some((_, due_at)) = incoming.awaited.iter().find(|(sent_at, _)| *sent_at == marker.sent_at_micros) {
            incoming.last_wait = LastWait { wait: now.since(*due_at), ended_at: now };
        }
        incoming.awaited.retain(|(sent_at, _)| *sent_at > marker.sent_at_micros);
        incoming.last_arrived = incoming.last_arrived.max(marker.sent_at_micros);
    }

    fn lane_of(&mut self, from: NodeId, marker: Marker) -> &mut Incoming {
        let incoming = self.incoming.entry((from, marker.lane)).or_default();
        if incoming.boot != marker.boot {
            *incoming = Incoming { boot: marker.boot, ..Incoming::default() };
        }
        incoming
    }

    pub(super) fn awaits_marker(&self) -> bool {
        self.incoming.values().any(|incoming| !incoming.awaited.is_empty())
    }

    /// Forgets former members and lost markers.
    pub(super) fn expire(&mut self, members: &Membership, now: MonoTime) {
        self.outgoing.retain(|(node, _), _| members.contains(*node));
        self.incoming.retain(|(node, _), incoming| {
            incoming.awaited.retain(|(_, at)| now.since(*at) < MARKER_LIFETIME);
            members.contains(*node)
        });
    }

    /// Returns the longest waits on a lane from this peer.
    pub(super) fn waits_from(&self, peer: NodeId, now: MonoTime) -> Waits {
        let lanes = self.incoming.range((peer, Lane::Control)..=(peer, Lane::Bulk));
        let waits = lanes.map(|(_, incoming)| {
            let oldest = incoming.awaited.front().map_or(Duration::ZERO, |(_, at)| now.since(*at));
            let link = oldest.max(incoming.last_wait.at(now));
            Waits { link, routers: incoming.routers.min(link), ..Waits::default() }
        });
        waits.fold(Waits::default(), Waits::or_longer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn at(ms: u64) -> MonoTime {
        MonoTime::from_micros(ms * 1000)
    }

    fn marker(boot: u64, sent_ms: u64) -> Marker {
        Marker { lane: Lane::Replication, boot, sent_at_micros: 1000 * sent_ms }
    }

    #[test]
    fn a_wait_grows_until_its_marker_arrives_and_then_ends() {
        let mut links = Links::new(1);
        links.on_announced(PEER, marker(7, 1), at(1000));
        assert_eq!(links.waits_from(PEER, at(1100)), Waits { link: Duration::from_millis(100), ..Waits::default() });
        links.on_arrived(PEER, marker(7, 1), at(1200));
        assert_eq!([1300, 1500].map(|ms| links.waits_from(PEER, at(ms)).link.as_millis()), [200, 0]);
    }

    #[test]
    fn a_late_announcement_a_lost_marker_and_a_restart_leave_no_wait() {
        let mut links = Links::new(1);
        links.on_announced(PEER, marker(7, 1), at(0));
        links.on_arrived(PEER, marker(7, 501), at(500));
        links.on_announced(PEER, marker(7, 501), at(505));
        assert!(!links.awaits_marker() && links.waits_from(PEER, at(520)).link.is_zero());
        links.on_announced(PEER, marker(7, 601), at(600));
        links.on_announced(PEER, marker(8, 1), at(900));
        assert_eq!(links.waits_from(PEER, at(910)).link.as_millis(), 10);
    }

    /// Sends a marker every 100 ms that takes as long as its announcement. Returns the wait after each second.
    fn waits_ms(delay_ms: fn(u64) -> u64) -> Vec<u128> {
        let mut links = Links::new(1);
        let wait_after = |step: u64| {
            let (marker, now) = (marker(7, 100 * step), at(100 * step + delay_ms(step)));
            links.on_announced(PEER, marker, now);
            links.on_arrived(PEER, marker, now);
            (links.waits_from(PEER, now).routers.as_millis() + 5) / 10 * 10
        };
        Vec::from_iter((1..=80).map(wait_after)).into_iter().skip(9).step_by(10).collect()
    }

    #[test]
    fn a_delay_that_is_drained_now_and_then_is_a_queue_and_a_lasting_delay_is_the_path() {
        assert_eq!(waits_ms(|_| 700), [0; 8]);
        assert_eq!(waits_ms(|step| if step < 5 { 20 } else { [220, 140][step as usize % 2] }), [200; 8]);
        assert_eq!(waits_ms(|step| if step < 15 { 20 } else { 520 }), [0, 500, 500, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn only_a_lane_with_enough_entries_gets_markers() {
        let mut links = Links::new(1);
        let mut markers = |lane, bytes| (0..100).filter_map(|ms| links.on_sent(PEER, lane, bytes, at(ms))).count();
        assert_eq!(
            [markers(Lane::Control, 9000), markers(Lane::Requests, 80), markers(Lane::Replication, 9000)],
            [0, 0, 4]
        );
    }
}
