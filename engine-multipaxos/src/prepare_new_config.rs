//! Phase 1 with the voters of a new configuration, under the leader's current ballot, before it proposes in their
//! slots. An addition to [`prepare_phase`](crate::prepare_phase); Raft has no counterpart.
//!
//! ```text
//!                                          t+α: the proposal limit until then
//!   ───── chosen ──── t ──── open ─────────┬──────────────────────────
//!        old members                       │  new members
//!                                          │
//!   leader ──Prepare{own ballot, from t+α}─┼──▶ each of them that has not promised
//!          ◀─Promise───────────────────────┼─── what it has accepted there, how far it knows the log to be chosen
//!                                          │
//!                       learnt, and open slots proposed again, before anything new
//! ```
//!
//! **What it may find.** Another leader may have seen the change chosen first. E saw it, prepared the new members, had
//! commands chosen in their slots, and was partitioned. Then the old members elected this leader, which knew none of
//! it: correctly so, because they decide all slots that it knew of. E's values are with the new members.
//!
//! An acceptor that has promised at the election has promised for every slot, and is not asked again. So if the new
//! configuration already has a quorum of promises, as when a learner is added or removed, there is nothing to do.
//!
//! **Why the Prepare may leave together with the change.** Phase 1 is allowed at any time and with any acceptors: a
//! promise holds for all later slots, and its report stays complete because the acceptor accepts nothing below the
//! ballot any more. It is only counted once the change is chosen. The Prepare must name a slot in which this leader has
//! not proposed and below which the new voters decide nothing. Both hold for t+α if no earlier change can make this
//! change void.
//!
//! **Leases.** E may hold a lease granted by the new members, while the old ones, which granted it none, elect this
//! leader. The new members follow this leader nevertheless, and so does E once it learns of it; but E may learn
//! nothing. So a node that has granted an earlier leader a lease replies to this phase 1 only when that grant has
//! expired.
//!
//! A member that knows more than this leader, and is lost before it has sent its values, does not block the change: its
//! promise is dropped, and the others may be a quorum without it.

use consensus_api::{LogIndex, Membership, NodeId};

use crate::MultiPaxosProtocol;
use crate::role::{Leader, RoleState};

impl MultiPaxosProtocol {
    /// Returns the first slot in which this leader must not propose, because the configuration that decides it has yet
    /// to promise with a quorum.
    pub(crate) fn proposal_limit(&self, leader: &Leader) -> Option<LogIndex> {
        if leader.prepared_config >= self.latest().version {
            return None;
        }
        let first = self.log.chosen_through().next();
        let has_prepared_current = self.current().version <= leader.prepared_config;
        Some(if has_prepared_current { self.log.effective_from().max(first) } else { first })
    }

    /// Requests the promises of the voters of `target`, which this leader is about to propose in `slot`. Lost requests
    /// are repeated once the change is chosen.
    pub(crate) fn prepare_proposed_config(&mut self, slot: LogIndex, target: &Membership) {
        let latest = self.latest();
        let is_next = target.version == latest.version + 1 && self.proposed_config_from().is_none();
        if !self.options.pipelined_changes || !is_next || target.same_quorums(latest) || self.is_preparing_config() {
            return;
        }
        let first_slot = LogIndex(slot.0 + self.options.reconfiguration_window);
        let RoleState::Leader(leader) = &mut self.role else { return };
        if target.quorums().for_elections(self.config.write_quorum).reached(|node| leader.promises.has_promised(node)) {
            return;
        }
        leader.promises.forget_incomplete();
        target.voters.iter().for_each(|voter| leader.promises.include(*voter, first_slot));
        self.request_promises();
    }

    /// Extends the promises of `before`, the latest configuration until now, to its successors with the same quorums.
    /// Their voters must not be asked again: this leader may have proposed in their slots already.
    pub(crate) fn keep_promises(&mut self, before: &Membership) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if leader.prepared_config < before.version {
            return;
        }
        let successors =
            [&self.active.current, &self.active.latest].into_iter().filter(|it| it.version > before.version);
        if let Some(last) = successors.take_while(|members| members.same_quorums(before)).last() {
            leader.prepared_config = last.version;
            // A change in between may have requested promises, for slots in which this leader now proposes.
            leader.promises.forget_incomplete();
        }
    }

    /// Requests the missing promises after a leader has learnt of a new configuration.
    pub(crate) fn prepare_new_config(&mut self) {
        let (current, latest) = (self.current().clone(), self.latest().clone());
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(limit) = self.proposal_limit(leader) else { return };
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.promises.forget_incomplete();
        for members in [current, latest].iter().filter(|members| members.version > leader.prepared_config) {
            for voter in &members.voters {
                leader.promises.include(*voter, limit);
            }
        }
    }

    /// Finishes the preparation if possible; otherwise repeats requests that have had no reply.
    pub(crate) fn check_new_config(&mut self) {
        if self.is_preparing_config() {
            self.count_own_promise();
            self.forget_lost_source();
            self.finish_new_config();
        }
        // A Prepare restarts the election timer of its receiver.
        if self.is_preparing_config() && !self.is_suspended_leader() {
            self.request_promises();
        }
    }

    fn is_preparing_config(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.prepared_config < self.latest().version)
    }

    /// Finishes if each new configuration has promised with a quorum and this node has every value that it inherits;
    /// otherwise requests what is missing.
    pub(crate) fn finish_new_config(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(first) = self.proposal_limit(leader) else { return };
        let (configs, prepared) = ([self.current().clone(), self.latest().clone()], leader.prepared_config);
        let write_quorum = self.config.write_quorum;
        let is_quorum = |has: &dyn Fn(NodeId) -> bool| {
            let mut unprepared = configs.iter().filter(|members| members.version > prepared);
            unprepared.all(|members| members.quorums().for_elections(write_quorum).reached(has))
        };
        let Some(inherited) = self.inherit(first, &is_quorum) else { return };
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.prepared_config = configs[1].version;
        leader.promises.forget_incomplete();
        leader.promises.reported.extend(inherited);
        leader.inherited_through = leader.inherited_through.max(leader.promises.last_reported().unwrap_or_default());
    }

    /// Discards the promise of the catch-up source if that node does not respond. The promise counts again once it is
    /// renewed.
    fn forget_lost_source(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some((limit, source)) = self.proposal_limit(leader).zip(self.catch_up_source()) else { return };
        let RoleState::Leader(leader) = &mut self.role else { return };
        let is_lost =
            leader.peers.get(&source).is_none_or(|progress| progress.is_inactive(self.now, &self.config.timing));
        if is_lost && leader.promises.has_promised(source) {
            leader.promises.renew(source, limit);
            self.catch_up = None;
        }
    }
}
