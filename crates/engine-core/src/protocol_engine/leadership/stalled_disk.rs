//! Observes a leader whose disk hangs.
//!
//! The others may commit entries without this leader, but it cannot apply them, and its clients get no responses. So
//! another node should lead, but only if that helps. If nothing is committed without this disk although all voters
//! respond, other disks hang too, and a transfer might leave no leader at all, not even for reads.

use consensus_api::{NodeId, Protocol};

use super::rank::{MUCH_SLOWER, SLOW_DISK_HANDOVER};
use super::transfer::{Extension, TransferReason};
use crate::ProtocolEngine;
use crate::detector::stall_timeout;

/// The maximum duration of a transfer away from a hung disk, in stall timeouts. The successor must complete three writes
/// in sequence: the write in progress, the rest of the log, and its ballot.
const TRANSFER_STALL_TIMEOUTS_MAX: u32 = 3;

/// The effect of a leader's stalled disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StalledDisk {
    /// The others commit entries that this leader cannot apply.
    LeftBehind(Extension),
    /// Nothing is committed, but the others might commit without this leader.
    MayBlockOthers,
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Lengthens a transfer away from a hung disk while the other disks are slow.
    ///
    /// Suppose that every sync takes two election timeouts. If this leader accepted requests again after one timeout, no
    /// successor would ever have the whole log. So the transfer continues until that log is committed, and then as
    /// long again, since the successor's ballot needs the same disk. That also holds for a log that is committed just
    /// before the first timeout: a new entry would make the successor lose its election.
    pub(super) fn update_extension(&mut self) {
        let timing = &self.config.timing;
        if let Some((TransferReason::DiskStalled(extension), transfer)) = &mut self.transfers.pending
            && self.protocol.status().commit_index < extension.last_index
            && self.protocol.is_active(transfer.to)
        {
            let margin = if transfer.is_over(self.now) { timing.election_timeout } else { timing.heartbeat_interval };
            let needed = (self.now.since(extension.since) + margin).saturating_mul(2);
            let longest = stall_timeout(timing).saturating_mul(TRANSFER_STALL_TIMEOUTS_MAX);
            extension.until = extension.until.max(extension.since + needed.min(longest));
        }
    }

    /// Continues a transfer away from a hung disk that has timed out, if it was lengthened. Returns whether it continues.
    pub(super) fn extend_transfer(&mut self, reason: TransferReason, to: NodeId) -> bool {
        let TransferReason::DiskStalled(extension) = reason else { return false };
        if self.now >= extension.until || !self.apply_queue.waits_for_disk() {
            return false;
        }
        self.transfers.paused_until = self.now + stall_timeout(&self.config.timing);
        self.begin_transfer(TransferReason::DiskStalled(extension), Some(to)).is_ok()
    }

    /// Returns the effect of this leader's disk, if it is stalled. The next result follows a stall timeout later at the
    /// earliest, since a leader rejects requests during each attempt to transfer its leadership.
    pub(super) fn observe_stalled_disk(&mut self) -> Option<StalledDisk> {
        if self.transfers.is_pending() || self.now < self.transfer_deadline() {
            return None;
        }
        // If all disks always need longer than the stall timeout, each leader would otherwise hand over to the next.
        self.transfers.paused_until = self.disk.overdue_at();
        if self.is_disk_like_peers() {
            self.transfers.paused_until = self.now + self.config.timing.heartbeat_interval;
        }
        if self.now < self.transfers.paused_until {
            return None;
        }
        self.transfers.paused_until = self.now + stall_timeout(&self.config.timing);
        if self.apply_queue.waits_for_disk() {
            let last_index = self.protocol.status().last_index;
            return Some(StalledDisk::LeftBehind(Extension { since: self.now, until: self.now, last_index }));
        }
        let may_block = self.disk.is_hung(self.now, &self.config.timing) && self.may_block_others();
        may_block.then_some(StalledDisk::MayBlockOthers)
    }

    /// Returns whether no peer's disk is much faster than the write in progress. If all syncs take a second, a write of three
    /// seconds costs less than the election that would avoid it.
    fn is_disk_like_peers(&self) -> bool {
        let fastest = self.peers().map(|(_, peer)| peer.report.recent_disk_latency).min();
        self.config.options.is_on(&SLOW_DISK_HANDOVER)
            && fastest.is_some_and(|peer| !MUCH_SLOWER.is_exceeded(self.disk.busy_for(self.now), peer))
    }

    /// Returns whether the others might commit what this leader cannot. Suppose that the disk of leader 1 of five hangs,
    /// and that 2 and 3 reach only 1 and 4: the leader's heartbeats keep them from voting for 4. The rule for a
    /// [blocked leader](super::blocked_leader) misses this case, because 1 gets no report from 4. If 4 is down instead,
    /// stepping down makes reads unavailable, but the leader cannot tell the two cases apart.
    fn may_block_others(&self) -> bool {
        let (me, members) = (self.config.node, self.protocol.status().membership);
        self.apply_queue.has_uncommitted()
            && members.all_voters().any(|node| self.is_inactive(node))
            && members.quorums().for_elections(self.config.write_quorum).reached(|node| node != me)
    }
}
