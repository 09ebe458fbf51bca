//! The commands for which a leader has no slot yet, because it is overloaded, new, or in a membership change.
//!
//! They wait in one FIFO queue, in which every node has places. If the leader rejected them, each free slot would go to
//! the next command that arrives, and the leader's own clients would starve those of a distant follower. A node is
//! therefore refused only while commands of its own are waiting.
//!
//! A command that was sent more than once cannot be rejected to its client, so it may exceed its node's places, and
//! there are further bytes that no new command can take from it.
//!
//! A leader appends one [slice](SLICE_ENTRIES) of these commands for each completed write.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::{Entry, Limits, NodeId, Payload, Protocol, Rejection, RequestId};

use super::ProtocolEngine;
use crate::forwarding::{AdminRequest, Proposal};
use crate::log_writer::SLICE_ENTRIES;
use crate::outbox::State;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DeferredCommands {
    queue: VecDeque<Proposal>,
    // The number of queued commands of each node that has any.
    counts: BTreeMap<NodeId, usize>,
    bytes: usize,
    // The number of earlier commands that were appended since the last completed write.
    in_slice: usize,
    // The request of an operator that gets the next free slot. A retry would never find one behind the queue.
    pub(super) admin: Option<(RequestId, AdminRequest)>,
}

impl DeferredCommands {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn begin_slice(&mut self) {
        self.in_slice = 0;
    }

    /// Holds a command, unless its node has used its places, or the held commands would already fill the leader's
    /// uncommitted bytes, or twice those for a repeated command. A node's first command always fits.
    fn push(&mut self, proposal: Proposal, limits: &Limits) -> Result<(), Rejection> {
        let count = self.counts.entry(proposal.id.origin).or_default();
        let has_place = if proposal.is_repeated {
            self.bytes / 2 < limits.uncommitted_bytes_max
        } else {
            *count < limits.uncommitted_entries_max && self.bytes < limits.uncommitted_bytes_max
        };
        if *count > 0 && !has_place {
            return Err(Rejection::Busy);
        }
        *count += 1;
        self.bytes += size_bytes(&proposal);
        self.queue.push_back(proposal);
        Ok(())
    }

    /// Drops the commands whose ids are in this ascending list.
    pub(super) fn abandon(&mut self, ids: &[RequestId]) {
        for proposal in std::mem::take(&mut self.queue) {
            match ids.binary_search(&proposal.id) {
                Ok(_) => self.release(&proposal),
                Err(_) => self.queue.push_back(proposal),
            }
        }
    }

    fn release(&mut self, proposal: &Proposal) {
        self.bytes -= size_bytes(proposal);
        self.counts.entry(proposal.id.origin).and_modify(|count| *count -= 1);
        self.counts.retain(|_, count| *count > 0);
    }
}

fn size_bytes(proposal: &Proposal) -> usize {
    Entry::FLAT_BYTES + proposal.data.len()
}

impl<P: Protocol> ProtocolEngine<P> {
    /// At the leader, appends a new command behind the earlier commands. Without a free slot, the command waits if it
    /// `may_wait`.
    pub(super) fn append_or_defer(&mut self, proposal: Proposal, may_wait: bool) -> Result<(), Rejection> {
        let payload = Payload::Hedged { id: proposal.id, data: proposal.data.clone(), serial: proposal.serial };
        match self.append_earlier_commands().and_then(|()| self.append(payload)) {
            Err(Rejection::Busy) if may_wait => self.defer(proposal),
            outcome => outcome,
        }
    }

    /// At the leader, queues a command behind the other deferred commands.
    pub(super) fn defer(&mut self, proposal: Proposal) -> Result<(), Rejection> {
        self.deferred.push(proposal, &self.config.limits)
    }

    /// At the leader, appends the commands that cannot be rejected any more: those that this node has kept from earlier
    /// ballots, and the deferred commands. Returns the reason if the protocol has refused one of them.
    /// No new command may overtake it then.
    pub(super) fn append_earlier_commands(&mut self) -> Result<(), Rejection> {
        self.check_confirmation();
        if let Some((id, request)) = self.deferred.admin.take() {
            let outcome = self.execute_admin(id, request);
            self.reject_if_failed(id, outcome);
        }
        while self.deferred.in_slice < SLICE_ENTRIES {
            if let Some(Proposal { id, data, serial, .. }) = self.kept.next_unsent() {
                self.append(Payload::Hedged { id, data, serial })?;
                self.kept.outbox.set_state(serial.number, State::Accepted);
            } else if let Some(proposal) = self.deferred.queue.front().cloned() {
                self.append(Payload::Hedged { id: proposal.id, data: proposal.data.clone(), serial: proposal.serial })?;
                self.deferred.queue.pop_front();
                self.deferred.release(&proposal);
            } else {
                break;
            }
            self.deferred.in_slice += 1;
        }
        Ok(())
    }
}
