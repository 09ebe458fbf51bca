//! The members as etcd's API lists and changes them.
//!
//! A member is bound to its store, which MemberAdd cannot know. So it adds an unstarted learner, and the node brings its
//! store when it joins.

use consensus_api::{AppliedMembership, Member, Membership, NodeId};
use etcd_api::admin::{AdminError, MemberChange, MemberInfo};

use crate::members::{NO_STORE, drop_member};
use crate::service::Service;

pub(super) fn list(service: &Service) -> Vec<MemberInfo> {
    let (membership, mut client_urls) = (service.log.status().engine.membership, service.kv.client_urls());
    let info = |(node, member): (&NodeId, &Member)| MemberInfo {
        id: node.0,
        address: member.address.clone(),
        client_url: client_urls.remove(node),
        is_learner: !membership.is_voter(*node),
        is_started: member.store != NO_STORE,
    };
    membership.members.iter().map(info).collect()
}

/// Returns the action for the audit line.
pub(super) fn describe(change: &MemberChange) -> String {
    match change {
        MemberChange::Add { address } => format!("MemberAdd: {address}"),
        MemberChange::Promote { id } => format!("MemberPromote: node {id}"),
        MemberChange::Update { id, address } => format!("MemberUpdate: node {id} at {address}"),
        MemberChange::Remove { id } => format!("MemberRemove: node {id}"),
    }
}

/// Returns the membership after the change. It rejects what etcd has an error for; [`crate::members::change`] checks
/// safety.
pub(super) fn target(
    change: MemberChange,
    present: &Membership,
    applied: &AppliedMembership,
) -> Result<Membership, AdminError> {
    let member = |id| present.members.get(&NodeId(id)).ok_or(AdminError::MemberNotFound);
    let mut target = present.clone();
    match change {
        MemberChange::Add { address } => {
            let node = unused_id(present, applied);
            check_address(present, node, &address)?;
            target.members.insert(node, Member { address, store: NO_STORE, priority: 0 });
            target.learners.insert(node);
        }
        MemberChange::Promote { id } => {
            member(id)?;
            if !target.learners.remove(&NodeId(id)) {
                return Err(AdminError::NotALearner);
            }
            target.voters.insert(NodeId(id));
        }
        MemberChange::Update { id, address } => {
            let known = member(id)?.clone();
            check_address(present, NodeId(id), &address)?;
            target.members.insert(NodeId(id), Member { address, ..known });
        }
        MemberChange::Remove { id } => {
            member(id)?;
            drop_member(&mut target, NodeId(id));
        }
    }
    Ok(target)
}

/// Returns the lowest id that no member has, and no voter has ever had.
fn unused_id(present: &Membership, applied: &AppliedMembership) -> NodeId {
    let mut node = NodeId(1);
    while present.contains(node) || applied.voted.contains_key(&node) {
        node.0 += 1;
    }
    node
}

fn check_address(present: &Membership, node: NodeId, address: &str) -> Result<(), AdminError> {
    kv_client::protocol::check_address(node, address).map_err(|_| AdminError::InvalidUrls)?;
    let is_taken = present.members.iter().any(|(other, member)| *other != node && member.address == address);
    if is_taken { Err(AdminError::UrlExists) } else { Ok(()) }
}
