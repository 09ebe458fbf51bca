//! Linearizable reads without a log entry (ReadIndex, Raft thesis §6.4, with a ballot in place of the term): the leader
//! notes its commit index and confirms by a round of heartbeats that it still leads.
//!
//! ```text
//!   ReadIndex ──▶ index = max(chosen, inherited) ──▶ a round that starts from now ──quorum──▶ ReadState
//!                                                └─▶ or none, in lease mode, while the lease is valid
//! ```
//!
//! The read index covers at least the inherited slots, because they include every entry that an earlier leader may have
//! acknowledged. This leader has not yet counted a quorum for them, and a read below would miss them.
//! No read is answered before the leader is [established](crate::new_leader), but its round may run meanwhile.
//!
//! **Which nodes confirm a read at index I**: a quorum of the configuration that decides slot I+1. Entries that the
//! read could miss lie above I, and were acknowledged only when everything below them was chosen, slot I+1 too. Under a
//! higher ballot that quorum would not have replied; under a lower ballot it would have reported the value when it
//! promised, so that the inherited slots reach I+1. So the configuration must have promised when the index is noted:
//! reads are deferred while a leader prepares a new configuration. When another configuration takes effect, the waiting
//! reads get a new index and a new round.
//!
//! This example shows why the configuration in force when the replies arrive must not be used:
//!
//! ```text
//!   1 leads {1, 2, 3} in 1.1    slots up to t+α−1 are accepted, and the replies are late; {4, 5, 6} is chosen at t
//!   2 leads in 2.2              by 2 and 3: proposes the same values, has them chosen, and acknowledges that
//!   read at 1                   at index I < t: every node that 1 might ask has promised 2.2
//!   the late replies reach 1    everything to t+α−1 is chosen; 4, 5 and 6, which do not know of 2.2 yet, promise 1.1
//!                               and confirm that 1 leads: served from I, the read misses what 2 has acknowledged
//! ```
//!
//! A lease ([`engine_core::lease`]) saves the round once the inherited slots are chosen. For reads without a leader
//! see [`quorum_reads`](crate::extensions::quorum_reads).

use consensus_api::{LogIndex, ReadMode, ReadState};

use crate::MultiPaxosProtocol;
use crate::role::RoleState;

impl MultiPaxosProtocol {
    /// Determines the read index for a new batch of reads.
    pub(crate) fn on_read_index(&mut self, context: u64, mode: ReadMode) {
        if mode == ReadMode::Quorum {
            return self.quorum_reads.push(context);
        }
        let chosen_through = self.log.chosen_through();
        let RoleState::Leader(leader) = &self.role else { return };
        let index = chosen_through.max(leader.inherited_through);
        let may_read = self.may_read_at(index);
        let is_current = index == chosen_through && self.is_established();
        let has_lease = mode == ReadMode::Lease && is_current && leader.lease.is_valid(self.now);
        let RoleState::Leader(leader) = &mut self.role else { return };
        // The read may belong to a peer, where it waits until this index is applied.
        leader.commit_notice.await_index(chosen_through);
        match (may_read, has_lease) {
            (true, true) => self.output.read_states.push(ReadState { context, index }),
            (true, false) => leader.reads.push(context, index),
            (false, _) => leader.deferred_reads.push(context),
        }
    }

    /// Returns whether a round among the current members can confirm a read at `index`: they decide the next slot, and
    /// have promised with a quorum.
    fn may_read_at(&self, index: LogIndex) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let (next, current) = (index.next(), self.current());
        let decides = next <= self.log.config_known_through() && self.log.config_at(next).version == current.version;
        decides && leader.prepared_config >= current.version
    }

    /// Starts the deferred reads once a round can confirm them.
    pub(crate) fn start_deferred_reads(&mut self) {
        let chosen_through = self.log.chosen_through();
        let RoleState::Leader(leader) = &self.role else { return };
        if leader.deferred_reads.is_empty() || !self.may_read_at(chosen_through.max(leader.inherited_through)) {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        // Their round starts at once, even if another round is pending.
        leader.heartbeat_at = self.now;
        for context in std::mem::take(&mut leader.deferred_reads) {
            self.on_read_index(context, ReadMode::Index);
        }
    }
}
