//! The membership that a `POST /v1/members` asks for.

use std::collections::BTreeMap;

use consensus_api::{AppliedMembership, Member, Membership, NodeId, StoreId};
use kv_client::protocol::{ErrorCode, MemberRequest};

use super::{NO_STORE, drop_member, member_id};
use crate::http::ApiError;

#[derive(Debug)]
pub(crate) struct MemberChange {
    node: NodeId,
    address: Option<String>,
    store: Option<StoreId>,
    learner: bool,
    priority: Option<u8>,
    /// The member to remove in the same change.
    replaces: Option<NodeId>,
}

impl MemberChange {
    /// Checks everything that does not depend on the current members.
    pub(crate) fn of(request: MemberRequest) -> Result<MemberChange, ApiError> {
        let node = member_id(request.id)?;
        let store = request.store.as_deref().map(parse_store).transpose()?;
        if let Some(address) = &request.address {
            kv_client::protocol::check_address(node, address)
                .map_err(|error| ApiError::bad_input(error.to_string()))?;
        }
        let replaces = request.replaces.map(member_id).transpose()?;
        if replaces == Some(node) {
            return Err(ApiError::bad_input(format!("node {node} cannot replace itself; remove \"replaces\"")));
        }
        Ok(MemberChange {
            node,
            address: request.address,
            store,
            learner: request.learner,
            priority: request.priority,
            replaces,
        })
    }

    /// Returns the new membership.
    pub(crate) fn target(&self, present: &Membership, applied: &AppliedMembership) -> Result<Membership, ApiError> {
        let node = self.node;
        let member = self.member(present, applied)?;
        // A new address or a priority does not make a learner a voter.
        let has_moved = present.members.get(&node).is_some_and(|known| known.address != member.address);
        let stays_learner = (has_moved || self.priority.is_some()) && present.learners.contains(&node);
        let mut target = present.clone();
        target.members.insert(node, member);
        let (joined, left) = match self.learner || stays_learner {
            true => (&mut target.learners, &mut target.voters),
            false => (&mut target.voters, &mut target.learners),
        };
        joined.insert(node);
        left.remove(&node);
        // If the member to replace is missing, either this request was applied before, or there never was such a
        // member.
        if let Some(replaced) = self.replaces
            && !drop_member(&mut target, replaced)
            && !target.same_members(present)
        {
            return Err(ApiError::no_such_member(replaced));
        }
        Ok(target)
    }

    /// Returns the member with its address and store. A node that has had a store must keep that store.
    fn member(&self, present: &Membership, applied: &AppliedMembership) -> Result<Member, ApiError> {
        let node = self.node;
        let known = present.members.get(&node);
        let member = match (known, &self.address, self.store) {
            (Some(known), address, store) => Member {
                address: address.clone().unwrap_or_else(|| known.address.clone()),
                store: store.unwrap_or(known.store),
                priority: self.priority.unwrap_or(known.priority),
            },
            (None, Some(address), Some(store)) => {
                Member { address: address.clone(), store, priority: self.priority.unwrap_or(0) }
            }
            (None, ..) => {
                let message = format!(
                    "node {node} is not a member, and a new member needs an address and a store; start the node with --join, \
                     or get its store id from 'kv-service inspect'"
                );
                return Err(ApiError::bad_input(message));
            }
        };
        let alone = Membership { members: BTreeMap::from([(node, member.clone())]), ..Membership::default() };
        if let Some((node, voted)) = applied.replaced_store(&alone) {
            let message = format!(
                "node {node} has voted with another disk (store {voted}), and a node id is bound to the disk that it has voted \
                 with; use a node id that was never used, and if node {node} has lost its disk, remove it with \
                 DELETE /v1/members/{node}"
            );
            return Err(ApiError::new(ErrorCode::IdInUse, message));
        }
        match known {
            Some(known) if known.store != member.store && known.store != NO_STORE => {
                let message = format!(
                    "node {node} is a learner at {} with store {}, but the request has store {}; if its disk was replaced, \
                     remove the member first with DELETE /v1/members/{node}, otherwise use another node id",
                    known.address, known.store, member.store
                );
                Err(ApiError::new(ErrorCode::IdInUse, message))
            }
            _ => Ok(member),
        }
    }
}

fn parse_store(text: &str) -> Result<StoreId, ApiError> {
    let is_hex = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let store = if is_hex { u128::from_str_radix(text, 16).ok() } else { None };
    store
        .filter(|store| *store != 0)
        .map(StoreId)
        .ok_or_else(|| ApiError::bad_input("invalid store id; use the 32 hexadecimal digits from 'kv-service inspect'"))
}
