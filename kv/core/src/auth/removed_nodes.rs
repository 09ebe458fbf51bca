//! Ends the trust in a node that was removed: its certificate is no admin, and its copy of the users grants nothing.
//!
//! The certificate of a node that has never voted keeps the role, because a new node needs it to join the cluster.
//! An id that has voted cannot join with a blank store, so its certificate does not need the role any more.

use consensus_api::NodeId;

use super::{Auth, Principal};

impl Auth {
    /// Returns whether this node is a member. No change of the users waits for any other node, or reaches it.
    pub(super) fn is_member(&self) -> bool {
        self.backend.kv.may_be_member(self.backend.settings.identity.node)
    }

    /// Returns the node whose certificate authenticates the principal, if that node is a removed voter.
    pub(super) fn removed_node(&self, principal: &Principal) -> Option<NodeId> {
        let node = principal.node()?;
        let members = self.backend.applied_members();
        (members.voted.contains_key(&node) && !members.latest.contains(node)).then_some(node)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use consensus_api::{Member, Membership, ReplicatedLog, StoreId};
    use kv_machine::AuthChange;
    use transport_quic::CertificateName;

    use super::*;
    use crate::auth::{Caller, Need};
    use crate::error::AuthError;
    use crate::testing::FakeLog;

    fn voters(nodes: &[u64]) -> Membership {
        let member = |node: u64| Member { address: format!("host:{node}"), store: StoreId(node.into()), priority: 0 };
        Membership::of_voters(nodes.iter().map(|node| (NodeId(*node), member(*node))))
    }

    #[tokio::test]
    async fn the_certificate_of_a_removed_voter_is_no_admin() {
        let log = FakeLog::new(voters(&[1, 2]));
        log.change_users(&AuthChange::SetEnabled(true));
        let service = log.service();
        let check = |node: u64| {
            let certificate = Some(CertificateName::node(NodeId(node), "test").unwrap().into());
            let caller = Caller {
                address: [10, 0, 0, 1].into(),
                port: 0,
                api: crate::auth::Api::Http,
                certificate,
                is_encrypted: true,
            };
            service.auth().permissions(&Principal::new(caller, None)).check(Need::CLUSTER_ADMIN)
        };
        assert_eq!(check(2), Ok(()));
        log.change_membership(Arc::new(voters(&[1])), Duration::ZERO).await.unwrap();
        assert_eq!([1, 2, 3].map(check), [Ok(()), Err(AuthError::RemovedNode { node: NodeId(2) }), Ok(())]);
    }
}
