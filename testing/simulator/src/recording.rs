//! A recording: a window of a run as plain data, which a [diagram](crate::diagram) draws.
//!
//! A trace holds only events. A recording also links each arrival to its message, and holds the nodes' states at the
//! start of the window and after each event. Recording only reads the world, so it never changes a run.

mod event;
mod message;
mod node_state;

use std::collections::BTreeMap;
use std::ops::Range;

use consensus_api::{LogIndex, MonoTime, NodeId, Role, SharedEntry};
use serde::Serialize;

use self::event::{Kind, RecordedEvent};
use self::message::{Message, MessageKey};
pub(crate) use self::node_state::NodeState;
use crate::protocol::describe;
use crate::trace::Event;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Recording {
    start_us: u64,
    /// The state of each node at the start of the window.
    nodes: Vec<NodeState>,
    totals: Totals,
    /// The slot of the violation that ends the run. The logs of all states show this slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    violated_slot: Option<u64>,
    /// The number of events after the window.
    pub(crate) later_events: u64,
    /// The time at which each command of a script has ended.
    step_ends_us: Vec<u64>,
    events: Vec<RecordedEvent>,
    messages: Vec<Message>,
    timers: Vec<Timer>,
}

/// A change of the time at which a node's next timer expires. It is no part of the node's state, because every
/// heartbeat changes it.
#[derive(Debug, Serialize)]
struct Timer {
    node: u64,
    at_us: u64,
    step: usize,
    /// Is `None` if no timer runs.
    expires_us: Option<u64>,
}

/// The totals of the window.
#[derive(Debug, Default, Serialize)]
struct Totals {
    /// Includes the lost messages.
    messages: u64,
    /// The encoded size of those messages, without the transport's own headers.
    bytes: usize,
    syncs: u64,
    entries_written: usize,
    /// The first commit of an entry that no node had committed before the window.
    next_commit: Option<Commit>,
    /// The first such commit of a client's command.
    next_command_commit: Option<Commit>,
}

#[derive(Debug, Serialize)]
struct Commit {
    after_us: u64,
    index: u64,
    value: String,
}

/// Builds the [`Recording`] of a window of events.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The numbers of the events to record, counted from the creation of the recorder.
    window: Range<u64>,
    /// The number of events so far, inside or outside the window.
    pub(crate) events_seen: u64,
    /// The number of the last event in which a node became the leader.
    pub(crate) last_election: u64,
    /// The number of the event in which each slot was first written.
    pub(crate) first_writes: BTreeMap<LogIndex, u64>,
    /// The script command that is running.
    step: usize,
    /// The size of the message that the next event sends.
    sending_bytes: Option<usize>,
    message_numbers: BTreeMap<MessageKey, usize>,
    committed_before: LogIndex,
    current_states: Vec<NodeState>,
    current_timers: BTreeMap<NodeId, Option<MonoTime>>,
    recording: Recording,
}

impl Recorder {
    pub(crate) fn new(window: Range<u64>) -> Recorder {
        Recorder { window, ..Recorder::default() }
    }

    pub(crate) fn violated_slot(&self) -> Option<LogIndex> {
        self.recording.violated_slot.map(LogIndex)
    }

    pub(crate) fn set_violated_slot(&mut self, slot: Option<LogIndex>) {
        self.recording.violated_slot = slot.map(|slot| slot.0);
    }

    /// Returns whether the current states belong to the window: to its start, or to one of its events.
    pub(crate) fn wants_states(&self) -> bool {
        !self.window.is_empty() && (self.window.start..=self.window.end).contains(&self.events_seen)
    }

    /// Attributes every change of the states to the last event.
    pub(crate) fn add_states(&mut self, now: MonoTime, last_committed: LogIndex, states: Vec<NodeState>) {
        if self.current_states.is_empty() {
            (self.recording.start_us, self.committed_before) = (now.micros, last_committed);
        }
        let Some(event) = self.recording.events.last_mut() else {
            self.recording.nodes.clone_from(&states);
            self.current_states = states;
            return;
        };
        for (old, new) in self.current_states.iter_mut().zip(states).filter(|(old, new)| **old != *new) {
            event.states.retain(|state| state.id != new.id);
            event.states.push(new.clone());
            *old = new;
        }
    }

    /// Records when the node's next timer expires, if that has changed.
    pub(crate) fn add_timer(&mut self, now: MonoTime, node: NodeId, expires: Option<MonoTime>) {
        if self.current_timers.insert(node, expires) != Some(expires) {
            let expires_us = expires.map(|time| time.micros);
            self.recording.timers.push(Timer { node: node.0, at_us: now.micros, step: self.step, expires_us });
        }
    }

    /// Records that the running script command has ended.
    pub(crate) fn end_step(&mut self, now: MonoTime) {
        self.recording.step_ends_us.push(now.micros);
        self.step += 1;
    }

    /// Announces that the next event sends a message. A trace does not say whether a lost message was sent just now.
    pub(crate) fn announce_send(&mut self, bytes: usize) {
        self.sending_bytes = Some(bytes);
    }

    pub(crate) fn add_event(&mut self, at: MonoTime, event: &Event) {
        let (number, sending_bytes) = (self.events_seen, self.sending_bytes.take());
        self.events_seen += 1;
        if matches!(event, Event::Role(_, change) if change.role == Role::Leader) {
            self.last_election = number;
        }
        if let Event::Wrote(_, write) = event {
            write.entries.iter().for_each(|entry| _ = self.first_writes.entry(entry.index).or_insert(number));
        }
        if !self.window.contains(&number) {
            return;
        }
        match event {
            Event::Synced(..) => self.recording.totals.syncs += 1,
            Event::Wrote(_, write) => self.recording.totals.entries_written += write.entries.len(),
            Event::Committed(_, entries) => self.count_commit(at, entries),
            _ => {}
        }
        let mut recorded = RecordedEvent::of(at, self.step, event);
        if let Some((key, message)) = Message::of(event) {
            self.link(&mut recorded, key, message, sending_bytes);
        }
        self.push(recorded);
    }

    /// Points an event to its message. The message is new if the event sends it, or if it was sent before the window.
    fn link(&mut self, event: &mut RecordedEvent, key: MessageKey, mut message: Message, sending_bytes: Option<usize>) {
        let Recording { messages, totals, .. } = &mut self.recording;
        if let Some(bytes) = sending_bytes {
            self.message_numbers.remove(&key);
            (event.kind, event.node, message.bytes) = (Kind::Send, Some(message.from), Some(bytes));
            totals.messages += 1;
            totals.bytes += bytes;
        }
        event.message = Some(*self.message_numbers.entry(key).or_insert_with(|| {
            messages.push(message);
            messages.len() - 1
        }));
    }

    fn count_commit(&mut self, at: MonoTime, entries: &[SharedEntry]) {
        let Recording { start_us, totals, .. } = &mut self.recording;
        for entry in entries.iter().filter(|entry| entry.index > self.committed_before) {
            let after_us = at.micros - *start_us;
            let commit = || Commit { after_us, index: entry.index.0, value: describe::payload(&entry.payload) };
            totals.next_commit.get_or_insert_with(commit);
            if entry.payload.command().is_some() {
                totals.next_command_commit.get_or_insert_with(commit);
            }
        }
    }

    /// Adds an event. Like a transcript, a recording omits ticks and internal steps that have no effect.
    fn push(&mut self, event: RecordedEvent) {
        let events = &mut self.recording.events;
        let has_no_effect = |last: &RecordedEvent| {
            let is_effect = !event.is_cause && event.node == last.node;
            matches!(last.kind, Kind::Timer | Kind::Internal) && last.is_cause && last.states.is_empty() && !is_effect
        };
        if events.last().is_some_and(has_no_effect) {
            events.pop();
        }
        events.push(event);
    }

    pub(crate) fn finish(self) -> Recording {
        Recording { later_events: self.events_seen.saturating_sub(self.window.end), ..self.recording }
    }
}
