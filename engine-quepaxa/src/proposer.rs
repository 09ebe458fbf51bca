//! The proposer: drives slots through randomised rounds, at any node.
//!
//! ```text
//!   decided      driven: one SlotProposer each        waiting for the window
//!   ────────┬───────────────────────────────────┬───────────────────────────┬──▶
//!    decided through                           next                    last wanted
//! ```
//!
//! A node that needs a slot to be decided drives every slot up to it. In a slot with a register it continues from that
//! register. Elsewhere it proposes the value for which the slot is reserved, or a no-op. The requests for all slots
//! share messages and syncs, so without competition a whole window of slots takes three round trips and three syncs.
//! Slots in which a majority holds the leader's proposal take one round trip and no sync. A node that
//! [lacks a value](crate::values) adds a round trip.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId, SeededRandom, WriteId};

use crate::QuePaxaProtocol;
use crate::log::Slot;
use crate::message::{Body, Recorded, SlotRequest, SlotResponse};
use crate::open_slots::inflight_bytes_max;
use crate::proposal::{Priority, Proposal, Rank, Step, Value, ValueId};
use crate::recorder::Origin;
use crate::register::Summary;
use crate::slot_proposer::{Outcome, SlotProposer};
use crate::slot_runs::SlotRuns;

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

/// A slot in its current step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DrivenSlot {
    state: SlotProposer,
    step_began_at: MonoTime,
    // The first of the slots that began this step together. They share their random priorities, so that their requests
    // form a run. Safety does not depend on the priorities, and each slot still gets new ones in each round.
    drawn_for: Option<LogIndex>,
    requests: BTreeMap<NodeId, RequestState>,
}

/// The request of the current step to one recorder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct RequestState {
    // The number of the last query before the request was last sent.
    sent_after: Option<u64>,
    // Whether the recorder lacks the value of the request.
    needs_value: bool,
    // Whether this node lacks a value that the recorder has named.
    wants_value: bool,
    is_repeated: bool,
}

impl DrivenSlot {
    fn new(state: SlotProposer, now: MonoTime) -> DrivenSlot {
        DrivenSlot { state, step_began_at: now, drawn_for: None, requests: BTreeMap::new() }
    }

    /// Returns the request to `recorder`, if it is of this step and has no response.
    fn open_request(&mut self, recorder: NodeId, step: Step) -> Option<&mut RequestState> {
        self.requests.get_mut(&recorder).filter(|_| self.state.step() == step && !self.state.has_response(recorder))
    }
}

impl Proposer {
    /// Returns the last slot that this node drives even if it [releases](Self::release) its reserved slots.
    pub(crate) fn through(&self) -> LogIndex {
        self.through
    }

    /// Returns the last slot that this node wants to be decided.
    fn last_wanted(&self) -> LogIndex {
        self.reserved.last_key_value().map_or(self.through, |(slot, _)| self.through.max(*slot))
    }

    /// Returns whether the slot is reserved for this command, and has not started.
    pub(crate) fn is_reserved_for(&self, slot: LogIndex, command: &Value) -> bool {
        let is_same = |value: &Value| value.payload.request_id() == command.payload.request_id();
        slot >= self.next && self.reserved.get(&slot).is_some_and(is_same)
    }

    /// Gives a reserved slot to another command, whose timestamp is raised to that of the reservation.
    pub(crate) fn reassign(&mut self, slot: LogIndex, command: &Value) {
        self.reserved.entry(slot).and_modify(|value| *value = command.clone().stamped(value.log_time));
    }

    /// Releases a slot that is reserved for this command and has not started, because another slot has decided the
    /// command. A backlog of such copies would keep the log busy for seconds, with timestamps that do not advance.
    pub(crate) fn release(&mut self, slot: LogIndex, command: &Value) {
        if self.is_reserved_for(slot, command) {
            self.reserved.remove(&slot);
        }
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

    /// Returns when the current step of the last driven slot up to `last` began.
    pub(crate) fn step_began_at(&self, last: LogIndex) -> Option<MonoTime> {
        self.driven.range(..=last).next_back().map(|(_, slot)| slot.step_began_at)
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
    pub(crate) fn outstanding(&self, recorder: NodeId, query: u64) -> impl Iterator<Item = LogIndex> + '_ {
        let lacks_response = move |slot: &DrivenSlot| {
            let sent_after = slot.requests.get(&recorder).and_then(|request| request.sent_after);
            !slot.state.has_response(recorder) && sent_after.is_some_and(|after| after < query)
        };
        self.driven.iter().filter(move |(_, slot)| lacks_response(slot)).map(|(slot, _)| *slot)
    }

    /// Sends the requests that preceded the given query again, unless `recorder` has responded to them.
    pub(crate) fn repeat_requests(&mut self, recorder: NodeId, query: u64) {
        let lost: Vec<LogIndex> = self.outstanding(recorder, query).collect();
        for slot in lost {
            let request = self.driven.get_mut(&slot).and_then(|driven| driven.requests.get_mut(&recorder));
            request.into_iter().for_each(|request| request.is_repeated = true);
            self.unsent.insert((recorder, slot));
        }
    }

    /// Sends a request again and asks for the value that its response has named, once in each step.
    fn ask_for_value(&mut self, recorder: NodeId, slot: LogIndex) {
        let request = self.driven.get_mut(&slot).and_then(|driven| driven.requests.get_mut(&recorder));
        if let Some(request) = request.filter(|request| !request.wants_value) {
            request.wants_value = true;
            self.unsent.insert((recorder, slot));
        }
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
        let slot = self.log.last_index().max(self.proposer.last_wanted()).next();
        self.proposer.reserved.insert(slot, value.stamped(self.log_time));
        slot
    }

    /// Starts slots, sends requests, and processes the responses of this node's recorder. Returns whether there was
    /// anything to do.
    pub(crate) fn run_proposer(&mut self) -> bool {
        if self.fence_wait.is_some() {
            return false;
        }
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
        let last = self.proposer.last_wanted().min(LogIndex(decided_through.0 + DRIVEN_SLOTS_MAX));
        self.proposer.next = self.proposer.next.max(decided_through.next());
        if self.proposer.next > last || !self.is_member() {
            return;
        }
        let (mut bytes, bytes_max) = (self.window_bytes(), self.window_bytes_max());
        while self.proposer.next <= last && (bytes == 0 || bytes < bytes_max) {
            let slot = self.proposer.next;
            self.proposer.next = slot.next();
            self.proposer.drive_through(slot);
            if let Some(value) = self.learner.value_at(slot) {
                bytes += value.size_bytes();
            } else {
                let driven = self.join_slot(slot);
                bytes += driven.state.proposal().value.size_bytes();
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
    /// first, and the log would grow by one slot per repeated request. While there is a leader, its limits apply
    /// too: a wider window would take every slot before the leader may send its value for it.
    fn window_bytes_max(&self) -> usize {
        let limits = &self.config.limits;
        let inflight = self.route_to_leader().map_or(limits.inflight_bytes_max, |_| inflight_bytes_max(limits));
        inflight.min(limits.uncommitted_bytes_max / WINDOWS_PER_RECORDER)
    }

    fn join_slot(&mut self, slot: LogIndex) -> DrivenSlot {
        let reserved = self.proposer.reserved.remove(&slot);
        let value = self.claim_ahead_of_backlog(slot).or(reserved).unwrap_or(Value::NOOP);
        if let Slot::Recorded(register) = self.held_in(slot, self.log.epoch()) {
            let (step, proposal) = register.starting_point();
            return DrivenSlot::new(SlotProposer::new(step, proposal), self.now);
        }
        let id = ValueId::Proposer { node: self.config.node, boot: self.config.boot };
        let state = SlotProposer::new(Step::FIRST, Proposal { rank: Rank { priority: Priority(0), id }, value });
        let introduction = RequestState { needs_value: true, ..RequestState::default() };
        let requests = self.log.config().voters.iter().map(|voter| (*voter, introduction)).collect();
        DrivenSlot { requests, ..DrivenSlot::new(state, self.now) }
    }

    fn request_from_all(&mut self, slot: LogIndex) {
        self.proposer.unsent.extend(self.log.config().voters.iter().map(|voter| (*voter, slot)));
    }

    fn send_requests(&mut self) {
        let mut by_recorder: BTreeMap<NodeId, Vec<(LogIndex, SlotRequest)>> = BTreeMap::new();
        let mut first_in_step = BTreeMap::new();
        for (recorder, slot) in std::mem::take(&mut self.proposer.unsent) {
            if let Some(request) = self.next_request(slot, recorder, &mut first_in_step) {
                by_recorder.entry(recorder).or_default().push((slot, request));
            }
        }
        let origin = Origin { node: self.config.node, boot: self.config.boot, epoch: self.log.epoch() };
        for (recorder, requests) in by_recorder {
            if recorder == origin.node {
                self.on_record(origin, &SlotRuns::from_iter(requests));
                continue;
            }
            for (lane, requests) in self.messages_of((recorder, origin.epoch), requests, |it| it.value.as_ref()) {
                self.send_on(lane, recorder, WriteId(0), Body::Record(requests));
            }
        }
    }

    /// Returns the request of the slot's current step, unless this node or the recorder knows the slot to be decided.
    /// `first_in_step` has the first slot that begins each step with this output.
    fn next_request(
        &mut self,
        slot: LogIndex,
        recorder: NodeId,
        first_in_step: &mut BTreeMap<Step, LogIndex>,
    ) -> Option<SlotRequest> {
        let (driven, is_own) = (self.proposer.driven.get_mut(&slot)?, recorder == self.config.node);
        let step = driven.state.step();
        let drawn_for = *driven.drawn_for.get_or_insert_with(|| *first_in_step.entry(step).or_insert(slot));
        let request = driven.requests.entry(recorder).or_default();
        request.sent_after = Some(self.queries);
        let RequestState { needs_value, wants_value, is_repeated, .. } = *request;
        // The recorder may still lose its commit index in a restart, so the request counts as outstanding.
        if self.has_decided(recorder, slot) {
            return None;
        }
        let proposal = self.proposer.driven.get(&slot)?.state.request(self.priority(drawn_for, step, recorder));
        let to = (recorder, self.log.epoch());
        let value = if needs_value || is_own { self.value_for(to, slot, &proposal, is_repeated) } else { None };
        Some(SlotRequest { step, rank: proposal.rank, value, wants_value: wants_value || is_own, is_repeated })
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
        let mut step_began_at = None;
        for (slot, response) in recorded.slots.iter() {
            let Some(summary) = self.summary_of(from, slot, response) else { continue };
            let Some(driven) = self.proposer.driven.get_mut(&slot) else { continue };
            let is_same_step = summary.step == response.asked;
            let outcome = driven.state.on_response(from, response.asked, summary, self.log.config().quorums());
            if outcome != Outcome::Waiting && is_same_step {
                step_began_at = Some(driven.step_began_at);
            }
            match outcome {
                Outcome::Waiting => {}
                Outcome::NextStep => {
                    *driven = DrivenSlot::new(driven.state.clone(), self.now);
                    self.request_from_all(slot);
                }
                Outcome::Decided(proposal) => self.decide(slot, proposal),
            }
        }
        step_began_at.into_iter().for_each(|began_at| self.delay.observe_step(began_at, self.now));
    }

    /// Repeats the requests whose values a recorder lacks, with these values.
    pub(crate) fn on_missing(&mut self, from: NodeId, epoch: Ballot, steps: &SlotRuns<Step>) {
        for (slot, step) in steps.iter().filter(|_| epoch == self.log.epoch()) {
            let request = self.proposer.driven.get_mut(&slot).and_then(|driven| driven.open_request(from, *step));
            if let Some(request) = request.filter(|request| !request.needs_value) {
                request.needs_value = true;
                self.proposer.unsent.insert((from, slot));
            }
        }
    }

    /// Returns the summary in a response to a slot's current step, with the value that the proposer may adopt. Any other
    /// value is never read. If this node lacks that value, it asks the recorder for it.
    fn summary_of(&mut self, from: NodeId, slot: LogIndex, response: &SlotResponse) -> Option<Summary> {
        let (epoch, adopted) = (self.log.epoch(), response.adopted());
        self.values.on_named(slot, response.first.id, from);
        // A value that is too late for its step may be named again in the next step.
        if let Some((rank, value)) = adopted.zip(response.value.clone()).filter(|_| slot > self.log.decided_through()) {
            self.keep_value(slot, epoch, &Proposal { rank, value });
        }
        let driven = self.proposer.driven.get_mut(&slot)?;
        driven.open_request(from, response.asked)?.needs_value = false;
        let mut known = vec![driven.state.proposal().clone()];
        if let Some(rank) = adopted.filter(|rank| rank.id != known[0].rank.id) {
            let Some(value) = response.value.clone().or_else(|| self.named_value(slot, epoch, rank.id)) else {
                self.proposer.ask_for_value(from, slot);
                return None;
            };
            known.push(Proposal { rank, value });
        }
        let restore = |rank: Rank| {
            let value = known.iter().find(|it| it.rank.id == rank.id).map_or(Value::NOOP, |it| it.value.clone());
            Proposal { rank, value }
        };
        Some(Summary { step: response.step, first: restore(response.first), previous: response.previous.map(restore) })
    }
}
