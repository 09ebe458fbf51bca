//! Leadership transfer: the leader proposes its successor on the fast path.
//!
//! ```text
//!   leader ──TimeoutNow──▶ successor, if it has caught up ──Claim{boot}──▶ leader: one slot ──▶ the next epoch
//! ```
//!
//! The successor's response shows that it runs, and names its process. Commands continue throughout. A successor that is
//! ahead of the leader also proposes the claim itself.

use std::cmp::Ordering;

use consensus_api::{NodeId, Rejection};
use engine_core::leader_transfer::Transfer;

use crate::QuePaxaProtocol;
use crate::message::{Body, Progress};

impl QuePaxaProtocol {
    pub(crate) fn begin_transfer(&mut self, to: NodeId) -> Result<(), Rejection> {
        let leader = self.leader.as_mut().ok_or(Rejection::NotLeader { leader: None })?;
        leader.transfer = Some(Transfer::new(to, &self.config.timing, self.now));
        Ok(())
    }

    /// Asks the successor for its claim, every heartbeat interval until the transfer times out.
    pub(crate) fn check_transfer_timer(&mut self) {
        let (now, interval) = (self.now, self.config.timing.heartbeat_interval);
        let Some(leader) = &mut self.leader else { return };
        leader.transfer.take_if(|transfer| transfer.is_over(now));
        if let Some(to) =
            leader.transfer.as_mut().and_then(|transfer| transfer.is_due(now, interval).then_some(transfer.to))
        {
            self.send(to, Body::TimeoutNow);
        }
    }

    pub(crate) fn on_timeout_now(&mut self, leader: NodeId, progress: Progress) {
        if progress.epoch != self.log.epoch() || !self.may_lead() {
            return;
        }
        match self.log.decided_through().cmp(&progress.decided_through) {
            Ordering::Less => {}
            Ordering::Equal => self.send(leader, Body::Claim(self.config.boot)),
            // Suppose that the leader proposes the claim in a slot that a hedge has won. It proposes the claim again only
            // after it has fetched that slot, and with a hung disk it has no memory for that.
            Ordering::Greater => self.campaign(),
        }
    }

    pub(crate) fn on_claim(&mut self, from: NodeId, boot: u64, progress: Progress) {
        let (claim, is_valid) = (self.claim_of(from, boot), progress.epoch == self.log.epoch());
        if let Some(leader) = self.leader.as_mut().filter(|leader| is_valid && leader.last_value.is_none()) {
            leader.enqueue_claim(claim);
        }
    }
}
