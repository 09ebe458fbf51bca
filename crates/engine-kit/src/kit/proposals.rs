//! Keeps each of the coordinator's values until it is committed, and proposes it again if it loses its slot.
//!
//! ```text
//!   queued ──Rules::propose──▶ in a slot ──committed there──▶ done
//!     ▲                            │ another value is committed there
//!     └────────────────────────────┘
//! ```
//!
//! The coordinator drops the values with its role: their origins give them to its successor.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::{DuplicateFilter, Limits, LogIndex, LogTime, NodeId, Payload, Rejection, RequestId};
use engine_core::forwarding::RequestDedup;

use super::Kit;
use crate::context::Rules;
use crate::value::Value;

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// This node's current log time.
    pub(super) log_time: LogTime,
    pending: BTreeMap<RequestId, Value>,
    // Each pending value is in one of these two. They may also name values that are no longer pending.
    queue: VecDeque<RequestId>,
    slots: BTreeMap<LogIndex, Vec<RequestId>>,
    // The number and the size of each origin's pending values.
    usage: BTreeMap<NodeId, (usize, usize)>,
    // The commands that other nodes have forwarded to this coordinator, and that it has queued.
    accepted: RequestDedup,
    change: Option<RequestId>,
    // The slot in which this coordinator has proposed its epoch, until that slot is committed.
    epoch_slot: Option<LogIndex>,
}

impl Proposals {
    /// Returns the pending membership change or StopSign.
    pub(super) fn change(&self) -> Option<RequestId> {
        self.change.filter(|id| self.pending.contains_key(id))
    }

    pub(super) fn has_accepted(&self, id: RequestId) -> bool {
        self.accepted.contains(id)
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

    pub(super) fn push(&mut self, id: RequestId, value: Value) {
        if !self.pending.contains_key(&id) {
            let (count, bytes) = self.usage.entry(id.origin).or_default();
            (*count, *bytes) = (*count + 1, *bytes + value.size_bytes());
            self.pending.insert(id, value);
            self.queue.push_back(id);
        }
    }

    fn remove(&mut self, id: RequestId) {
        let Some(value) = self.pending.remove(&id) else { return };
        self.usage
            .entry(id.origin)
            .and_modify(|(count, bytes)| (*count, *bytes) = (*count - 1, *bytes - value.size_bytes()));
        self.usage.retain(|_, (count, _)| *count > 0);
    }

    fn remove_where(&mut self, selects: impl Fn(&Payload) -> bool) {
        let selected = self.pending.iter().filter(|(_, value)| selects(&value.payload)).map(|(id, _)| *id);
        Vec::from_iter(selected).into_iter().for_each(|id| self.remove(id));
        self.queue.retain(|id| self.pending.contains_key(id));
        self.slots.values_mut().for_each(|ids| ids.retain(|id| self.pending.contains_key(id)));
    }

    pub(super) fn on_committed(&mut self, slot: LogIndex, value: &Value) {
        value.payload.request_id().inspect(|id| self.remove(*id));
        self.queue.extend(self.slots.remove(&slot).into_iter().flatten().filter(|id| self.pending.contains_key(id)));
    }

    /// Drops the commands that may have taken effect in a snapshot. The other values have lost their slots up to `base`.
    pub(super) fn on_snapshot(&mut self, base: LogIndex, duplicates: &DuplicateFilter) {
        self.remove_where(|payload| match *payload {
            Payload::Hedged { id, serial, .. } => duplicates.refuses(id, serial),
            ref other => other.command().is_some(),
        });
        let later = self.slots.split_off(&base.next());
        self.queue.extend(std::mem::replace(&mut self.slots, later).into_values().flatten());
    }

    pub(super) fn clear(&mut self) {
        *self = Proposals { log_time: self.log_time, ..Proposals::default() };
    }

    /// Queues all values again, because their slots are void.
    pub(super) fn retry_all(&mut self) {
        (self.slots, self.epoch_slot) = Default::default();
        self.queue = self.pending.keys().copied().collect();
    }

    pub(super) fn abandon(&mut self, is_abandoned: impl Fn(RequestId) -> bool) {
        self.remove_where(|payload| matches!(*payload, Payload::Hedged { id, .. } if is_abandoned(id)));
    }
}

impl<R: Rules> Kit<R> {
    pub(super) fn on_append(&mut self, value: Value) -> Result<(), Rejection> {
        self.proposals.log_time = value.log_time;
        match &*value.payload {
            Payload::Command { id, data } if R::INFO.appends_at_any_node && id.origin == self.cx.me() => {
                self.append_command(*id, data.clone(), value.log_time)?;
            }
            _ if !self.cx.is_coordinator() || !self.runs_rules() => return Err(Rejection::NotLeader { leader: None }),
            &Payload::Command { id, .. } | &Payload::Hedged { id, .. } => {
                self.proposals.check_capacity(id, &self.cx.config.limits)?;
                self.proposals.push(id, value);
            }
            &Payload::Membership { id, .. } | &Payload::StopSign { id, .. } => {
                self.proposals.change = Some(id);
                self.proposals.push(id, value);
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
            self.proposals.accepted.first_seen(id);
            self.proposals.push(id, value);
        }
    }

    pub(super) fn propose(&mut self, value: Value) -> Option<LogIndex> {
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
    pub(super) fn log_time(&self) -> LogTime {
        let reported = self.cx.coordinator.and_then(|node| self.cx.peers.get(node)).map(|peer| {
            let elapsed = self.cx.now.since(peer.arrived_at).min(self.cx.config.timing.heartbeat_interval);
            LogTime { millis: peer.last.log_time.millis + elapsed.as_millis() as u64 }
        });
        self.proposals.log_time.max(reported.unwrap_or_default())
    }

    pub(super) fn may_propose(&self) -> bool {
        self.runs_rules() && !self.catch_up.is_far_behind && self.is_majority(|node| !self.cx.is_suspected(node))
    }

    /// Gives this node's commands and the coordinator's values to the rules.
    pub(super) fn dispatch_proposals(&mut self) {
        if self.awaits_epoch() {
            let is_open = self.proposals.epoch_slot.is_some_and(|slot| slot > self.cx.committed());
            if self.cx.is_coordinator() && self.runs_rules() && !is_open && !self.catch_up.is_far_behind {
                self.proposals.epoch_slot = self.propose(self.next_epoch());
            }
            return;
        }
        if self.is_disk_behind() {
            return;
        }
        self.dispatch_commands();
        if self.proposals.queue.is_empty() || !self.may_propose() {
            return;
        }
        let log_time = self.log_time();
        while let Some(id) = self.proposals.queue.pop_front() {
            let Some(value) = self.proposals.pending.get(&id) else { continue };
            let Some(slot) = self.propose(Value { log_time: value.log_time.max(log_time), ..value.clone() }) else {
                return self.proposals.queue.push_front(id);
            };
            // After a new ballot, the rules may use a slot again whose first value no majority has seen.
            self.proposals.slots.entry(slot).or_default().push(id);
        }
    }
}
