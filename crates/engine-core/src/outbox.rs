//! Owns each command of this process, from its proposal until a copy is committed or the caller gives up.
//!
//! ```text
//!            ┌──▶ Sent to a peer ──late: ask──▶ the leader has it ──▶ committed
//!   Unsent ──┤                                  the leader lacks it ──▶ Unsent
//!            └──▶ Proposed in a slot ──another value wins──▶ the protocol decides on the next attempt
//! ```
//!
//! **The guarantee.** A command takes effect at most once, however often it is sent or proposed, and no later than the
//! fence that replaces it. The outbox gives it the [`Serial`] by which the [`DuplicateFilter`] ensures that.
//!
//! **The rule for losses is to ask, and then to resend.** A missing decision does not prove that a command was lost: it may
//! still be crossing a slow link, and a copy would queue behind it. The query follows the command on the same path, so a
//! leader that lacks the command by then will not get it. A leader treats its [entries](crate::inflights) alike.

use std::collections::{BTreeSet, VecDeque};

use consensus_api::{
    Data, DuplicateFilter, Entry, Limits, LogIndex, MonoTime, NodeId, Payload, RequestId, Serial, Timing,
};

/// The wait before a node asks about a command, in heartbeat intervals. Most commands are committed by then.
const ASK_INTERVALS: u32 = 4;
/// The maximum number of commands in one query, which keeps the query smaller than a batch of entries.
const ASKED_MAX: usize = 4096;

/// The pending commands of this process, by their numbers. `T` is what the protocol notes about a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Outbox<T = ()> {
    first_number: u64,
    // Begins with a pending command. Later commands that are finished are `None`.
    list: VecDeque<Option<Command<T>>>,
    bytes: usize,
    // No command with a lower number is unsent.
    unsent_from: u64,
    // The slot and the number of each command that is proposed.
    proposed: BTreeSet<(LogIndex, u64)>,
    // When the node last looked for late commands.
    checked_at: MonoTime,
    // The newest fence, which makes the earlier fences needless.
    fence: Option<(RequestId, Serial)>,
}

/// A pending command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Command<T = ()> {
    /// The id of the request.
    pub id: RequestId,
    /// The command for the state machine.
    pub data: Data,
    /// The serial, whose number identifies the command in the outbox.
    pub serial: Serial,
    /// Where the current attempt is.
    pub state: State,
    /// How often the command has left the state [`State::Unsent`].
    pub attempts: u8,
    /// What the protocol has noted about the command.
    pub note: T,
}

/// The current attempt of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// The command needs another attempt.
    Unsent,
    /// The command is on its way to the leader, or may be lost.
    Sent {
        /// The leader, or the peer that passes the command on.
        to: NodeId,
        /// When the command was sent.
        at: MonoTime,
        /// When this node last asked about the command.
        asked_at: Option<MonoTime>,
    },
    /// This node has proposed the command in this slot.
    Proposed(LogIndex),
    /// Only the end of a leadership can lose the command: this node leads, or the leader has reported it as committed.
    Accepted,
}

impl State {
    /// Returns the state of a command that is sent now.
    pub const fn sent(to: NodeId, at: MonoTime) -> State {
        State::Sent { to, at, asked_at: None }
    }
}

impl<T> Command<T> {
    /// Returns the payload of an entry with this command.
    pub fn payload(&self) -> Payload {
        Payload::Hedged { id: self.id, data: self.data.clone(), serial: self.serial }
    }

    fn size_bytes(&self) -> usize {
        Entry::FLAT_BYTES + self.data.len()
    }
}

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        let (first_number, list, bytes, unsent_from, proposed, checked_at, fence) = Default::default();
        Outbox { first_number, list, bytes, unsent_from, proposed, checked_at, fence }
    }
}

impl<T> Outbox<T> {
    /// Returns whether no command is pending.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns whether the numbers from the oldest pending command on, and the bytes of the commands, are below these limits.
    pub fn is_below(&self, count_max: usize, bytes_max: usize) -> bool {
        self.list.len() < count_max && self.bytes < bytes_max
    }

    /// Returns whether these commands alone would leave a leader capacity for another command.
    pub fn has_capacity(&self, limits: &Limits) -> bool {
        self.is_below(limits.uncommitted_entries_max, limits.uncommitted_bytes_max)
    }

    /// Returns the pending commands, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Command<T>> {
        self.list.iter().flatten()
    }

    /// Returns the ids and the serials of the pending commands.
    pub fn serials(&self) -> Vec<(RequestId, Serial)> {
        self.iter().map(|command| (command.id, command.serial)).collect()
    }

    fn place(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.first_number)?).ok()
    }

    /// Returns the pending command with this number.
    pub fn get(&self, number: u64) -> Option<&Command<T>> {
        self.list.get(self.place(number)?)?.as_ref()
    }

    /// Returns the serial of the next command. `committed` is the commit index.
    pub fn next_serial(&self, committed: LogIndex) -> Serial {
        Serial { number: self.first_number + self.list.len() as u64, pending_from: self.first_number, after: committed }
    }

    /// Keeps an unsent command with the [next serial](Self::next_serial), and returns its number. The caller checks the
    /// capacity.
    pub fn push(&mut self, id: RequestId, data: Data, committed: LogIndex, note: T) -> u64 {
        let serial = self.next_serial(committed);
        let command = Command { id, data, serial, state: State::Unsent, attempts: 0, note };
        self.bytes += command.size_bytes();
        self.list.push_back(Some(command));
        serial.number
    }

    /// Keeps a [fence](consensus_api::Input::Abandon) for the commands that were removed before, and returns the earlier fence
    /// that it replaces.
    pub fn push_fence(&mut self, fence: RequestId, committed: LogIndex, note: T) -> Option<RequestId> {
        let earlier = self.fence.and_then(|(id, serial)| self.finish(id, serial));
        self.fence = Some((fence, self.next_serial(committed)));
        self.push(fence, Data::default(), committed, note);
        earlier.map(|earlier| earlier.id)
    }

    /// Returns whether a fence is pending.
    pub fn has_fence(&self) -> bool {
        self.fence.is_some()
    }

    /// Removes the command with this number, if it is pending.
    pub fn remove(&mut self, number: u64) -> Option<Command<T>> {
        let place = self.place(number)?;
        let command = self.list.get_mut(place)?.take()?;
        self.bytes -= command.size_bytes();
        self.fence.take_if(|(_, fence)| fence.number == number);
        if let State::Proposed(slot) = command.state {
            self.proposed.remove(&(slot, number));
        }
        while self.list.front().is_some_and(Option::is_none) {
            self.list.pop_front();
            self.first_number += 1;
        }
        Some(command)
    }

    /// Removes a command of which a copy is committed, if it is pending here.
    pub fn finish(&mut self, id: RequestId, serial: Serial) -> Option<Command<T>> {
        self.get(serial.number).filter(|command| command.id == id)?;
        self.remove(serial.number)
    }

    /// Removes the selected commands, and returns them. Their outcome stays unknown.
    pub fn remove_where(&mut self, selects: impl FnMut(&Command<T>) -> bool) -> Vec<Command<T>> {
        self.numbers_where(selects).into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Removes the commands whose ids are in this ascending list, and returns them. They may still take effect unless the
    /// caller adds a [fence](Self::push_fence).
    pub fn abandon(&mut self, ids: &[RequestId]) -> Vec<Command<T>> {
        self.remove_where(|command| ids.binary_search(&command.id).is_ok())
    }

    /// Removes the commands that may have taken effect in a snapshot with this filter.
    pub fn on_snapshot(&mut self, duplicates: &DuplicateFilter) {
        self.remove_where(|command| duplicates.refuses(command.id, command.serial));
    }

    /// Returns the numbers of the selected commands.
    pub fn numbers_where(&self, mut selects: impl FnMut(&Command<T>) -> bool) -> Vec<u64> {
        self.iter().filter(|command| selects(command)).map(|command| command.serial.number).collect()
    }

    /// Changes the state of a command, if it is pending.
    pub fn set_state(&mut self, number: u64, state: State) {
        let Some(Some(command)) = self.place(number).and_then(|place| self.list.get_mut(place)) else { return };
        match std::mem::replace(&mut command.state, state) {
            State::Unsent if state != State::Unsent => command.attempts = command.attempts.saturating_add(1),
            State::Proposed(slot) => _ = self.proposed.remove(&(slot, number)),
            _ => {}
        }
        match state {
            State::Unsent => self.unsent_from = self.unsent_from.min(number),
            State::Proposed(slot) => _ = self.proposed.insert((slot, number)),
            State::Sent { .. } | State::Accepted => {}
        }
    }

    /// Makes the commands in the selected states unsent, because their attempts are void.
    pub fn resend_where(&mut self, selects: impl Fn(State) -> bool) {
        for number in self.numbers_where(|command| selects(command.state)) {
            self.set_state(number, State::Unsent);
        }
    }

    /// Returns the oldest unsent command. It stays unsent until its [state is set](Self::set_state).
    pub fn next_unsent(&mut self) -> Option<&Command<T>> {
        self.unsent_from = self.unsent_from.max(self.first_number);
        while self.list.get(self.place(self.unsent_from)?)?.as_ref().is_none_or(|it| it.state != State::Unsent) {
            self.unsent_from += 1;
        }
        self.get(self.unsent_from)
    }

    /// Returns the slot and the number of a command that has lost its slot, given the last committed slot. It stays there
    /// until its [state is set](Self::set_state).
    pub fn next_displaced(&self, committed: LogIndex) -> Option<(LogIndex, u64)> {
        self.proposed.first().copied().filter(|(slot, _)| *slot <= committed)
    }

    /// Returns the commands about which the node must ask now, because they or the last query may be lost. Each comes with
    /// the peer to which it was sent.
    pub fn take_late(&mut self, now: MonoTime, timing: &Timing) -> Vec<(NodeId, RequestId, Serial)> {
        if self.list.is_empty() || now.since(self.checked_at) < timing.heartbeat_interval {
            return Vec::new();
        }
        self.checked_at = now;
        let first_wait = timing.heartbeat_interval.saturating_mul(ASK_INTERVALS);
        let ask = |command: &mut Command<T>| {
            let State::Sent { to, at, asked_at } = &mut command.state else { return None };
            let due = asked_at.map_or(*at + first_wait, |asked_at| asked_at + timing.election_timeout);
            (now >= due).then(|| {
                *asked_at = Some(now);
                (*to, command.id, command.serial)
            })
        };
        self.list.iter_mut().flatten().filter_map(ask).take(ASKED_MAX).collect()
    }

    /// Makes the commands unsent that the leader lacks. A command that was sent again after the query is not affected.
    /// Returns each lost command with the peer to which it was sent.
    pub fn on_missing(&mut self, missing: Vec<RequestId>) -> Vec<(NodeId, RequestId)> {
        let missing = BTreeSet::from_iter(missing);
        let lost = |command: &Command<T>| match command.state {
            State::Sent { to, asked_at: Some(_), .. } if missing.contains(&command.id) => {
                Some((command.serial.number, (to, command.id)))
            }
            _ => None,
        };
        let (numbers, lost): (Vec<u64>, _) = self.iter().filter_map(lost).unzip();
        numbers.into_iter().for_each(|number| self.set_state(number, State::Unsent));
        lost
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::SeededRandom;

    use super::*;

    fn id(sequence: u64) -> RequestId {
        RequestId { sequence, ..RequestId::default() }
    }

    #[test]
    fn a_command_is_sent_again_only_if_the_response_to_a_later_query_misses_it() {
        let (mut outbox, timing, start) = (Outbox::default(), Timing::default(), MonoTime::default());
        let number = outbox.push(id(1), Data::default(), LogIndex::ZERO, ());
        outbox.set_state(number, State::sent(NodeId(2), start));
        assert_eq!(outbox.on_missing(vec![id(1)]), []);
        let asked_at = start + timing.heartbeat_interval * ASK_INTERVALS;
        for (now, asked) in
            [(start + timing.heartbeat_interval, 0), (asked_at, 1), (asked_at + timing.heartbeat_interval, 0)]
        {
            assert_eq!(outbox.take_late(now, &timing).len(), asked);
        }
        assert_eq!(outbox.take_late(asked_at + timing.election_timeout, &timing).len(), 1);
        assert_eq!(outbox.next_unsent(), None);
        assert_eq!(outbox.on_missing(vec![id(1)]), [(NodeId(2), id(1))]);
        assert_eq!(outbox.next_unsent().map(|command| command.attempts), Some(1));
    }

    /// Copies reach the log in any order, repeatedly, and after their commands were abandoned.
    #[test]
    fn a_command_takes_effect_at_most_once_and_never_after_its_fence() {
        for seed in 0..200 {
            let (mut random, mut outbox) = (SeededRandom::new(seed), Outbox::default());
            let (mut filter, mut committed) = (DuplicateFilter::default(), LogIndex::ZERO);
            let (mut copies, mut applied, mut fences) = (Vec::new(), BTreeSet::new(), Vec::new());
            for sequence in 1..200 {
                match random.below(8) {
                    0 | 1 => _ = outbox.push(id(sequence), Data::default(), committed, ()),
                    2 => outbox.resend_where(|_| true),
                    3 if sequence % 4 == 0 => {
                        let ids = Vec::from_iter(outbox.iter().map(|command| command.id));
                        assert_eq!(outbox.abandon(&ids).len(), ids.len());
                        outbox.push_fence(id(sequence), committed, ());
                        fences.push(id(sequence));
                    }
                    _ => {}
                }
                while let Some(command) = outbox.next_unsent() {
                    copies.push(command.payload());
                    let number = command.serial.number;
                    outbox.set_state(number, State::Proposed(LogIndex(committed.0 + 1 + random.below(4))));
                }
                let Some(copy) = copies.iter().rev().nth(random.below(8) as usize) else { continue };
                let &Payload::Hedged { id, serial, .. } = copy else { unreachable!("the outbox numbers each command") };
                committed = committed.next();
                let (was_pending, takes_effect) = (outbox.finish(id, serial).is_some(), filter.admit(committed, copy));
                assert!(takes_effect || !was_pending, "seed {seed}: {id} is lost");
                let is_fenced = fences.iter().any(|fence| id < *fence && applied.contains(fence));
                assert!(!takes_effect || !is_fenced && applied.insert(id), "seed {seed}: {id} takes effect too late");
                while let Some((_, number)) = outbox.next_displaced(committed) {
                    outbox.set_state(number, State::Unsent);
                }
                assert!(outbox.iter().all(|it| !matches!(it.state, State::Proposed(slot) if slot <= committed)));
            }
        }
    }
}
