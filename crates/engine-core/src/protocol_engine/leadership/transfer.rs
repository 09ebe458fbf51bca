//! Starts leadership transfers, and ends those that time out (Raft thesis §3.10).

use consensus_api::{LogIndex, MonoTime, NodeId, Protocol, Rejected, Rejection, RequestId};

use crate::ProtocolEngine;
use crate::leader_transfer::Transfer;

/// How long a transfer away from a hung disk is repeated with the same successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Extension {
    pub(super) since: MonoTime,
    pub(super) until: MonoTime,
    // The end of the log at `since`. Later entries say nothing about slow disks: a busy QuePaxa leader keeps appending
    // during a transfer, and so always has uncommitted entries.
    pub(super) last_index: LogIndex,
}

/// Why a leader transfers its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TransferReason {
    Request(RequestId),
    /// The leader is no longer a voter.
    Removed,
    /// The leader's disk hangs.
    DiskStalled(Extension),
    /// The leader's state machine hangs.
    ApplierStalled,
    /// Another voter would be a better leader. Slow links need more time, so the transfer is repeated until `until`, while that
    /// voter responds.
    Placement {
        until: MonoTime,
    },
    /// The leader has failed its trial. The transfer is repeated like a transfer for [`TransferReason::Placement`].
    FailedTrial {
        until: MonoTime,
    },
}

/// The state of a leader's leadership transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Transfers {
    pub(super) pending: Option<(TransferReason, Transfer)>,
    // The last successor that failed to take over in time.
    pub(super) failed: Option<NodeId>,
    // Until then, a stalled disk starts no further transfer.
    pub(super) paused_until: MonoTime,
}

impl Transfers {
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Transfers leadership to `to`, or else to the best successor. Does nothing if `to` is this node.
    pub(crate) fn begin_transfer(&mut self, reason: TransferReason, to: Option<NodeId>) -> Result<(), Rejection> {
        self.check_not_transferring()?;
        let to = match to {
            Some(node) if !self.protocol.status().membership.is_voter(node) => {
                return Err(Rejection::NotAVoter { node });
            }
            Some(node) => node,
            None => self.successor().ok_or(Rejection::TransferFailed { to: None })?,
        };
        if to != self.config.node {
            self.check_election_quorum(|node| self.is_active(node))?;
            self.protocol.transfer_leadership(to)?;
            self.suspicion = None;
            // The successor continues from the latest reading.
            self.publish_clock(self.config.timing.heartbeat_interval);
            self.transfers.pending = Some((reason, Transfer::new(to, &self.config.timing, self.now)));
            self.run_clock();
        }
        Ok(())
    }

    /// Checks that an election could succeed. With a small write quorum, a leader may work while too few voters are
    /// active to elect a successor. An election would then depose it and leave the cluster without a leader.
    pub(crate) fn check_election_quorum(&self, works: impl Fn(NodeId) -> bool) -> Result<(), Rejection> {
        let (members, quorum) = (self.protocol.status().membership, self.config.write_quorum);
        let is_active = |node: &&NodeId| works(**node);
        for voters in [&members.voters, &members.outgoing] {
            let (responding, needed) = (voters.iter().filter(is_active).count(), quorum.election_size(voters.len()));
            if needed > quorum.write_size(voters.len()) && responding < needed {
                return Err(Rejection::NoElectionQuorum { responding, needed });
            }
        }
        Ok(())
    }

    /// Returns the active voter with the highest rank.
    fn successor(&self) -> Option<NodeId> {
        let status = self.protocol.status();
        self.best_of(status.membership.voters.iter().copied().filter(|node| self.protocol.is_active(*node)), &status)
    }

    /// During a transfer, rejects requests and names the successor.
    pub(crate) fn check_not_transferring(&self) -> Result<(), Rejection> {
        match &self.transfers.pending {
            Some((_, transfer)) => Err(Rejection::NotLeader { leader: Some(transfer.to) }),
            None => Ok(()),
        }
    }

    /// Aborts a transfer that has timed out. Returns why it was started, if that reason still holds.
    pub(super) fn abort_late_transfer(&mut self) -> Option<TransferReason> {
        self.update_extension();
        let (reason, transfer) = self.transfers.pending.take_if(|(_, transfer)| transfer.is_over(self.now))?;
        if self.extend_transfer(reason, transfer.to) {
            return None;
        }
        if matches!(reason, TransferReason::Placement { until } | TransferReason::FailedTrial { until } if self.now < until)
            && self.is_active(transfer.to)
            && self.begin_transfer(reason, Some(transfer.to)).is_ok()
        {
            return None;
        }
        self.transfers.failed = Some(transfer.to);
        if let TransferReason::Request(id) = reason {
            self.reject([Rejected { id, reason: Rejection::TransferFailed { to: Some(transfer.to) } }]);
        }
        let must_stay = matches!(reason, TransferReason::FailedTrial { .. }) && !self.request_takeover(transfer.to);
        (!must_stay).then_some(reason)
    }

    /// Returns when the pending transfer times out, or else when this leader's disk will count as stalled.
    pub(crate) fn transfer_deadline(&self) -> MonoTime {
        match &self.transfers.pending {
            Some((_, transfer)) => transfer.deadline(),
            None if self.is_leader() => self.disk.stalls_at(&self.config.timing).max(self.transfers.paused_until),
            None => MonoTime::NEVER,
        }
    }
}
