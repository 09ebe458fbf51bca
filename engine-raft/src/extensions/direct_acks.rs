//! Raft's part of [direct acknowledgements](engine_core::direct_acks): a follower applies the commit rule itself.
//!
//! **Why it is safe.** Leader Completeness (paper §5.4.3) needs a quorum that has stored the entry in the entry's own term. It
//! does not need the leader to know. The follower counts by its committed configuration K, and no change lies between K and
//! the entry. The leader may already count by K's successor, but every election quorum of K or of a successor shares a voter
//! with each write quorum of K ([`membership`](crate::membership)).

use consensus_api::{AppliedMembership, BallotRange, QuorumView};

use crate::RaftProtocol;
use crate::role::RoleState;

impl RaftProtocol {
    pub(crate) fn view_of_log(&self) -> QuorumView<'_> {
        let AppliedMembership { latest, since, .. } = self.log.configs().committed();
        let (commit, last) = (self.log.commit(), self.log.last());
        QuorumView { commit, last, members: latest, members_after: *since, has_pending_change: false }
    }

    /// Commits the entries if they are of the current term, and the log still has them.
    pub(crate) fn on_stored(&mut self, run: BallotRange) {
        let is_current = matches!(self.role, RoleState::Follower { .. }) && run.ballot.round == self.ballot.round;
        if is_current && self.log.ballot_at(run.last) == Some(run.ballot) {
            self.log.commit_through(run.last);
            self.follower.verified = self.follower.verified.max(run.last);
        }
    }
}
