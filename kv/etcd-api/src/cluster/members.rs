//! The members as etcd's API lists and changes them.
//!
//! A member is bound to its store id, which MemberAdd does not carry. So MemberAdd adds an unstarted learner, and the
//! node supplies its store id when it joins.

use consensus_api::{AppliedMembership, Member, MemberChange, Membership, NodeId, StoreId};
use kv_api::mvcc::Command;
use kv_core::Service;
use runtime::time::Instant;

use crate::Client;
use crate::error::AdminError;

/// A call of etcd's API that changes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MemberCall {
    /// Reserves a new id for the node that will join with this address, as a learner.
    Add {
        address: String,
    },
    Promote {
        id: u64,
    },
    Update {
        id: u64,
        address: String,
    },
    Remove {
        id: u64,
    },
}

/// Returns the members that this node knows, in order of id. Clients recognize an unstarted member by its empty name.
/// Peers use QUIC, but tools accept only etcd's schemes. So a URL says `https`, unless it was given with `http`.
pub(super) fn list(service: &Service) -> Vec<etcd_proto::Member> {
    let (membership, mut client_urls) = (service.status().replica().engine.membership, service.read().client_urls());
    let http_peers = service.read().http_peers();
    let message = |(node, member): (&NodeId, &Member)| etcd_proto::Member {
        id: node.0,
        name: if member.store == StoreId::NONE { String::new() } else { format!("node{node}") },
        peer_ur_ls: vec![format!("{}://{}", if http_peers.contains(node) { "http" } else { "https" }, member.address)],
        client_ur_ls: client_urls.remove(node).into_iter().collect(),
        is_learner: !membership.is_voter(*node),
    };
    membership.members.iter().map(message).collect()
}

/// Records the scheme of the peer URL that a member was just given. Returns the members afterwards.
pub(super) async fn record_scheme(client: &Client, id: u64, is_http: bool) -> Vec<etcd_proto::Member> {
    let (service, node) = (&client.store.service, NodeId(id));
    // The membership has changed already, and the scheme has no effect, so a failure must not fail the call.
    if service.read().http_peers().contains(&node) != is_http
        && let Err(error) = client.write(Command::SetPeerScheme { node, is_http }).await
    {
        tracing::warn!(%node, %error, "cannot record the scheme of the peer URL; repeat it with 'etcdctl member update'");
    }
    list(service)
}

/// Changes the membership. Returns the members once the change is in force at this node.
pub(super) async fn change(client: &Client, change: MemberCall) -> Result<Vec<etcd_proto::Member>, AdminError> {
    let (service, action) = (&client.store.service, describe(&change));
    let work = async {
        let wanted = |applied: &AppliedMembership| match member_change(change, applied)? {
            // The leader would reject this too, but only after most clients have given up.
            MemberChange::Promote(node) if !service.status().is_connected(node) => Err(AdminError::LearnerLags),
            change => Ok(vec![change]),
        };
        let deadline = Instant::now() + service.settings().request_timeout;
        service.admin().change_members(&client.principal, deadline, false, wanted).await?;
        Ok(list(service))
    };
    client.administer(&action, work).await
}

/// Returns the action for the audit line.
fn describe(change: &MemberCall) -> String {
    match change {
        MemberCall::Add { address } => format!("MemberAdd: {address}"),
        MemberCall::Promote { id } => format!("MemberPromote: node {id}"),
        MemberCall::Update { id, address } => format!("MemberUpdate: node {id} at {address}"),
        MemberCall::Remove { id } => format!("MemberRemove: node {id}"),
    }
}

/// Returns the change that the call asks for. This makes only the checks that have an etcd error message; the service
/// checks that the change is safe.
fn member_change(call: MemberCall, applied: &AppliedMembership) -> Result<MemberChange, AdminError> {
    let current = &*applied.latest;
    let member = |id| Some(NodeId(id)).filter(|node| current.contains(*node)).ok_or(AdminError::MemberNotFound);
    Ok(match call {
        MemberCall::Add { address } => {
            let node = unused_id(current, applied);
            check_address(current, node, &address)?;
            MemberChange::Add { node, address, store: StoreId::NONE }
        }
        MemberCall::Promote { id } if current.is_voter(member(id)?) => return Err(AdminError::NotALearner),
        MemberCall::Promote { id } => MemberChange::Promote(NodeId(id)),
        MemberCall::Update { id, address } => {
            check_address(current, member(id)?, &address)?;
            MemberChange::SetAddress(NodeId(id), address)
        }
        MemberCall::Remove { id } => MemberChange::Remove(member(id)?),
    })
}

/// Returns the lowest id that no member has, and no voter has ever had.
fn unused_id(current: &Membership, applied: &AppliedMembership) -> NodeId {
    let mut node = NodeId(1);
    while current.contains(node) || applied.voted.contains_key(&node) {
        node.0 += 1;
    }
    node
}

fn check_address(current: &Membership, node: NodeId, address: &str) -> Result<(), AdminError> {
    kv_api::protocol::check_address(node, address).map_err(|_| AdminError::InvalidUrls)?;
    let is_taken = current.members.iter().any(|(other, member)| *other != node && member.address == address);
    if is_taken { Err(AdminError::UrlExists) } else { Ok(()) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{Rejection, RequestError};
    use kv_core::testing::{FakeLog, Outcome};
    use tonic::Code;

    use super::*;
    use crate::maintenance::move_leader;
    use crate::test_node::TestNode;

    #[tokio::test]
    async fn a_change_that_may_have_been_applied_has_the_code_unknown() {
        let member = |id: u64| {
            (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(u128::from(id) + 6), priority: 0 })
        };
        let node = TestNode::over(FakeLog::new(Membership::of_voters([1, 2].map(member))));
        for (failure, code, status) in [
            (RequestError::Unknown { waited_ms: 1 }, Code::Unknown, 504),
            (RequestError::Stopped { reason: "shutdown".into() }, Code::Unknown, 504),
            (Rejection::NoLeader.into(), Code::Unavailable, 503),
            (Rejection::NoLiveMajority { voters: 1, responding: 0 }.into(), Code::FailedPrecondition, 400),
        ] {
            *node.log.change_failure.lock() = Some(failure.clone());
            let error = change(&node.client, MemberCall::Remove { id: 2 }).await.unwrap_err();
            assert_eq!((error.code(), error.audit_code().status()), (code, status));
            node.log.outcomes.lock().push_back(Outcome::Error(failure));
            assert_eq!(move_leader(&node.client, 2).await.unwrap_err().code(), code);
        }
    }
}
