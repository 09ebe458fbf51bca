//! This node's commands, from `append` to their decision (Tennage et al., SOSP 2023, §5).
//!
//! ```text
//!   append ──▶ forwarded to the leader ──δ──▶ hedged: this node drives a slot for it ──▶ decided
//!                      ▲                          │ the leader's value wins the slot
//!                      └──────────────────────────┘
//! ```
//!
//! The [delay δ](crate::hedging_delay) only saves work: any value is safe and live. Both attempts may succeed, so the commands are
//! [`Payload::Hedged`]. A command stays here through all changes of leader, until its caller gives up.
//!
//! A node that is far behind does not hedge. It detects a lost command as TCP does (RACK-TLP, RFC 8985): a later command
//! is decided first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use consensus_api::{
    Data, DuplicateFilter, Limits, LogIndex, LogTime, MonoTime, NodeId, Payload, Rejection, RequestId, Serial,
};

use crate::QuePaxaProtocol;
use crate::log::OwnDecision;
use crate::message::{Body, batches};
use crate::proposal::Value;
use crate::values::is_large;

/// The undecided commands of this process, by number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Commands {
    first_number: u64,
    // Begins with an undecided command. Later commands that are decided are `None`.
    list: VecDeque<Option<Command>>,
    bytes: usize,
    // No command with a lower number is unsent.
    unsent_from: u64,
    // The last slot that this node drives for a command. It is zero once that slot is decided.
    last_hedged: LogIndex,
    // For each peer, its newest command that was decided since the last search for lost commands, and when that was first sent.
    newest_decided: BTreeMap<NodeId, (u64, MonoTime)>,
    // The earliest time at which late commands are repeated without a sign of their loss.
    probe_at: MonoTime,
    // The newest fence, which makes the earlier fences needless.
    fence: Option<RequestId>,
    // When the node was last isolated, while its proposer waits for the leader to decide a fence.
    pub(crate) fence_wait: Option<MonoTime>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Command {
    value: Value,
    appended_at: MonoTime,
    first_sent_at: Option<MonoTime>,
    // The leader or the relay that was last sent the command.
    sent_to: NodeId,
    state: CommandState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum CommandState {
    Unsent,
    /// The command was given to the leader at this time.
    Sent(MonoTime),
    /// This node drives the slot for the command.
    Hedged(LogIndex),
}

impl CommandState {
    /// The command has lost its slot to another hedge, and its delay has already passed.
    const LOST_TO_HEDGE: CommandState = CommandState::Sent(MonoTime { micros: 0 });
}

impl Commands {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn serials(&self) -> impl Iterator<Item = (RequestId, Serial)> {
        self.list.iter().flatten().filter_map(|command| match command.value.payload {
            Payload::Hedged { id, serial, .. } => Some((id, serial)),
            _ => None,
        })
    }

    fn push(&mut self, id: RequestId, data: Data, log_time: LogTime, after: LogIndex, now: MonoTime) {
        let number = self.first_number + self.list.len() as u64;
        let serial = Serial { number, pending_from: self.first_number, after };
        let value = Value { log_time, payload: Payload::Hedged { id, data, serial } };
        self.bytes += value.size_bytes();
        self.list.push_back(Some(Command {
            value,
            appended_at: now,
            first_sent_at: None,
            sent_to: NodeId::NONE,
            state: CommandState::Unsent,
        }));
    }

    fn has_capacity(&self, limits: &Limits) -> bool {
        self.list.len() < limits.uncommitted_entries_max && self.bytes < limits.uncommitted_bytes_max
    }

    fn get(&self, number: u64) -> Option<&Command> {
        self.list.get(number.checked_sub(self.first_number)? as usize)?.as_ref()
    }

    fn remove(&mut self, number: u64) -> Option<Command> {
        let command = self.list.get_mut(number.checked_sub(self.first_number)? as usize)?.take()?;
        self.bytes -= command.value.size_bytes();
        while self.list.front().is_some_and(Option::is_none) {
            self.list.pop_front();
            self.first_number += 1;
        }
        Some(command)
    }

    /// Removes the commands that a snapshot with this filter has decided. The leader would never propose them again.
    pub(crate) fn remove_decided(&mut self, duplicates: &DuplicateFilter) {
        self.remove_if(|id, serial| duplicates.refuses(id, serial));
    }

    fn remove_if(&mut self, is_removed: impl Fn(RequestId, Serial) -> bool) {
        let removed = self.serials().filter(|(id, serial)| is_removed(*id, *serial)).map(|(_, serial)| serial.number);
        removed.collect::<Vec<u64>>().into_iter().for_each(|number| drop(self.remove(number)));
    }

    /// Gives up all commands. Their outcome stays unknown.
    pub(crate) fn abandon(&mut self) {
        *self = Commands { first_number: self.first_number + self.list.len() as u64, ..Commands::default() };
    }

    /// Begins again with every command, because a new epoch has voided the earlier attempts.
    pub(crate) fn restart(&mut self) {
        self.list.iter_mut().flatten().for_each(|command| command.state = CommandState::Unsent);
        self.unsent_from = 0;
    }

    /// Sends the commands that are not hedged again, because the leader may not have had them.
    pub(crate) fn resend(&mut self) {
        let sent = self.list.iter_mut().flatten().filter(|command| matches!(command.state, CommandState::Sent(_)));
        sent.for_each(|command| command.state = CommandState::Unsent);
        self.unsent_from = 0;
    }

    /// Returns the commands that have waited for the leader since this time or longer, with their numbers.
    fn sent_by(&self, time: MonoTime) -> impl Iterator<Item = (u64, &Command)> {
        let commands = (self.first_number..).zip(&self.list).filter_map(|(number, it)| Some((number, it.as_ref()?)));
        commands.filter(move |(_, command)| matches!(command.state, CommandState::Sent(at) if at <= time))
    }

    /// Removes a command that is decided, and remembers it as a sign that earlier commands are lost.
    fn complete(&mut self, number: u64) -> Option<Command> {
        let command = self.remove(number)?;
        if let Some(first_sent_at) = command.first_sent_at {
            let newest = self.newest_decided.entry(command.sent_to).or_default();
            *newest = (number, first_sent_at).max(*newest);
        }
        Some(command)
    }

    /// Returns the numbers of the commands that a decided command has overtaken. Each relay has its own queue, so a command of
    /// another relay counts only if that relay has failed.
    fn overtaken(&self, has_failed: impl Fn(NodeId) -> bool) -> BTreeSet<u64> {
        let mut numbers = BTreeSet::new();
        for (&peer, &(number, first_sent_at)) in &self.newest_decided {
            let earlier = self.sent_by(first_sent_at).take_while(|(earlier, _)| *earlier < number);
            let lost = earlier.filter(|(_, command)| command.sent_to == peer || has_failed(command.sent_to));
            numbers.extend(lost.map(|(number, _)| number));
        }
        numbers
    }

    /// Returns the numbers of the oldest and the newest command, if they were sent by this time.
    fn probes(&self, time: MonoTime) -> Vec<u64> {
        let state = |place: usize| self.list[place].as_ref().map(|command| command.state);
        let is_late = |place: &usize| matches!(state(*place), Some(CommandState::Sent(at)) if at <= time);
        let ends = self.list.iter().rposition(Option::is_some).map(|last| BTreeSet::from([0, last]));
        ends.into_iter().flatten().filter(is_late).map(|place| self.first_number + place as u64).collect()
    }

    fn take_unsent(&mut self, now: MonoTime, to: NodeId) -> Vec<Value> {
        let next_number = self.first_number + self.list.len() as u64;
        let skipped = std::mem::replace(&mut self.unsent_from, next_number).saturating_sub(self.first_number);
        let unsent = self.list.range_mut(skipped as usize..).flatten().filter(|it| it.state == CommandState::Unsent);
        let send = |command: &mut Command| {
            (command.state, command.sent_to) = (CommandState::Sent(now), to);
            command.first_sent_at.get_or_insert(now);
            command.value.clone()
        };
        unsent.map(send).collect()
    }

    /// Returns when the first command that waits for the leader was sent.
    fn waiting_since(&self) -> Option<MonoTime> {
        self.list.iter().flatten().find_map(|command| match command.state {
            CommandState::Sent(at) => Some(at),
            CommandState::Unsent | CommandState::Hedged(_) => None,
        })
    }
}

impl QuePaxaProtocol {
    pub(crate) fn append_command(&mut self, id: RequestId, data: Data, log_time: LogTime) -> Result<(), Rejection> {
        if !self.is_connected() {
            return Err(Rejection::NoLeader);
        }
        if !self.commands.has_capacity(&self.config.limits) {
            return Err(Rejection::Busy);
        }
        self.commands.push(id, data, log_time, self.log.decided_through(), self.now);
        Ok(())
    }

    /// Replaces the commands whose ids are in this ascending list by a [fence](consensus_api::Input::Abandon).
    ///
    /// An isolated node has hedged them, and must not propose other values in those slots. So its proposer waits until
    /// the leader has decided the fence in a lower slot.
    pub(crate) fn replace_by_fence(&mut self, ids: &[RequestId], fence: RequestId) {
        let is_abandoned = |id: &RequestId| ids.binary_search(id).is_ok();
        if !self.commands.serials().any(|(id, _)| is_abandoned(&id)) {
            return;
        }
        let earlier = self.commands.fence.replace(fence);
        self.commands.remove_if(|id, _| is_abandoned(&id) || earlier == Some(id));
        // A leader's slots are decided in their order, or become void with its epoch.
        if self.leader.is_some() {
            return;
        }
        let after = self.log.decided_through();
        self.commands.push(fence, Data::default(), self.log_time, after, self.now);
        if !self.is_connected() {
            self.commands.fence_wait = Some(self.now);
        }
    }

    /// Ends the wait for a fence once that is decided, or after an election timeout in which the node was connected. Progress
    /// must not depend on a leader.
    pub(crate) fn update_fence_wait(&mut self) {
        let Some(isolated_at) = self.commands.fence_wait else { return };
        if !self.is_connected() {
            self.commands.fence_wait = Some(self.now);
        } else if self.now.since(isolated_at) >= self.config.timing.election_timeout
            || !self.commands.serials().any(|(id, _)| self.commands.fence == Some(id))
        {
            self.commands.fence_wait = None;
        }
    }

    /// Replaces the lost `Forward`s of a node that does not hedge, and that the load may keep far behind for ever.
    ///
    /// A late command may be decided in the slots that the node lacks, or wait on a slow link, which copies would fill. So
    /// a timer repeats only two commands: the newest, whose decision reveals the loss of the others, and the oldest, since
    /// under a steady load the newest is never late.
    pub(crate) fn resend_lost_commands(&mut self) {
        if self.leader.is_some() || self.can_propose() {
            return self.commands.newest_decided.clear();
        }
        let lost = Vec::from_iter(self.commands.overtaken(|peer| !self.can_relay(peer)));
        self.commands.newest_decided.clear();
        for command in lost.iter().filter_map(|number| self.commands.get(*number)) {
            // The receiver would drop the whole message for a command whose bytes it lacks.
            self.large_commands.on_lacks(command.sent_to, command.value.payload.request_id().as_slice());
        }
        self.forward_again(&lost);
        let timeout = self.config.timing.election_timeout;
        if self.now >= self.commands.probe_at {
            let probes = self.commands.probes(self.now - timeout);
            if !probes.is_empty() {
                self.commands.probe_at = self.now + timeout;
                self.forward_again(&probes);
            }
        }
    }

    /// Forwards these commands again. Each keeps its peer if possible, since another would need its bytes again.
    fn forward_again(&mut self, numbers: &[u64]) {
        let Some(route) = self.route_to_leader() else { return };
        let mut values = BTreeMap::<NodeId, Vec<Value>>::new();
        for number in numbers {
            let place = (number - self.commands.first_number) as usize;
            let kept = self.commands.get(*number).map(|it| it.sent_to).filter(|peer| self.can_relay(*peer));
            let Some(command) = &mut self.commands.list[place] else { continue };
            (command.state, command.sent_to) = (CommandState::Sent(self.now), kept.unwrap_or(route));
            values.entry(command.sent_to).or_default().push(command.value.clone());
        }
        values.into_iter().for_each(|(to, values)| self.forward(to, values));
    }

    fn forward(&mut self, to: NodeId, values: Vec<Value>) {
        for batch in batches(values, self.config.limits.message_bytes_max, Value::size_bytes) {
            self.send(to, Body::Forward(batch));
        }
    }

    /// Gives the unsent commands to the leader, if there is one.
    pub(crate) fn send_commands(&mut self) {
        if self.commands.fence_wait.is_some() && self.leader.is_none() && self.route_to_leader().is_none() {
            return;
        }
        let route = if self.leader.is_some() { None } else { self.route_to_leader() };
        let values = self.commands.take_unsent(self.now, route.unwrap_or(NodeId::NONE));
        if let Some(leader) = &mut self.leader {
            values.into_iter().for_each(|value| leader.enqueue(value));
        } else if let Some(to) = route {
            self.forward(to, values);
        }
    }

    /// Queues forwarded commands at the leader, or passes them on if they come from their origin.
    pub(crate) fn on_forward(&mut self, from: NodeId, mut values: Vec<Value>) {
        // The origins will hedge. Their commands would only lengthen the queues behind which the leader's own commands wait.
        if self.is_overtaken() {
            values.retain(|value| !is_large(value.payload.size_bytes()));
        }
        let origin = values.first().and_then(|value| value.payload.request_id()).map(|id| id.origin);
        match (self.followed(), &mut self.leader) {
            (_, Some(leader)) => {
                let values = values.into_iter().map(|value| value.stamped(self.log_time)).collect();
                leader.enqueue_forwarded(values, &self.config.limits);
            }
            (Some(leader), _) if origin == Some(from) && leader != from => {
                self.send(leader, Body::Forward(values));
            }
            _ => {}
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
        if self.leader.is_some()
            || self.commands.is_empty()
            || !self.can_propose()
            || self.commands.fence_wait.is_some()
        {
            return MonoTime::NEVER;
        }
        self.commands.waiting_since().map_or(MonoTime::NEVER, |since| since + self.patience())
    }

    /// Once a command has waited for δ, drives a slot for every command that waits: the later commands would be late
    /// too. A command that the leader has already proposed keeps its slot.
    pub(crate) fn check_hedge_timer(&mut self) {
        if self.now < self.hedge_deadline() {
            return;
        }
        self.propose_displaced();
        let slots: BTreeMap<u64, LogIndex> = self.log.own_commands().iter().rev().map(|(at, it)| (*it, *at)).collect();
        let mut list = std::mem::take(&mut self.commands.list);
        let mut retried = BTreeSet::new();
        for (number, command) in (self.commands.first_number..).zip(&mut list) {
            if let Some(command) = command.as_mut().filter(|command| matches!(command.state, CommandState::Sent(_))) {
                let slot = slots.get(&number).copied().inspect(|slot| self.proposer.drive_through(*slot));
                let slot = slot.unwrap_or_else(|| self.propose_in_free_slot(command.value.clone()));
                retried.extend((command.state == CommandState::LOST_TO_HEDGE).then_some(slot));
                command.state = CommandState::Hedged(slot);
                self.commands.last_hedged = self.commands.last_hedged.max(slot);
            }
        }
        self.commands.list = list;
        if !retried.is_empty() {
            self.move_to_front(&retried);
        }
    }

    /// Gives the lowest reserved slots to the commands in the slots `retried`, which have lost to other hedges. They would
    /// otherwise wait behind the whole backlog after each loss. A command that has lost to the leader must not go first: it
    /// would lose again and again, and the commands behind it would never be sent to the leader a second time.
    fn move_to_front(&mut self, retried: &BTreeSet<LogIndex>) {
        let reserved = self.commands.list.iter_mut().flatten().filter_map(|command| match command.state {
            CommandState::Hedged(slot) if self.proposer.is_reserved_for(slot, &command.value) => Some((slot, command)),
            _ => None,
        });
        let mut commands: Vec<_> = reserved.collect();
        let slots: BTreeSet<LogIndex> = commands.iter().map(|(slot, _)| *slot).collect();
        commands.sort_unstable_by_key(|(slot, _)| (!retried.contains(slot), *slot));
        for (slot, (_, command)) in slots.into_iter().zip(commands) {
            self.proposer.reassign(slot, &command.value);
            command.state = CommandState::Hedged(slot);
        }
    }

    /// Removes the commands that the prefix now includes, and retries the hedged commands that have lost their slots.
    pub(crate) fn complete_commands(&mut self) {
        let mut latency = None;
        for OwnDecision { number, is_leaders } in std::mem::take(&mut self.log.own_decisions) {
            let Some(command) = self.commands.complete(number) else { continue };
            if let CommandState::Hedged(slot) = command.state {
                self.proposer.release(slot, &command.value);
            }
            if is_leaders {
                latency = latency.max(Some(self.now.since(command.appended_at)));
            }
        }
        latency.into_iter().for_each(|latency| self.delay.observe_commit(latency));
        if self.commands.last_hedged > LogIndex::ZERO {
            self.retry_lost_commands();
        }
    }

    /// A command that has lost to the leader goes back to the leader, since it would lose to a working leader for ever.
    /// A command that has lost to another hedge is hedged again at once.
    fn retry_lost_commands(&mut self) {
        let (log, commands) = (&self.log, &mut self.commands);
        for command in commands.list.iter_mut().flatten() {
            if let CommandState::Hedged(slot) = command.state
                && slot <= log.decided_through()
            {
                let has_leader_won = log.last_won_by_leader >= slot;
                command.state = if has_leader_won { CommandState::Unsent } else { CommandState::LOST_TO_HEDGE };
                commands.unsent_from = 0;
            }
        }
        if commands.last_hedged <= log.decided_through() {
            commands.last_hedged = LogIndex::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decisions_of_one_batch_reveal_the_losses_of_each_relay_and_of_a_failed_relay() {
        let (mut commands, now) = (Commands::default(), MonoTime::default());
        for relay in [2, 3, 4, 5, 2, 3, 5] {
            commands.push(RequestId::default(), Data::default(), LogTime::default(), LogIndex::ZERO, now);
            commands.take_unsent(now, NodeId(relay));
        }
        assert!(commands.complete(4).is_some() && commands.complete(5).is_some());
        assert_eq!(commands.overtaken(|relay| relay == NodeId(5)), BTreeSet::from([0, 1, 3]));
    }
}
