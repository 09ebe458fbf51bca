//! The recorder: updates its registers, and reports them once they are durable.
//!
//! A response waits for all writes so far, even if its request has changed nothing: an earlier request may have
//! changed the register. A recorder never responds from a slot that it knows to be decided, which includes all trimmed
//! slots. Its [progress](crate::message::Progress) tells the proposer where to fetch the decision.
//!
//! A recorder needs neither the entries before a slot nor the configuration, so a node that lags counts towards a
//! majority at once.

use std::collections::BTreeMap;

use consensus_api::{Ballot, Entries, LogIndex, LogRead, LogReadId, NodeId, SharedEntry};

use crate::QuePaxaProtocol;
use crate::log::Slot;
use crate::message::{Body, Nonce, Recorded, RunRecorded, SlotRequest, SlotResponse, batches, push_range};
use crate::proposal::{Proposal, Value, Values};
use crate::register::{Register, Summary};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Recorder {
    // The unsent response to the leader's requests since the last output.
    run_response: Option<(NodeId, RunRecorded)>,
    // The latest request of each proposer for each slot whose value is being read from the log store.
    deferred: BTreeMap<(LogIndex, NodeId), (Origin, SlotRequest)>,
    pub(crate) log_read: Option<LogReadId>,
}

/// The process and the epoch that a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Origin {
    pub(crate) node: NodeId,
    pub(crate) boot: u64,
    pub(crate) epoch: Ballot,
}

impl QuePaxaProtocol {
    /// Records the leader's proposals in the slots in which they are the first request.
    pub(crate) fn on_record_run(&mut self, leader: NodeId, epoch: Ballot, entries: &Entries) {
        let (Some(first), Some(last)) = (entries.first().map(|entry| entry.index), entries.last_index()) else {
            return;
        };
        if self.recorder.run_response.as_ref().is_some_and(|(_, response)| response.epoch != epoch) {
            self.send_run_response();
        }
        let empty = || RunRecorded { epoch, store: self.config.store, recorded: Vec::new(), refused: Vec::new() };
        let mut response = self.recorder.run_response.take().map_or_else(empty, |(_, response)| response);
        if first > self.log.last_index() && epoch.round >= self.log.epoch().round {
            self.log.store_run(entries);
            push_range(&mut response.recorded, first, last);
        } else {
            for entry in entries {
                let is_recorded = self.record_leader_entry(leader, epoch, entry);
                let ranges = if is_recorded { &mut response.recorded } else { &mut response.refused };
                push_range(ranges, entry.index, entry.index);
            }
        }
        self.recorder.run_response = Some((leader, response));
    }

    /// Returns whether the leader's proposal is the first request in its slot.
    fn record_leader_entry(&mut self, leader: NodeId, epoch: Ballot, entry: &SharedEntry) -> bool {
        match self.log.slot(entry.index, epoch) {
            Slot::Empty => {
                self.log.store_run(&Entries::from(vec![entry.clone()]));
                true
            }
            Slot::Recorded(register) if register.is_fast() => true,
            Slot::Recorded(_) => {
                self.keep_value(entry.index, epoch, &Proposal::of_leader(Value::of(entry)), leader);
                false
            }
            Slot::Evicted => true,
            Slot::Closed => false,
        }
    }

    pub(crate) fn send_run_response(&mut self) {
        if let Some((leader, response)) = self.recorder.run_response.take() {
            self.send_durable(leader, Body::RunRecorded(response));
        }
    }

    /// Records proposals for single slots, which may come from this node's own proposer.
    pub(crate) fn on_record(&mut self, origin: Origin, requests: Vec<SlotRequest>) {
        let is_closed = |request: &SlotRequest| request.slot <= self.log.decided_through();
        if origin.node != self.config.node && requests.iter().any(is_closed) {
            self.send(origin.node, Body::Decided(origin.epoch, Vec::new()));
        }
        let responses = requests.into_iter().filter_map(|request| self.record(origin, request)).collect();
        let size_bytes = |response: &SlotResponse| {
            Value::NOOP.size_bytes() + response.values.iter().map(|value| value.payload.size_bytes()).sum::<usize>()
        };
        for slots in batches(responses, self.config.limits.message_bytes_max, size_bytes) {
            let recorded =
                Recorded { epoch: origin.epoch, proposer_boot: origin.boot, store: self.config.store, slots };
            if origin.node == self.config.node {
                self.proposer.await_own_response(self.log.writer.dependency(), recorded);
            } else {
                self.send_durable(origin.node, Body::Recorded(recorded));
            }
        }
    }

    /// Returns `None` if the request is ignored or deferred.
    fn record(&mut self, origin: Origin, request: SlotRequest) -> Option<SlotResponse> {
        let (slot, step) = (request.slot, request.step);
        let held = match self.log.slot(slot, origin.epoch) {
            Slot::Closed => return None,
            Slot::Empty if !self.has_capacity_for(slot) => return None,
            Slot::Empty => None,
            Slot::Recorded(register) => Some(*register),
            Slot::Evicted => {
                self.recorder.deferred.insert((slot, origin.node), (origin, request));
                return None;
            }
        };
        let proposal = self.proposal_of(origin, &request, held.as_ref())?;
        let (register, has_changed) = match held {
            None => (Register::new(step, proposal), true),
            Some(mut register) => {
                let has_changed = register.record(step, &proposal);
                (register, has_changed)
            }
        };
        let summary = register.summary();
        if has_changed {
            self.log.store_register(slot, origin.epoch, register);
        }
        Some(self.response_to(origin, &request, &summary))
    }

    /// Returns the proposal of a request, or `None` if this node lacks the value that the request omits.
    fn proposal_of(&mut self, origin: Origin, request: &SlotRequest, held: Option<&Register>) -> Option<Proposal> {
        let (slot, rank) = (request.slot, request.rank);
        // The request may displace a proposal whose value a later request omits.
        for proposal in held.into_iter().flat_map(Register::proposals) {
            self.keep_value(slot, origin.epoch, proposal, self.config.node);
        }
        let value = request.value.clone().or_else(|| self.sent_values.get(slot, origin.epoch, rank.id))?;
        let proposal = Proposal { rank, value };
        self.keep_value(slot, origin.epoch, &proposal, origin.node);
        Some(proposal)
    }

    fn response_to(&mut self, origin: Origin, request: &SlotRequest, summary: &Summary) -> SlotResponse {
        let (slot, asked, step) = (request.slot, request.step, summary.step);
        let (first, previous) = (summary.first.rank, summary.previous.as_ref().map(|previous| previous.rank));
        let mut response = SlotResponse { slot, asked, step, first, previous, values: Values::default() };
        let rank = response.adopted().filter(|adopted| adopted.id != request.rank.id);
        if let Some(adopted) = std::iter::once(&summary.first).chain(&summary.previous).find(|it| Some(it.rank) == rank)
            && (!self.may_omit(slot, origin.epoch, adopted, origin.node) || request.is_repeated)
        {
            response.values.add(adopted);
        }
        response
    }

    /// Returns whether there is memory for another register. A node that lags, or whose disk hangs, would otherwise
    /// collect registers without a bound. The first undecided slot is always served, since it frees the others.
    fn has_capacity_for(&self, slot: LogIndex) -> bool {
        let limits = &self.config.limits;
        slot == self.log.decided_through().next()
            || self.log.pinned_bytes(limits.cache_bytes_max) <= limits.uncommitted_bytes_max
    }

    /// Confirms that the responses to all earlier requests were sent.
    pub(crate) fn on_query(&mut self, from: NodeId, nonce: Nonce) {
        self.send_run_response();
        self.send_durable(from, Body::Report(nonce));
    }

    /// Reads the values that deferred requests need, unless a read is in progress.
    pub(crate) fn load_deferred(&mut self) {
        let slots = || self.recorder.deferred.keys().map(|(slot, _)| *slot);
        if let (None, Some(first), Some(last)) = (self.recorder.log_read, slots().next(), slots().next_back()) {
            let (id, bytes_max) = (self.next_log_read(), self.config.limits.message_bytes_max);
            self.recorder.log_read = Some(id);
            self.output.log_read.push(LogRead { id, first, last, bytes_max });
        }
    }

    /// Repeats the deferred requests. Those whose values are still missing are deferred again.
    pub(crate) fn on_deferred_loaded(&mut self, entries: Vec<SharedEntry>) {
        self.recorder.log_read = None;
        self.log.load(entries);
        let mut by_origin: BTreeMap<Origin, Vec<SlotRequest>> = BTreeMap::new();
        for (origin, request) in std::mem::take(&mut self.recorder.deferred).into_values() {
            by_origin.entry(origin).or_default().push(request);
        }
        by_origin.into_iter().for_each(|(origin, requests)| self.on_record(origin, requests));
    }
}
