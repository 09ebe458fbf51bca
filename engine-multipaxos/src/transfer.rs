//! Leadership transfer (Raft thesis §3.10, applied to ballots).
//!
//! ```text
//!   leader                                              successor                    voters
//!     │ gives up its lease, proposes nothing new
//!     │◀───────────────────everything is chosen, and it knows it
//!     ├──TimeoutNow────────────────────────────────────────▶│ no pre-vote, forced
//!     │                                                     ├──Prepare{transferred_from}─────────────▶│ release grants
//!     ▼ steps down when it learns of the new ballot         │◀──Promise───────────────────────────────│ to the leader
//! ```
//!
//! Any voter could campaign at once, because a new leader learns the missing values. But if no values are missing, the
//! election takes one round trip. The leader gives up its lease first; otherwise voters would have to wait until their
//! grants expire.

use consensus_api::NodeId;
use engine_core::leader_transfer::{TimeoutNow, Transfer};

use crate::MultiPaxosProtocol;
use crate::message::Message;
use crate::role::RoleState;

impl MultiPaxosProtocol {
    pub(crate) fn begin_transfer(&mut self, to: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.lease.give_up();
            leader.transfer = Some(Transfer::new(to, &self.config.timing, self.now));
            // The reply to a heartbeat shows how much the successor knows.
            leader.heartbeat_at = self.now;
        }
        self.check_transfer_timer();
    }

    /// Sends `TimeoutNow` once no slot is open and the successor knows it, and again every heartbeat interval.
    pub(crate) fn check_transfer_timer(&mut self) {
        let (now, interval) = (self.now, self.config.timing.heartbeat_interval);
        let chosen_through = self.log.chosen_through();
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.transfer.take_if(|transfer| transfer.is_over(now));
        let Some(transfer) = &mut leader.transfer else { return };
        let Some(progress) = leader.peers.get(&transfer.to) else { return };
        let is_idle = leader.open.is_empty() && leader.promises.reported.is_empty();
        if is_idle && progress.sent_chosen < chosen_through {
            // Asks at once whether the successor knows the end of the log, instead of waiting for the next interval.
            leader.heartbeat_at = now;
        }
        if is_idle && progress.chosen_through >= chosen_through && transfer.is_due(now, interval) {
            let to = transfer.to;
            self.send(to, Message::TimeoutNow(TimeoutNow { ballot: self.ballot }));
        }
    }

    /// Campaigns because the leader transfers its leadership to this node. The leader has given up its lease, so
    /// neither this node nor the voters have to wait.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, request: TimeoutNow) {
        if request.ballot < self.ballot || !self.accept_leader(from, request.ballot) {
            return;
        }
        self.release_lease_grant(request.ballot);
        self.campaign(true, Some(request.ballot));
    }
}
