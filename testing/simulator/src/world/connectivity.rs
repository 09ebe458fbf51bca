//! Decides which nodes are connected, following the transport's rules for peers:
//!
//! | the peer | connection |
//! | --- | --- |
//! | has a newer configuration than this node | accepted |
//! | is a known member, with the known disk | accepted |
//! | is a known member, with another disk | rejected: its disk was replaced |
//! | was removed while this process ran | rejected |
//! | is unknown | accepted, if the peer knows this node |
//!
//! Unknown peers are accepted because a lagging node may need a leader that joined later, or that returned with another
//! disk.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Membership, NodeId, StoreId};

use crate::world::World;

#[derive(Clone, Debug)]
pub(crate) struct Connectivity {
    version: u64,
    known: BTreeMap<NodeId, StoreId>,
    removed: BTreeSet<NodeId>,
}

impl Connectivity {
    pub(crate) fn new(members: &Membership) -> Connectivity {
        Connectivity { version: members.version, known: stores(members), removed: BTreeSet::new() }
    }

    pub(crate) fn change(&mut self, connected_peers: &Membership) {
        let before = std::mem::replace(&mut self.known, stores(connected_peers));
        self.version = connected_peers.version;
        self.removed.extend(before.into_keys());
        self.removed.retain(|node| !self.known.contains_key(node));
    }

    fn knows(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// Whether this node accepts a peer with this disk and this configuration version (`None` if the peer is down).
    fn accepts(&self, node: NodeId, store: StoreId, version: Option<u64>) -> bool {
        version.is_some_and(|version| version > self.version)
            || match self.known.get(&node) {
                Some(known) => *known == store,
                None => !self.removed.contains(&node),
            }
    }
}

fn stores(members: &Membership) -> BTreeMap<NodeId, StoreId> {
    members.members.iter().map(|(node, member)| (*node, member.store)).collect()
}

impl World {
    /// Returns whether two nodes are connected: at least one knows the other, and neither rejects the other. If one
    /// node is down, the other node's view decides.
    pub(crate) fn is_connected(&self, from: NodeId, to: NodeId) -> bool {
        let Some((from_store, to_store)) = self.store(from).zip(self.store(to)) else { return false };
        let connectivity = |id| self.process(id).map(|process| &process.connectivity);
        let (sender, receiver) = (connectivity(from), connectivity(to));
        let knows = |one: Option<&Connectivity>, other| one.is_some_and(|connectivity| connectivity.knows(other));
        let accepts = |one: Option<&Connectivity>, node, store, other: Option<&Connectivity>| {
            one.is_none_or(|connectivity| connectivity.accepts(node, store, other.map(|it| it.version)))
        };
        (knows(sender, to) || knows(receiver, from))
            && accepts(sender, to, to_store, receiver)
            && accepts(receiver, from, from_store, sender)
    }
}
