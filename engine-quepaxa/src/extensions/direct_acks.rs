//! QuePaxa's part of [direct acknowledgements](engine_core::direct_acks): every node observes the leader's fast path.
//!
//! A recorder writes an entry under the leader's ballot and without a slot state only if the leader's proposal was the first
//! request in that slot ([`log`](crate::log)). So a majority of such entries is the decision of the fast path (paper §4.2).

use consensus_api::{BallotRange, LogId, QuorumView};

use crate::QuePaxaProtocol;

impl QuePaxaProtocol {
    pub(crate) fn view_of_log(&self) -> QuorumView<'_> {
        QuorumView {
            commit: self.log.decided_through(),
            last: LogId { index: self.log.last_index(), ballot: self.log.epoch() },
            members: self.log.config(),
            members_after: self.log.members().since,
            has_pending_change: false,
        }
    }

    /// Decides the slots, unless they belong to another epoch. Other voters would count for a later epoch, and the slots of an
    /// earlier epoch are void.
    pub(crate) fn on_stored(&mut self, run: BallotRange) {
        if run.ballot == self.log.epoch() && self.log.decide_run(run) {
            self.advance_prefix();
        }
    }
}
