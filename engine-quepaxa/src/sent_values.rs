//! The large values of undecided slots that this node has sent or received, so that each crosses a link only once.
//!
//! The slow path has three steps, and several proposers may run them. With the value in every request, 1 MiB on a link
//! of 10 Mbit/s would hold up its slot for several seconds, even after the leader's copy has arrived. So a message names
//! a large value only by its id if the receiver should have it.
//!
//! That assumption may be wrong after a loss or a restart. The message is then ignored, and the request is
//! [repeated](crate::message::SlotRequest::is_repeated). A repeated request and its response omit nothing.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, LogIndex, NodeId};

use crate::QuePaxaProtocol;
use crate::proposal::{Proposal, Value, ValueId};

/// A value is large if fewer than this many fit in a message. Smaller values are always sent, which saves the
/// bookkeeping, and a round trip after a loss.
const LARGE_VALUES_PER_MESSAGE: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SentValues {
    // By slot and epoch, within which an id names one value. The set has the nodes that should have the value.
    values: BTreeMap<(LogIndex, Ballot, ValueId), (Value, BTreeSet<NodeId>)>,
    bytes: usize,
}

impl SentValues {
    pub(crate) fn get(&self, slot: LogIndex, epoch: Ballot, id: ValueId) -> Option<Value> {
        self.values.get(&(slot, epoch, id)).map(|(value, _)| value.clone())
    }

    /// Forgets the slots up to `last`, which are decided.
    pub(crate) fn forget_through(&mut self, last: LogIndex) {
        while let Some(first) = self.values.first_entry().filter(|first| first.key().0 <= last) {
            self.bytes -= first.remove().0.size_bytes();
        }
    }
}

impl QuePaxaProtocol {
    /// Keeps a large value if there is memory for it, and records that `holder` has it. Returns whether that was known.
    pub(crate) fn keep_value(&mut self, slot: LogIndex, epoch: Ballot, proposal: &Proposal, holder: NodeId) -> bool {
        let (key, bytes) = ((slot, epoch, proposal.rank.id), proposal.value.size_bytes());
        if !self.is_large(&proposal.value) || slot <= self.log.decided_through() {
            return false;
        }
        let sent = &mut self.sent_values;
        if !sent.values.contains_key(&key) && sent.bytes + bytes <= self.config.limits.uncommitted_bytes_max {
            sent.values.insert(key, (proposal.value.clone(), BTreeSet::new()));
            sent.bytes += bytes;
        }
        sent.values.get_mut(&key).is_some_and(|(_, holders)| !holders.insert(holder))
    }

    /// Returns whether a message to `to` may omit the proposal's value. Later messages may omit it in either case.
    pub(crate) fn may_omit(&mut self, slot: LogIndex, epoch: Ballot, proposal: &Proposal, to: NodeId) -> bool {
        if to == self.config.node || !self.is_large(&proposal.value) {
            return false;
        }
        let was_in_run = epoch == self.log.epoch() && self.leader.as_ref().is_some_and(|it| it.has_sent(to, slot));
        let is_from_leader = proposal.rank.id == ValueId::Leader && (to == epoch.node || was_in_run);
        self.keep_value(slot, epoch, proposal, to) || is_from_leader
    }

    fn is_large(&self, value: &Value) -> bool {
        value.size_bytes() > self.config.limits.message_bytes_max / LARGE_VALUES_PER_MESSAGE
    }
}
