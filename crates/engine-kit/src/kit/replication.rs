//! Runs the rules, carries their messages, commits what they decide, and exchanges heartbeats.
//!
//! A peer that lags gets no messages of the rules until it has [caught up](super::catch_up). That bounds its open slots, and
//! leaves its link to the entries that it lacks.

use std::collections::BTreeSet;

use consensus_api::{LogIndex, NodeId, Payload};
use engine_core::log_writer::SLICE_ENTRIES;

use super::Kit;
use crate::context::Rules;
use crate::link::Link;
use crate::message::{Body, Frame, Heartbeat, Item};

impl<R: Rules> Kit<R> {
    /// Runs the rules until this node has no further message for itself, and queues the messages for its peers. The rules
    /// get no further messages in a step that has stored a slice. The next step begins when the clock advances or the disk is idle.
    pub(super) fn run_rules(&mut self) {
        if self.has_stopped {
            self.inbox = Default::default();
        }
        while self.cx.slots.stored_in_step < SLICE_ENTRIES
            && let Some((from, message)) = self.inbox.pop()
        {
            self.rules.receive(&mut self.cx, from, message);
        }
        loop {
            self.advance_commit();
            self.dispatch_proposals();
            if self.runs_rules() {
                self.rules.poll(&mut self.cx);
            }
            if self.cx.ready.is_empty() {
                return self.advance_commit();
            }
            let mut outgoing = Vec::new();
            while let Some((to, message)) = self.cx.ready.pop_front() {
                if to == self.cx.me() { self.deliver(to, message) } else { outgoing.push((to, message)) }
            }
            outgoing.into_iter().for_each(|(to, message)| self.queue(to, Item::Rules(message)));
        }
    }

    fn deliver(&mut self, from: NodeId, message: R::Message) {
        if self.inbox.is_empty() && self.cx.slots.stored_in_step < SLICE_ENTRIES {
            self.rules.receive(&mut self.cx, from, message);
        } else {
            self.inbox.push(from, message);
        }
    }

    pub(super) fn advance_commit(&mut self) {
        while !self.has_stopped
            && let Some(value) = self.cx.slots.commit_next()
        {
            self.proposals.on_committed(self.cx.committed(), &value);
            self.complete_commands(Some(&value));
            match &*value.payload {
                Payload::Membership { membership, .. } => self.on_change_committed(membership),
                Payload::Leader(epoch) => {
                    self.members.applied.epoch = Some(*epoch);
                    self.restart_rules();
                }
                Payload::StopSign { membership, .. } => self.has_stopped = membership.version == self.config().version,
                _ => {}
            }
        }
    }

    /// Returns the end of the committed entries on the disk. A membership change counts once the node would restart with it.
    pub(super) fn stored(&self) -> LogIndex {
        let change = Some(self.members.applied.since).filter(|_| self.cx.persisted < self.members.write);
        let volatile = self.cx.slots.writer.first_volatile().into_iter().chain(change);
        volatile.map(LogIndex::previous).fold(self.cx.committed(), Ord::min)
    }

    fn link(&mut self, peer: NodeId) -> &mut Link<Item<R::Message>> {
        self.links.entry(peer).or_insert_with(|| Link::new(self.cx.random.below(1 << 31)))
    }

    pub(super) fn queue(&mut self, to: NodeId, item: Item<R::Message>) {
        let (last_slot, now) = (self.cx.awaited(), self.cx.now);
        self.link(to).push(item, last_slot, now);
    }

    /// Returns whether a peer keeps up, and has this node's version of the rules.
    pub(super) fn is_in_step(&self, peer: NodeId) -> bool {
        !self.cx.is_suspected(peer) && self.cx.peers.get(peer).is_some_and(|it| it.version == self.version())
    }

    pub(super) fn flush_links(&mut self) {
        let mut links = std::mem::take(&mut self.links);
        for (peer, link) in &mut links {
            while self.is_in_step(*peer)
                && let Some(frame) = link.next_frame(&self.cx.config.limits)
            {
                self.send(*peer, Body::Link(frame));
            }
        }
        self.links = links;
    }

    /// Returns the index below which a peer needs no messages: it has those slots, or must fetch them or their snapshot.
    fn obsolete_below(&self, peer: NodeId) -> LogIndex {
        self.cx.peers.stored(peer).max(self.cx.peers.earlier.own).max(self.base)
    }

    pub(super) fn check_links(&mut self) {
        let mut links = std::mem::take(&mut self.links);
        for (peer, link) in &mut links {
            link.drop_obsolete(self.obsolete_below(*peer));
            if let Some(query) = link.query_overdue().filter(|_| self.is_in_step(*peer)) {
                self.send(*peer, Body::Link(query));
            }
        }
        self.links = links;
    }

    pub(super) fn on_frame(&mut self, from: NodeId, frame: Frame<Item<R::Message>>) {
        let obsolete_below = matches!(frame, Frame::Report { .. }).then(|| self.obsolete_below(from));
        let (items, response) = self.link(from).receive(frame);
        // A report may have queued lost messages again.
        if let Some(commit) = obsolete_below {
            self.link(from).drop_obsolete(commit);
        }
        if let Some(frame) = response {
            self.send(from, Body::Link(frame));
        }
        if !self.runs_rules() {
            return;
        }
        for item in items {
            match item {
                Item::Rules(message) => self.deliver(from, message),
                Item::Forward(value) => self.on_forward(value),
                Item::ForwardQuery(ids) => self.on_forward_query(from, ids),
            }
        }
    }

    /// Returns whether the link to a peer, or for this node its disk, has been delaying messages for half an election timeout.
    /// This node is also busy while messages wait for a later step.
    pub(super) fn is_busy(&self, node: NodeId) -> bool {
        let (now, wait) = (self.cx.now, self.cx.config.timing.election_timeout / 2);
        if node == self.cx.me() {
            return !self.inbox.is_empty() || !self.unsynced.is_empty() && self.disk.recent_latency(now) > wait;
        }
        self.links.get(&node).is_some_and(|link| link.is_busy_since(now - wait))
    }

    /// Returns whether a heartbeat has overtaken a packet that has still not reached the rules.
    pub(super) fn awaits_packet(&self) -> bool {
        let last_received = |node| self.links.get(&node).and_then(Link::last_received);
        !self.inbox.is_empty()
            || self.cx.peers.reachable(self.cx.now).any(|(node, peer)| peer.last.last_packet > last_received(node))
    }

    /// Returns whether too many entries wait for the disk. The node then neither proposes nor fetches.
    pub(super) fn is_disk_behind(&self) -> bool {
        self.unsynced_bytes > self.cx.config.limits.uncommitted_bytes_max.max(self.cx.config.limits.cache_bytes_max)
    }

    /// Sends a heartbeat to all members, and to all other nodes that this node hears. A node that lags may not know the
    /// current members.
    pub(super) fn send_heartbeats(&mut self) {
        let peers: BTreeSet<NodeId> =
            self.members.connected.peers_of(self.cx.me()).chain(self.cx.peers.ids()).collect();
        peers.into_iter().for_each(|peer| self.send_heartbeat(peer));
    }

    fn send_heartbeat(&mut self, to: NodeId) {
        self.heartbeat_count += 1;
        let heartbeat = Heartbeat {
            boot: self.cx.config.boot,
            number: self.heartbeat_count,
            ballot: self.election.ballot,
            claims: self.election.is_claiming(),
            coordinates: self.cx.is_coordinator(),
            stored: self.stored(),
            awaited: self.cx.slots.awaited,
            log_time: self.proposals.log_time,
            is_catching_up: self.catch_up.is_far_behind,
            hears_receiver: self.cx.peers.get(to).is_some(),
            is_busy: self.is_busy(to) || self.is_busy(self.cx.me()),
            last_packet: self.links.get(&to).filter(|_| self.is_in_step(to)).and_then(Link::last_in_flight),
        };
        self.send(to, Body::Heartbeat(heartbeat));
    }

    pub(super) fn on_heartbeat(&mut self, from: NodeId, version: u64, heartbeat: Heartbeat) {
        let was_heard = self.cx.peers.get(from).is_some_and(|peer| peer.last.boot == heartbeat.boot);
        if !self.cx.peers.record(from, version, heartbeat, self.cx.now) {
            return;
        }
        self.follow(from, &heartbeat);
        self.update_connections();
        if !was_heard {
            self.send_heartbeat(from);
        }
        if version == self.version() {
            self.cx.slots.await_slot(heartbeat.awaited);
        }
        // In these cases no message of the rules will bring the entries.
        if version > self.version() || !self.is_voter() {
            self.fetch();
        }
    }
}
