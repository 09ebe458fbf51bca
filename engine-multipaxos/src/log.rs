//! This node's copy of the log, slot by slot: what is accepted and under which ballot, how far it is known to be
//! chosen, what is durable.
//!
//! ```text
//!             base              chosen through
//!   ───────────┬─────────────────────┬──────────────────────────────
//!    compacted │  chosen: the value  │  accepted, each slot under    ·  holes, where an Accept was
//!              │  never changes      │  its own ballot               ·  lost or has yet to arrive
//!   ───────────┴──────────┬──────────┴──────────────────────────────
//!                         cache: recent entries, in memory
//! ```
//!
//! Invariants, asserted where they could break:
//! - base ≤ chosen through, without holes in between;
//! - a slot's ballot never decreases; one slot and one ballot are one value;
//! - a slot that is known to be chosen is held under a ballot at or above the one under which it was chosen. That holds
//!   at the leader that counted the quorum, and where a leader's commit index covers the slot, and by induction
//!   wherever the value is copied from there. So a copied value may replace the value of a lower ballot, and never
//!   contradicts the value of a higher ballot.

use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Ballot, BallotIndex, BallotRange, Entries, Entry, LogId, LogIndex, Membership, NodeId,
    SharedEntry, Write, WriteId, WriteQuorum,
};
use engine_core::entry_cache::EntryCache;
use engine_core::log_writer::LogWriter;
use engine_core::membership_log::MembershipLog;

use crate::options::Options;

/// A list of inclusive slot ranges.
type SlotRanges = Vec<(LogIndex, LogIndex)>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    base: LogId,
    ballots: BallotIndex,
    cache: EntryCache,
    chosen_through: LogIndex,
    configs: MembershipLog,
    options: Options,
    pub(crate) write_quorum: WriteQuorum,
    pub(crate) writer: LogWriter,
}

impl Log {
    /// Creates the log from the recovered and validated state.
    pub(crate) fn recovered(
        base: LogId,
        ballots: BallotIndex,
        tail: Vec<SharedEntry>,
        chosen_through: LogIndex,
        (mut configs, options, write_quorum): (MembershipLog, Options, WriteQuorum),
    ) -> Log {
        configs.commit_through(chosen_through);
        let (cache, writer) = (EntryCache::default(), LogWriter::default());
        let mut log = Log { base, ballots, cache, chosen_through, configs, options, write_quorum, writer };
        tail.into_iter().for_each(|entry| log.cache.insert(entry));
        log
    }

    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    pub(crate) fn chosen_through(&self) -> LogIndex {
        self.chosen_through
    }

    /// Returns the configurations in the log, chosen or not.
    pub(crate) fn configs(&self) -> &MembershipLog {
        &self.configs
    }

    /// Returns the configuration that decides `slot`. Its voters are a function of the chosen entries up to α slots
    /// below it. It is defined from the first slot that is not known to be chosen to α above the last known chosen
    /// slot.
    pub(crate) fn config_at(&self, slot: LogIndex) -> &Arc<Membership> {
        self.configs.committed().config_at(slot, self.latest_delay())
    }

    /// Returns the number of slots between the entry of a change and its effect.
    pub(crate) fn delay(&self, before: &Membership, after: &Membership) -> u64 {
        let is_immediate = self.options.immediate_changes && before.same_quorums(after);
        if is_immediate { 1 } else { self.options.reconfiguration_window }
    }

    /// Returns the [delay](Self::delay) of the latest chosen change; zero if there is none.
    fn latest_delay(&self) -> u64 {
        let AppliedMembership { previous, latest, .. } = self.configs.committed();
        previous.as_ref().map_or(0, |previous| self.delay(previous, latest))
    }

    /// Returns the configuration in force: it decides the first slot that is not known to be chosen.
    pub(crate) fn current_config(&self) -> &Arc<Membership> {
        self.config_at(self.chosen_through.next())
    }

    /// Divides a range of open slots, so that one configuration decides each part. One part may be empty.
    pub(crate) fn divide_by_config(&self, (first, last): (LogIndex, LogIndex)) -> [(LogIndex, LogIndex); 2] {
        let from = self.effective_from();
        [(first, last.min(from.previous())), (first.max(from), last)]
    }

    /// Returns whether these nodes can choose a value in `slot` by accepting it.
    pub(crate) fn is_quorum(&self, slot: LogIndex, nodes: &[NodeId]) -> bool {
        self.config_at(slot).quorums().for_writes(self.write_quorum).reached(|node| nodes.contains(&node))
    }

    /// Returns the first slot that the latest chosen configuration decides.
    pub(crate) fn effective_from(&self) -> LogIndex {
        self.configs.committed().effective_from(self.latest_delay())
    }

    /// Returns the last slot whose configuration is known, and the last that may be proposed for: the configuration of
    /// later slots depends on values that are not chosen yet.
    pub(crate) fn config_known_through(&self) -> LogIndex {
        LogIndex(self.chosen_through.0.saturating_add(self.options.reconfiguration_window))
    }

    pub(crate) fn cache(&self) -> &EntryCache {
        &self.cache
    }

    /// Returns the last slot that holds an entry, or the base if there is none.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.ballots.last().unwrap_or(self.base.index).max(self.base.index)
    }

    /// Returns the ballot under which the slot was accepted.
    pub(crate) fn ballot_at(&self, slot: LogIndex) -> Option<Ballot> {
        self.ballots.get(slot)
    }

    /// Returns the accepted slots from `from` on, in ranges of one ballot.
    pub(crate) fn runs_from(&self, from: LogIndex) -> impl Iterator<Item = BallotRange> {
        self.ballots.iter_from(from)
    }

    /// Returns the first slot from `from` on that holds no entry.
    pub(crate) fn first_hole(&self, from: LogIndex) -> LogIndex {
        self.ballots.first_hole(from)
    }

    /// Returns the last slot up to which the log has no hole.
    pub(crate) fn held(&self) -> LogId {
        let index = self.first_hole(self.chosen_through.next()).previous();
        LogId { index, ballot: self.ballot_at(index).unwrap_or(self.base.ballot) }
    }

    /// Returns the first slot that a node probably needs from this log, if it knows nothing from `from` on to be chosen
    /// and its own log is [held](Self::held) up to `held`. Safety does not depend on this estimate.
    pub(crate) fn first_needed_by(&self, from: LogIndex, held: LogId) -> LogIndex {
        let is_outdated = self.ballot_at(held.index).is_some_and(|ballot| ballot > held.ballot);
        if is_outdated { from } else { from.max(held.index.next()) }
    }

    /// Returns the slots with one ballot that end at `last`, unless that slot is compacted.
    pub(crate) fn range_through(&self, last: LogIndex) -> Option<BallotRange> {
        self.ballots.range_at(last).map(|range| BallotRange { last, ..range })
    }

    /// Returns the slot up to which everything accepted is durable.
    pub(crate) fn persisted_index(&self) -> LogIndex {
        let last = self.last_index();
        self.writer.first_volatile().map_or(last, |volatile| volatile.previous().min(last))
    }

    /// Returns whether the cache exceeds `bytes_max` after eviction because entries are not durable yet.
    pub(crate) fn waits_for_disk(&self, bytes_max: usize) -> bool {
        self.cache.size_bytes() > bytes_max && self.writer.first_volatile().is_some()
    }

    /// Accepts a leader's values. For a chosen slot, a leader with the promises of a quorum proposes the chosen value
    /// or nothing.
    pub(crate) fn accept_all(&mut self, entries: &Entries) {
        if entries.first().is_some_and(|first| first.index > self.last_index()) {
            self.ballots.set_all(entries);
            entries.ranges().for_each(|(entry, _)| self.configs.put(entry));
            self.cache.insert_all(entries);
            return self.writer.put_all(entries);
        }
        for entry in entries {
            if entry.index > self.chosen_through {
                self.accept(entry.clone());
            } else {
                self.assert_same_value(entry);
            }
        }
    }

    /// Accepts a value for a slot that is not known to be chosen. The same value under the same ballot is not written
    /// again.
    pub(crate) fn accept(&mut self, entry: SharedEntry) {
        let slot = entry.index;
        assert!(slot > self.chosen_through, "{slot} is chosen (through {}) and takes no accept", self.chosen_through);
        match self.ballots.get(slot) {
            Some(ballot) if ballot == entry.ballot => self.assert_same_value(&entry),
            Some(ballot) => {
                assert!(ballot < entry.ballot, "{slot} accepted under {ballot}, and then under {}", entry.ballot);
                self.store(entry);
            }
            None => self.store(entry),
        }
    }

    /// Stores the chosen value of the first slot that is not known to be chosen.
    pub(crate) fn learn(&mut self, entry: SharedEntry) {
        let slot = entry.index;
        assert!(slot == self.chosen_through.next(), "{slot} learnt after {}", self.chosen_through);
        if self.ballots.get(slot).is_some_and(|ballot| ballot >= entry.ballot) {
            self.assert_same_value(&entry);
        } else {
            self.store(entry);
        }
        self.choose_through(slot);
    }

    /// Removes the values from `slot` on that are not known to be chosen.
    pub(crate) fn remove_from(&mut self, slot: LogIndex) {
        let slot = slot.max(self.chosen_through.next());
        if slot <= self.last_index() {
            self.ballots.remove_from(slot);
            self.configs.remove_from(slot);
            self.cache.remove_from(slot);
            self.writer.remove_from(slot);
        }
    }

    fn store(&mut self, entry: SharedEntry) {
        self.ballots.set(entry.index, entry.ballot);
        self.configs.put(&entry);
        self.cache.insert(entry.clone());
        self.writer.put(entry);
    }

    /// Asserts that a value equals the stored value, if the stored value is cached.
    pub(crate) fn assert_same_value(&self, entry: &Entry) {
        if let Some(current) = self.cache.get(entry.index) {
            let same = current.log_time == entry.log_time && current.payload == entry.payload;
            assert!(same, "two values at {}: under {} and {}", entry.index, current.ballot, entry.ballot);
        }
    }

    /// Records that all slots up to `slot` are chosen. This log must hold the chosen values.
    pub(crate) fn choose_through(&mut self, slot: LogIndex) {
        if slot <= self.chosen_through {
            return;
        }
        let hole = self.ballots.first_hole(self.chosen_through.next());
        assert!(hole > slot, "chosen through {slot}, but {hole} holds no entry");
        self.chosen_through = slot;
        self.configs.commit_through(slot);
    }

    /// Advances over slots that are accepted under `ballot`, whose leader knows everything up to `leader_chosen` to be
    /// chosen.
    ///
    /// It stops at a slot under another ballot. Take a slot that this node accepted under 2.1, and in which the leader
    /// of 3.2, whose quorum had not seen that, chose another value. 3.2's commit index covers the slot, and this node
    /// holds the wrong value for it.
    pub(crate) fn choose_accepted(&mut self, ballot: Ballot, leader_chosen: LogIndex) {
        while let Some(run) = self.ballots.range_at(self.chosen_through.next()) {
            if run.ballot != ballot || self.chosen_through >= leader_chosen {
                return;
            }
            self.chosen_through = run.last.min(leader_chosen);
            self.configs.commit_through(self.chosen_through);
        }
    }

    /// Advances over slots that another node knows to be chosen and holds under `chosen.ballot`, as far as this log
    /// holds them under that ballot or a higher one. The other node's ballot is at or above the ballot under which the
    /// slot was chosen, and every proposal from there on has the chosen value ("Paxos Made Simple" §2.2, P2b). A value
    /// under a lower ballot may differ.
    pub(crate) fn choose_held(&mut self, chosen: BallotRange) {
        while (chosen.first..=chosen.last).contains(&self.chosen_through.next())
            && let Some(run) = self.ballots.range_at(self.chosen_through.next())
            && run.ballot >= chosen.ballot
        {
            self.choose_through(run.last.min(chosen.last));
        }
    }

    /// Returns the first slots up to `leader_chosen` that are not accepted under `ballot`, as one range, after
    /// [`choose_accepted`](Self::choose_accepted) has passed the accepted slots.
    pub(crate) fn missing(&self, ballot: Ballot, leader_chosen: LogIndex) -> Option<(LogIndex, LogIndex)> {
        let first = self.chosen_through.next();
        if first > leader_chosen {
            return None;
        }
        let next_known = self.ballots.iter_from(first).find(|run| run.ballot == ballot).map(|run| run.first.previous());
        Some((first, next_known.map_or(leader_chosen, |last| last.min(leader_chosen))))
            .filter(|(first, last)| first <= last)
    }

    /// Returns the slots up to `through` that are not known to be chosen, in ranges: first the slots accepted under
    /// `ballot`, then the other slots.
    pub(crate) fn accepted_and_missing(&self, ballot: Ballot, through: LogIndex) -> (SlotRanges, SlotRanges) {
        let (mut accepted, mut missing, mut next) = (Vec::new(), Vec::new(), self.chosen_through.next());
        let runs = self.ballots.iter_from(next).take_while(|run| run.first <= through);
        for run in runs.filter(|run| run.ballot == ballot) {
            if next < run.first {
                missing.push((next, run.first.previous()));
            }
            accepted.push((run.first, run.last.min(through)));
            next = run.last.next();
        }
        if next <= through {
            missing.push((next, through));
        }
        (accepted, missing)
    }

    /// Records that the log store has removed everything up to `base`. Only chosen slots are ever trimmed.
    pub(crate) fn trim(&mut self, base: LogId) {
        assert!(base.index <= self.chosen_through, "{} trimmed, chosen through {}", base.index, self.chosen_through);
        self.ballots.trim(base.index);
        self.cache.evict(0, base.index.next());
        self.base = base;
    }

    /// Replaces everything up to `base` by a snapshot. Accepted values above it stay: a promise may have reported them.
    pub(crate) fn install(&mut self, base: LogId, membership: AppliedMembership) {
        self.configs.install(membership, base.index);
        self.chosen_through = self.chosen_through.max(base.index);
        self.trim(base);
    }

    /// Takes all changes since the last call as one write.
    pub(crate) fn take_write(&mut self) -> Option<Write> {
        self.writer.take(self.chosen_through)
    }

    /// Returns the write that makes the log and the hard state durable in their current state.
    pub(crate) fn dependency(&self) -> WriteId {
        self.writer.dependency()
    }

    /// Shrinks the cache to `bytes_max`. Entries that are not durable yet stay and, at a leader, so do open slots,
    /// which it may have to send again. All other entries can be read from the log store. So memory is bounded even at
    /// a follower that lacks one slot while later slots keep arriving.
    pub(crate) fn evict(&mut self, bytes_max: usize, leads: bool) {
        if self.cache.size_bytes() <= bytes_max {
            return;
        }
        let volatile = self.writer.first_volatile().unwrap_or(LogIndex(u64::MAX));
        let keep_from = if leads { volatile.min(self.chosen_through.next()) } else { volatile };
        self.cache.evict(bytes_max, keep_from);
    }
}
