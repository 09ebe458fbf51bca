//! Observes a leader whose state machine hangs.
//!
//! Such a leader still commits entries, but its own clients get no replies, and work that only the leader does stops. So
//! a voter that has applied more should lead. If the same command hangs at every node, no voter is ahead for long, and
//! the transfers end.

use consensus_api::{EngineStatus, LogIndex, MonoTime, NodeId, Protocol};

use crate::ProtocolEngine;
use crate::detector::stall_timeout;

/// A period in which a leader's state machine has had entries to apply, and has applied none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ApplyWait {
    applied: LogIndex,
    since: MonoTime,
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Returns whether the state machine has applied nothing for a stall timeout. Call this several times per election
    /// timeout.
    pub(super) fn observe_stalled_applier(&mut self) -> bool {
        let applied = self.apply_queue.applied();
        let before = self.apply_wait.take().filter(|wait| wait.applied == applied);
        if self.apply_queue.emitted() == applied {
            return false;
        }
        let wait = self.apply_wait.insert(before.unwrap_or(ApplyWait { applied, since: self.now }));
        self.now.since(wait.since) >= stall_timeout(&self.config.timing)
    }

    /// Returns the best of the voters that have applied more than this node. The wait then starts again, since a leader
    /// rejects requests during each attempt to transfer its leadership.
    pub(super) fn take_voter_ahead(&mut self, status: &EngineStatus) -> Option<NodeId> {
        let is_ahead =
            |voter: &NodeId| self.current_report(*voter).is_some_and(|it| it.applied > self.apply_queue.applied());
        let voter = self.best_of(status.membership.voters.iter().copied().filter(is_ahead), status)?;
        self.apply_wait = None;
        Some(voter)
    }
}
