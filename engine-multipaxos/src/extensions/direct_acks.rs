//! Multi-Paxos's part of [direct acknowledgements](engine_core::direct_acks): every acceptor tells every learner, as in
//! "Paxos Made Simple" §2.3.
//!
//! A value that a node has learnt is acknowledged like a value that it has accepted. That is harmless, because it is chosen.

use consensus_api::{BallotRange, LogId, QuorumView};

use crate::MultiPaxosProtocol;
use crate::role::RoleState;

impl MultiPaxosProtocol {
    pub(crate) fn view_of_log(&self) -> QuorumView<'_> {
        // A change is proposed only once its predecessor is in force, so the current members decide the slots after its entry.
        let has_pending_change = !self.is_latest_active();
        let (proposed_at, effective_from) = (self.log.configs().committed().since, self.log.effective_from());
        QuorumView {
            commit: self.log.chosen_through(),
            last: LogId { index: self.accepted_through(), ballot: self.ballot },
            members: self.current(),
            members_after: if has_pending_change { proposed_at } else { effective_from.previous() },
            has_pending_change,
        }
    }

    /// Advances over the slots that still hold the ballot's values.
    pub(crate) fn on_stored(&mut self, run: BallotRange) {
        if matches!(self.role, RoleState::Follower { .. }) {
            self.log.choose_accepted(run.ballot, run.last);
            self.follow_leader_commit();
        }
    }
}
