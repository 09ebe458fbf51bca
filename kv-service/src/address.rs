//! Checks a member's address by the cluster's rules.

use consensus_api::membership_change;
use consensus_api::{Member, Membership, NodeId, Rejection, StoreId};

pub(crate) fn check(node: NodeId, address: &str) -> Result<(), Rejection> {
    let alone = Membership::of_voters([(node, Member { address: address.to_owned(), store: StoreId(1), priority: 0 })]);
    membership_change::check(&alone, &alone)
}
