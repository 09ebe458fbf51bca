//! The changes that an operator makes to single members, and the membership that they lead to.
//!
//! Each change describes the wanted result, so it is safe to repeat. Several changes together form one change of the
//! membership: to replace a voter, promote the new node and remove the old node.

use crate::ids::{NodeId, StoreId};
use crate::membership::{AppliedMembership, Member, Membership};

/// A change to one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// Adds a node as a learner. A node that is a member already keeps its role and its priority, and gets the address.
    Add {
        /// The node's id.
        node: NodeId,
        /// The address at which peers reach the node, as `host:port`.
        address: String,
        /// The id of the node's store, or [`StoreId::NONE`] to reserve the node id for a node that joins later.
        store: StoreId,
    },
    /// Makes a member a voter.
    Promote(NodeId),
    /// Makes a member a learner.
    Demote(NodeId),
    /// Removes a node if it is a member.
    Remove(NodeId),
    /// Sets the `host:port` of a member.
    SetAddress(NodeId, String),
    /// Sets the [leader priority](Member::priority) of a member.
    SetPriority(NodeId, u8),
}

/// The reason why a [`MemberChange`] does not fit the current members. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The node is not a member.
    #[error("node {node} is not a member; add it as a learner first")]
    NotAMember {
        /// The requested node.
        node: NodeId,
    },
    /// The id has voted with another store, whose votes the new node would lack.
    #[error("node {node} has voted with another disk (store {store}); use a node id that was never used")]
    HasVoted {
        /// The requested id.
        node: NodeId,
        /// The store that has voted under this id.
        store: StoreId,
    },
    /// The id belongs to a learner with another store.
    #[error("node {node} is a learner at {address} with store {store}; remove it first, or use another node id")]
    OtherStore {
        /// The requested id.
        node: NodeId,
        /// The address of the learner.
        address: String,
        /// The store of the learner.
        store: StoreId,
    },
    /// The learner's id is reserved, but its node has not joined.
    #[error("node {node} has not joined yet, so it cannot vote; start it, and let it join")]
    NotJoined {
        /// The learner.
        node: NodeId,
    },
}

impl AppliedMembership {
    /// Returns the latest members with `changes` applied in order. The result keeps the version that it follows, as
    /// [`change_membership`](crate::ReplicatedLog::change_membership) expects.
    ///
    /// # Errors
    /// [`MemberError`] for the first change that does not fit.
    pub fn with_changes(&self, changes: &[MemberChange]) -> Result<Membership, MemberError> {
        let mut target = Membership::clone(&self.latest);
        for change in changes {
            match *change {
                MemberChange::Add { node, ref address, store } => self.add(&mut target, node, address, store)?,
                MemberChange::Promote(node) => {
                    if member(&mut target, node)?.store == StoreId::NONE {
                        return Err(MemberError::NotJoined { node });
                    }
                    target.learners.remove(&node);
                    target.voters.insert(node);
                }
                MemberChange::Demote(node) => {
                    member(&mut target, node)?;
                    target.voters.remove(&node);
                    target.learners.insert(node);
                }
                MemberChange::Remove(node) => {
                    target.voters.remove(&node);
                    target.learners.remove(&node);
                    target.members.remove(&node);
                }
                MemberChange::SetAddress(node, ref address) => member(&mut target, node)?.address.clone_from(address),
                MemberChange::SetPriority(node, priority) => member(&mut target, node)?.priority = priority,
            }
        }
        Ok(target)
    }

    fn add(&self, target: &mut Membership, node: NodeId, address: &str, store: StoreId) -> Result<(), MemberError> {
        if let Some(voted) = self.voted.get(&node).filter(|voted| **voted != store) {
            return Err(MemberError::HasVoted { node, store: *voted });
        }
        let added = Member { address: address.to_owned(), store, priority: target.priority(node) };
        match target.members.insert(node, added) {
            Some(listed) if listed.store != store && listed.store != StoreId::NONE => {
                return Err(MemberError::OtherStore { node, address: listed.address, store: listed.store });
            }
            Some(_) => {}
            None => drop(target.learners.insert(node)),
        }
        Ok(())
    }
}

fn member(membership: &mut Membership, node: NodeId) -> Result<&mut Member, MemberError> {
    membership.members.get_mut(&node).ok_or(MemberError::NotAMember { node })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::MemberChange::{Demote, Promote, Remove, SetAddress, SetPriority};
    use super::*;
    use crate::ids::LogIndex;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    fn add(node: NodeId, store: u128) -> MemberChange {
        MemberChange::Add { node, address: format!("h:{node}"), store: StoreId(store) }
    }

    /// Returns a cluster that began with voter 1 on store 11, after these changes.
    fn after(changes: &[MemberChange]) -> AppliedMembership {
        let founder = Member { address: "h:1".into(), store: StoreId(11), priority: 0 };
        let mut applied = AppliedMembership::initial(Arc::new(Membership::of_voters([(ONE, founder)])));
        let target = Membership { version: 1, ..applied.with_changes(changes).unwrap() };
        assert!(applied.apply(LogIndex(1), &Arc::new(target)));
        applied
    }

    #[test]
    fn repeating_a_change_alters_nothing() {
        let changes = [add(TWO, 22), SetPriority(TWO, 3), Promote(TWO), SetAddress(ONE, "h:9".into()), Demote(ONE)];
        for end in 1..=changes.len() {
            let applied = after(&changes[..end]);
            assert_ne!(applied.latest, after(&changes[..end - 1]).latest);
            assert_eq!(applied.with_changes(&[changes[end - 1].clone(), add(TWO, 22)]).unwrap(), *applied.latest);
        }
    }

    #[test]
    fn only_a_removal_accepts_a_node_that_is_no_member() {
        let applied = after(&[]);
        for change in [Promote(TWO), Demote(TWO), SetAddress(TWO, "h:2".into()), SetPriority(TWO, 1)] {
            assert_eq!(applied.with_changes(&[change]), Err(MemberError::NotAMember { node: TWO }));
        }
        assert_eq!(applied.with_changes(&[Remove(TWO)]).unwrap(), *applied.latest);
    }

    #[test]
    fn an_id_that_has_voted_is_bound_to_its_store_for_good() {
        let replaced = after(&[add(TWO, 22), Promote(TWO), Remove(ONE)]);
        assert_eq!(
            replaced.with_changes(&[add(ONE, 12)]),
            Err(MemberError::HasVoted { node: ONE, store: StoreId(11) })
        );
        assert!(replaced.with_changes(&[add(ONE, 11)]).is_ok());
    }

    #[test]
    fn a_learner_changes_its_store_only_after_its_removal() {
        let applied = after(&[add(TWO, 22)]);
        assert!(matches!(applied.with_changes(&[add(TWO, 23)]), Err(MemberError::OtherStore { .. })));
        assert!(applied.with_changes(&[Remove(TWO), add(TWO, 23)]).is_ok());
    }

    #[test]
    fn a_reserved_id_votes_only_once_its_node_has_joined() {
        let reserved = after(&[add(TWO, StoreId::NONE.0)]);
        assert_eq!(reserved.with_changes(&[Promote(TWO)]), Err(MemberError::NotJoined { node: TWO }));
        assert!(reserved.with_changes(&[add(TWO, 22), Promote(TWO)]).unwrap().is_voter(TWO));
    }
}
