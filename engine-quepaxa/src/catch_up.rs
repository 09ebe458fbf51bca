//! Fetching decided values that this node lacks, from any peer that has them. [`log_reads`](crate::log_reads) is the
//! source's side.
//!
//! ```text
//!   this node ──LearnRequest{from 11, held 14…20}──▶ source
//!             ◀──Learned{11, 12, 13} · Learned{held 14…20} · Learned{21 …, completes}──
//! ```
//!
//! **When.** A peer's progress on the replication lane follows the values that the peer has sent, so whatever is
//! missing then is fetched at once. Progress on another lane may have overtaken a leader's values. It starts a fetch only if
//! the prefix then stands still for a while.
//!
//! **What.** The request lists the leader's values that this node holds, and the large values that it knows to be decided.
//! Hedges use all links, so they can decide more than one link carries. A node that fetched them again would never catch up.
//!
//! **From whom.** The source is the peer with the shortest round trip among those that are ahead. A heartbeat goes with
//! the first request. Its reply does not wait behind the pages, so a source whose reply is overdue is slow or dead, and
//! is replaced.
//! The leader's pages share a link with its runs, and may repeat their values. On a full link the gap would grow for ever,
//! so a node that falls further behind while it fetches from the leader prefers the other peers in that epoch.
//!
//! **Loss.** One request yields as many pages as a leader may have in flight. A request that is late is repeated, and
//! the source then sends only an empty page behind the others. A source that stops responding is replaced by a peer
//! that responds. If none does, the peers that are ahead are asked in turn. The pages of a silent source may still be on
//! their way, so a node that returns to it repeats the open request too.

use std::cmp::Reverse;
use std::time::Duration;

use consensus_api::{Ballot, Lane, LogIndex, MonoTime, NodeId, WriteId};

use crate::QuePaxaProtocol;
use crate::log_reads::{HELD_RANGES_MAX, pages_max};
use crate::message::{Body, LearnRequest, Learned, Nonce, Page};
use crate::proposer::DRIVEN_SLOTS_MAX;
use crate::role::Peer;

/// How long the prefix may stand still behind a peer's while no request of this node waits, in heartbeat intervals.
const STANDSTILL_INTERVALS: u32 = 4;

/// A source is silent if it has not responded for this many heartbeat intervals.
const SILENT_INTERVALS: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatchUp {
    // The slots up to here are decided, and nobody sends them unasked.
    wanted_through: LogIndex,
    // When `wanted_through` rises to the prefix of the best peer, unless this node's prefix grows before.
    standstill_ends_at: MonoTime,
    fetch: Option<Fetch>,
    requests: u64,
    // The epoch whose leader has sent its pages too slowly.
    congested_in: Option<Ballot>,
    started_at: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Fetch {
    source: NodeId,
    // When the fetch began, and by how many slots the source was ahead then.
    began: (MonoTime, u64),
    // When the source must have shown that it responds. `NEVER` once it has.
    responds_by: MonoTime,
    // The request whose last page has not arrived, and when it or its latest page was sent or received.
    request: Option<(LearnRequest, MonoTime)>,
    // Until then, a snapshot is awaited.
    paused_until: MonoTime,
}

impl CatchUp {
    pub(crate) fn new(now: MonoTime) -> CatchUp {
        CatchUp {
            wanted_through: LogIndex::ZERO,
            standstill_ends_at: MonoTime::NEVER,
            fetch: None,
            requests: 0,
            congested_in: None,
            started_at: now,
        }
    }

    pub(crate) fn source(&self) -> Option<NodeId> {
        self.fetch.as_ref().map(|fetch| fetch.source)
    }

    pub(crate) fn deadline(&self, now: MonoTime) -> MonoTime {
        let responds_by = self.fetch.as_ref().map(|fetch| fetch.responds_by).filter(|at| *at > now);
        self.standstill_ends_at.min(responds_by.unwrap_or(MonoTime::NEVER))
    }

    /// Records that a peer has responded to any request.
    pub(crate) fn on_response(&mut self, from: NodeId) {
        self.fetch.iter_mut().filter(|fetch| fetch.source == from).for_each(|it| it.responds_by = MonoTime::NEVER);
    }

    /// Records that the decided prefix has grown.
    pub(crate) fn on_progress(&mut self) {
        self.standstill_ends_at = MonoTime::NEVER;
    }

    /// Requests the slots after an installed snapshot at once.
    pub(crate) fn on_snapshot_installed(&mut self) {
        self.fetch = None;
    }
}

impl QuePaxaProtocol {
    /// Returns whether this node fetches from a source that responds.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.catch_up.source().is_some_and(|source| self.has_responded(source, self.config.timing.election_timeout))
    }

    /// Returns whether proposals of this node can succeed. Far behind, it would only propose for decided slots.
    pub(crate) fn can_propose(&self) -> bool {
        let far_ahead = LogIndex(self.log.decided_through().0 + DRIVEN_SLOTS_MAX);
        self.is_member() && !(self.is_catching_up() && self.catch_up.wanted_through > far_ahead)
    }

    /// Compares a peer's prefix with this node's, after the peer's message has been processed.
    pub(crate) fn note_gap(&mut self, decided_through: LogIndex, lane: Lane) {
        if decided_through <= self.log.decided_through() {
            return;
        }
        if lane == Lane::Replication || self.followed().is_none() {
            self.catch_up.wanted_through = self.catch_up.wanted_through.max(decided_through);
            return;
        }
        let mut wait = self.config.timing.heartbeat_interval * STANDSTILL_INTERVALS;
        if !self.commands.is_empty() || !self.quorum_reads.is_idle() {
            wait = wait.min(self.patience());
        }
        self.catch_up.standstill_ends_at = self.catch_up.standstill_ends_at.min(self.now + wait);
    }

    /// Chooses the source, and sends the next request if the last one is complete and the disk keeps up.
    pub(crate) fn run_catch_up(&mut self) {
        if self.now >= self.catch_up.standstill_ends_at {
            let best = self.peers_ahead().map(|(_, decided_through)| decided_through).max().unwrap_or_default();
            self.catch_up.wanted_through = self.catch_up.wanted_through.max(best);
            self.catch_up.standstill_ends_at = MonoTime::NEVER;
        }
        self.check_congestion();
        let is_behind = self.catch_up.wanted_through > self.log.decided_through();
        let Some(source) = is_behind.then(|| self.choose_source()).flatten() else {
            (self.catch_up.fetch, self.catch_up.wanted_through) = (None, LogIndex::ZERO);
            return;
        };
        if self.catch_up.source() != Some(source) {
            let round_trip = self.round_trip_to(source).min(self.config.timing.election_timeout);
            let responds_by = self.now + round_trip + self.delay.get();
            let began = (self.now, self.gap_to(source));
            self.catch_up.fetch = Some(Fetch { source, began, responds_by, request: None, paused_until: self.now });
            self.send_heartbeat(source);
        }
        let Some(fetch) = &mut self.catch_up.fetch else { return };
        let (from, limits) = (self.log.decided_through().next(), &self.config.limits);
        let waits_for_disk = self.log.writer.first_volatile().is_some_and(|slot| slot < from)
            && self.log.cache().size_bytes() > limits.cache_bytes_max.max(limits.inflight_bytes_max);
        if fetch.request.is_some() || self.now < fetch.paused_until || waits_for_disk {
            return;
        }
        let Some(peer) = self.peers.get_mut(&source) else { return };
        let nonce = *peer.open_request.get_or_insert_with(|| {
            self.catch_up.requests += 1;
            Nonce { boot: self.config.boot, number: self.catch_up.requests }
        });
        let mut held = self.learner.large_runs();
        held.extend(
            self.log.ballots().iter_from(from).filter(|run| run.ballot.node != NodeId::NONE).take(HELD_RANGES_MAX),
        );
        held.sort_by_key(|run| run.first);
        held.truncate(HELD_RANGES_MAX);
        let request = LearnRequest { nonce, from, held };
        fetch.request = Some((request.clone(), self.now));
        self.send_learn_request(source, request);
    }

    /// A leader falls behind when its runs queue on full links, so its request must not wait behind them.
    fn send_learn_request(&mut self, source: NodeId, request: LearnRequest) {
        let lane = if self.leader.is_some() { Lane::Control } else { Lane::Replication };
        self.send_on(lane, source, WriteId(0), Body::LearnRequest(request));
    }

    fn gap_to(&self, node: NodeId) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.decided_through.0.saturating_sub(self.log.decided_through().0))
    }

    fn check_congestion(&mut self) {
        if let Some(Fetch { source, began: (at, gap), .. }) = self.catch_up.fetch
            && self.followed() == Some(source)
            && self.has_next_slot(source)
            && self.now.since(at) >= self.config.timing.election_timeout
            && self.gap_to(source) > gap
        {
            self.catch_up.congested_in = Some(self.log.epoch());
        }
    }

    fn round_trip_to(&self, node: NodeId) -> Duration {
        self.peers.get(&node).map_or(Duration::MAX, |peer| peer.round_trips.expected(self.now))
    }

    /// Returns whether a fetch should stay with its source, since a new source would send the same pages again.
    fn keeps_source(&self, fetch: &Fetch) -> bool {
        let silence = self.config.timing.heartbeat_interval * SILENT_INTERVALS;
        let is_responding = match fetch.responds_by {
            MonoTime::NEVER => self.has_responded(fetch.source, silence),
            responds_by => self.now < responds_by,
        };
        let usual = self.peers.get(&fetch.source).map(|peer| peer.round_trips.usual()).unwrap_or_default();
        let is_much_faster =
            |(node, _)| self.round_trip_to(node).saturating_mul(2).saturating_add(self.delay.get()) < usual;
        let is_blocked = self.peers.get(&fetch.source).is_some_and(|peer| peer.state.waits_for_disk)
            && fetch.request.as_ref().is_some_and(|(_, at)| self.now.since(*at) >= self.config.timing.election_timeout);
        is_responding && !is_blocked && !(self.has_next_slot(fetch.source) && self.peers_ahead().any(is_much_faster))
    }

    /// Returns whether a peer has the next slot in its log, as far as this node knows.
    fn has_next_slot(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_none_or(|peer| peer.state.trimmed_through <= self.log.decided_through())
    }

    /// Returns whether the node is a leader that is not known to be slow. A restarted node continues a snapshot only from
    /// the same sender, so the noise in its first round trips must not choose between senders.
    fn is_usual_sender(&self, node: NodeId) -> bool {
        let is_near = |peer: &Peer| peer.round_trips.known(self.now) < self.config.timing.election_timeout / 2;
        self.followed() == Some(node) && self.peers.get(&node).is_some_and(is_near)
    }

    /// Returns whether the peer would send a snapshot, although its leader may only be the last to connect to this new
    /// process. The part of a snapshot that the previous process has received from that leader would be lost.
    fn precedes_usual_sender(&self, node: NodeId) -> bool {
        self.now.since(self.catch_up.started_at) < self.config.timing.election_timeout
            && self.leader_heard_in != self.ballot
            && !self.has_next_slot(node)
            && self.peers.get(&node).is_some_and(|peer| peer.state.has_leader)
    }

    /// Prefers the current source, then a working disk. Next come the peers that respond and need not send a snapshot,
    /// then the leader, and then the other peers that respond. The shortest round trip and the longest prefix break ties.
    fn choose_source(&self) -> Option<NodeId> {
        let congested = self.followed().filter(|_| self.catch_up.congested_in == Some(self.log.epoch()));
        let kept = self.catch_up.fetch.as_ref().filter(|fetch| self.keeps_source(fetch)).map(|fetch| fetch.source);
        let preference = |&(node, decided_through): &(NodeId, LogIndex)| {
            let responds = self.has_responded(node, self.config.timing.election_timeout);
            let has_disk = self.peers.get(&node).is_some_and(|peer| !peer.state.waits_for_disk);
            let has_log = responds && self.has_next_slot(node);
            let is_usual = !has_log && self.is_usual_sender(node);
            let is_congested = has_log && Some(node) == congested;
            let speed = (responds || is_usual)
                .then(|| (has_disk, has_log, !is_congested, is_usual, Reverse(self.round_trip_to(node))));
            (Some(node) == kept && !is_congested, speed, Some(node) == self.catch_up.source(), decided_through)
        };
        let (best, _) =
            self.peers_ahead().filter(|(node, _)| !self.precedes_usual_sender(*node)).max_by_key(preference)?;
        if !self.is_unresponsive_source(best) {
            return Some(best);
        }
        // No peer responds. A node with an old membership sends no heartbeats to the newer members, so it must ask them.
        self.peers_ahead().map(|(node, _)| node).min_by_key(|node| (*node <= best, *node))
    }

    /// Returns whether the node is the source, and has ignored a request and all heartbeats for an election timeout.
    fn is_unresponsive_source(&self, node: NodeId) -> bool {
        let timeout = self.config.timing.election_timeout;
        let request =
            self.catch_up.fetch.iter().filter(|fetch| fetch.source == node).find_map(|it| it.request.as_ref());
        request.is_some_and(|(_, at)| self.now.since(*at) >= timeout) && !self.has_responded(node, timeout)
    }

    /// Repeats a request that has had no page for a heartbeat interval.
    pub(crate) fn repeat_learn_request(&mut self) {
        if let Some(Fetch { source, request: Some((request, at)), .. }) = &self.catch_up.fetch
            && self.now.since(*at) >= self.config.timing.heartbeat_interval
        {
            let request = LearnRequest { from: self.log.decided_through().next(), ..request.clone() };
            self.send_learn_request(*source, request);
        }
    }

    pub(crate) fn on_learned(&mut self, from: NodeId, Learned { page, completes }: Learned) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.open_request.take_if(|nonce| completes == Some(*nonce));
        }
        if let Some(fetch) = self.catch_up.fetch.as_mut().filter(|fetch| fetch.source == from) {
            fetch.request.iter_mut().for_each(|(_, at)| *at = self.now);
            let is_complete = fetch.request.take_if(|(request, _)| completes == Some(request.nonce)).is_some();
            if is_complete && page == Page::Compacted {
                fetch.paused_until = self.now + self.config.timing.election_timeout;
            }
        }
        let first = match &page {
            Page::Entries(entries) => entries.first().map(|entry| entry.index),
            Page::Held(run) => Some(run.first),
            Page::Compacted => None,
        };
        self.learner.pages.extend(first.map(|first| (first, page)));
        if self.learner.pages.len() > pages_max(&self.config.limits) + HELD_RANGES_MAX {
            self.learner.pages.pop_last();
        }
    }
}
