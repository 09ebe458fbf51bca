//! Storage for log entries and the hard state.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::StoreError;
use crate::ballot_index::BallotIndex;
use crate::entries::Entries;
use crate::entry::{Entry, Payload, SharedEntry};
use crate::ids::{LogId, LogIndex, WriteId};
use crate::membership::{Epoch, Membership};

/// An atomic change: either all of it becomes durable, or none of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Write {
    /// The id of the write, which grows by one with each write.
    pub id: WriteId,
    /// The new encoded [`HardState`](crate::HardState), or `None` to keep the stored value.
    pub hard_state: Option<Bytes>,
    /// If set, every entry and slot state at or above this index is removed before the new ones are written.
    pub remove_from: Option<LogIndex>,
    /// The entries to store, in index order. Each replaces any existing entry at its index.
    pub entries: Entries,
    /// The slot states to store, or with `None` to remove. The log holds an entry at each of these indexes after this
    /// write. An entry that is written does not affect the slot state at its index.
    pub slot_states: BTreeMap<LogIndex, Option<Bytes>>,
    /// The highest index known to be committed. It never causes a write by itself, and a store may lose it.
    pub commit: Option<LogIndex>,
}

impl Write {
    /// Drops the entries and slot states up to `base`, which were trimmed while the write was in flight.
    pub fn skip_through(&mut self, base: LogIndex) {
        if self.entries.first().is_some_and(|first| first.index <= base) {
            self.entries = self.entries.iter().filter(|entry| entry.index > base).cloned().collect();
        }
        self.slot_states.retain(|index, _| *index > base);
    }
}

/// The content of a log store when it is opened.
#[derive(Clone, Debug, Default)]
pub struct RecoveredLog {
    /// The last stored [`HardState`](crate::HardState), still encoded, or `None` if none was written.
    pub hard_state: Option<Bytes>,
    /// The last stored commit index.
    pub commit: LogIndex,
    /// The ballot of every entry.
    pub ballots: BallotIndex,
    /// The most recent entries, in order, up to the requested size.
    pub tail: Vec<SharedEntry>,
    /// Every entry that changes the members, in order.
    pub memberships: Vec<(LogIndex, Arc<Membership>)>,
    /// Every StopSign with the members and the engine position that it names, in order.
    pub stop_signs: Vec<(LogIndex, (Arc<Membership>, u8))>,
    /// Every entry that names a leader, in order.
    pub leaders: Vec<(LogIndex, Epoch)>,
    /// The slot states above `commit` and above the base.
    pub slot_states: BTreeMap<LogIndex, Bytes>,
}

impl RecoveredLog {
    /// Records the next entry of the log in `ballots`, `memberships`, `stop_signs` and `leaders`. Does not change `tail`.
    pub fn add(&mut self, entry: &Entry) {
        self.ballots.set(entry.index, entry.ballot);
        match &entry.payload {
            Payload::Membership { membership, .. } => self.memberships.push((entry.index, membership.clone())),
            Payload::StopSign { membership, position, .. } => {
                self.stop_signs.push((entry.index, (membership.clone(), *position)));
            }
            Payload::Leader(epoch) => self.leaders.push((entry.index, *epoch)),
            Payload::Noop | Payload::Command { .. } | Payload::Hedged { .. } | Payload::Tick => {}
        }
    }
}

/// A change of the evidence by which the nodes recognise an old copy of a store. Only the replica interprets the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryUpdate {
    /// The new record of all known starts, or `None` to keep the stored record. It changes when a member starts.
    pub runs: Option<Bytes>,
    /// How far each member has come. It has about 12 bytes for each member, and changes with every write.
    pub stamp: Bytes,
}

/// What a log store has kept of the [`HistoryUpdate`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredHistory {
    /// The last record of the starts.
    pub runs: Option<Bytes>,
    /// The last durable stamp, and any other intact stamps that the store still has, in any order.
    pub stamps: Vec<Bytes>,
}

/// A durable log. One thread writes, while other threads may read concurrently.
///
/// Every error stops the replica: after a failed fsync, the state of the disk is unknown.
///
/// A store keeps entries by index and never compares ballots. Raft may replace an entry with an entry of a lower term
/// (figure 8 of the paper), and Multi-Paxos fills slots in any order and leaves holes.
///
/// Beside an entry, a store may keep a *slot state*: bytes that only the protocol interprets, such as a register of
/// QuePaxa. Slot states are trimmed and removed with the entries at their indexes, and are read only by recovery.
pub trait LogStore: Send + Sync + 'static {
    /// Returns whether writes are synced. If they are not, a power loss may lose the latest writes.
    fn is_synced(&self) -> bool {
        true
    }

    /// Returns the last trimmed entry, or the zero id if nothing was trimmed.
    fn base(&self) -> LogId;

    /// Reads and verifies the whole log. Returns at most `tail_bytes_max` bytes of recent entries, but at least one
    /// entry. Must fail if a record is damaged or missing.
    fn recover(&self, tail_bytes_max: usize) -> Result<RecoveredLog, StoreError>;

    /// Performs these writes in order, as one atomic write with one sync. They are durable when it returns.
    fn write(&self, writes: &[Write]) -> Result<(), StoreError>;

    /// Returns the stored history, or `None` if this log keeps none, which is the default. A log that can be copied or
    /// rolled back must implement this and [`write_with_history`](LogStore::write_with_history), or no peer recognises an
    /// old copy of it.
    fn history(&self) -> Result<Option<StoredHistory>, StoreError> {
        Ok(None)
    }

    /// Works like [`write`](LogStore::write), and stores `history` in the same atomic write. An update with
    /// [`runs`](HistoryUpdate::runs) is synced even if other writes are not. A stamp without writes and without runs should
    /// cost no sync, and a power failure may lose it.
    fn write_with_history(&self, writes: &[Write], history: &HistoryUpdate) -> Result<(), StoreError> {
        let _ = history;
        if writes.is_empty() { Ok(()) } else { self.write(writes) }
    }

    /// Returns the entries in `range`, in order. Skips holes and stops before `bytes_max` is exceeded, but returns at
    /// least one entry unless the range holds none.
    fn read(&self, range: RangeInclusive<LogIndex>, bytes_max: usize) -> Result<Vec<SharedEntry>, StoreError>;

    /// Removes all entries and slot states up to and including `base`. Does nothing if `base` is already trimmed.
    fn trim(&self, base: LogId) -> Result<(), StoreError>;

    /// Removes all entries and slot states, and continues after `base`, as after a snapshot. Keeps the hard state.
    fn reset_to(&self, base: LogId) -> Result<(), StoreError>;
}
