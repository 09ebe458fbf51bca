//! The proposer: drives slots through randomised rounds, at any node.
//!
//! ```text
//!   decided      driven: one SlotProposer each        waiting for the window
//!   ────────┬───────────────────────────────────┬───────────────────────────┬──▶
//!    decided through                           next                      through
//! ```
//!
//! A node that needs a slot to be decided drives every slot up to it. In a slot with a register it continues from that
//! register. Elsewhere it proposes the value for which the slot is reserved, or a no-op. The requests for all slots
//! share messages and syncs, so without competition a whole window of slots takes three round trips and three syncs.
//! Slots in which a majority holds the leader's proposal take one round trip and no sync.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use consensus_api::random::SeededRandom;
use consensus_api::{LogIndex, MonoTime, NodeId, WriteId};

use crate::QuePaxaProtocol;
use crate::log::Slot;
use crate::message::{Body, Recorded, SlotRequest, SlotResponse, batches};
use crate::proposal::{Priority, Proposal, Rank, Step, Value, ValueId};
use crate::recorder::Origin;
use crate::register::Summary;
use crate::slot_proposer::{Outcome, SlotProposer};

/// The maximum number of slots above the decided prefix that a node drives. It keeps a step short.
pub(crate) const DRIVEN_SLOTS_MAX: u64 = 256;

/// The values in a proposer's window take at most one part in this many of a recorder's memory. A register holds up to
/// three values, and the rest is for the larger values of other proposers.
const WINDOWS_PER_RECORDER: usize = 4;

/// The state of the proposer in the current epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Proposer {
    // Lower slots are never started again: this process must introduce only one value in each.
    next: LogIndex,
    through: LogIndex,
    reserved: BTreeMap<LogIndex, Value>,
    driven: BTreeMap<LogIndex, DrivenSlot>,
    // The requests to send with the next output.
    unsent: BTreeSet<(NodeId, LogIndex)>,
    // The responses of this node's recorder, with the writes that make them durable.
    own_responses: VecDeque<(WriteId, Recorded)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DrivenSlot {
    state: SlotProposer,
    step_began_at: MonoTime,
    // For each recorder, the number of the last query before the current request.
    sent_after: BTreeMap<NodeId, u64>,
}

impl Proposer {
    /// Returns the last slot that this node wants to be decided.
    pub(crate) fn through(&self) -> LogIndex {
        self.through
    }

    /// Drives all slots up to `slot`.
    pub(crate) fn drive_through(&mut self, slot: LogIndex) {
        self.through = self.through.max(slot);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.driven.is_empty()
    }

    /// Stops driving a slot that is decided.
    pub(crate) fn finish(&mut self, slot: LogIndex) {
        self.driven.remove(&slot);
    }

    /// Forgets the slots up to `last`, which are decided.
    pub(crate) fn finish_through(&mut self, last: LogIndex) {
        if !self.driven.is_empty() || !self.reserved.is_empty() {
            self.driven = self.driven.split_off(&last.next());
            self.reserved = self.reserved.split_off(&last.next());
        }
    }

    pub(crate) fn await_own_response(&mut self, write: WriteId, recorded: Recorded) {
        self.own_responses.push_back((write, recorded));
    }

    /// Returns the slots in which `recorder` has not responded to a request that preceded the given query.
    pub(crate) fn unanswered(&self, recorder: NodeId, query: u64) -> impl Iterator<Item = LogIndex> + '_ {
        let is_unanswered = move |slot: &DrivenSlot| {
            !slot.state.has_response(recorder) && slot.sent_after.get(&recorder).is_some_and(|after| *after < query)
        };
        self.driven.iter().filter(move |(_, slot)| is_unanswered(slot)).map(|(slot, _)| *slot)
    }

    /// Sends the requests that preceded the given query again, unless `recorder` has responded to them.
    pub(crate) fn repeat_requests(&mut self, recorder: NodeId, query: u64) {
        let lost: Vec<LogIndex> = self.unanswered(recorder, query).collect();
        self.unsent.extend(lost.into_iter().map(|slot| (recorder, slot)));
    }

    /// Repeats the requests that this node's own recorder has ignored for lack of memory.
    pub(crate) fn repeat_own_requests(&mut self, me: NodeId, query: u64) {
        if self.own_responses.is_empty() {
            self.repeat_requests(me, query);
        }
    }
}

impl QuePaxaProtocol {
    /// Reserves the lowest unused slot for a value, and drives the log up to there. Another value may be decided.
    pub(crate) fn propose_in_free_slot(&mut self, value: Value) -> LogIndex {
        let slot = self.log.last_index().max(self.proposer.through).next();
        self.proposer.reserved.insert(slot, value);
        self.proposer.through = slot;
        slot
    }

    /// Starts slots, sends requests, and processes the responses of this node's recorder. Returns whether there was
    /// anything to do.
    pub(crate) fn run_proposer(&mut self) -> bool {
        self.start_slots();
        let mut has_worked = !self.proposer.unsent.is_empty();
        self.send_requests();
        while self.proposer.own_responses.front().is_some_and(|(write, _)| *write <= self.persisted)
            && let Some((_, recorded)) = self.proposer.own_responses.pop_front()
        {
            self.on_recorded(self.config.node, recorded);
            has_worked = true;
        }
        has_worked
    }

    fn start_slots(&mut self) {
        let decided_through = self.log.decided_through();
        let last = self.proposer.through.min(LogIndex(decided_through.0 + DRIVEN_SLOTS_MAX));
        self.proposer.next = self.proposer.next.max(decided_through.next());
        if self.proposer.next > last || !self.is_member() {
            return;
        }
        let (mut bytes, bytes_max) = (self.window_bytes(), self.window_bytes_max());
        while self.proposer.next <= last && (bytes == 0 || bytes < bytes_max) {
            let slot = self.proposer.next;
            self.proposer.next = slot.next();
            if let Some(value) = self.learner.value_at(slot) {
                bytes += value.size_bytes();
            } else {
                let state = self.join_slot(slot);
                bytes += state.proposal().value.size_bytes();
                let driven = DrivenSlot { state, step_began_at: self.now, sent_after: BTreeMap::new() };
                self.proposer.driven.insert(slot, driven);
                self.request_from_all(slot);
            }
        }
    }

    /// Returns the size of the values in the started slots. A slot that is decided above the prefix keeps its registers,
    /// so it still counts.
    fn window_bytes(&self) -> usize {
        let driven = self.proposer.driven.values().map(|slot| &slot.state.proposal().value);
        driven.chain(self.learner.values_below(self.proposer.next)).map(Value::size_bytes).sum()
    }

    /// A wider window would fill the recorders with high slots. They would then ignore each lower slot until it is the
    /// first, and the log would grow by one slot per repeated request.
    fn window_bytes_max(&self) -> usize {
        let limits = &self.config.limits;
        limits.inflight_bytes_max.min(limits.uncommitted_bytes_max / WINDOWS_PER_RECORDER)
    }

    fn join_slot(&mut self, slot: LogIndex) -> SlotProposer {
        let value = self.proposer.reserved.remove(&slot).unwrap_or(Value::NOOP);
        if let Slot::Recorded(register) = self.log.slot(slot, self.log.epoch()) {
            let (step, proposal) = register.starting_point();
            return SlotProposer::new(step, proposal);
        }
        let id = ValueId::Proposer { node: self.config.node, boot: self.config.boot };
        SlotProposer::new(Step::FIRST, Proposal { rank: Rank { priority: Priority(0), id }, value })
    }

    fn request_from_all(&mut self, slot: LogIndex) {
        self.proposer.unsent.extend(self.log.config().voters.iter().map(|voter| (*voter, slot)));
    }

    fn send_requests(&mut self) {
        let mut by_recorder: BTreeMap<NodeId, Vec<SlotRequest>> = BTreeMap::new();
        for (recorder, slot) in std::mem::take(&mut self.proposer.unsent) {
            by_recorder.entry(recorder).or_default().extend(self.next_request(slot, recorder));
        }
        by_recorder.retain(|_, requests| !requests.is_empty());
        let origin = Origin { node: self.config.node, boot: self.config.boot, epoch: self.log.epoch() };
        for (recorder, requests) in by_recorder {
            if recorder == origin.node {
                self.on_record(origin, requests);
                continue;
            }
            let size_bytes = |request: &SlotRequest| request.value.as_ref().unwrap_or(&Value::NOOP).size_bytes();
            for batch in batches(requests, self.config.limits.message_bytes_max, size_bytes) {
                self.send(recorder, Body::Record(batch));
            }
        }
    }

    /// Returns the request of the slot's current step, unless this node or the recorder knows the slot to be decided.
    fn next_request(&mut self, slot: LogIndex, recorder: NodeId) -> Option<SlotRequest> {
        let step = self.proposer.driven.get(&slot)?.state.step();
        let priority = self.priority(slot, step, recorder);
        let driven = self.proposer.driven.get_mut(&slot)?;
        let is_repeated = driven.sent_after.insert(recorder, self.queries).is_some();
        let proposal = driven.state.request(priority);
        // The recorder may still lose its commit index in a restart, so the request counts as unanswered.
        if self.has_decided(recorder, slot) {
            return None;
        }
        let is_omitted = self.may_omit(slot, self.log.epoch(), &proposal, recorder) && !is_repeated;
        let value = (!is_omitted).then_some(proposal.value);
        Some(SlotRequest { slot, step, rank: proposal.rank, value, is_repeated })
    }

    /// Returns a random priority. It is a function of the request, so a repeated request is unchanged.
    fn priority(&self, slot: LogIndex, step: Step, recorder: NodeId) -> Priority {
        let inputs = [self.config.node.0, self.config.boot, self.log.epoch().round, slot.0, step.0, recorder.0];
        let random = inputs.iter().fold(self.config.seed, |seed, input| SeededRandom::new(seed ^ input).next_u64());
        Priority(random.clamp(1, Priority::LEADER.0 - 1))
    }

    pub(crate) fn on_recorded(&mut self, from: NodeId, recorded: Recorded) {
        let is_current = (recorded.epoch, recorded.proposer_boot) == (self.log.epoch(), self.config.boot);
        if !is_current || !self.is_voter_with_store(from, recorded.store) {
            return;
        }
        let mut step_duration = None;
        for response in recorded.slots {
            let slot = response.slot;
            let Some(summary) = self.summary_of(from, &response) else { continue };
            let Some(driven) = self.proposer.driven.get_mut(&slot) else { continue };
            let is_same_step = summary.step == response.asked;
            let outcome = driven.state.on_response(from, response.asked, summary, self.log.config().quorums());
            if outcome != Outcome::Waiting && is_same_step {
                step_duration = Some(self.now.since(driven.step_began_at));
            }
            match outcome {
                Outcome::Waiting => {}
                Outcome::NextStep => {
                    driven.step_began_at = self.now;
                    driven.sent_after.clear();
                    self.request_from_all(slot);
                }
                Outcome::Decided(proposal) => self.decide(slot, proposal),
            }
        }
        // A step costs what the fast path would cost if this node led.
        step_duration.into_iter().for_each(|duration| self.delay.observe(duration));
    }

    /// Returns the summary in a response to a slot's current step, with the value that the proposer may adopt. Any other
    /// value is never read. If this node lacks a value that the recorder has omitted, it repeats the request.
    fn summary_of(&mut self, from: NodeId, response: &SlotResponse) -> Option<Summary> {
        let (slot, epoch) = (response.slot, self.log.epoch());
        let state = &self.proposer.driven.get(&slot)?.state;
        let requested = (state.step() == response.asked).then(|| state.proposal().clone())?;
        let mut known = vec![requested];
        if let Some(rank) = response.adopted().filter(|rank| rank.id != known[0].rank.id) {
            let kept = || self.sent_values.get(slot, epoch, rank.id).map(|value| Proposal { rank, value });
            let Some(adopted) = response.values.proposal(rank).or_else(kept) else {
                self.proposer.unsent.insert((from, slot));
                return None;
            };
            self.keep_value(slot, epoch, &adopted, from);
            known.push(adopted);
        }
        let restore = |rank: Rank| {
            let value = known.iter().find(|it| it.rank.id == rank.id).map_or(Value::NOOP, |it| it.value.clone());
            Proposal { rank, value }
        };
        Some(Summary { step: response.step, first: restore(response.first), previous: response.previous.map(restore) })
    }
}
