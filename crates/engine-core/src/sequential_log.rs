//! A log without holes, for engines that wrap a library that expects a synchronous store.
//!
//! ```text
//!   trimmed ──┤ base ── in the log store only ──┬── cached ── commit ── always cached ── last
//! ```
//!
//! It relies on log matching (Raft paper §5.3): an entry keeps the ballot of the leader that appended it, so two logs
//! with the same [`LogId`] are equal up to it.

use consensus_api::{
    Ballot, BallotIndex, EngineError, LogId, LogIndex, Recovered, SharedEntry, Write, WriteId, decode_ballot,
    encode_ballot,
};

use crate::entry_cache::EntryCache;
use crate::log_writer::LogWriter;

/// The log and the hard state as they will be once all writes are durable.
#[derive(Clone, Debug, Default)]
pub struct SequentialLog {
    ballot: Ballot,
    ballot_write: WriteId,
    persisted: WriteId,
    base: LogId,
    commit: LogIndex,
    ballots: BallotIndex,
    cache: EntryCache,
    writer: LogWriter,
}

impl SequentialLog {
    /// Restores the log. Completes the installation of a snapshot that a crash has interrupted.
    ///
    /// # Errors
    /// [`EngineError`] if the hard state is invalid, or the log has a hole or lacks committed entries.
    pub fn recover(recovered: &Recovered) -> Result<SequentialLog, EngineError> {
        let (base, applied, stored) = (recovered.base, recovered.applied, &recovered.log);
        let ballot = decode_ballot(stored.hard_state.as_deref())?;
        let mut log = SequentialLog { ballot, ballots: stored.ballots.clone(), ..SequentialLog::default() };
        stored.tail.iter().for_each(|entry| log.cache.insert(entry.clone()));
        log.trim(base);
        // Ballots never decrease along a log.
        let conflicts = match stored.ballots.get(applied.index) {
            Some(own) => own != applied.ballot,
            None => stored.ballots.get(applied.index.next()).is_some_and(|next| next < applied.ballot),
        };
        if conflicts {
            log.remove_from(applied.index.next());
            log.trim(applied);
        }
        log.commit = stored.commit.max(applied.index);
        let (first, last) = (log.base.index.next(), log.last().index);
        if applied.index < base.index || log.commit > last || log.ballots.first_hole(first) <= last {
            let reason = format!("it should hold {first} to {last} without holes, with {} committed", log.commit);
            return Err(EngineError::Log { reason });
        }
        Ok(log)
    }

    /// Returns the ballot in the hard state.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Writes the hard state, if it has changed.
    pub fn set_ballot(&mut self, ballot: Ballot) {
        if std::mem::replace(&mut self.ballot, ballot) != ballot {
            self.writer.set_hard_state(encode_ballot(ballot));
            self.ballot_write = self.writer.dependency();
        }
    }

    /// Returns the write that makes the hard state durable.
    pub fn ballot_write(&self) -> WriteId {
        self.ballot_write
    }

    /// Returns the write that makes all changes so far durable.
    pub fn dependency(&self) -> WriteId {
        self.writer.dependency()
    }

    /// Returns whether `write` has completed.
    pub fn is_durable(&self, write: WriteId) -> bool {
        write <= self.persisted
    }

    /// Returns the index up to which every entry is on this node's disk.
    pub fn durable_index(&self) -> LogIndex {
        let last = self.last().index;
        self.writer.first_volatile().map_or(last, |volatile| volatile.previous().min(last))
    }

    /// Returns the id of the last trimmed entry.
    pub fn base(&self) -> LogId {
        self.base
    }

    /// Returns the commit index.
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Returns the id of the last entry, or the base if the log is empty.
    pub fn last(&self) -> LogId {
        self.ballots.last_range().map_or(self.base, |range| LogId { index: range.last, ballot: range.ballot })
    }

    /// Returns the id of the entry at `index`, or `None` if `index` is below the base or above the last entry.
    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index == self.base.index {
            return Some(self.base);
        }
        self.ballots.get(index).map(|ballot| LogId { index, ballot })
    }

    /// Returns whether `id` is the base or the id of an entry in the log.
    pub fn contains(&self, id: LogId) -> bool {
        self.id_at(id.index) == Some(id)
    }

    /// Returns whether this entry is in the log, above the base.
    pub fn holds(&self, entry: &SharedEntry) -> bool {
        self.ballots.get(entry.index) == Some(entry.ballot)
    }

    /// Returns the entries in memory, which include every entry that is uncommitted or not yet durable.
    pub fn cache(&self) -> &EntryCache {
        &self.cache
    }

    /// Caches an entry that was read from the log store, unless it was replaced or trimmed since.
    pub fn load(&mut self, entry: SharedEntry) {
        if self.holds(&entry) {
            self.cache.insert(entry);
        }
    }

    /// Writes an entry, and removes any old entries from its index on.
    ///
    /// # Panics
    /// If it would leave a hole or replace a committed entry.
    pub fn put(&mut self, entry: SharedEntry) {
        self.remove_from(entry.index);
        assert_eq!(entry.index, self.last().index.next(), "an entry must follow the last one");
        self.ballots.set(entry.index, entry.ballot);
        self.cache.insert(entry.clone());
        self.writer.put(entry);
    }

    /// Removes every entry from `index` on.
    ///
    /// # Panics
    /// If `index` is committed.
    pub fn remove_from(&mut self, index: LogIndex) {
        assert!(index > self.commit, "{index} is replaced, but {} is committed", self.commit);
        if index <= self.last().index {
            self.ballots.remove_from(index);
            self.cache.remove_from(index);
            self.writer.remove_from(index);
        }
    }

    /// Raises the commit index to `index`.
    ///
    /// # Panics
    /// If the log ends before `index`.
    pub fn commit_through(&mut self, index: LogIndex) {
        assert!(index <= self.last().index, "{index} is committed, but the log ends at {}", self.last().index);
        self.commit = self.commit.max(index);
    }

    /// Forgets the entries up to `base`.
    pub fn trim(&mut self, base: LogId) {
        if base.index >= self.base.index {
            self.base = base;
            self.ballots.trim(base.index);
            self.cache.evict(0, base.index.next());
        }
    }

    /// Continues after a snapshot. The entries above `base` stay only if they follow it.
    pub fn install(&mut self, base: LogId) {
        if base.index > self.base.index && !self.contains(base) {
            self.remove_from(base.index.next());
        }
        self.trim(base);
        self.commit_through(base.index);
    }

    /// Marks every write up to `write` as durable.
    pub fn persisted(&mut self, write: WriteId) {
        self.writer.persisted(write);
        self.persisted = self.persisted.max(write);
    }

    /// Returns all changes since the last call as one write. Also shrinks the cache to `cache_bytes_max`, but keeps the
    /// entries that are uncommitted or not durable.
    pub fn take_write(&mut self, cache_bytes_max: usize) -> Option<Write> {
        self.cache.evict(cache_bytes_max, self.durable_index().min(self.commit).next());
        self.writer.take(self.commit)
    }
}
