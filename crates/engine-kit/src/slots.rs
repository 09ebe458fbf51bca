//! The slots above the commit index, in memory, and the writes that store them.
//!
//! A vote is stored as the entry of its slot. A decision needs a write only if the node has voted for another value, or not at
//! all. That entry has a ballot without a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{Ballot, Entry, LogIndex, NodeId, Payload};
use engine_core::log_writer::LogWriter;

use crate::value::{Value, ValueId, Vote};

#[derive(Debug, Default)]
pub(crate) struct Slots {
    pub(crate) writer: LogWriter,
    pub(crate) commit: LogIndex,
    pub(crate) votes: BTreeMap<LogIndex, Vote>,
    /// The last slot that has held anything but a no-op at this node.
    pub(crate) last_command: LogIndex,
    /// The last slot that is known to hold or to await a command at any node.
    pub(crate) awaited: LogIndex,
    /// The number of entries that were stored in the current step.
    pub(crate) stored_in_step: usize,
    // The decisions that have overtaken their values.
    early: BTreeMap<LogIndex, ValueId>,
    // The round of the epoch. Entries count their rounds from there, because `recover` skips entries of lower rounds.
    first_round: u64,
}

impl Slots {
    pub(crate) fn new(commit: LogIndex, first_round: u64) -> Slots {
        Slots { commit, last_command: commit, awaited: commit, first_round, ..Slots::default() }
    }

    pub(crate) fn last(&self) -> LogIndex {
        self.votes.last_key_value().map_or(self.commit, |(slot, _)| *slot)
    }

    pub(crate) fn is_decided(&self, slot: LogIndex) -> bool {
        slot <= self.commit || self.votes.get(&slot).is_some_and(Vote::is_decided)
    }

    /// Takes over an entry from the disk.
    pub(crate) fn load(&mut self, entry: &Entry) {
        let ballot = match entry.ballot.node {
            NodeId::NONE => Vote::DECIDED,
            node => Ballot::new(entry.ballot.round.saturating_sub(self.first_round), node),
        };
        if entry.index > self.commit {
            self.insert(Vote { slot: entry.index, ballot, value: Value::of_entry(entry) });
        }
    }

    /// Stores a vote unless its slot is decided. Returns whether the slot now holds the vote's value.
    pub(crate) fn accept(&mut self, vote: Vote) -> bool {
        let (slot, ballot, id) = (vote.slot, vote.ballot, vote.value.id());
        assert!(
            ballot.node != NodeId::NONE && ballot.round < 1 << 32,
            "{ballot:?} needs a node, and a round below 2³²"
        );
        let held = self.votes.get(&slot).filter(|held| held.value.id() == id).map(|held| held.ballot);
        if self.is_decided(slot) || held == Some(ballot) {
            return held.is_some();
        }
        self.store(vote, ballot);
        if let Some(decided) = self.early.remove(&slot) {
            self.decide_id(slot, decided);
        }
        true
    }

    pub(crate) fn decide(&mut self, slot: LogIndex, value: Value) {
        match self.votes.get_mut(&slot) {
            Some(held) if held.value.id() == value.id() => held.ballot = Vote::DECIDED,
            Some(held) if held.is_decided() => panic!("{value:?} is decided after {held:?}"),
            _ if slot > self.commit => self.store(Vote { slot, ballot: Vote::DECIDED, value }, Ballot::ZERO),
            _ => {}
        }
    }

    pub(crate) fn decide_id(&mut self, slot: LogIndex, id: ValueId) {
        match self.votes.get_mut(&slot) {
            Some(held) if held.value.id() == id => held.ballot = Vote::DECIDED,
            _ if id.is_noop() => self.decide(slot, Value::noop()),
            _ if slot > self.commit => _ = self.early.insert(slot, id),
            _ => {}
        }
    }

    fn store(&mut self, vote: Vote, ballot: Ballot) {
        let ballot = Ballot::new(self.first_round + ballot.round, ballot.node);
        let (log_time, payload) = (vote.value.log_time, Payload::clone(&vote.value.payload));
        self.stored_in_step += 1;
        self.writer.put(Arc::new(Entry { index: vote.slot, ballot, log_time, payload }));
        self.insert(vote);
    }

    fn insert(&mut self, vote: Vote) {
        if !vote.value.is_noop() {
            self.last_command = self.last_command.max(vote.slot);
            self.await_slot(vote.slot);
        }
        self.votes.insert(vote.slot, vote);
    }

    pub(crate) fn await_slot(&mut self, slot: LogIndex) {
        self.awaited = self.awaited.max(slot);
    }

    /// Commits the next slot if it is decided, and returns its value.
    pub(crate) fn commit_next(&mut self) -> Option<Value> {
        let next = self.votes.first_entry().filter(|it| *it.key() == self.commit.next() && it.get().is_decided())?;
        self.commit = self.commit.next();
        self.early.remove(&self.commit);
        Some(next.remove().value)
    }

    /// Continues after a snapshot that is ahead of the commit index.
    pub(crate) fn skip_through(&mut self, base: LogIndex) {
        (self.commit, self.last_command) = (base, self.last_command.max(base));
        self.votes = self.votes.split_off(&base.next());
        self.early = self.early.split_off(&base.next());
    }

    /// Removes all slots above the commit index, also from the disk, and continues in the epoch of this round.
    pub(crate) fn clear(&mut self, first_round: u64) {
        self.writer.remove_from(self.commit.next());
        *self = Slots {
            writer: std::mem::take(&mut self.writer),
            stored_in_step: self.stored_in_step,
            ..Slots::new(self.commit, first_round)
        };
    }
}
