//! Keeps each value until it is committed, and proposes it again if it loses its slot.
//!
//! ```text
//!   queued ──Rules::propose──▶ in a slot ──committed there──▶ done
//!     ▲ └──▶ forwarded to the coordinator      │ another value is committed there
//!     └──── not committed in time ◀────────────┘
//! ```
//!
//! If any node proposes, each node numbers its own commands, so that only one copy takes effect. All other values are the
//! coordinator's, and it drops them with its role: their origins give them to its successor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use consensus_api::{
    Data, DuplicateFilter, EngineOption, Limits, LogIndex, LogTime, MonoTime, NodeId, Payload, Rejection, RequestId,
    Serial,
};

use super::Kit;
use crate::context::Rules;
use crate::message::Item;
use crate::value::Value;

/// A command that has lost this many slots goes to the coordinator. A distant node could otherwise lose every race.
const ATTEMPTS_MAX: u32 = 3;

/// The option that the kit adds to a protocol in which any node proposes. The fallback is not part of such a protocol.
pub const COORDINATOR_FALLBACK: EngineOption = EngineOption::optimisation(
    "coordinator-fallback",
    "A node sends a command that has lost three slots to the coordinator, so that it cannot lose for ever.",
);

#[derive(Debug)]
struct Proposal {
    value: Value,
    /// The number, if this node has numbered the command.
    number: Option<u64>,
    attempts: u32,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// This node's current log time.
    pub(super) log_time: LogTime,
    pending: BTreeMap<RequestId, Proposal>,
    // Each pending value is in one of these three. The first two may also name values that are no longer pending.
    queue: VecDeque<RequestId>,
    slots: BTreeMap<LogIndex, Vec<RequestId>>,
    forwarded: BTreeMap<RequestId, MonoTime>,
    // The number and the size of each origin's pending values.
    usage: BTreeMap<NodeId, (usize, usize)>,
    numbers: BTreeSet<u64>,
    next_number: u64,
    fence: Option<RequestId>,
    change: Option<RequestId>,
    // The slot in which this coordinator has proposed its epoch, until that slot is committed.
    epoch_slot: Option<LogIndex>,
}

impl Proposals {
    /// Returns the pending membership change or StopSign.
    pub(super) fn change(&self) -> Option<RequestId> {
        self.change.filter(|id| self.pending.contains_key(id))
    }

    pub(super) fn own_serials(&self) -> Vec<(RequestId, Serial)> {
        let own = |proposal: &Proposal| match *proposal.value.payload {
            Payload::Hedged { id, serial, .. } if proposal.number.is_some() => Some((id, serial)),
            _ => None,
        };
        self.pending.values().filter_map(own).collect()
    }

    fn ids_where(&self, selects: impl Fn(&Proposal) -> bool) -> Vec<RequestId> {
        self.pending.iter().filter(|(_, proposal)| selects(proposal)).map(|(id, _)| *id).collect()
    }

    /// Checks the limits. They apply to each origin, so that the clients of one node cannot starve those of another.
    fn check_capacity(&self, id: RequestId, limits: &Limits) -> Result<(), Rejection> {
        let (count, bytes) = self.usage.get(&id.origin).copied().unwrap_or_default();
        if count < limits.uncommitted_entries_max && bytes < limits.uncommitted_bytes_max {
            Ok(())
        } else {
            Err(Rejection::Busy)
        }
    }

    fn push(&mut self, id: RequestId, value: Value, number: Option<u64>) {
        if !self.pending.contains_key(&id) {
            let (count, bytes) = self.usage.entry(id.origin).or_default();
            (*count, *bytes) = (*count + 1, *bytes + value.size_bytes());
            self.pending.insert(id, Proposal { value, number, attempts: 0 });
            self.queue.push_back(id);
        }
    }

    fn push_own(&mut self, id: RequestId, data: Data, after: LogIndex) {
        let number = self.next_number;
        let serial = Serial { number, pending_from: self.numbers.first().copied().unwrap_or(number), after };
        self.next_number += 1;
        self.numbers.insert(number);
        self.push(id, Value::new(Payload::Hedged { id, data, serial }, self.log_time), Some(number));
    }

    fn remove(&mut self, id: RequestId) {
        let Some(Proposal { value, number, .. }) = self.pending.remove(&id) else { return };
        self.usage
            .entry(id.origin)
            .and_modify(|(count, bytes)| (*count, *bytes) = (*count - 1, *bytes - value.size_bytes()));
        self.usage.retain(|_, (count, _)| *count > 0);
        self.forwarded.remove(&id);
        number.inspect(|number| _ = self.numbers.remove(number));
    }

    fn remove_where(&mut self, selects: impl Fn(&Proposal) -> bool) {
        self.ids_where(selects).into_iter().for_each(|id| self.remove(id));
        self.queue.retain(|id| self.pending.contains_key(id));
        self.slots.values_mut().for_each(|ids| ids.retain(|id| self.pending.contains_key(id)));
    }

    pub(super) fn on_committed(&mut self, slot: LogIndex, value: &Value) {
        value.payload.request_id().inspect(|id| self.remove(*id));
        self.queue.extend(self.slots.remove(&slot).into_iter().flatten().filter(|id| self.pending.contains_key(id)));
    }

    /// Drops the commands that may have taken effect in a snapshot. The other values have lost their slots up to `base`.
    pub(super) fn on_snapshot(&mut self, base: LogIndex, duplicates: &DuplicateFilter) {
        self.remove_where(|proposal| match *proposal.value.payload {
            Payload::Hedged { id, serial, .. } => duplicates.refuses(id, serial),
            ref other => other.command().is_some(),
        });
        let later = self.slots.split_off(&base.next());
        self.queue.extend(std::mem::replace(&mut self.slots, later).into_values().flatten());
    }

    pub(super) fn on_coordinator_changed(&mut self) {
        self.epoch_slot = None;
        self.remove_where(|proposal| proposal.number.is_none());
        self.queue.extend(std::mem::take(&mut self.forwarded).into_keys());
    }

    /// Queues all values again, because their slots are void.
    pub(super) fn retry_all(&mut self) {
        (self.slots, self.forwarded, self.epoch_slot) = Default::default();
        self.queue = self.pending.keys().copied().collect();
    }

    /// Drops these commands. If this node has numbered any of them, a new [fence](consensus_api::Input::Abandon) replaces its
    /// previous fence.
    pub(super) fn abandon(&mut self, ids: &[RequestId], fence: RequestId, commit: LogIndex) {
        let needs_fence = ids.iter().any(|id| self.pending.get(id).is_some_and(|proposal| proposal.number.is_some()));
        let previous = if needs_fence { self.fence.replace(fence) } else { None };
        let is_abandoned = |id| ids.binary_search(&id).is_ok() || previous == Some(id);
        self.remove_where(|it| matches!(*it.value.payload, Payload::Hedged { id, .. } if is_abandoned(id)));
        if needs_fence {
            self.push_own(fence, Data::default(), commit);
        }
    }
}

impl<R: Rules> Kit<R> {
    pub(super) fn on_append(&mut self, value: Value) -> Result<(), Rejection> {
        self.proposals.log_time = value.log_time;
        match &*value.payload {
            Payload::Command { id, data } if R::INFO.appends_at_any_node && id.origin == self.cx.me() => {
                if !self.cx.config.is_member_of(self.config()) {
                    return Err(Rejection::NoLeader);
                }
                self.proposals.check_capacity(*id, &self.cx.config.limits)?;
                self.proposals.push_own(*id, data.clone(), self.cx.committed());
            }
            _ if !self.cx.is_coordinator() || !self.runs_rules() => return Err(Rejection::NotLeader { leader: None }),
            &Payload::Command { id, .. } | &Payload::Hedged { id, .. } => {
                self.proposals.check_capacity(id, &self.cx.config.limits)?;
                self.proposals.push(id, value, None);
            }
            &Payload::Membership { id, .. } | &Payload::StopSign { id, .. } => {
                self.proposals.change = Some(id);
                self.proposals.push(id, value, None);
            }
            _ if self.awaits_epoch() => return Err(Rejection::Busy),
            // The next tick replaces a tick that is lost.
            Payload::Tick | Payload::Noop | Payload::Leader(_) => _ = self.propose(value).ok_or(Rejection::Busy)?,
        }
        Ok(())
    }

    pub(super) fn on_forward(&mut self, value: Value) {
        if let Payload::Hedged { id, .. } = *value.payload
            && self.cx.is_coordinator()
            && self.proposals.check_capacity(id, &self.cx.config.limits).is_ok()
        {
            self.proposals.push(id, value, None);
        }
    }

    fn propose(&mut self, value: Value) -> Option<LogIndex> {
        let Some(slot) = self.rules.propose(&mut self.cx, value) else {
            self.stall.was_refused = true;
            return None;
        };
        assert!(slot > self.cx.committed(), "`propose` has chosen the committed slot {slot}");
        self.stall.was_refused = false;
        self.cx.slots.await_slot(slot);
        Some(slot)
    }

    /// Returns the timestamp for a proposal. A follower's own log time lags by the delays of the entries that it has seen, and
    /// a lease that counted from it would expire early. The coordinator's heartbeats lag by only one message.
    fn log_time(&self) -> LogTime {
        let reported = self.cx.coordinator.and_then(|node| self.cx.peers.get(node)).map(|peer| {
            let elapsed = self.cx.now.since(peer.arrived_at).min(self.cx.config.timing.heartbeat_interval);
            LogTime { millis: peer.last.log_time.millis + elapsed.as_millis() as u64 }
        });
        self.proposals.log_time.max(reported.unwrap_or_default())
    }

    /// Gives the queued values to the rules, or else to the coordinator.
    pub(super) fn dispatch_proposals(&mut self) {
        if self.awaits_epoch() {
            let is_open = self.proposals.epoch_slot.is_some_and(|slot| slot > self.cx.committed());
            if self.cx.is_coordinator() && self.runs_rules() && !is_open && !self.catch_up.is_far_behind {
                self.proposals.epoch_slot = self.propose(self.next_epoch());
            }
            return;
        }
        if self.proposals.queue.is_empty() || self.is_disk_behind() {
            return;
        }
        let may_propose =
            self.runs_rules() && !self.catch_up.is_far_behind && self.is_majority(|node| !self.cx.is_suspected(node));
        let coordinator = self.cx.coordinator.filter(|node| self.cx.peers.is_reachable(*node, self.cx.now));
        let log_time = self.log_time();
        while let Some(id) = self.proposals.queue.pop_front() {
            let Some(proposal) = self.proposals.pending.get(&id) else { continue };
            let attempts = proposal.attempts;
            let value = Value { log_time: proposal.value.log_time.max(log_time), ..proposal.value.clone() };
            if may_propose
                && (attempts < ATTEMPTS_MAX
                    || coordinator.is_none()
                    || !self.cx.config.options.is_on(&COORDINATOR_FALLBACK))
                && let Some(slot) = self.propose(value.clone())
            {
                // After a new ballot, the rules may use a slot again whose first value no majority has seen.
                self.proposals.slots.entry(slot).or_default().push(id);
            } else if let Some(coordinator) = coordinator {
                let wait = self.cx.config.timing.election_timeout.saturating_mul(1 << attempts.min(ATTEMPTS_MAX));
                self.proposals.forwarded.insert(id, self.cx.now + wait);
                self.queue(coordinator, Item::Forward(value));
            } else {
                return self.proposals.queue.push_front(id);
            }
            self.proposals.pending.entry(id).and_modify(|proposal| proposal.attempts = attempts.saturating_add(1));
        }
    }

    /// Queues the forwarded commands that are late, unless they may still be on their way.
    pub(super) fn check_forwarded(&mut self) {
        if self.cx.coordinator.is_some_and(|node| !self.is_busy(node)) {
            let Proposals { forwarded, queue, .. } = &mut self.proposals;
            queue.extend(forwarded.iter().filter(|(_, due)| **due <= self.cx.now).map(|(id, _)| *id));
            forwarded.retain(|_, due| *due > self.cx.now);
        }
    }
}
