//! This node's copy of the log: where it begins, how far it is committed, what is durable.
//!
//! ```text
//!             base                 commit                   last
//!   ───────────┬─────────────────────┬────────────────────────┬
//!    compacted │  committed: never   │  may be overwritten by │
//!              │  changes again      │  a leader's entries    │
//!   ───────────┴──────────┬──────────┴────────────────────────┴
//!                         cache: recent entries, in memory
//! ```
//!
//! Invariants, asserted where they could break:
//! - base ≤ commit ≤ last, without holes; terms never decrease along the log;
//! - an entry at or below the commit index is never replaced or removed;
//! - two entries with the same index and term are the same entry (paper figure 3, Log Matching);
//! - each configuration has the next version.

use consensus_api::{
    AppliedMembership, Ballot, BallotIndex, Entries, Entry, LogId, LogIndex, Payload, SharedEntry, Write, WriteId,
};
use engine_core::entry_cache::EntryCache;
use engine_core::log_writer::LogWriter;
use engine_core::membership_log::MembershipLog;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    base: LogId,
    ballots: BallotIndex,
    cache: EntryCache,
    commit: LogIndex,
    configs: MembershipLog,
    // Whether a configuration was added, removed or committed since the last `take_configs_changed`.
    configs_changed: bool,
    pub(crate) writer: LogWriter,
}

impl Log {
    /// Creates the log from the recovered and validated state.
    pub(crate) fn new(
        base: LogId,
        ballots: BallotIndex,
        tail: Vec<SharedEntry>,
        commit: LogIndex,
        mut configs: MembershipLog,
    ) -> Log {
        configs.commit_through(commit);
        let (cache, writer) = (EntryCache::default(), LogWriter::default());
        let mut log = Log { base, ballots, cache, commit, configs, configs_changed: true, writer };
        tail.into_iter().for_each(|entry| log.cache.insert(entry));
        log
    }

    pub(crate) fn base(&self) -> LogId {
        self.base
    }

    pub(crate) fn commit(&self) -> LogIndex {
        self.commit
    }

    pub(crate) fn configs(&self) -> &MembershipLog {
        &self.configs
    }

    pub(crate) fn take_configs_changed(&mut self) -> bool {
        std::mem::take(&mut self.configs_changed)
    }

    pub(crate) fn cache(&self) -> &EntryCache {
        &self.cache
    }

    /// Returns the last entry, or the base if the log is empty.
    pub(crate) fn last(&self) -> LogId {
        self.ballots.last_range().map_or(self.base, |range| LogId { index: range.last, ballot: range.ballot })
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        self.ballots.last().unwrap_or(self.base.index)
    }

    /// Returns the ballot of the entry at `index`, which may be the base.
    pub(crate) fn ballot_at(&self, index: LogIndex) -> Option<Ballot> {
        if index == self.base.index { Some(self.base.ballot) } else { self.ballots.get(index) }
    }

    /// Returns the id of the entry at `index`; `None` outside of base..=last.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        self.ballot_at(index).map(|ballot| LogId { index, ballot })
    }

    /// Returns the term of the entry at `index`, and the first index of that term.
    pub(crate) fn term_start(&self, index: LogIndex) -> Option<(u64, LogIndex)> {
        self.ballots.range_at(index).map(|run| (run.ballot.round, run.first))
    }

    /// Returns the last index before `before` whose entry has this term.
    pub(crate) fn last_of_term(&self, term: u64, before: LogIndex) -> Option<LogIndex> {
        self.ballots
            .iter_from(self.base.index.next())
            .rev()
            .find(|run| run.ballot.round == term && run.first < before)
            .map(|run| run.last.min(before.previous()))
    }

    /// Returns the index up to which the log is durable.
    pub(crate) fn persisted_index(&self) -> LogIndex {
        let last = self.last_index();
        self.writer.first_volatile().map_or(last, |volatile| volatile.previous().min(last))
    }

    /// Appends an entry to the end of the log.
    pub(crate) fn append(&mut self, entry: SharedEntry) {
        self.check_next(self.last(), &entry);
        self.ballots.set(entry.index, entry.ballot);
        self.cache.insert(entry.clone());
        self.writer.put(entry);
    }

    /// Appends entries to the end of the log.
    fn append_all(&mut self, entries: &Entries) {
        let mut last = self.last();
        for entry in entries {
            self.check_next(last, entry);
            last = LogId { index: entry.index, ballot: entry.ballot };
        }
        self.ballots.set_all(entries);
        self.cache.insert_all(entries);
        self.writer.put_all(entries);
    }

    /// Checks the next entry, and registers its configuration.
    #[inline]
    fn check_next(&mut self, last: LogId, entry: &Entry) {
        assert!(entry.index == last.index.next(), "a hole in the log: {} after {}", entry.index, last.index);
        assert!(entry.ballot.round >= last.ballot.round, "terms decrease along the log at {}", entry.index);
        if let Payload::Membership { membership, .. } = &entry.payload {
            let (next, before) = (membership.version, self.configs.latest().1.version);
            assert!(next == before + 1, "configuration {next} follows {before} at {}", entry.index);
        }
        self.configs.put(entry);
        self.configs_changed |= self.configs.has_uncommitted();
    }

    /// Accepts consecutive entries from the leader, the first of which has a matching predecessor.
    pub(crate) fn accept_all(&mut self, entries: &Entries) {
        if entries.first().is_some_and(|first| first.index > self.last_index()) {
            return self.append_all(entries);
        }
        // Compacted entries were committed, so the leader's log has them too.
        let base = self.base.index;
        entries.iter().filter(|entry| entry.index > base).for_each(|entry| self.accept(entry.clone()));
    }

    /// Accepts one entry. An equal entry stays in the log. A conflicting entry is removed with everything after it
    /// (paper §5.3). Nothing else is removed: a late `Append` may cover only a part of this log.
    fn accept(&mut self, entry: SharedEntry) {
        match self.ballot_at(entry.index) {
            None => self.append(entry),
            Some(ballot) if ballot.round == entry.ballot.round => {
                assert!(ballot == entry.ballot, "two leaders in term {}: {ballot}, {}", ballot.round, entry.ballot);
                if let Some(current) = self.cache.get(entry.index) {
                    assert!(current == entry, "two entries at {} in term {}", entry.index, ballot.round);
                }
            }
            Some(_) => {
                self.truncate(entry.index);
                self.append(entry);
            }
        }
    }

    fn truncate(&mut self, index: LogIndex) {
        assert!(index > self.commit, "{index} is committed (through {}) and must not be removed", self.commit);
        self.ballots.remove_from(index);
        self.configs_changed |= self.configs.has_uncommitted();
        self.configs.remove_from(index);
        self.cache.remove_from(index);
        self.writer.remove_from(index);
    }

    pub(crate) fn commit_through(&mut self, index: LogIndex) {
        let last = self.last_index();
        assert!(index <= last, "{index} committed beyond the last entry {last}");
        self.commit = self.commit.max(index);
        self.configs_changed |= self.configs.commit_through(self.commit);
    }

    /// Records that the log store has removed everything up to `base`.
    pub(crate) fn trim(&mut self, base: LogId) {
        assert!(base.index <= self.commit, "{} trimmed before it was committed ({})", base.index, self.commit);
        self.ballots.trim(base.index);
        self.cache.evict(0, base.index.next());
        self.base = base;
    }

    /// Replaces everything up to `base` by a snapshot. The entries after it are kept only if the log has the same entry
    /// at `base`: only then do they follow the same prefix.
    pub(crate) fn install(&mut self, base: LogId, members: AppliedMembership) {
        let is_same = self.ballot_at(base.index).map(|ballot| ballot.round) == Some(base.ballot.round);
        if !is_same {
            assert!(base.index > self.commit, "a snapshot at {} contradicts a committed entry", base.index);
            self.cache.remove_from(LogIndex::ZERO);
            self.ballots.remove_from(LogIndex::ZERO);
            self.configs.remove_from(LogIndex::ZERO);
            self.writer.remove_from(base.index.next());
        }
        self.commit = self.commit.max(base.index);
        self.configs.install(members, base.index);
        self.configs_changed = true;
        self.trim(base);
    }

    /// Takes all changes since the last call as one write.
    pub(crate) fn take_write(&mut self) -> Option<Write> {
        self.writer.take(self.commit)
    }

    /// Returns the write that makes the log and the hard state durable in their current state.
    pub(crate) fn dependency(&self) -> WriteId {
        self.writer.dependency()
    }

    /// Shrinks the cache to `bytes_max`. Entries that are uncommitted or not durable yet stay. No other entry may stay:
    /// a leader with a full cache accepts no proposal, so a large last entry would block it forever.
    pub(crate) fn evict(&mut self, bytes_max: usize) {
        if self.cache.size_bytes() <= bytes_max {
            return;
        }
        let volatile = self.writer.first_volatile().unwrap_or(LogIndex(u64::MAX));
        self.cache.evict(bytes_max, volatile.min(self.commit.next()));
    }
}
