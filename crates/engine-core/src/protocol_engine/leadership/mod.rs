//! When a leader gives up its leadership. The rules are the same for every protocol, and the first that applies decides.
//!
//! | the leader | decision | details |
//! | --- | --- | --- |
//! | was removed, and its transfer has timed out | step down | Raft thesis §4.2.2 |
//! | was removed | transfer to the best successor, or else step down | [`transfer`] |
//! | has a stalled disk, while the others commit | transfer to the best successor | [`stalled_disk`] |
//! | has a hung disk, commits nothing, and misses a voter | step down | [`stalled_disk`] |
//! | commits nothing, while a voter reaches a working quorum | step down | [`blocked_leader`] |
//! | has a state machine that hangs, while a voter has applied more | transfer to that voter | [`stalled_applier`] |
//! | serves puts worse than the leader that has chosen it as faster | transfer back, or else step down | [`trial`] |
//! | knows a healthy voter with a much faster disk, a higher priority or faster puts | transfer to that voter | [`placement`] |
//!
//! The facts come from one table of the peers' [`health`], and one function chooses each successor by its [`rank`].
//!
//! An operator can also request a transfer. The protocol itself steps down if it sees a higher ballot, or hears no quorum
//! for an election timeout ([`QuorumActivity`](crate::detector::QuorumActivity)). In the second case, a leader with a
//! small write quorum is only suspended, and [`probes`] resumes it. The followers replace a [`crashed_leader`].

mod blocked_leader;
mod crashed_leader;
mod diagnostics;
mod health;
mod placement;
mod probes;
mod rank;
mod score;
mod stalled_applier;
mod stalled_disk;
mod transfer;
mod trial;
mod uplink;

use consensus_api::{NodeId, Protocol, ProtocolInput};

use self::blocked_leader::Blocking;
pub(super) use self::blocked_leader::CommitWait;
pub use self::crashed_leader::CRASH_HINTS;
pub(super) use self::crashed_leader::Suspicion;
pub(super) use self::health::Health;
use self::placement::BetterLeader;
pub(super) use self::placement::Placement;
pub(super) use self::probes::QuorumProbe;
pub use self::rank::{REPLACE_SLOW_LEADER, SLOW_DISK_HANDOVER};
pub(super) use self::stalled_applier::ApplyWait;
use self::stalled_disk::StalledDisk;
pub(super) use self::transfer::{TransferReason, Transfers};
pub(super) use self::trial::Trials;
pub(super) use self::uplink::Uplinks;
use super::ProtocolEngine;

/// What a leader has observed after one step.
#[derive(Clone, Debug, Default)]
struct Observations {
    failed_transfer: Option<TransferReason>,
    is_removed: bool,
    stalled_disk: Option<StalledDisk>,
    blocking: Option<Blocking>,
    /// A voter that has applied more than this leader's stalled state machine.
    voter_ahead: Option<NodeId>,
    /// The predecessor of a leader that has failed its trial.
    predecessor: Option<BetterLeader>,
    /// A voter that should lead instead.
    better_leader: Option<BetterLeader>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Decision {
    Stay,
    /// Transfer the leadership to this voter, or else to the best successor.
    Transfer(TransferReason, Option<NodeId>),
    StepDown,
}

/// Applies the table of rules.
fn decide(observations: Observations) -> Decision {
    use Decision::{Stay, StepDown, Transfer};
    match observations {
        Observations {
            failed_transfer: Some(TransferReason::Removed | TransferReason::FailedTrial { .. }), ..
        } => StepDown,
        Observations { is_removed: true, .. } => Transfer(TransferReason::Removed, None),
        Observations { stalled_disk: Some(StalledDisk::LeftBehind(extension)), .. } => {
            Transfer(TransferReason::DiskStalled(extension), None)
        }
        Observations { stalled_disk: Some(StalledDisk::MayBlockOthers), .. } => StepDown,
        Observations { blocking: Some(Blocking::Confirmed), .. } => StepDown,
        Observations { voter_ahead: Some(voter), .. } => Transfer(TransferReason::ApplierStalled, Some(voter)),
        Observations { predecessor: Some((voter, until)), .. } => {
            Transfer(TransferReason::FailedTrial { until }, Some(voter))
        }
        Observations { better_leader: Some((voter, until)), .. } => {
            Transfer(TransferReason::Placement { until }, Some(voter))
        }
        Observations { .. } => Stay,
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Decides whether this node keeps its leadership, and executes the decision. Runs after each step.
    pub(super) fn check_leadership(&mut self) {
        if !self.is_leader() {
            return;
        }
        match decide(self.observe_leadership()) {
            Decision::Stay => {}
            // A transfer fails if too few voters are active. Only a removed leader cannot continue then.
            Decision::Transfer(reason, to) => {
                if self.begin_transfer(reason, to).is_err() && reason == TransferReason::Removed {
                    self.step_protocol(ProtocolInput::StepDown);
                }
            }
            Decision::StepDown => self.step_protocol(ProtocolInput::StepDown),
        }
    }

    fn observe_leadership(&mut self) -> Observations {
        let mut observations = Observations {
            failed_transfer: self.abort_late_transfer(),
            is_removed: self.leadership.is_removed && !self.transfers.is_pending(),
            stalled_disk: self.observe_stalled_disk(),
            ..Observations::default()
        };
        // The periodic checks need no deadline, since a leader is stepped every heartbeat interval.
        let is_urgent = observations.is_removed || observations.stalled_disk.is_some();
        if !is_urgent && self.placement.is_due(self.now, &self.config.timing) {
            self.observe_voters(&mut observations);
        }
        observations
    }

    /// Evaluates the voters' reports, and requests the next reports.
    fn observe_voters(&mut self, observations: &mut Observations) {
        self.expire_health();
        let status = self.protocol.status();
        // A voter cannot have applied the entries that are still held for local reads.
        let released = self.local_reads.as_ref().map(|local| local.hold.released());
        self.placement.record_commit(released.unwrap_or(status.commit_index));
        observations.blocking = self.observe_blocking(&status);
        let mut wanted = match observations.blocking {
            Some(_) => Some(status.membership.all_voters().collect()),
            None => Some(self.wanted_voters(&status.membership)).filter(|voters| !voters.is_empty()),
        };
        if !self.transfers.is_pending() && observations.blocking != Some(Blocking::Confirmed) {
            if self.observe_stalled_applier() {
                observations.voter_ahead = self.take_voter_ahead(&status);
                wanted.get_or_insert_default();
            }
            if status.is_changing {
                self.placement.forget_candidates();
            } else {
                self.judge_uplink(&status.membership);
                observations.predecessor = self.observe_trial(&status);
                if observations.predecessor.is_none() {
                    observations.better_leader = self.observe_placement(&status);
                }
            }
        }
        self.probe_if_due(wanted.as_deref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_applies_decides() {
        let (voter, extension) = (NodeId(2), Default::default());
        let mut observations = Observations::default();
        let mut after = |observe: &dyn Fn(&mut Observations)| {
            observe(&mut observations);
            decide(observations.clone())
        };
        let until = Default::default();
        let placement = TransferReason::Placement { until };
        assert_eq!(after(&|it| it.failed_transfer = Some(placement)), Decision::Stay);
        assert_eq!(after(&|it| it.better_leader = Some((voter, until))), Decision::Transfer(placement, Some(voter)));
        let failed_trial = TransferReason::FailedTrial { until };
        assert_eq!(after(&|it| it.predecessor = Some((voter, until))), Decision::Transfer(failed_trial, Some(voter)));
        let from_stalled_applier = Decision::Transfer(TransferReason::ApplierStalled, Some(voter));
        assert_eq!(after(&|it| it.voter_ahead = Some(voter)), from_stalled_applier);
        assert_eq!(after(&|it| it.blocking = Some(Blocking::Confirmed)), Decision::StepDown);
        let from_stalled_disk = Decision::Transfer(TransferReason::DiskStalled(extension), None);
        assert_eq!(after(&|it| it.stalled_disk = Some(StalledDisk::LeftBehind(extension))), from_stalled_disk);
        assert_eq!(after(&|it| it.is_removed = true), Decision::Transfer(TransferReason::Removed, None));
        assert_eq!(after(&|it| it.failed_transfer = Some(TransferReason::Removed)), Decision::StepDown);
        assert_eq!(after(&|it| it.failed_transfer = Some(failed_trial)), Decision::StepDown);
    }
}
