//! Proposals that wait at the leader for a slot.
//!
//! A Raft leader can always append. A Multi-Paxos leader has no slot for a new command until it is
//! [established](crate::new_leader), or while a membership change fills the window. That is not overload, so the command waits instead of
//! being rejected. If the leader steps down first, the command is lost like an entry that no other node has received.

use consensus_api::{LogTime, Payload, Rejection};

use crate::MultiPaxosProtocol;
use crate::role::RoleState;

/// Returns the size of a command. Other payloads do not wait, because the checks before them would be outdated.
fn command_bytes(payload: &Payload) -> Option<usize> {
    payload.command().map(|data| data.len())
}

impl MultiPaxosProtocol {
    /// Proposes a value, or queues it until it has a slot.
    pub(crate) fn propose_or_queue(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let RoleState::Leader(leader) = &self.role else { return Err(Rejection::NotLeader { leader: self.leader() }) };
        if leader.queued.is_empty() && self.is_established() && self.may_propose() {
            self.propose_next(payload, log_time);
            return Ok(());
        }
        let limits = &self.config.limits;
        // Commands may wait only while a membership change cannot begin. Afterwards the queue must drain even under
        // load, because no other payload gets a slot until it is empty.
        let may_wait = self.check_changeable().is_err();
        let has_capacity = leader.queued.proposals.len() < limits.uncommitted_entries_max
            && leader.queued.bytes + leader.open.size_bytes() < limits.uncommitted_bytes_max;
        let bytes = command_bytes(&payload).filter(|_| may_wait && has_capacity).ok_or(Rejection::Busy)?;
        if let RoleState::Leader(leader) = &mut self.role {
            leader.queued.proposals.push_back((payload, log_time));
            leader.queued.bytes += bytes;
        }
        Ok(())
    }

    /// Proposes the queued commands, as far as there are slots.
    pub(crate) fn propose_queued(&mut self) {
        while matches!(&self.role, RoleState::Leader(leader) if !leader.queued.is_empty())
            && self.is_established()
            && self.may_propose()
            && let RoleState::Leader(leader) = &mut self.role
            && let Some((payload, log_time)) = leader.queued.proposals.pop_front()
        {
            leader.queued.bytes -= command_bytes(&payload).unwrap_or_default();
            self.propose_next(payload, log_time);
        }
    }
}
