//! What this node knows about its peers and the leader, and the heartbeats that tell it.
//!
//! Nothing here affects safety, and no command waits for these timers. They decide what monitoring shows, when the
//! leadership is [claimed](crate::election), and when an isolated node rejects requests instead of letting them wait.
//!
//! The leader sends heartbeats at every interval, and so does any other node while it needs to know its peers: it has no
//! leader, drives slots, catches up, or waits for a membership change to settle. Otherwise a node sends only three in an
//! election timeout, to [measure its round trips](crate::latency).

use std::time::Duration;

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId, Role};

use crate::QuePaxaProtocol;
use crate::hedging::is_sent;
use crate::latency::RoundTrips;
use crate::message::{Body, Message, NodeState, Nonce};

/// The number of heartbeats per election timeout that an idle follower sends. One of them may be lost.
const IDLE_HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// What this node knows about a peer's current process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    boot: u64,
    pub(crate) decided_through: LogIndex,
    heard_at: MonoTime,
    // When it last responded, which shows that the link works in both directions.
    responded_at: Option<MonoTime>,
    // When it last reported that it has no leader, unless it has had a leader since.
    leaderless_at: Option<MonoTime>,
    pub(crate) stored_version: u64,
    pub(crate) round_trips: RoundTrips,
    // The state in its last heartbeat or reply.
    pub(crate) state: NodeState,
    // This node's last request for decided values, until the peer's last page has arrived.
    pub(crate) open_request: Option<Nonce>,
}

impl QuePaxaProtocol {
    pub(crate) fn role(&self) -> Role {
        match self.leader() {
            Some(leader) if leader == self.config.node => Role::Leader,
            _ if !self.is_voter() => Role::Learner,
            None if self.is_campaigning() => Role::Candidate,
            _ => Role::Follower,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.leads() { Some(self.config.node) } else { self.followed() }
    }

    /// Returns whether this node leads and, with check-quorum, has recently heard from a majority.
    pub(crate) fn leads(&self) -> bool {
        let timing = &self.config.timing;
        self.leader.as_ref().is_some_and(|leader| {
            !timing.checks_quorum() || self.now.since(leader.since) < timing.election_timeout || self.hears_majority()
        })
    }

    /// Returns the leader of the latest known epoch, if that is another node and has not been silent for long.
    pub(crate) fn followed(&self) -> Option<NodeId> {
        let leader = self.ballot.node;
        (self.now < self.leader_expires_at && leader != NodeId::NONE && leader != self.config.node).then_some(leader)
    }

    /// Returns the leader if it responds, or else a peer that responds and has a leader. Hedging alone would not help a
    /// node without a link to the leader: a busy leader has always used the slot that looks free. That the leader is
    /// heard proves nothing about the opposite direction, so a leader that does not respond is the last choice.
    pub(crate) fn route_to_leader(&self) -> Option<NodeId> {
        let timeout = self.config.timing.election_timeout;
        // The peers take turns, because a peer may have the same fault.
        let relay = || {
            let mut relays = self.peers.keys().copied().filter(|node| self.can_relay(*node));
            let turn = u128::from(self.now.micros) / timeout.as_micros();
            relays.nth(turn.checked_rem(relays.clone().count() as u128)? as usize)
        };
        self.followed().filter(|leader| self.has_responded(*leader, timeout)).or_else(relay).or(self.followed())
    }

    /// Returns whether the peer responds, and leads or has a leader.
    pub(crate) fn can_relay(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.state.has_leader)
            && self.has_responded(node, self.config.timing.election_timeout)
    }

    /// Returns whether a request at this node has a prospect of success.
    pub(crate) fn is_connected(&self) -> bool {
        self.leads() || self.is_member() && (self.followed().is_some() || self.hears_majority())
    }

    fn hears_majority(&self) -> bool {
        let timeout = self.config.timing.election_timeout;
        self.log.config().quorums().reached(|node| node == self.config.node || self.has_responded(node, timeout))
    }

    pub(crate) fn has_responded(&self, node: NodeId, within: Duration) -> bool {
        self.peers.get(&node).and_then(|peer| peer.responded_at).is_some_and(|at| self.now.since(at) < within)
    }

    /// Returns whether the peer's current process is known to have this slot in its decided prefix.
    pub(crate) fn has_decided(&self, node: NodeId, slot: LogIndex) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.decided_through >= slot)
    }

    /// Returns whether this node reaches a majority of voters that have no leader, including itself.
    pub(crate) fn is_leaderless(&self) -> bool {
        let timeout = self.config.timing.election_timeout;
        let is_leaderless = |node| {
            let reported_at = self.peers.get(&node).and_then(|peer| peer.leaderless_at);
            self.has_responded(node, timeout) && reported_at.is_some_and(|at| self.now.since(at) < timeout)
        };
        self.followed().is_none()
            && self.log.config().quorums().reached(|node| node == self.config.node || is_leaderless(node))
    }

    /// Updates what is known about the sender of a message. Boot ids have no order, so a late message of an earlier
    /// process replaces what is known about the current process, until that process is heard again.
    pub(crate) fn observe_peer(&mut self, from: NodeId, message: &Message) {
        let peer = self.peers.entry(from).or_default();
        if message.boot != peer.boot {
            *peer = Peer { boot: message.boot, ..Peer::default() };
        }
        peer.heard_at = self.now;
        peer.decided_through = peer.decided_through.max(message.progress.decided_through);
        if matches!(
            message.body,
            Body::HeartbeatReply(..)
                | Body::RunRecorded(_)
                | Body::Recorded(_)
                | Body::Learned(_)
                | Body::ReadReport(_)
        ) {
            peer.responded_at = Some(self.now);
            self.catch_up.on_response(from);
        }
        self.observe_epoch(message.progress.epoch);
    }

    /// Records that an epoch has begun. Its leader gets an election timeout to show itself.
    pub(crate) fn observe_epoch(&mut self, epoch: Ballot) {
        if epoch.round > self.ballot.round {
            self.ballot = epoch;
            self.leader_expires_at = self.now + self.config.timing.election_timeout;
            self.peers.values_mut().for_each(|peer| peer.leaderless_at = None);
            self.step_down();
        }
    }

    /// Processes the state in a heartbeat or its reply. `epoch` is the sender's.
    pub(crate) fn on_node_state(&mut self, from: NodeId, epoch: Ballot, state: NodeState) {
        let peer = self.peers.entry(from).or_default();
        peer.leaderless_at = (!state.has_leader).then_some(self.now);
        peer.stored_version = peer.stored_version.max(state.stored_version);
        peer.state = state;
        self.changes.observe_settled(state.settled_version);
        if epoch != self.ballot || from != epoch.node {
            return;
        }
        self.leader_expires_at = if state.leads { self.now + self.config.timing.election_timeout } else { self.now };
        // The leader drops commands that arrive before it has entered its epoch.
        if state.leads && std::mem::replace(&mut self.leader_heard_in, epoch) != epoch {
            self.commands.resend_where(is_sent);
        }
    }

    pub(crate) fn on_round_trip(&mut self, peer: NodeId, round_trip: Duration) {
        let wait_max = self.config.timing.election_timeout;
        self.peers.entry(peer).or_default().round_trips.record_reply(round_trip, self.now, wait_max);
        self.update_latencies();
    }

    pub(crate) fn node_state(&self) -> NodeState {
        let (stored_version, settled_version) = self.changes.versions();
        let leads = self.leads();
        NodeState {
            leads,
            has_leader: leads || self.followed().is_some(),
            stored_version,
            settled_version,
            trimmed_through: self.log.base().index,
            waits_for_disk: self.disk.busy_for(self.now) >= self.config.timing.election_timeout,
            sync_latency: self.disk.current_latency(),
        }
    }

    pub(crate) fn heartbeat_deadline(&self) -> MonoTime {
        let needs_heartbeats = self.leader.is_some()
            || self.followed().is_none() && self.is_member()
            || !self.proposer.is_idle()
            || self.catch_up.source().is_some()
            || self.changes.is_in_progress(self.log.config());
        let idle_wait = self.idle_heartbeat_interval().saturating_sub(self.config.timing.heartbeat_interval);
        match self.followed() {
            _ if needs_heartbeats => self.heartbeat_at,
            Some(_) if self.is_member() => self.leader_expires_at.min(self.heartbeat_at + idle_wait),
            Some(_) => self.leader_expires_at,
            None => MonoTime::NEVER,
        }
    }

    /// Sends heartbeats if they are due, and asks the peers whose responses are late what they have received.
    pub(crate) fn check_heartbeat_timer(&mut self) {
        if self.now >= self.heartbeat_deadline() {
            self.send_heartbeats();
        }
    }

    /// Lets an idle follower's heartbeats leave with its reply to the leader, if they are due before the next reply. That saves
    /// a wake-up here and at the leader. A peer that owes a reply would be skipped, so the timer remains for that case.
    pub(crate) fn send_heartbeats_with_reply(&mut self, to: NodeId) {
        let (deadline, interval) = (self.heartbeat_deadline(), self.idle_heartbeat_interval());
        let is_due_soon = deadline > self.heartbeat_at && deadline < self.now + self.config.timing.heartbeat_interval;
        let owes_reply = |peer: &Peer| peer.round_trips.awaits_reply(self.now, interval);
        if is_due_soon && self.followed() == Some(to) && !self.peers.values().any(owes_reply) {
            self.send_heartbeats();
        }
    }

    fn send_heartbeats(&mut self) {
        self.heartbeat_at = self.now + self.config.timing.heartbeat_interval;
        self.update_latencies();
        let connected = self.changes.connected();
        let source = self.catch_up.source().filter(|source| !self.changes.is_connected(*source));
        let (me, peers) = (self.config.node, connected.members.keys().copied().chain(source));
        peers.filter(|node| *node != me).for_each(|peer| self.send_heartbeat(peer));
        self.query_late_peers();
        self.repeat_learn_request();
        self.expire_large_commands();
        let (now, timeout) = (self.now, self.config.timing.election_timeout);
        self.peers.retain(|node, peer| self.changes.is_connected(*node) || now.since(peer.heard_at) < timeout);
    }

    fn idle_heartbeat_interval(&self) -> Duration {
        self.config.timing.election_timeout / IDLE_HEARTBEATS_PER_TIMEOUT
    }

    /// Sends a heartbeat. A follower that still waits for a reply sends no more than an idle follower, since the
    /// heartbeats of all nodes to all others would add to the congestion that delays the reply.
    pub(crate) fn send_heartbeat(&mut self, to: NodeId) {
        let interval = self.idle_heartbeat_interval();
        if let Some(Peer { round_trips, .. }) = self.peers.get_mut(&to) {
            if self.leader.is_none() && round_trips.awaits_reply(self.now, interval) {
                return;
            }
            round_trips.record_heartbeat(self.now);
        }
        self.send(to, Body::Heartbeat(self.node_state(), self.now.micros));
    }

    /// A response that is missing may only be slow, and a copy of its request would queue behind the original. So a
    /// request is sent again only after a `Report` has shown the loss ([`engine_core::inflights`]).
    fn query_late_peers(&mut self) {
        let (me, earlier) = (self.config.node, self.queries);
        self.queries += 1;
        self.proposer.repeat_own_requests(me, earlier);
        let is_late = |peer: &NodeId| {
            self.leader.as_ref().is_some_and(|leader| leader.awaits(*peer, earlier))
                || self.proposer.outstanding(*peer, earlier).next().is_some()
        };
        let late: Vec<NodeId> = self.log.config().peers_of(me).filter(is_late).collect();
        let nonce = Nonce { boot: self.config.boot, number: self.queries };
        late.into_iter().for_each(|peer| self.send(peer, Body::Query(nonce)));
    }

    pub(crate) fn on_report(&mut self, from: NodeId, nonce: Nonce) {
        if nonce.boot == self.config.boot {
            self.proposer.repeat_requests(from, nonce.number);
            let lost = self.leader.as_mut().map(|leader| leader.repeat_runs(from, nonce.number));
            self.large_commands.on_lacks(from, &lost.unwrap_or_default());
        }
    }

    /// Returns the peers that were heard within an election timeout, and know more slots to be decided than this node.
    pub(crate) fn peers_ahead(&self) -> impl Iterator<Item = (NodeId, LogIndex)> + '_ {
        let is_ahead = |peer: &Peer| {
            peer.decided_through > self.log.decided_through()
                && self.now.since(peer.heard_at) < self.config.timing.election_timeout
        };
        self.peers.iter().filter(move |(_, peer)| is_ahead(peer)).map(|(node, peer)| (*node, peer.decided_through))
    }
}
