//! Membership changes, requested transfers and engine switches. The checks are the same for every protocol.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus_api::membership_change::{check, check_learner, check_live, check_working_voters, new_voters};
use consensus_api::{Data, EngineName, Membership, NodeId, Payload, Protocol, Rejection, RequestId};

use super::ProtocolEngine;
use super::leadership::TransferReason;
use crate::forwarding::AdminRequest;

impl<P: Protocol> ProtocolEngine<P> {
    pub(super) fn on_admin_request(&mut self, id: RequestId, request: AdminRequest) {
        self.observe_time();
        let outcome = match self.leadership.leader {
            None => Err(Rejection::NoLeader),
            Some(leader) if leader == self.config.node => self.begin_admin(id, request),
            Some(_) => self.forward_queue.admin(id, request),
        };
        self.reject_if_failed(id, outcome);
    }

    /// Proposes a change at the leader without asking the voters, for the tests of a protocol that play its peers by hand.
    #[doc(hidden)]
    pub fn change_without_confirmation(&mut self, id: RequestId, target: Arc<Membership>) {
        self.has_output = true;
        let outcome = self.execute_admin(id, AdminRequest::ChangeMembership { target, is_forced: true });
        self.reject_if_failed(id, outcome);
    }

    /// At the leader, executes a request, or first lets the voters [confirm](super::confirmation) that they work.
    pub(super) fn begin_admin(&mut self, id: RequestId, request: AdminRequest) -> Result<(), Rejection> {
        let members = self.protocol.status().membership;
        let mut voters: BTreeSet<NodeId> = members.all_voters().collect();
        match &request {
            AdminRequest::ChangeMembership { target, .. } if target.voters != members.voters => {
                self.check_change(target)?;
                voters.extend(&target.voters);
            }
            _ if self.needs_election(&request) && members.has_small_write_quorum(self.config.write_quorum) => {
                self.check_election_quorum(|node| self.is_active(node))?;
            }
            _ => return self.execute_admin(id, request),
        }
        self.begin_confirmation(id, request, voters)
    }

    fn needs_election(&self, request: &AdminRequest) -> bool {
        match request {
            AdminRequest::ChangeMembership { .. } => false,
            AdminRequest::TransferLeadership(to) => *to != Some(self.config.node),
            AdminRequest::SwitchEngine(to) => *to != self.engines().in_era(self.leadership.ballot.era()).name,
        }
    }

    /// Checks whether the request may be executed if these voters work. Unless the list `is_final`, the others may too.
    pub(super) fn check_confirmed(
        &self,
        request: &AdminRequest,
        confirmed: &BTreeSet<NodeId>,
        is_final: bool,
    ) -> Result<(), Rejection> {
        let works = |node| confirmed.contains(&node);
        let AdminRequest::ChangeMembership { target, is_forced } = request else {
            return self.check_election_quorum(works);
        };
        let current = self.protocol.status().membership;
        self.check_new_voters(&current, target, works)?;
        if !is_forced {
            check_working_voters(&current, target, |node| works(node) || !is_final && !target.is_voter(node))?;
        }
        check_live(&current, target, self.config.write_quorum, works)
    }

    /// Executes a request at the leader, or [defers](super::deferred) it if commands wait for a slot.
    pub(super) fn execute_admin(&mut self, id: RequestId, request: AdminRequest) -> Result<(), Rejection> {
        let outcome = match &request {
            AdminRequest::ChangeMembership { target, .. } => self.change_membership(id, target),
            AdminRequest::TransferLeadership(to) => return self.begin_transfer(TransferReason::Request(id), *to),
            AdminRequest::SwitchEngine(to) => self.switch_engine(id, *to),
        };
        if outcome == Err(Rejection::Busy) && !self.deferred.is_empty() && self.deferred.admin.is_none() {
            self.deferred.admin = Some((id, request));
            return Ok(());
        }
        outcome
    }

    fn switch_engine(&mut self, id: RequestId, to: EngineName) -> Result<(), Rejection> {
        if !self.needs_election(&AdminRequest::SwitchEngine(to)) {
            // Only a committed entry shows that this era has not ended.
            return self.append(Payload::Command { id, data: Data::default() });
        }
        let Some(position) = self.engines().position_of(to) else {
            return Err(Rejection::Unsupported { what: format!("a switch to {to}") });
        };
        // Each protocol changes membership in its own way, and cannot complete a change that another has begun.
        let membership = self.protocol.changeable_members()?;
        if self.protocol.status().is_changing {
            return Err(Rejection::ChangePending);
        }
        self.append(Payload::StopSign { id, engine: to, membership, position })
    }

    fn change_membership(&mut self, id: RequestId, target: &Membership) -> Result<(), Rejection> {
        self.check_change(target)?;
        let membership = Arc::new(Membership { version: target.version + 1, ..target.clone() });
        self.append(Payload::Membership { id, membership })
    }

    /// Rejects a change that no report of the voters could make acceptable.
    fn check_change(&self, target: &Membership) -> Result<(), Rejection> {
        self.check_not_transferring()?;
        let current = self.protocol.changeable_members()?;
        check(&current, target)?;
        self.check_new_voters(&current, target, |node| self.is_active(node))?;
        check_live(&current, target, self.config.write_quorum, |_| true)
    }

    fn check_new_voters(
        &self,
        current: &Membership,
        target: &Membership,
        works: impl Fn(NodeId) -> bool,
    ) -> Result<(), Rejection> {
        let status = self.protocol.status();
        new_voters(current, target).filter(|node| *node != self.config.node).try_for_each(|node| {
            let match_index = status.progress.get(&node).copied().unwrap_or_default();
            check_learner(node, current, target, status.commit_index.0.saturating_sub(match_index.0), works(node))
        })
    }

    /// Returns whether a node is this leader, or has responded to it within an election timeout.
    pub(super) fn is_active(&self, node: NodeId) -> bool {
        node == self.config.node || self.protocol.is_active(node)
    }
}
