//! Membership changes. A change ends its epoch, and the new voters decide from the next slot on.
//!
//! ```text
//!   epoch 4: old voters                 t │ epoch 5: new voters
//!   ──────────────────────────────────────┼──────────────────────────
//!                 the change is decided ──┘  what was proposed here in epoch 4 is void
//! ```
//!
//! **Why it is safe.** A consensus instance is a slot *in an epoch*, and all proposers of an epoch count the same
//! voters. A decision counts only once all earlier slots are known, so it is known whether the slot belongs to that
//! epoch. A recorder replaces a register only for a request of a later epoch, whose sender has seen the earlier epoch end
//! below the slot. This is how Stoppable Paxos stops (Lamport, Malkhi & Zhou 2010). It needs no window of α slots and
//! no no-ops, and any number of voters may change at once. Its cost is that the leader proposes nothing behind the
//! change, which pauses commands for one round trip. A change of the leader works in the same way.
//!
//! **Removed members** must run until the change is *settled*: a majority of the new voters has stored it, and so all
//! earlier slots. Until then no further change may begin. Removed members stay connected for two more election
//! timeouts, so that they learn of it too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{AppliedMembership, Member, Membership, MonoTime, NodeId, Payload, Rejection, StoreId, WriteId};

use crate::QuePaxaProtocol;

/// A removed peer is dropped this many election timeouts after the change has settled.
const REMOVED_PEER_TIMEOUTS: u32 = 2;

/// How far the latest membership change has progressed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Changes {
    // The configuration as of the last `activate_config`, and the write that stores its entry.
    active: Arc<Membership>,
    active_write: WriteId,
    stored_version: u64,
    settled_version: u64,
    removed: BTreeMap<NodeId, Member>,
    removed_until: MonoTime,
    // The last reported set of peers.
    connected: Arc<Membership>,
}

impl Changes {
    /// Starts from a durable configuration. Whether it has settled is not stored, so the peers are asked again.
    pub(crate) fn recovered(members: &AppliedMembership) -> Changes {
        let before = members.previous.as_ref().unwrap_or(&members.latest);
        let active = if before.same_quorums(&members.latest) { &members.latest } else { before };
        Changes {
            active: active.clone(),
            active_write: WriteId(0),
            stored_version: active.version,
            settled_version: active.version,
            removed: BTreeMap::new(),
            removed_until: MonoTime::NEVER,
            connected: members.latest.clone(),
        }
    }

    /// Returns the stored version and the settled version.
    pub(crate) fn versions(&self) -> (u64, u64) {
        (self.stored_version, self.settled_version)
    }

    pub(crate) fn observe_settled(&mut self, version: u64) {
        self.settled_version = self.settled_version.max(version);
    }

    fn is_settled(&self, config: &Membership) -> bool {
        self.settled_version >= config.version
    }

    /// Returns whether the change is not settled, or removed peers may not know of it yet.
    pub(crate) fn is_in_progress(&self, config: &Membership) -> bool {
        !self.is_settled(config) || !self.removed.is_empty()
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.members.contains_key(&node)
    }

    pub(crate) fn connected(&self) -> Arc<Membership> {
        self.connected.clone()
    }
}

impl QuePaxaProtocol {
    pub(crate) fn is_voter(&self) -> bool {
        self.config.is_voter_in(self.log.config())
    }

    pub(crate) fn is_member(&self) -> bool {
        self.config.is_member_of(self.log.config())
    }

    /// Returns whether a response counts. A node with another store has lost the registers that it has reported.
    pub(crate) fn is_voter_with_store(&self, node: NodeId, store: Option<StoreId>) -> bool {
        let config = self.log.config();
        config.is_voter(node) && store.is_none_or(|store| config.members.get(&node).is_some_and(|it| it.store == store))
    }

    /// Returns whether a change is proposed, or decided and not settled.
    pub(crate) fn is_changing(&self) -> bool {
        let last_value = self.leader.as_ref().and_then(|leader| leader.last_value.as_ref());
        last_value.is_some_and(|value| matches!(value.payload, Payload::Membership { .. }))
            || !self.changes.is_settled(self.log.config())
    }

    /// Returns whether a membership change may begin now.
    pub(crate) fn check_changeable(&self) -> Result<(), Rejection> {
        match &self.leader {
            _ if self.is_changing() => Err(Rejection::ChangePending),
            Some(leader) if leader.last_value.is_none() => Ok(()),
            _ => Err(Rejection::NotLeader { leader: None }),
        }
    }

    /// Activates the configuration of the current epoch, if it has changed.
    pub(crate) fn activate_config(&mut self) {
        let (config, changes) = (self.log.config(), &mut self.changes);
        if config.version == changes.active.version {
            return;
        }
        let before = std::mem::replace(&mut changes.active, config.clone());
        changes.active_write = self.log.writer.dependency();
        if config.version == before.version + 1 && config.same_quorums(&before) {
            // The leader has seen the previous change settle, and the same voters continue.
            changes.observe_settled(config.version);
        }
        // A node that is added again, or has a new store, has yet to show that it runs and what it holds.
        let store = |members: &Membership, node: &NodeId| members.members.get(node).map(|member| member.store);
        for node in config.members.keys().filter(|node| store(&before, node) != store(config, node)) {
            self.peers.remove(node);
        }
        changes.removed.extend(before.members.clone());
        changes.removed.retain(|node, _| !config.members.contains_key(node) && *node != self.config.node);
        changes.removed_until = MonoTime::NEVER;
        self.refresh_connected_peers();
    }

    /// Continues a change. Runs after each step.
    pub(crate) fn update_membership(&mut self) {
        let (config, changes) = (self.log.config(), &mut self.changes);
        if changes.stored_version < config.version && self.persisted >= changes.active_write {
            changes.stored_version = config.version;
            self.heartbeat_at = self.now;
        }
        if !changes.is_in_progress(config) {
            return;
        }
        let stored_version = |node| match self.peers.get(&node) {
            _ if node == self.config.node => changes.stored_version,
            peer => peer.map_or(0, |peer| peer.stored_version),
        };
        if !changes.is_settled(config) && config.quorums().highest(stored_version) >= config.version {
            changes.settled_version = config.version;
        }
        if changes.is_settled(config) {
            let linger = self.config.timing.election_timeout.saturating_mul(REMOVED_PEER_TIMEOUTS);
            changes.removed_until = changes.removed_until.min(self.now + linger);
        }
        if self.now >= changes.removed_until {
            changes.removed.clear();
            self.refresh_connected_peers();
        }
    }

    /// Reports the peers to be connected to, if they have changed.
    fn refresh_connected_peers(&mut self) {
        let (config, removed) = (self.log.config(), &self.changes.removed);
        let mut peers = Membership::clone(config);
        peers.learners = config.learners.iter().chain(removed.keys()).copied().collect::<BTreeSet<NodeId>>();
        peers.members.extend(removed.clone());
        if peers != *self.changes.connected {
            self.changes.connected = Arc::new(peers);
            self.output.connected_peers = Some(self.changes.connected());
        }
    }
}
