//! A store's identity: its node, engine and cluster.
//!
//! A new store gets a random id. A node that lost its disk returns with another id, and its peers reject it, because it
//! has lost its promises.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use twox_hash::XxHash3_64;

use crate::ids::{ClusterId, EngineName, NodeId, StoreId, first_half};
use crate::membership::Member;
use crate::options::AgreedOptions;
use crate::snapshot::SnapshotId;
use crate::write_quorum::WriteQuorum;

/// The node and engine that a store belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOwner {
    /// The node that created the store.
    pub node: NodeId,
    /// The cluster's first engine. A switch of engines does not change it.
    pub engine: EngineName,
}

impl StoreOwner {
    /// Creates an owner from a node id and the cluster's first engine.
    pub const fn new(node: NodeId, engine: EngineName) -> StoreOwner {
        StoreOwner { node, engine }
    }
}

/// The members and settings with which a cluster is bootstrapped. Their hash is the cluster's id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialCluster {
    /// The first voters, sorted by node id.
    pub founders: Vec<(NodeId, Member)>,
    /// The snapshot from which the cluster was bootstrapped, if any.
    pub restored_from: Option<SnapshotId>,
    /// The size of a write quorum, which is fixed for the lifetime of the cluster.
    pub write_quorum: WriteQuorum,
    /// The engine options on which all members must agree, which are fixed for the lifetime of the cluster.
    pub options: AgreedOptions,
}

impl InitialCluster {
    /// Creates a cluster whose quorums are majorities, and whose options have their defaults.
    pub fn new(
        founders: impl IntoIterator<Item = (NodeId, Member)>,
        restored_from: Option<SnapshotId>,
    ) -> InitialCluster {
        let mut founders: Vec<_> = founders.into_iter().collect();
        founders.sort_unstable();
        InitialCluster {
            founders,
            restored_from,
            write_quorum: WriteQuorum::Majority,
            options: AgreedOptions::default(),
        }
    }

    /// Returns the first half of the SHA-256 of all fields except the members' priorities. The id is unique because
    /// store ids are unique. It covers the addresses and the snapshot, because initial members that disagree on them
    /// would have different tables.
    pub fn cluster_id(&self) -> ClusterId {
        let mut hash = Sha256::new();
        for (node, Member { address, store, .. }) in &self.founders {
            hash.update(node.0.to_be_bytes());
            hash.update(store.0.to_be_bytes());
            hash.update((address.len() as u64).to_be_bytes());
            hash.update(address);
        }
        if let Some(snapshot) = self.restored_from {
            // A member adds more bytes than a snapshot id, so the two cannot be confused.
            hash.update(snapshot.0.to_be_bytes());
        }
        if let Some(size) = self.write_quorum.fixed_size() {
            // Nodes that disagree on it must not connect.
            hash.update([size]);
        }
        for assignment in self.options.assignments() {
            hash.update((assignment.len() as u64).to_be_bytes());
            hash.update(assignment);
        }
        ClusterId(first_half(&hash.finalize().into()))
    }
}

/// A store's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdent {
    /// The random id that was chosen when the store was created.
    pub store: StoreId,
    /// The node and engine that the store belongs to.
    pub owner: StoreOwner,
    /// The cluster's id, or `None` until the node has bootstrapped or joined a cluster.
    pub cluster: Option<ClusterId>,
    /// The cluster's initial members and settings. They are empty while `cluster` is `None`.
    pub initial: InitialCluster,
    /// The number of times that the store was opened. It does not identify a process, because a blank, restored
    /// or copied store repeats it.
    pub boots: u64,
}

impl StoreIdent {
    /// Creates the identity of a blank store, which belongs to no cluster and has a boot count of zero.
    pub fn new(store: StoreId, owner: StoreOwner) -> StoreIdent {
        StoreIdent { store, owner, cluster: None, initial: InitialCluster::default(), boots: 0 }
    }

    /// Returns the identity after the node has bootstrapped or joined a cluster.
    ///
    /// # Errors
    /// The current cluster's id if the store belongs to a different cluster: a store never changes its cluster.
    pub fn bound_to(&self, initial: InitialCluster) -> Result<StoreIdent, ClusterId> {
        let cluster = initial.cluster_id();
        match self.cluster {
            Some(current) if current != cluster => Err(current),
            _ => Ok(StoreIdent { cluster: Some(cluster), initial, ..self.clone() }),
        }
    }
}

/// One start of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStart {
    /// The id of the store that started.
    pub store: StoreId,
    /// The value of [`StoreIdent::boots`] at this start.
    pub boots: u64,
    /// A random number that changes with each start.
    pub incarnation: u64,
}

impl StoreStart {
    /// Returns the [boot id](crate::EngineConfig::boot) of this start, a 64-bit hash of all fields. It does not rely on
    /// the stored fields, which a copy of the store shares: the random incarnation makes it unique.
    pub fn boot_id(&self) -> u64 {
        let parts = [self.store.0, self.boots.into(), self.incarnation.into()];
        XxHash3_64::oneshot(parts.map(u128::to_le_bytes).as_flattened())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_starts_of_one_copy_have_different_boot_ids() {
        let boot_id = |incarnation| StoreStart { store: StoreId(1), boots: 5, incarnation }.boot_id();
        assert_ne!(boot_id(77), boot_id(78));
    }

    fn founder(node: u64, store: u128) -> (NodeId, Member) {
        (NodeId(node), Member { address: String::new(), store: StoreId(store), priority: 0 })
    }

    #[test]
    fn the_cluster_id_depends_on_the_founders_and_their_snapshot() {
        let id = |founders: &[(u64, u128)], restored_from: Option<u128>| {
            let founders = founders.iter().map(|(node, store)| founder(*node, *store));
            InitialCluster::new(founders, restored_from.map(SnapshotId)).cluster_id()
        };
        let cluster = id(&[(1, 10), (2, 20)], None);
        assert_eq!(cluster, id(&[(2, 20), (1, 10)], None));
        assert_ne!(cluster, id(&[(1, 10)], None));
        assert_ne!(cluster, id(&[(1, 10), (2, 21)], None));
        assert_ne!(cluster, id(&[(1, 10), (2, 20)], Some(0)), "starting without a snapshot differs from any snapshot");
        assert_ne!(id(&[(1, 10), (2, 20)], Some(0)), id(&[(1, 10), (2, 20)], Some(1)));
    }

    #[test]
    fn the_cluster_id_depends_on_the_write_quorum() {
        let initial = InitialCluster::new([founder(1, 10), founder(2, 20)], None);
        let id = |size| InitialCluster { write_quorum: WriteQuorum::from_size(size), ..initial.clone() }.cluster_id();
        assert!(id(None) != id(Some(2)) && id(Some(1)) != id(Some(2)));
    }

    #[test]
    fn a_store_never_changes_its_cluster() {
        let owner = StoreOwner::new(NodeId(1), EngineName::new("any"));
        let blank = StoreIdent::new(StoreId(10), owner);
        let (ours, other) =
            (InitialCluster::new([founder(1, 10)], None), InitialCluster::new([founder(1, 10), founder(2, 20)], None));
        let bound = blank.bound_to(ours.clone());
        assert_eq!(bound.as_ref().map(|bound| bound.cluster), Ok(Some(ours.cluster_id())));
        let bound = bound.unwrap_or(blank);
        assert_eq!(bound.bound_to(ours.clone()), Ok(bound.clone()));
        assert_eq!(bound.bound_to(other), Err(ours.cluster_id()));
    }
}
