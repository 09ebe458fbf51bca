//! Derives the changes that a `POST /v1/members` request asks for.

use consensus_api::{AppliedMembership, Member, MemberChange, NodeId, Rejection, StoreId};
use kv_api::protocol::{MemberRequest, check_address};
use runtime::time::Instant;

use super::Admin;
use super::members::{member_id, no_such_member, refusal};
use crate::auth::Principal;
use crate::backend::Settings;
use crate::error::Error;

impl Admin {
    /// Adds a member, promotes a learner, or changes a member's address or priority.
    ///
    /// # Errors
    /// The errors of [`Admin::change_members`]. The code is `BadInput` if the request is invalid or the
    /// node's settings differ from the cluster's, and `IdInUse` if the node id belongs to another store.
    pub async fn put_member(
        &self,
        principal: &Principal,
        request: MemberRequest,
        deadline: Instant,
    ) -> Result<(), Error> {
        check_settings(&self.backend.settings, &request)?;
        let request = CheckedRequest::of(request)?;
        if self.is_join_of_founder(&request) {
            return Ok(());
        }
        self.change_members(principal, deadline, request.body.force, |applied| request.changes(applied)).await
    }

    /// Returns whether the request comes from a founder that has missed the end of the bootstrap. It is a voter
    /// already, and there may be no quorum until it has joined. Only a node that joins names its engine.
    fn is_join_of_founder(&self, request: &CheckedRequest) -> bool {
        let is_sender = |(node, member): (&NodeId, &Member)| {
            (*node, Some(member.store), Some(&member.address))
                == (request.node, request.store, request.body.address.as_ref())
        };
        request.body.engine.is_some()
            && request.body.learner
            && self.backend.settings.initial.founders.iter().any(|(node, member)| is_sender((node, member)))
            && self.backend.log.status().engine.membership.members.iter().any(is_sender)
    }
}

/// Rejects a new node whose engine, write quorum or agreed engine options differ from the cluster's.
fn check_settings(settings: &Settings, request: &MemberRequest) -> Result<(), Error> {
    let (engine, write_quorum) = (settings.identity.first_engine, settings.initial.write_quorum);
    if let Some(other) = request.engine.as_deref().filter(|other| *other != engine.as_str()) {
        return Err(Error::bad_input(format!(
            "this cluster was bootstrapped with {engine}, but the node has {}; start the node with --engine {engine} \
             and an empty data directory",
            other.escape_debug()
        )));
    }
    if let Some(size) = request.write_quorum.filter(|size| Some(*size) != write_quorum.fixed_size()) {
        return Err(Error::bad_input(format!(
            "the write quorum of this cluster is {write_quorum}, but the node expects {size}; leave out --write-quorum"
        )));
    }
    let agreed = &settings.initial.options;
    settings.engines.options_of_member(engine, &request.engine_options, agreed).map_err(Error::bad_input)?;
    // Only a node that joins names its engine, and only that node knows the options of its build.
    if request.engine.is_some() {
        agreed.check_named(&request.engine_options).map_err(Error::bad_input)
    } else {
        Ok(())
    }
}

/// A request that has passed the checks which do not depend on the current members.
struct CheckedRequest {
    node: NodeId,
    store: Option<StoreId>,
    /// The member to remove in the same change.
    replaces: Option<NodeId>,
    body: MemberRequest,
}

impl CheckedRequest {
    fn of(body: MemberRequest) -> Result<CheckedRequest, Error> {
        let node = member_id(body.id)?;
        let store = body.store.as_deref().map(parse_store).transpose()?;
        if let Some(address) = &body.address {
            check_address(node, address).map_err(Error::bad_input)?;
        }
        let replaces = body.replaces.map(member_id).transpose()?;
        if replaces == Some(node) {
            return Err(Error::bad_input(format!("node {node} cannot replace itself; remove \"replaces\"")));
        }
        Ok(CheckedRequest { node, store, replaces, body })
    }

    /// Returns the changes, if the members are as the request expects.
    fn changes(&self, applied: &AppliedMembership) -> Result<Vec<MemberChange>, Error> {
        let (current, changes) = (&applied.latest, self.wanted_changes(applied)?);
        // This is the retry of a request that was applied. Its version is old, and the member that it replaces is gone.
        if applied.with_changes(&changes).map_err(refusal)?.same_members(current) {
            return Ok(changes);
        }
        if let Some(replaced) = self.replaces.filter(|replaced| !current.contains(*replaced)) {
            return Err(no_such_member(replaced));
        }
        match self.body.expect_version.filter(|expected| *expected != current.version) {
            Some(expected) => Err(Error::Log(Rejection::MembershipChanged { expected, current: current.version })),
            None => Ok(changes),
        }
    }

    fn wanted_changes(&self, applied: &AppliedMembership) -> Result<Vec<MemberChange>, Error> {
        let (node, body, current) = (self.node, &self.body, &applied.latest);
        let known = current.members.get(&node);
        let address = body.address.clone().or_else(|| Some(known?.address.clone()));
        let (Some(address), Some(store)) = (address, self.store.or_else(|| Some(known?.store))) else {
            return Err(Error::bad_input(format!(
                "node {node} is not a member, and a new member needs an address and a store; start the node with \
                 --join, or get its store id from 'kv-service inspect'"
            )));
        };
        // A new address or a priority does not make a learner a voter. In a retry, the address is no longer new.
        let is_move = body.address.is_some() && self.store.is_none();
        let has_moved = known.is_some_and(|known| known.address != address);
        // A replacement does, because the cluster would otherwise lose a voter.
        let keeps_role = (is_move || has_moved || body.priority.is_some()) && self.replaces.is_none();
        let stays_learner = keeps_role && current.learners.contains(&node);
        let role = if body.learner || stays_learner { MemberChange::Demote(node) } else { MemberChange::Promote(node) };
        let mut changes = vec![MemberChange::Add { node, address, store }, role];
        changes.extend(body.priority.map(|priority| MemberChange::SetPriority(node, priority)));
        changes.extend(self.replaces.map(MemberChange::Remove));
        Ok(changes)
    }
}

fn parse_store(text: &str) -> Result<StoreId, Error> {
    let is_hex = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let store = if is_hex { u128::from_str_radix(text, 16).ok() } else { None };
    store
        .filter(|store| *store != 0)
        .map(StoreId)
        .ok_or_else(|| Error::bad_input("invalid store id; use the 32 hexadecimal digits from 'kv-service inspect'"))
}
