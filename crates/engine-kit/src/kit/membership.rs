//! Membership changes. A committed change is a stop sign for the rules (Lamport, Malkhi and Zhou, "Reconfiguring a State
//! Machine", 2010): the slots above it are void, and the new voters begin with new rules and no durable state.
//!
//! A node enters the new configuration with one atomic write, and its rules exchange messages only within one configuration.
//! Removed members must run until the change is *settled*: a majority of the new voters has stored it. Until then no further
//! change begins.

use std::sync::Arc;

use consensus_api::{AppliedMembership, Membership, MonoTime, WriteId};

use super::Kit;
use crate::context::Rules;

/// Removed members stay connected for this many election timeouts after the change has settled, so that they learn of it.
const REMOVED_PEER_TIMEOUTS: u32 = 2;

#[derive(Debug)]
pub(super) struct Members {
    /// The members as of the commit index.
    pub(super) applied: AppliedMembership,
    /// The write with which this process has entered the configuration.
    pub(super) write: WriteId,
    pub(super) connected: Arc<Membership>,
    settled_at: Option<MonoTime>,
}

impl Members {
    /// Begins with connections to the previous members too. Whether the change has settled is not stored.
    pub(super) fn new(applied: AppliedMembership, write: WriteId) -> Members {
        let mut connected = Membership::clone(&applied.latest);
        for (node, member) in applied.previous.iter().flat_map(|previous| &previous.members) {
            if !connected.contains(*node) {
                connected.learners.insert(*node);
                connected.members.insert(*node, member.clone());
            }
        }
        Members { applied, write, connected: Arc::new(connected), settled_at: None }
    }
}

impl<R: Rules> Kit<R> {
    pub(super) fn config(&self) -> &Arc<Membership> {
        &self.members.applied.latest
    }

    pub(super) fn is_voter(&self) -> bool {
        self.cx.config.is_voter_in(self.config())
    }

    pub(super) fn is_changing(&self) -> bool {
        let is_unsettled = self.members.applied.previous.is_some() && self.members.settled_at.is_none();
        is_unsettled || self.proposals.change().is_some()
    }

    pub(super) fn on_change_committed(&mut self, membership: &Arc<Membership>) {
        let mut applied = self.members.applied.clone();
        if applied.apply(self.cx.committed(), membership) {
            self.enter_config(applied);
        }
    }

    /// Discards everything above the commit index, and starts the rules of this configuration.
    pub(super) fn enter_config(&mut self, applied: AppliedMembership) {
        // Another change has overtaken this coordinator's own. After a StopSign, only a new ballot lets it append again.
        if self.proposals.change().is_some() {
            self.step_down();
        }
        for (node, member) in &applied.latest.members {
            if self.members.connected.members.get(node).is_some_and(|before| before.store != member.store) {
                self.cx.peers.forget(*node);
            }
        }
        self.cx.voters = applied.latest.all_voters().collect();
        self.members = Members::new(applied, self.cx.slots.writer.next_write());
        self.output.connected_peers = Some(self.members.connected.clone());
        self.restart_rules();
    }

    /// Notices when the change has settled, and later disconnects the removed members.
    pub(super) fn update_connections(&mut self) {
        let stored = |node| if node == self.cx.me() { self.stored() } else { self.cx.peers.stored(node) };
        if self.members.settled_at.is_none() && self.is_majority(|node| stored(node) >= self.members.applied.since) {
            self.members.settled_at = Some(self.cx.now);
        }
        let linger = self.cx.config.timing.election_timeout.saturating_mul(REMOVED_PEER_TIMEOUTS);
        let has_removed = self.members.connected.members.len() > self.config().members.len();
        if has_removed && self.members.settled_at.is_some_and(|at| self.cx.now.since(at) >= linger) {
            self.members.connected = self.config().clone();
            self.output.connected_peers = Some(self.config().clone());
        }
    }
}
