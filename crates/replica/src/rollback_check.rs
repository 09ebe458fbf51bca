//! Finds a member whose volume was rolled back to a snapshot, for any engine.
//!
//! ```text
//!   node 2, first process:   "I have applied 90" ──────────────▶ node 1 remembers that
//!   node 2, next process:    "I started with a log up to 60" ──▶ node 1: "you had applied 90" ──▶ node 2 stops
//! ```
//!
//! An entry is applied only once it is durable, and no engine removes a committed entry. So a log never ends below an index
//! that an earlier process has applied. Members report once a second and keep the reports in memory, so the check misses
//! a loss of only the last second, and a loss that no running member has seen.

use std::collections::BTreeMap;

use consensus_api::{LogIndex, Membership, NodeId, Rollback};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RollbackMessage {
    /// The sender's process, the end of its log when it started, and its applied index.
    Progress { boot: u64, recovered: LogIndex, applied: LogIndex },
    /// The process `boot` has started without this index, which another process of its node has applied. If a late report
    /// of an earlier process is the cause, the receiver has another boot id.
    Lacks { boot: u64, index: LogIndex },
}

#[derive(Debug)]
pub(crate) struct RollbackCheck {
    boot: u64,
    recovered: Option<LogIndex>,
    // The boot id and the applied index in each member's last report.
    members: BTreeMap<NodeId, (u64, LogIndex)>,
}

impl RollbackCheck {
    /// `recovered` is the end of the log at the start, or `None` if the log is not synced and so promises nothing.
    pub(crate) fn new(boot: u64, recovered: Option<LogIndex>) -> RollbackCheck {
        RollbackCheck { boot, recovered, members: BTreeMap::new() }
    }

    pub(crate) fn report(&self, applied: LogIndex) -> Option<RollbackMessage> {
        Some(RollbackMessage::Progress { boot: self.boot, recovered: self.recovered?, applied })
    }

    /// Returns the response to a message, or the evidence that this node must stop.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: RollbackMessage,
        membership: &Membership,
    ) -> Result<Option<RollbackMessage>, Rollback> {
        self.members.retain(|node, _| membership.contains(*node));
        match message {
            _ if !membership.contains(from) => {}
            RollbackMessage::Lacks { boot, index } if boot == self.boot => return Err(Rollback::OfThisNode(index)),
            RollbackMessage::Lacks { .. } => {}
            RollbackMessage::Progress { boot, recovered, applied } => {
                // A blank store has another id, and is known not to have the earlier store's entries.
                if let Some(&(other_boot, index)) = self.members.get(&from)
                    && other_boot != boot
                    && LogIndex::ZERO < recovered
                    && recovered < index
                {
                    return Ok(Some(RollbackMessage::Lacks { boot, index }));
                }
                self.members.insert(from, (boot, applied));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Member, StoreId};

    use super::*;

    #[test]
    fn only_a_process_that_lacks_applied_entries_stops_even_if_reports_are_late() {
        let member = |id: u8| {
            (NodeId(id.into()), Member { address: format!("node{id}:7000"), store: StoreId(id.into()), priority: 0 })
        };
        let (members, mut peer) = (Membership::of_voters([1, 2].map(member)), RollbackCheck::new(1, None));
        let process = |boot, recovered| RollbackCheck::new(boot, Some(LogIndex(recovered)));
        let mut exchange = |sender: RollbackCheck, applied, mut running: RollbackCheck| {
            let response = peer.on_message(NodeId(2), sender.report(LogIndex(applied))?, &members).ok()??;
            running.on_message(NodeId(1), response, &members).err()
        };
        assert_eq!(exchange(process(7, 10), 90, process(7, 10)), None);
        assert_eq!(exchange(process(8, 90), 95, process(8, 90)), None, "a restart");
        assert_eq!(exchange(process(7, 10), 90, process(8, 90)), None, "a late report");
        assert_eq!(exchange(process(8, 90), 99, process(8, 90)), None);
        for applied in [98, 200] {
            assert_eq!(exchange(process(9, 98), applied, process(9, 98)), Some(Rollback::OfThisNode(LogIndex(99))));
        }
    }
}
