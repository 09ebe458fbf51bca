//! Values on the slow path: a message names a value, and carries it only if the receiver cannot have it or has asked.
//!
//! ```text
//!   proposer ──Record{name}──▶ recorder        proposer ──Record────────▶ recorder
//!            ◀──Missing───────                          ◀──Recorded{name}──
//!            ──Record{value}─▶                          ──Record{wants}───▶
//!            ◀──Recorded──────                          ◀──Recorded{value}─
//! ```
//!
//! A slot, an epoch and a [`ValueId`] name one value. Only the process that introduces a value sends it unasked, in its
//! first request. A recorder records a proposal only with its value, and a proposer counts a response only once it has
//! the value that it may adopt. So a decision never depends on a value that only a failed node has.
//!
//! A peer may ask for a large value that is still on its way. It then gets only the name, behind the value. If the
//! value was lost, the request stays outstanding, and its [repetition](crate::message::SlotRequest::is_repeated) sends
//! it.
//!
//! **Lanes.** A message without a large value uses the control lane, so that it does not wait for the values of other
//! slots or for the pages of a catch-up. A large value uses the replication lane. The later messages of its slot follow
//! it there until the peer has it, since they are useless before. For the same reason all messages of a leader follow
//! its runs.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, Lane, LogIndex, NodeId};

use crate::QuePaxaProtocol;
use crate::log::Slot;
use crate::message::batches;
use crate::proposal::{Proposal, Value, ValueId};
use crate::slot_runs::SlotRuns;

/// The maximum size of a payload that is not large. The small values of a proposer's window put at most 256 KiB before a
/// heartbeat on the control lane.
const SMALL_PAYLOAD_BYTES_MAX: usize = 1024;

/// The maximum number of values that are known to be in transit. A value that is forgotten may be sent twice.
const IN_TRANSIT_MAX: usize = 4096;

/// The values of undecided slots that this node has received or is sending. Only the traffic depends on this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Values {
    // A register drops a value that is outranked or late, but a later step may name that value again.
    received: BTreeMap<(LogIndex, Ballot, ValueId), Value>,
    received_bytes: usize,
    // The large values that were sent to a peer, which has not named them since.
    in_transit: BTreeSet<(LogIndex, NodeId, ValueId)>,
}

impl Values {
    /// Forgets the slots up to `last`, which are decided.
    pub(crate) fn forget_through(&mut self, last: LogIndex) {
        while let Some(first) = self.received.first_entry().filter(|first| first.key().0 <= last) {
            self.received_bytes -= first.remove().size_bytes();
        }
        while self.in_transit.first().is_some_and(|(slot, ..)| *slot <= last) {
            self.in_transit.pop_first();
        }
    }

    /// Records that `peer` has named a value, and so holds it.
    pub(crate) fn on_named(&mut self, slot: LogIndex, id: ValueId, peer: NodeId) {
        self.in_transit.remove(&(slot, peer, id));
    }

    fn is_in_transit(&self, slot: LogIndex, peer: NodeId) -> bool {
        let lowest = ValueId::Proposer { node: NodeId::NONE, boot: 0 };
        self.in_transit.range((slot, peer, lowest)..=(slot, peer, ValueId::Leader)).next().is_some()
    }
}

impl QuePaxaProtocol {
    /// Returns what this node holds in a slot. An entry need not be read from the log store while its value is kept.
    pub(crate) fn held_in(&self, slot: LogIndex, epoch: Ballot) -> Slot {
        self.log.slot_with(slot, epoch, |id| self.values.received.get(&(slot, epoch, id)).cloned())
    }

    /// Returns the value with this name if it is in memory.
    pub(crate) fn named_value(&self, slot: LogIndex, epoch: Ballot, id: ValueId) -> Option<Value> {
        self.values.received.get(&(slot, epoch, id)).cloned().or_else(|| match self.held_in(slot, epoch) {
            Slot::Recorded(register) => register.proposals().find(|it| it.rank.id == id).map(|it| it.value.clone()),
            Slot::Empty | Slot::Evicted { .. } | Slot::Closed => None,
        })
    }

    /// Keeps a value until its slot is decided, or until the values of later slots need the memory.
    pub(crate) fn keep_value(&mut self, slot: LogIndex, epoch: Ballot, Proposal { rank, value }: &Proposal) {
        let values = &mut self.values;
        let kept = values.received.entry((slot, epoch, rank.id)).or_insert_with(|| {
            values.received_bytes += value.size_bytes();
            value.clone()
        });
        assert!(kept == value, "{:?} names two values in {slot} of epoch {epoch}", rank.id);
        while values.received_bytes > self.config.limits.uncommitted_bytes_max
            && let Some((_, oldest)) = values.received.pop_first()
        {
            values.received_bytes -= oldest.size_bytes();
        }
    }

    /// Returns the value for a message to a peer that lacks it. Returns `None` if a large value has been sent already,
    /// unless the message belongs to a repeated request.
    pub(crate) fn value_for(
        &mut self,
        (to, epoch): (NodeId, Ballot),
        slot: LogIndex,
        Proposal { rank, value }: &Proposal,
        is_repeated: bool,
    ) -> Option<Value> {
        if to == self.config.node || !is_large(value.payload.size_bytes()) {
            return Some(value.clone());
        }
        let is_in_run = (rank.id, epoch) == (ValueId::Leader, self.log.epoch())
            && self.leader.as_ref().is_some_and(|leader| leader.has_sent(to, slot));
        if self.values.in_transit.len() >= IN_TRANSIT_MAX {
            self.values.in_transit.pop_first();
        }
        let is_first_copy = self.values.in_transit.insert((slot, to, rank.id)) && !is_in_run;
        (is_first_copy || is_repeated).then(|| value.clone())
    }

    /// Divides the items for one peer into messages, and chooses their lanes. `value_in` returns an item's value.
    pub(crate) fn messages_of<T: PartialEq>(
        &self,
        (to, epoch): (NodeId, Ballot),
        items: Vec<(LogIndex, T)>,
        value_in: impl Fn(&T) -> Option<&Value>,
    ) -> Vec<(Lane, SlotRuns<T>)> {
        let follows_values = |(slot, item): &(LogIndex, T)| {
            epoch.node == self.config.node
                || self.values.is_in_transit(*slot, to)
                || value_in(item).is_some_and(|value| is_large(value.payload.size_bytes()))
        };
        let (following, urgent) = items.into_iter().partition(follows_values);
        let size_bytes = |(_, item): &(LogIndex, T)| value_in(item).map_or(0, Value::size_bytes);
        let on_lane = |(lane, items)| {
            let batches = batches(items, self.config.limits.message_bytes_max, size_bytes);
            batches.into_iter().map(move |batch| (lane, SlotRuns::from_iter(batch)))
        };
        [(Lane::Control, urgent), (Lane::Replication, following)].into_iter().flat_map(on_lane).collect()
    }
}

pub(crate) fn is_large(payload_bytes: usize) -> bool {
    payload_bytes > SMALL_PAYLOAD_BYTES_MAX
}
