//! This node's copy of the log: the decided prefix, and the registers above it.
//!
//! Every register has an entry in the log, with the value of its [favourite](Register::favourite). What a slot holds
//! follows from the entry's ballot and from its slot state:
//!
//! | ballot | slot state | meaning |
//! | --- | --- | --- |
//! | round and leader | none | the register of the fast path: the leader's proposal, in the first step |
//! | round and leader | a register | any other register whose favourite is the leader's value |
//! | round, no node | a register | a register with another favourite |
//! | round, no node | none | **decided**, like every slot before it |
//!
//! So the fast path writes exactly what Raft writes. A slot state only [names](StoredRegister) the value of its entry,
//! so the slow path writes a value once too, unless proposals compete. A decision that is already the slot's entry needs no write: the
//! register stays on disk until it is trimmed. Any other decision replaces the register, and must say so in the same
//! write, because the store may lose the commit index. An entry that ends an epoch is always written as decided. The
//! registers above it are removed with that write, and a restart must not lead back into their epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Ballot, BallotIndex, BallotRange, Entries, Entry, LogId, LogIndex, Membership, NodeId, Payload,
    SharedEntry, Write, codec,
};
use engine_core::entry_cache::EntryCache;
use engine_core::log_writer::LogWriter;

use crate::message::Progress;
use crate::proposal::{Proposal, Step, Value, ValueId};
use crate::register::{Register, StoredRegister};

/// The number of ballot ranges at the end of the decided prefix that are searched for a leader's values.
const LEADER_RUN_LOOKBACK: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    base: LogId,
    ballots: BallotIndex,
    // The last trimmed slots that have decided a leader's values. A peer may hold these values without knowing that
    // they are decided, and would otherwise need a snapshot.
    trimmed_run: Option<BallotRange>,
    cache: EntryCache,
    decided_through: LogIndex,
    /// The last slot that is known to have decided a leader's value. The ballot of a fetched entry does not show that.
    pub(crate) last_won_by_leader: LogIndex,
    // The members and the epoch of the first undecided slot.
    members: AppliedMembership,
    // The registers above the decided prefix that have a slot state.
    registers: BTreeMap<LogIndex, StoredRegister>,
    register_bytes: usize,
    // The slots whose entries are being read from the log store, and have not been replaced since.
    loading: BTreeSet<LogIndex>,
    // This process: its node and its boot id.
    process: (NodeId, u64),
    // The undecided slots whose entry is a command of this process, with the command's number.
    own_commands: BTreeMap<LogIndex, u64>,
    /// The commands of this process that were decided since the list was last emptied.
    pub(crate) own_decisions: Vec<OwnDecision>,
    pub(crate) writer: LogWriter,
}

/// A decided command of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OwnDecision {
    pub(crate) number: u64,
    pub(crate) is_leaders: bool,
}

/// The value that a slot has decided.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Decision {
    pub(crate) value: Value,
    /// The name of the value, if it is known.
    pub(crate) id: Option<ValueId>,
}

/// What this node holds in a slot, for a request of some epoch.
#[derive(Debug)]
pub(crate) enum Slot {
    /// Nothing, or a register of an earlier epoch. The request shows that the earlier epoch ended below this slot.
    Empty,
    Recorded(Box<Register>),
    /// A register whose entry must be read from the log store.
    Evicted {
        is_fast: bool,
    },
    /// The slot is decided, or belongs to a later epoch.
    Closed,
}

/// Returns the ballot of an entry that is not the leader's value.
pub(crate) fn without_leader(epoch: Ballot) -> Ballot {
    Ballot::new(epoch.round, NodeId::NONE)
}

impl Log {
    /// Creates the log from the recovered and validated state.
    pub(crate) fn recovered(
        (base, decided_through): (LogId, LogIndex),
        (ballots, tail): (BallotIndex, Vec<SharedEntry>),
        registers: BTreeMap<LogIndex, StoredRegister>,
        members: AppliedMembership,
        process: (NodeId, u64),
    ) -> Log {
        let mut log = Log {
            base,
            ballots,
            trimmed_run: None,
            cache: EntryCache::default(),
            decided_through,
            last_won_by_leader: LogIndex::ZERO,
            members,
            register_bytes: registers.values().map(StoredRegister::value_bytes).sum(),
            registers,
            loading: BTreeSet::new(),
            process,
            own_commands: BTreeMap::new(),
            own_decisions: Vec::new(),
            writer: LogWriter::default(),
        };
        tail.into_iter().for_each(|entry| log.cache.insert(entry));
        log.remove_void_tail();
        log
    }

    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    pub(crate) fn decided_through(&self) -> LogIndex {
        self.decided_through
    }

    /// Returns the last slot with a register, a decision or a snapshot.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.ballots.last().unwrap_or_default().max(self.decided_through)
    }

    pub(crate) fn ballots(&self) -> &BallotIndex {
        &self.ballots
    }

    pub(crate) fn cache(&self) -> &EntryCache {
        &self.cache
    }

    pub(crate) fn members(&self) -> &AppliedMembership {
        &self.members
    }

    /// Returns the configuration that decides the slots of the current epoch.
    pub(crate) fn config(&self) -> &Arc<Membership> {
        &self.members.latest
    }

    /// Returns the epoch of the first undecided slot. The first epoch of an era has no leader.
    pub(crate) fn epoch(&self) -> Ballot {
        let first = || Ballot::new(self.members.era.first_ballot().round + 1, NodeId::NONE);
        self.members.epoch.map_or_else(first, |epoch| epoch.ballot)
    }

    pub(crate) fn progress(&self) -> Progress {
        let decided_through = self.decided_through;
        Progress { decided_through, epoch: self.epoch(), leader_run: self.leader_run(decided_through) }
    }

    /// Returns recent slots that have decided a leader's values, up to the decided slot `last`.
    fn leader_run(&self, last: LogIndex) -> Option<BallotRange> {
        let ranges =
            std::iter::successors(self.ballots.range_at(last), |range| self.ballots.range_at(range.first.previous()));
        let run = ranges.take(LEADER_RUN_LOOKBACK).find(|range| range.ballot.node != NodeId::NONE);
        let Some(run) = run else { return self.trimmed_run };
        let trimmed = self.trimmed_run.filter(|it| it.ballot == run.ballot && it.last.next() == run.first);
        Some(BallotRange { first: trimmed.unwrap_or(run).first, last: run.last.min(last), ..run })
    }

    /// Returns the undecided slots whose entry is a command of this process, with the command's number.
    pub(crate) fn own_commands(&self) -> &BTreeMap<LogIndex, u64> {
        &self.own_commands
    }

    /// Returns the number of registers that have a slot state.
    pub(crate) fn register_count(&self) -> usize {
        self.registers.len()
    }

    /// Returns the size of the values that cannot be evicted from memory: those in slot states, and those in the cache
    /// while a write is in flight.
    pub(crate) fn pinned_bytes(&self, cache_bytes_max: usize) -> usize {
        self.register_bytes + self.cache.size_bytes().saturating_sub(cache_bytes_max)
    }

    pub(crate) fn slot(&self, slot: LogIndex, epoch: Ballot) -> Slot {
        self.slot_with(slot, epoch, |_| None)
    }

    /// Works like [`slot`](Self::slot), but asks `named` for the value of an entry that is not cached.
    pub(crate) fn slot_with(&self, slot: LogIndex, epoch: Ballot, named: impl Fn(ValueId) -> Option<Value>) -> Slot {
        let round = self.ballots.get(slot).map_or(0, |ballot| ballot.round);
        if slot <= self.decided_through || epoch.round < round.max(self.epoch().round) {
            return Slot::Closed;
        }
        if round < epoch.round {
            return Slot::Empty;
        }
        let stored = self.registers.get(&slot);
        let cached = self.cache.get(slot).map(|entry| Value::of(&entry));
        let Some(value) = cached.or_else(|| named(self.value_in_entry(slot, epoch)?)) else {
            return Slot::Evicted { is_fast: stored.is_none() };
        };
        let register = match stored {
            Some(stored) => stored.restore(&value),
            None => Some(Register::new(Step::FIRST, Proposal::of_leader(value))),
        };
        Slot::Recorded(Box::new(register.unwrap_or_else(|| panic!("the register of {slot} lacks a value"))))
    }

    /// Stores the leader's entries for consecutive slots, all of which must be [empty](Slot::Empty).
    pub(crate) fn store_run(&mut self, entries: &Entries) {
        if entries.first().is_some_and(|first| first.index <= self.last_index()) {
            return entries.iter().for_each(|entry| self.store_without_state(entry.clone()));
        }
        self.ballots.set_all(entries);
        entries.ranges().for_each(|(entry, _)| self.track_own_command(entry));
        self.cache.insert_all(entries);
        self.writer.put_all(entries);
    }

    /// Stores a register that has changed, in a slot that is not [closed](Slot::Closed).
    pub(crate) fn store_register(&mut self, slot: LogIndex, epoch: Ballot, register: &Register) {
        let Proposal { rank, value } = register.favourite();
        let ballot = if rank.id == ValueId::Leader { epoch } else { without_leader(epoch) };
        let entry = || value.clone().into_entry(slot, ballot);
        if register.is_fast() {
            return self.store_without_state(entry());
        }
        if self.value_in_entry(slot, epoch) != Some(rank.id) {
            self.store(entry());
        }
        let stored = StoredRegister::from(register);
        let state = codec::encode(&stored);
        let state = state.unwrap_or_else(|error| panic!("the register of {slot} cannot be stored: {error}"));
        self.writer.set_slot_state(slot, Some(state));
        self.register_bytes += stored.value_bytes();
        self.register_bytes -= self.registers.insert(slot, stored).map_or(0, |old| old.value_bytes());
    }

    /// Returns the name of the value in the entry of an undecided slot, if the entry belongs to this epoch.
    fn value_in_entry(&self, slot: LogIndex, epoch: Ballot) -> Option<ValueId> {
        self.ballots.get(slot).filter(|ballot| ballot.round == epoch.round)?;
        Some(self.registers.get(&slot).map_or(ValueId::Leader, |register| register.favourite))
    }

    fn store_without_state(&mut self, entry: SharedEntry) {
        if let Some(register) = self.registers.remove(&entry.index) {
            self.register_bytes -= register.value_bytes();
            self.writer.set_slot_state(entry.index, None);
        }
        self.store(entry);
    }

    fn store(&mut self, entry: SharedEntry) {
        self.ballots.set(entry.index, entry.ballot);
        self.loading.remove(&entry.index);
        self.own_commands.remove(&entry.index);
        self.track_own_command(&entry);
        self.cache.insert(entry.clone());
        self.writer.put(entry);
    }

    fn track_own_command(&mut self, entry: &Entry) {
        if let Payload::Hedged { id, serial, .. } = &entry.payload
            && (id.origin, id.boot) == self.process
        {
            self.own_commands.insert(entry.index, serial.number);
        }
    }

    /// Records that the entries of these slots are read from the log store. An entry that is not cached is durable.
    pub(crate) fn begin_load(&mut self, slots: impl Iterator<Item = LogIndex>) {
        self.loading = slots.filter(|slot| self.cache.get(*slot).is_none()).collect();
    }

    /// Caches the entries that were [wanted](Self::begin_load). Any other entry may have been replaced since it was
    /// read, by another value with the same ballot, and would then get the name of that value.
    pub(crate) fn load(&mut self, entries: Vec<SharedEntry>) {
        let wanted = std::mem::take(&mut self.loading);
        for entry in entries {
            if wanted.contains(&entry.index) && self.ballots.get(entry.index) == Some(entry.ballot) {
                self.cache.insert(entry);
            }
        }
    }

    /// Extends the decided prefix by one slot.
    pub(crate) fn decide_next(&mut self, Decision { value, id }: Decision) {
        let (slot, epoch) = (self.decided_through.next(), self.epoch());
        let is_cached = || self.cache.get(slot).is_some_and(|entry| value.is_in(&entry));
        let is_held = self.value_in_entry(slot, epoch).is_some_and(|held| id == Some(held) || is_cached());
        match &value.payload {
            Payload::Leader(next) => {
                assert_eq!(next.ballot.round, epoch.round + 1, "{slot} names a leader for the wrong epoch");
                self.members.epoch = Some(*next);
            }
            Payload::Membership { membership, .. } => {
                assert!(self.members.apply(slot, membership), "{slot} changes a configuration of another epoch");
            }
            _ => {}
        }
        let ends_epoch = value.ends_epoch();
        if ends_epoch || !is_held {
            self.store_without_state(value.into_entry(slot, without_leader(epoch)));
        }
        self.close_through(slot, id == Some(ValueId::Leader));
        if ends_epoch {
            self.remove_void_tail();
        }
    }

    /// Extends the decided prefix over slots that have decided the values of `run.ballot`'s leader, as far as this log
    /// holds them. None of these values may end an epoch. Returns whether the prefix has grown.
    pub(crate) fn decide_run(&mut self, run: BallotRange) -> bool {
        let next = self.decided_through.next();
        if !(run.first..=run.last).contains(&next) {
            return false;
        }
        let Some(held) = self.ballots.range_at(next).filter(|held| held.ballot == run.ballot) else { return false };
        self.close_through(held.last.min(run.last), true);
        true
    }

    fn close_through(&mut self, last: LogIndex, is_leaders: bool) {
        self.decided_through = last;
        if is_leaders {
            self.last_won_by_leader = last;
        }
        while let Some(first) = self.registers.first_entry().filter(|first| *first.key() <= last) {
            self.register_bytes -= first.remove().value_bytes();
        }
        while let Some(first) = self.own_commands.first_entry().filter(|first| *first.key() <= last) {
            self.own_decisions.push(OwnDecision { number: first.remove(), is_leaders });
        }
    }

    /// Removes the registers of earlier epochs from the end of the log. Reads would wait for their slots. Void
    /// registers below a valid register stay until their slots are decided.
    fn remove_void_tail(&mut self) {
        let round = self.epoch().round;
        let ballots = &self.ballots;
        self.own_commands.retain(|slot, _| ballots.get(*slot).is_some_and(|ballot| ballot.round >= round));
        let valid = self.ballots.iter_from(self.decided_through.next()).rfind(|range| range.ballot.round >= round);
        let from = valid.map_or(self.decided_through, |range| range.last).next();
        if from <= self.last_index() {
            self.ballots.remove_from(from);
            self.cache.remove_from(from);
            self.writer.remove_from(from);
            let removed = self.registers.split_off(&from);
            self.register_bytes -= removed.values().map(StoredRegister::value_bytes).sum::<usize>();
        }
    }

    /// Records that the log store has removed everything up to `base`. Only decided slots are ever trimmed.
    pub(crate) fn trim(&mut self, base: LogId) {
        assert!(base.index <= self.decided_through, "{} trimmed, decided through {}", base.index, self.decided_through);
        self.trimmed_run = self.leader_run(base.index);
        self.remove_through(base);
    }

    fn remove_through(&mut self, base: LogId) {
        self.ballots.trim(base.index);
        self.cache.evict(0, base.index.next());
        self.base = base;
    }

    /// Replaces everything up to `base`, which is above the decided prefix, by a snapshot. Later registers stay.
    pub(crate) fn install(&mut self, base: LogId, members: AppliedMembership) {
        // The snapshot does not show whether these entries were decided.
        self.own_commands = self.own_commands.split_off(&base.index.next());
        self.members = members;
        self.close_through(base.index, false);
        self.remove_through(base);
        self.remove_void_tail();
    }

    /// Takes all changes since the last call as one write, and shrinks the cache to `cache_bytes_max`. Entries that are
    /// not durable yet stay in the cache.
    pub(crate) fn take_write(&mut self, cache_bytes_max: usize) -> Option<Write> {
        if self.cache.size_bytes() > cache_bytes_max {
            self.cache.evict(cache_bytes_max, self.writer.first_volatile().unwrap_or(LogIndex(u64::MAX)));
        }
        self.writer.take(self.decided_through)
    }
}
