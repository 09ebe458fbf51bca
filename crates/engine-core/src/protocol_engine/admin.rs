//! Membership changes, requested transfers and engine switches. The checks are the same for every protocol.

use std::sync::Arc;

use consensus_api::membership_change::{check, check_learner, check_live, new_voters};
use consensus_api::{Data, EngineName, Membership, Payload, Protocol, Rejection, RequestId};

use super::ProtocolEngine;
use super::leadership::TransferReason;
use crate::forwarding::AdminRequest;

impl<P: Protocol> ProtocolEngine<P> {
    pub(super) fn on_admin_request(&mut self, id: RequestId, request: AdminRequest) {
        self.observe_time();
        let outcome = match self.leadership.leader {
            None => Err(Rejection::NoLeader),
            Some(leader) if leader == self.config.node => self.execute_admin(id, request),
            Some(_) => self.forward_queue.admin(id, request),
        };
        self.reject_if_failed(id, outcome);
    }

    /// Executes a request at the leader, or [defers](super::deferred) it if commands wait for a slot.
    pub(super) fn execute_admin(&mut self, id: RequestId, request: AdminRequest) -> Result<(), Rejection> {
        let outcome = match &request {
            AdminRequest::ChangeMembership(target) => self.change_membership(id, target),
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
        if to == self.engines().in_era(self.leadership.ballot.era()).name {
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
        self.check_election_quorum()?;
        self.append(Payload::StopSign { id, engine: to, membership, position })
    }

    fn change_membership(&mut self, id: RequestId, target: &Membership) -> Result<(), Rejection> {
        self.check_not_transferring()?;
        let current = self.protocol.changeable_members()?;
        check(&current, target)?;
        let (me, status) = (self.config.node, self.protocol.status());
        let is_active = |node| node == me || self.protocol.is_active(node);
        for node in new_voters(&current, target).filter(|node| *node != me) {
            let match_index = status.progress.get(&node).copied().unwrap_or_default();
            let behind = status.commit_index.0.saturating_sub(match_index.0);
            check_learner(node, &current, target, behind, is_active(node))?;
        }
        check_live(&current, target, self.config.write_quorum, is_active)?;
        let membership = Arc::new(Membership { version: current.version + 1, ..target.clone() });
        self.append(Payload::Membership { id, membership })
    }
}
