//! Decides which peers are accepted, by their hello.
//!
//! | the peer                                              | result                                            |
//! | ----------------------------------------------------- | ------------------------------------------------- |
//! | has another engine or cluster                         | rejected                                          |
//! | has no cluster, like this node, but another snapshot  | rejected                                          |
//! | likewise, but another write quorum or other options   | rejected                                          |
//! | knows a later membership, and is not as listed here   | unlisted                                          |
//! | is listed, with the same store                        | member, even if one of the nodes has no cluster   |
//! | is listed, with another store                         | rejected: its disk was replaced                   |
//! | is not listed, but belongs to the cluster             | unlisted, but rejected if it was removed          |
//! | is not listed, and has no cluster                     | rejected                                          |
//!
//! Why unlisted peers are accepted: a node with an outdated membership may need to catch up from a leader that has
//! joined, moved or replaced its disk since. If it rejected that leader or responded to the old address, it would never
//! learn the new membership. (Ongaro 2014, §4.1: a server accepts entries from a leader that is not in its
//! configuration.) A joining node knows only the founders, which may all be gone. So this node sends messages for an
//! unlisted peer to the address that the peer connects from.
//!
//! A bootstrap address overrides the address of a member while the membership lists the same address and store for it
//! as the first membership did. Once the member has moved or replaced its disk, its listed address is used; otherwise a
//! node with an old bootstrap address could never reach it again.
//!
//! The store identifies a member, not the address. If all members move at once, there is no quorum that could list
//! their new addresses. So the bootstrap address is always tried as well, and so is a new address in the peer's hello.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{ClusterId, Member, Membership, NodeId};

use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;

/// The number of removed members that are remembered.
const REMOVED_MAX: usize = 1024;

/// This node's hello, and the peers that it knows.
#[derive(Clone, Debug)]
pub(crate) struct PeerPolicy {
    local: Hello,
    bootstrap_addresses: BTreeMap<NodeId, String>,
    /// The founders with a bootstrap address, as in the first membership; `None` before there is one.
    bootstrap_members: Option<BTreeMap<NodeId, Member>>,
    known: BTreeMap<NodeId, KnownPeer>,
    removed: BTreeSet<NodeId>,
}

/// The address at which to dial a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialTarget {
    /// The listed address, or the bootstrap address.
    Address(String),
    /// The source address of its connection.
    Source,
    None,
}

/// A peer in the membership, or with a bootstrap address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownPeer {
    address: String,
    /// `None` before there is a membership.
    member: Option<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerKind {
    Member,
    Unlisted,
}

impl PeerPolicy {
    pub(crate) fn new(local: Hello, bootstrap_addresses: BTreeMap<NodeId, String>) -> PeerPolicy {
        let me = local.node;
        let known = bootstrap_addresses
            .iter()
            .map(|(node, address)| (*node, KnownPeer { address: address.clone(), member: None }));
        let known = known.filter(|(node, _)| *node != me).collect();
        PeerPolicy { local, bootstrap_addresses, bootstrap_members: None, known, removed: BTreeSet::new() }
    }

    pub(crate) fn hello(&self) -> &Hello {
        &self.local
    }

    pub(crate) fn known(&self) -> &BTreeMap<NodeId, KnownPeer> {
        &self.known
    }

    /// Returns the listed address and the bootstrap address of a known peer.
    pub(crate) fn addresses_of(&self, node: NodeId) -> impl Iterator<Item = &String> {
        let listed = self.known.get(&node).and_then(|known| known.member.as_ref()).map(|member| &member.address);
        listed.into_iter().chain(self.bootstrap_addresses.get(&node))
    }

    pub(crate) fn member_addresses(&self) -> Vec<String> {
        self.known.keys().flat_map(|node| self.addresses_of(*node)).cloned().collect()
    }

    pub(crate) fn raise_users_version(&mut self, version: u32) {
        self.local.users_version = self.local.users_version.max(version);
    }

    /// Binds this node to a cluster. This cannot be changed.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterId) {
        let before = self.local.cluster.replace(cluster);
        assert!(before.is_none_or(|before| before == cluster), "bound to {before:?}, cannot bind to {cluster}");
    }

    /// Returns the address at which to dial a peer. `incoming` is the hello of the connection that the peer dialed, if
    /// any.
    pub(crate) fn dial_target(&self, node: NodeId, incoming: Option<&Hello>) -> DialTarget {
        if incoming.is_some_and(|hello| self.check(hello) == Ok(PeerKind::Unlisted)) {
            return DialTarget::Source;
        }
        self.known.get(&node).map_or(DialTarget::None, |known| DialTarget::Address(known.address.clone()))
    }

    /// Returns the addresses to try if the [`PeerPolicy::dial_target`] does not respond. The listed address is never
    /// among them, so a route that the operator has chosen is not bypassed.
    pub(crate) fn fallback_addresses(&self, node: NodeId, incoming: Option<&Hello>) -> Vec<String> {
        let moved = incoming.filter(|hello| self.known.get(&node).is_none_or(|known| !known.matches(hello)));
        let advertised = moved.map(|hello| &hello.address);
        let bootstrap = self.bootstrap_addresses.get(&node).filter(|address| Some(*address) != advertised);
        bootstrap.into_iter().chain(advertised).cloned().collect()
    }

    /// Replaces the known peers with the members.
    pub(crate) fn set_members(&mut self, membership: &Membership) {
        self.local.members_version = membership.version;
        if self.bootstrap_members.is_none() {
            let founders = membership.members.iter().filter(|(node, _)| self.bootstrap_addresses.contains_key(node));
            self.bootstrap_members = Some(founders.map(|(node, member)| (*node, member.clone())).collect());
        }
        let members = membership.members.iter().filter(|(node, _)| **node != self.local.node);
        let known: BTreeMap<NodeId, KnownPeer> = members
            .map(|(node, member)| {
                let address = self.bootstrap_address(*node, member).unwrap_or(&member.address).clone();
                (*node, KnownPeer { address, member: Some(member.clone()) })
            })
            .collect();
        let before = std::mem::replace(&mut self.known, known);
        // A peer that only had a bootstrap address was never a member.
        self.removed.extend(before.into_iter().filter(|(_, known)| known.member.is_some()).map(|(node, _)| node));
        self.removed.retain(|node| !self.known.contains_key(node));
        while self.removed.len() > REMOVED_MAX {
            self.removed.pop_first();
        }
    }

    /// Returns a member's bootstrap address, if its address and store are unchanged since the first membership.
    fn bootstrap_address(&self, node: NodeId, member: &Member) -> Option<&String> {
        let initial = self.bootstrap_members.as_ref()?.get(&node)?;
        self.bootstrap_addresses
            .get(&node)
            .filter(|_| initial.address == member.address && initial.store == member.store)
    }

    /// Accepts or rejects a peer with this hello. Its certificate was already checked.
    pub(crate) fn check(&self, remote: &Hello) -> Result<PeerKind, HandshakeRejection> {
        let local = &self.local;
        let node = remote.node;
        local.versions.check(remote.versions)?;
        if local.engine != remote.engine {
            return Err(HandshakeRejection::OtherEngine { expected: local.engine, found: remote.engine });
        }
        if let (Some(expected), Some(found)) = (local.cluster, remote.cluster)
            && expected != found
        {
            return Err(HandshakeRejection::OtherCluster { expected, found });
        }
        let neither_has_cluster = local.cluster.is_none() && remote.cluster.is_none();
        if neither_has_cluster && local.restored_from != remote.restored_from {
            let (expected, found) = (local.restored_from, remote.restored_from);
            return Err(HandshakeRejection::OtherSnapshot { expected, found });
        }
        if neither_has_cluster && local.write_quorum != remote.write_quorum {
            let (expected, found) = (local.write_quorum, remote.write_quorum);
            return Err(HandshakeRejection::OtherWriteQuorum { expected, found });
        }
        if neither_has_cluster && local.options != remote.options {
            let (expected, found) = (local.options.clone(), remote.options.clone());
            return Err(HandshakeRejection::OtherOptions { expected, found });
        }
        if local.node == node {
            return Err(HandshakeRejection::SameNode { node });
        }
        let is_in_cluster = remote.cluster.is_some();
        let has_newer_members = is_in_cluster && remote.members_version > local.members_version;
        match self.known.get(&node) {
            Some(known) if has_newer_members && !known.matches(remote) => Ok(PeerKind::Unlisted),
            Some(KnownPeer { member: Some(Member { store: known, .. }), .. }) if *known != remote.store => {
                Err(HandshakeRejection::DiskReplaced { node, known: *known, found: remote.store })
            }
            Some(_) => Ok(PeerKind::Member),
            None if is_in_cluster && (has_newer_members || !self.removed.contains(&node)) => Ok(PeerKind::Unlisted),
            None => Err(HandshakeRejection::UnknownNode { node }),
        }
    }
}

impl KnownPeer {
    /// Returns whether the hello has the listed store and address. A peer that only has a bootstrap address matches any
    /// hello.
    fn matches(&self, remote: &Hello) -> bool {
        let reported = (remote.store, remote.address.as_str());
        self.member.as_ref().is_none_or(|member| (member.store, member.address.as_str()) == reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use consensus_api::{EngineName, SnapshotId, StoreId};

    /// The hello of a node with store 11 × `node`.
    fn hello(node: u64, cluster: Option<u128>) -> Hello {
        Hello {
            engine: EngineName::new("any"),
            node: NodeId(node),
            store: StoreId(u128::from(node) * 11),
            incarnation: 1,
            address: "127.0.0.1:1".to_owned(),
            service_address: None,
            restored_from: None,
            write_quorum: Default::default(),
            options: Default::default(),
            cluster: cluster.map(ClusterId),
            members_version: 0,
            versions: crate::cluster_version::ClusterVersions::OF_THIS_BUILD,
            users_version: 0,
        }
    }

    fn hello_with(members_version: u64, node: u64, store: u128) -> Hello {
        Hello { members_version, store: StoreId(store), ..hello(node, Some(7)) }
    }

    fn members(version: u64, nodes: &[(u64, u128)]) -> Membership {
        let member = |store| Member { address: "127.0.0.1:1".to_owned(), store: StoreId(store), priority: 0 };
        Membership {
            version,
            ..Membership::of_voters(nodes.iter().map(|(node, store)| (NodeId(*node), member(*store))))
        }
    }

    const FOUNDERS: [(u64, u128); 3] = [(1, 11), (2, 22), (3, 33)];

    /// Node 1 without a cluster, with a bootstrap address for node 2.
    fn forming() -> PeerPolicy {
        PeerPolicy::new(hello(1, None), BTreeMap::from([(NodeId(2), "127.0.0.1:2".to_owned())]))
    }

    /// Node 1 of cluster 7 with this membership version.
    fn bound(version: u64) -> PeerPolicy {
        let mut policy = PeerPolicy::new(hello(1, None), BTreeMap::new());
        policy.set_cluster(ClusterId(7));
        policy.set_members(&members(version, &FOUNDERS));
        policy
    }

    fn unknown(node: u64) -> Result<PeerKind, HandshakeRejection> {
        Err(HandshakeRejection::UnknownNode { node: NodeId(node) })
    }

    #[test]
    fn without_a_cluster_only_bootstrap_peers_and_cluster_nodes_are_accepted() {
        let policy = forming();
        assert_eq!(policy.check(&Hello { store: StoreId(99), ..hello(2, None) }), Ok(PeerKind::Member));
        assert_eq!(policy.check(&hello(3, Some(7))), Ok(PeerKind::Unlisted));
        assert_eq!(policy.check(&hello(3, None)), unknown(3));
    }

    #[test]
    fn a_member_with_another_store_is_rejected() {
        let policy = bound(0);
        for cluster in [None, Some(7)] {
            // It may have crashed before it was bound to the cluster.
            assert_eq!(policy.check(&hello(2, cluster)), Ok(PeerKind::Member));
            let replaced = HandshakeRejection::DiskReplaced { node: NodeId(2), known: StoreId(22), found: StoreId(23) };
            assert_eq!(policy.check(&Hello { store: StoreId(23), ..hello(2, cluster) }), Err(replaced));
        }
    }

    #[test]
    fn a_node_outside_the_membership_is_unlisted_unless_it_was_removed() {
        let mut policy = bound(0);
        assert_eq!(policy.check(&hello(4, Some(7))), Ok(PeerKind::Unlisted));
        policy.set_members(&members(0, &FOUNDERS[..2]));
        assert_eq!(policy.check(&hello(3, Some(7))), unknown(3));
        policy.set_members(&members(0, &FOUNDERS));
        assert_eq!(policy.check(&hello(3, Some(7))), Ok(PeerKind::Member));
    }

    #[test]
    fn a_peer_with_a_newer_membership_may_have_changed() {
        let mut policy = bound(4);
        let moved = Hello { address: "elsewhere:2".to_owned(), ..hello_with(5, 2, 22) };
        for unlisted in [hello_with(5, 2, 99), moved] {
            assert_eq!(policy.check(&unlisted), Ok(PeerKind::Unlisted));
            assert_eq!(policy.dial_target(NodeId(2), Some(&unlisted)), DialTarget::Source);
        }
        assert_eq!(policy.check(&hello_with(5, 2, 22)), Ok(PeerKind::Member), "it is as listed");
        policy.set_members(&members(5, &[(1, 11), (3, 33)]));
        assert_eq!(policy.check(&hello_with(6, 2, 99)), Ok(PeerKind::Unlisted), "it was removed and has joined again");
    }

    #[test]
    fn a_peer_without_a_newer_membership_must_match_the_list() {
        let policy = bound(4);
        for version in [0, 3, 4] {
            let found = policy.check(&hello_with(version, 2, 99));
            assert!(matches!(found, Err(HandshakeRejection::DiskReplaced { .. })), "{version}: {found:?}");
            // Its advertised address may be unusable for others.
            let moved = Hello { address: "elsewhere:2".to_owned(), ..hello_with(version, 2, 22) };
            assert_eq!(policy.check(&moved), Ok(PeerKind::Member));
            assert_eq!(policy.dial_target(NodeId(2), Some(&moved)), DialTarget::Address("127.0.0.1:1".to_owned()));
        }
        // A node without a cluster has not been added by any leader.
        let wiped = policy.check(&Hello { cluster: None, ..hello_with(9, 2, 99) });
        assert!(matches!(wiped, Err(HandshakeRejection::DiskReplaced { .. })), "{wiped:?}");
    }

    #[test]
    fn a_bootstrap_address_counts_while_the_member_is_unchanged() {
        let bootstrap_addresses =
            [(2, "bootstrap:2"), (9, "unused:9")].map(|(node, address)| (NodeId(node), address.to_owned()));
        let mut policy = PeerPolicy::new(hello(1, None), BTreeMap::from(bootstrap_addresses));
        policy.set_cluster(ClusterId(7));
        let mut moved = members(0, &FOUNDERS);
        moved.members.insert(NodeId(2), Member { address: "elsewhere:2".to_owned(), store: StoreId(22), priority: 0 });
        let (founders, replaced) = (members(0, &FOUNDERS), members(0, &[(1, 11), (2, 99), (3, 33)]));
        let other = members(0, &[(1, 11), (9, 99)]);
        let mut preferred = founders.clone();
        preferred.members.values_mut().for_each(|member| member.priority = 1);
        for (version, members, two, nine) in [
            (0, &founders, Some("bootstrap:2"), None),
            (1, &moved, Some("elsewhere:2"), None),
            (2, &founders, Some("bootstrap:2"), None),
            (3, &replaced, Some("127.0.0.1:1"), None),
            // Node 9 was not a founder.
            (4, &other, None, Some("127.0.0.1:1")),
            (5, &founders, Some("bootstrap:2"), None),
            (6, &preferred, Some("bootstrap:2"), None),
        ] {
            policy.set_members(&Membership { version, ..members.clone() });
            for (node, address) in [(2, two), (9, nine)] {
                let target = address.map_or(DialTarget::None, |address| DialTarget::Address(address.to_owned()));
                assert_eq!(policy.dial_target(NodeId(node), None), target, "node {node}, version {version}");
            }
        }
        assert_eq!(
            policy.dial_target(NodeId(2), Some(&hello_with(7, 2, 22))),
            DialTarget::Address("bootstrap:2".to_owned())
        );
        assert_eq!(policy.dial_target(NodeId(2), Some(&hello_with(7, 2, 99))), DialTarget::Source);
    }

    #[test]
    fn founders_with_different_snapshots_reject_each_other() {
        let restored = Hello { restored_from: Some(SnapshotId(5)), ..hello(2, None) };
        let found = HandshakeRejection::OtherSnapshot { expected: None, found: Some(SnapshotId(5)) };
        assert_eq!(forming().check(&restored), Err(found));
        // A node that joins a cluster may have any snapshot.
        assert_eq!(forming().check(&Hello { cluster: Some(ClusterId(7)), ..restored }), Ok(PeerKind::Member));
    }

    #[test]
    fn the_rejection_names_the_difference() {
        let (expected, found) = (EngineName::new("any"), EngineName::new("other"));
        for (remote, expected) in [
            (Hello { engine: found, ..hello(2, Some(7)) }, HandshakeRejection::OtherEngine { expected, found }),
            (hello(2, Some(8)), HandshakeRejection::OtherCluster { expected: ClusterId(7), found: ClusterId(8) }),
            (hello(1, Some(7)), HandshakeRejection::SameNode { node: NodeId(1) }),
        ] {
            assert_eq!(bound(0).check(&remote), Err(expected));
        }
    }
}
