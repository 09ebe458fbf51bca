//! This node's commands, from `append` to their decision (Tennage et al., SOSP 2023, §5).
//!
//! ```text
//!   append ──▶ forwarded to the leader ──δ──▶ hedged: this node drives a slot for it ──▶ decided
//!                      ▲                          │ the leader's value wins the slot
//!                      └──────────────────────────┘
//! ```
//!
//! The [delay δ](crate::hedging_delay) only saves work: any value is safe and live. Both attempts may succeed, and only the
//! first takes effect. A command stays here through all changes of leader, until its caller gives up.
//!
//! A node that is far behind does not hedge. It asks the leader about its late commands, as the [outbox](engine_core::outbox)
//! prescribes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{Data, LogIndex, LogTime, MonoTime, NodeId, Rejection, RequestId};
use engine_core::outbox::{Command, Outbox, State};

use crate::QuePaxaProtocol;
use crate::log::OwnDecision;
use crate::message::{Body, batches};
use crate::proposal::Value;
use crate::values::is_large;

/// The undecided commands of this process. A hedged command is [`State::Proposed`].
pub(crate) type Commands = Outbox<Appended>;

/// When a command was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Appended {
    at: MonoTime,
    log_time: LogTime,
}

/// The state of a command that has lost its slot to another hedge. Its delay has already passed.
const LOST_TO_HEDGE: State = State::sent(NodeId::NONE, MonoTime { micros: 0 });

fn value_of(command: &Command<Appended>) -> Value {
    Value { log_time: command.note.log_time, payload: command.payload() }
}

pub(crate) fn is_sent(state: State) -> bool {
    matches!(state, State::Sent { .. })
}

impl QuePaxaProtocol {
    pub(crate) fn append_command(&mut self, id: RequestId, data: Data, log_time: LogTime) -> Result<(), Rejection> {
        if !self.is_connected() {
            return Err(Rejection::NoLeader);
        }
        if !self.commands.has_capacity(&self.config.limits) {
            return Err(Rejection::Busy);
        }
        self.commands.push(id, data, self.log.decided_through(), Appended { at: self.now, log_time });
        Ok(())
    }

    /// Replaces the commands whose ids are in this ascending list by a [fence](consensus_api::Input::Abandon).
    ///
    /// An isolated node has hedged them, and must not propose other values in those slots. So its proposer waits until
    /// the leader has decided the fence in a lower slot.
    pub(crate) fn replace_by_fence(&mut self, ids: &[RequestId], fence: RequestId) {
        // A leader's slots are decided in their order, or become void with its epoch.
        if self.commands.abandon(ids).is_empty() || self.leader.is_some() {
            return;
        }
        self.commands.push_fence(fence, self.log.decided_through(), Appended { at: self.now, log_time: self.log_time });
        if !self.is_connected() {
            self.fence_wait = Some(self.now);
        }
    }

    /// Ends the wait for a fence once that is decided, or after an election timeout in which the node was connected. Progress
    /// must not depend on a leader.
    pub(crate) fn update_fence_wait(&mut self) {
        let Some(isolated_at) = self.fence_wait else { return };
        if !self.is_connected() {
            self.fence_wait = Some(self.now);
        } else if self.now.since(isolated_at) >= self.config.timing.election_timeout || !self.commands.has_fence() {
            self.fence_wait = None;
        }
    }

    /// Asks about the late commands of a node that does not hedge, and that the load may keep far behind for ever. A query
    /// takes the path of its commands if that still works, since it would overtake them on another path.
    pub(crate) fn query_late_commands(&mut self) {
        if self.leader.is_some() || self.can_propose() {
            return;
        }
        let Some(route) = self.route_to_leader() else { return };
        let mut queries = BTreeMap::<NodeId, Vec<RequestId>>::new();
        for (sent_to, id, _) in self.commands.take_late(self.now, &self.config.timing) {
            queries.entry(if self.can_relay(sent_to) { sent_to } else { route }).or_default().push(id);
        }
        queries.into_iter().for_each(|(to, ids)| self.send(to, Body::ForwardQuery(ids)));
    }

    pub(crate) fn on_forward_query(&mut self, from: NodeId, mut ids: Vec<RequestId>) {
        if let Some(leader) = &self.leader {
            ids.retain(|id| !leader.has_queued(*id));
            if !ids.is_empty() {
                self.send(from, Body::ForwardReport(ids));
            }
        } else if let Some(leader) = self.relay_target(from, ids.first().copied()) {
            self.send(leader, Body::ForwardQuery(ids));
        }
    }

    pub(crate) fn on_forward_report(&mut self, from: NodeId, missing: Vec<RequestId>) {
        let Some(origin) = missing.first().map(|id| id.origin) else { return };
        if origin == self.config.node {
            // The receiver would drop the whole message for a command whose bytes it lacks.
            self.commands.on_missing(missing).into_iter().for_each(|(to, id)| self.large_commands.on_lacks(to, &[id]));
        } else if self.followed() == Some(from) && self.peers.contains_key(&origin) {
            self.large_commands.on_lacks(from, &missing);
            self.send(origin, Body::ForwardReport(missing));
        }
    }

    /// Returns the leader if this follower must pass on a message about this command. Only the origin gets that service, so
    /// no message circles.
    fn relay_target(&self, from: NodeId, command: Option<RequestId>) -> Option<NodeId> {
        self.followed().filter(|leader| *leader != from && command.is_some_and(|id| id.origin == from))
    }

    /// Gives the unsent commands to the leader, if there is one.
    pub(crate) fn send_commands(&mut self) {
        let route = if self.leader.is_some() { None } else { self.route_to_leader() };
        if self.fence_wait.is_some() && self.leader.is_none() && route.is_none() {
            return;
        }
        let mut values = Vec::new();
        while let Some(command) = self.commands.next_unsent() {
            values.push(value_of(command));
            let number = command.serial.number;
            self.commands.set_state(number, State::sent(route.unwrap_or(NodeId::NONE), self.now));
        }
        if let Some(leader) = &mut self.leader {
            values.into_iter().for_each(|value| leader.enqueue(value));
        } else if let Some(to) = route {
            for batch in batches(values, self.config.limits.message_bytes_max, Value::size_bytes) {
                self.send(to, Body::Forward(batch));
            }
        }
    }

    /// Queues forwarded commands at the leader, or passes them on if they come from their origin.
    pub(crate) fn on_forward(&mut self, from: NodeId, mut values: Vec<Value>) {
        // The origins will hedge. Their commands would only lengthen the queues behind which the leader's own commands wait.
        if self.is_overtaken() {
            values.retain(|value| !is_large(value.payload.size_bytes()));
        }
        if let Some(leader) = &mut self.leader {
            let values = values.into_iter().map(|value| value.stamped(self.log_time)).collect();
            leader.enqueue_forwarded(values, &self.config.limits);
        } else if let Some(leader) = self.relay_target(from, values.first().and_then(|it| it.payload.request_id())) {
            self.send(leader, Body::Forward(values));
        }
    }

    /// Returns how long this node waits for the leader before it drives a slot itself.
    pub(crate) fn patience(&self) -> Duration {
        if self.leader.is_some() || self.route_to_leader().is_some() {
            self.delay.with_sync(self.disk.recent_latency(self.now))
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn hedge_deadline(&self) -> MonoTime {
        if self.leader.is_some() || self.commands.is_empty() || !self.can_propose() || self.fence_wait.is_some() {
            return MonoTime::NEVER;
        }
        let sent_at = |state| if let State::Sent { at, .. } = state { Some(at) } else { None };
        self.commands
            .iter()
            .find_map(|command| sent_at(command.state))
            .map_or(MonoTime::NEVER, |since| since + self.patience())
    }

    /// Once a command has waited for δ, drives a slot for every command that waits: the later commands would be late
    /// too. A command that the leader has already proposed keeps its slot.
    pub(crate) fn check_hedge_timer(&mut self) {
        if self.now < self.hedge_deadline() {
            return;
        }
        self.propose_displaced();
        let slots: BTreeMap<u64, LogIndex> = self.log.own_commands().iter().rev().map(|(at, it)| (*it, *at)).collect();
        let mut retried = BTreeSet::new();
        let waiting = self.commands.iter().filter(|command| is_sent(command.state));
        for (number, state, value) in Vec::from_iter(waiting.map(|it| (it.serial.number, it.state, value_of(it)))) {
            let slot = slots.get(&number).copied().inspect(|slot| self.proposer.drive_through(*slot));
            let slot = slot.unwrap_or_else(|| self.propose_in_free_slot(value));
            retried.extend((state == LOST_TO_HEDGE).then_some(slot));
            self.commands.set_state(number, State::Proposed(slot));
        }
        if !retried.is_empty() {
            self.move_to_front(&retried);
        }
    }

    /// Gives the lowest reserved slots to the commands in the slots `retried`, which have lost to other hedges. They would
    /// otherwise wait behind the whole backlog after each loss. A command that has lost to the leader must not go first: it
    /// would lose again and again, and the commands behind it would never be sent to the leader a second time.
    fn move_to_front(&mut self, retried: &BTreeSet<LogIndex>) {
        let hedged = self.commands.iter().filter_map(|command| match command.state {
            State::Proposed(slot) => Some((slot, command.serial.number, value_of(command))),
            _ => None,
        });
        let mut commands =
            Vec::from_iter(hedged.filter(|(slot, _, value)| self.proposer.is_reserved_for(*slot, value)));
        let slots: BTreeSet<LogIndex> = commands.iter().map(|(slot, ..)| *slot).collect();
        commands.sort_unstable_by_key(|(slot, ..)| (!retried.contains(slot), *slot));
        for (slot, (_, number, value)) in slots.into_iter().zip(commands) {
            self.proposer.reassign(slot, &value);
            self.commands.set_state(number, State::Proposed(slot));
        }
    }

    /// Removes the commands that the prefix now includes, and retries the hedged commands that have lost their slots.
    pub(crate) fn complete_commands(&mut self) {
        let mut latency = None;
        for OwnDecision { number, is_leaders } in std::mem::take(&mut self.log.own_decisions) {
            let Some(command) = self.commands.remove(number) else { continue };
            if let State::Proposed(slot) = command.state {
                self.proposer.release(slot, &value_of(&command));
            }
            if is_leaders {
                latency = latency.max(Some(self.now.since(command.note.at)));
            }
        }
        latency.into_iter().for_each(|latency| self.delay.observe_commit(latency));
        // A command that has lost to the leader goes back to the leader, since it would lose to a working leader for ever.
        // A command that has lost to another hedge is hedged again at once.
        while let Some((slot, number)) = self.commands.next_displaced(self.log.decided_through()) {
            let has_leader_won = self.log.last_won_by_leader >= slot;
            self.commands.set_state(number, if has_leader_won { State::Unsent } else { LOST_TO_HEDGE });
        }
    }
}
