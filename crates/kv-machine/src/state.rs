//! The state in memory: where the present item of each key is, and the newest changes themselves.
//!
//! ```text
//!   items     key → number of its last change, version, revisions      every key, so no look-up reads the tables in vain
//!   recent    [ … │ … ]                                                the newest changes, with their values
//!                 └ written from here on: not in the tables yet
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use consensus_api::{AppliedMembership, LogTime, Table, TableRead};
use kv_api::{Change, Item, KeyRange, SessionId};

use crate::auth::AuthState;
use crate::change::{change_bytes, is_long, item_hash, length};
use crate::change_log::{ChangeLog, Replaced, Segment};
use crate::error::KvError;
use crate::index::Index;
use crate::mvcc::MvccState;
use crate::records;
use crate::schema::{AUTH_KEY, CHANGES, HISTORY_KEY, ITEMS, MEMBERS_KEY, MVCC_KEY, PREVIOUS_KEY, Progress, VALUES};
use crate::start_scan::{self, ScannedChange};

/// The memory of a recent change beyond [`change_bytes`], whose own overhead covers the allocator's. For small values this
/// is most of it.
const RECENT_CHANGE_BYTES: usize = size_of::<Change>();
/// The list of recent changes never shrinks below this.
const RECENT_CAPACITY_MIN: usize = 1 << 15;

/// The present item of a key, without its value.
#[derive(Clone, Debug)]
pub(crate) struct Present {
    /// The number of the change that wrote it.
    pub(crate) number: u64,
    pub(crate) version: u64,
    pub(crate) create_revision: u64,
    pub(crate) mod_revision: u64,
    /// See [`item_hash`].
    pub(crate) hash: u64,
    /// In a box, because few keys are ephemeral.
    session: Option<Box<SessionId>>,
    value_bytes: u32,
}

impl Present {
    pub(crate) fn new(number: u64, key: &[u8], item: &Item, value_hash: u64, value_bytes: usize) -> Present {
        Present {
            number,
            version: item.version,
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            hash: item_hash(key, item, value_hash),
            session: item.session.map(Box::new),
            value_bytes: length(value_bytes),
        }
    }

    pub(crate) fn session(&self) -> Option<SessionId> {
        self.session.as_deref().copied()
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes as usize
    }

    /// The item, with the value that was read for it.
    pub(crate) fn with_value(&self, value: consensus_api::Data) -> Item {
        let Present { version, create_revision, mod_revision, .. } = *self;
        Item { value, version, create_revision, mod_revision, session: self.session() }
    }

    fn replaced(&self) -> Replaced {
        Replaced { number: self.number, has_long_value: is_long(self.value_bytes()) }
    }
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) revision: u64,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) log_time: LogTime,
    pub(crate) membership: Option<AppliedMembership>,
    /// `None` until the first mvcc command.
    pub(crate) mvcc: Option<MvccState>,
    items: Index<Present>,
    items_hash: u64,
    /// The size of the present items, by [`change_bytes`].
    pub(crate) items_bytes: u64,
    /// All changes from [`State::recent_from`] on.
    recent: VecDeque<Change>,
    recent_bytes: usize,
    /// The progress record in the tables.
    written: Progress,
    /// Items of earlier changes are in the table `items`, those of later ones in `changes`.
    items_end: u64,
    pub(crate) change_log: ChangeLog,
}

impl State {
    /// Reads the tables, which are at `progress`.
    pub(crate) fn load(tables: &impl TableRead, progress: &Progress) -> Result<State, KvError> {
        let mut state = State::read_changes(tables, progress)?;
        state.items.sort();
        let found = (state.change_log.next_number(), state.items.len() as u64, state.items_hash);
        let expected = (progress.changes + 1, progress.keys, progress.items_hash);
        if found != expected {
            let reason = format!("next change, keys and hash are {found:?}, but the progress record has {expected:?}");
            return Err(KvError::damaged("all items", reason));
        }
        Ok(state)
    }

    fn read_changes(tables: &impl TableRead, progress: &Progress) -> Result<State, KvError> {
        let start = records::read(tables, HISTORY_KEY)?.unwrap_or(Segment { number: 1, ..Segment::default() });
        let mut state = State {
            revision: progress.revision,
            auth: records::read(tables, AUTH_KEY)?.unwrap_or_default(),
            log_time: progress.log_time,
            membership: records::read(tables, MEMBERS_KEY)?,
            mvcc: records::read(tables, MVCC_KEY)?,
            // The cast is exact: these keys were in memory.
            items: Index::unsorted(progress.keys as usize),
            items_hash: 0,
            items_bytes: 0,
            recent: VecDeque::new(),
            recent_bytes: 0,
            written: *progress,
            items_end: start.number,
            change_log: ChangeLog::starting_at(start),
        };
        if state.mvcc.is_some() {
            state.change_log.keep_previous();
        }
        start_scan::for_each_change(tables, start.number, progress.keys, |change| state.restore(change))?;
        state.change_log.restore_previous_from(records::read(tables, PREVIOUS_KEY)?);
        Ok(state)
    }

    /// The number of keys in the tables, and the hash of their items.
    pub(crate) fn summarize(tables: &impl TableRead) -> Result<(u64, u64), KvError> {
        let state = State::read_changes(tables, &Progress::default())?;
        Ok((state.items.len() as u64, state.items_hash))
    }

    fn restore(&mut self, change: ScannedChange) {
        let ScannedChange { table, number, revision, key, present } = change;
        let key = key.as_bytes();
        if table == CHANGES {
            self.log(revision, key, present);
        } else {
            let is_deletion = present.is_none();
            let replaced = self.replace(key, present);
            self.change_log.restore_item(number, replaced, is_deletion);
        }
    }

    /// The state of mvcc commands, which exists from now on.
    pub(crate) fn use_mvcc(&mut self) -> &mut MvccState {
        self.change_log.keep_previous();
        self.mvcc.get_or_insert_default()
    }

    pub(crate) fn compacted(&self) -> Option<u64> {
        self.mvcc.as_ref()?.compacted
    }

    /// The revision of the first change ever.
    pub(crate) fn first_revision(&self) -> u64 {
        1 + u64::from(self.mvcc.as_ref().is_some_and(|mvcc| mvcc.skips_first_revision))
    }

    /// Also drops the client URLs of former members.
    pub(crate) fn set_membership(&mut self, membership: Option<AppliedMembership>) {
        if let Some(mvcc) = &mut self.mvcc {
            mvcc.client_urls
                .retain(|node, _| membership.as_ref().is_some_and(|members| members.latest.contains(*node)));
        }
        self.membership = membership;
    }

    /// Makes a change visible. The caller hashes the value, before it locks the state.
    pub(crate) fn push(&mut self, change: Change, value_hash: u64) {
        let Change { revision, key, item } = &change;
        let number = self.change_log.next_number();
        let present = item.as_ref().map(|item| Present::new(number, key, item, value_hash, item.value.len()));
        self.recent_bytes += RECENT_CHANGE_BYTES + self.log(*revision, key, present);
        self.revision = *revision;
        self.recent.push_back(change);
    }

    /// Adds a change to the log and its item to the index. Returns the size of the change.
    fn log(&mut self, revision: u64, key: &[u8], present: Option<Present>) -> usize {
        let value_bytes = present.as_ref().map(Present::value_bytes);
        let bytes = change_bytes(key, value_bytes.unwrap_or(0));
        let replaced = self.replace(key, present);
        self.change_log.push(revision, bytes, value_bytes.map(is_long), replaced);
        bytes
    }

    fn replace(&mut self, key: &[u8], present: Option<Present>) -> Option<Replaced> {
        let before = match present {
            Some(present) => {
                self.items_hash = self.items_hash.wrapping_add(present.hash);
                self.items_bytes += change_bytes(key, present.value_bytes()) as u64;
                self.items.insert(key, present)
            }
            None => self.items.remove(key),
        }?;
        self.items_hash = self.items_hash.wrapping_sub(before.hash);
        self.items_bytes -= change_bytes(key, before.value_bytes()) as u64;
        Some(before.replaced())
    }

    /// The table that has the value of an item which is not recent.
    pub(crate) fn table_of(&self, present: &Present) -> Table {
        match present {
            present if is_long(present.value_bytes()) => VALUES,
            present if present.number < self.items_end => ITEMS,
            _ => CHANGES,
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Present> {
        self.items.get(key)
    }

    /// The present items of a range, in order.
    pub(crate) fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a [u8], &'a Present)> {
        self.items.range(range)
    }

    pub(crate) fn ephemeral_keys(&self) -> impl Iterator<Item = (&[u8], SessionId)> {
        self.items.iter().filter_map(|(key, present)| Some((key, present.session()?)))
    }

    /// The item, if its change is among the recent ones. Otherwise it is in the tables.
    pub(crate) fn recent_item(&self, present: &Present) -> Option<&Item> {
        self.recent_change(present.number)?.item.as_ref()
    }

    pub(crate) fn recent_change(&self, number: u64) -> Option<&Change> {
        // The cast is exact: an offset in memory.
        self.recent.get(number.checked_sub(self.recent_from())? as usize)
    }

    /// Number and revision of the first recent change from this revision on, or else of the next change.
    pub(crate) fn seek_recent(&self, revision: u64) -> (u64, u64) {
        let at = self.recent.partition_point(|change| change.revision < revision);
        (self.recent_from() + at as u64, self.recent.get(at).map_or(self.revision + 1, |change| change.revision))
    }

    /// The number of the first recent change.
    pub(crate) fn recent_from(&self) -> u64 {
        self.change_log.next_number() - self.recent.len() as u64
    }

    /// The progress record that was last written to the tables.
    pub(crate) fn written_progress(&self) -> Progress {
        self.written
    }

    /// About how much memory the index of the keys takes.
    pub(crate) fn index_bytes(&self) -> usize {
        self.items.memory_bytes()
    }

    pub(crate) fn key_count(&self) -> usize {
        self.items.len()
    }

    /// The changes that are not in the tables.
    pub(crate) fn unwritten(&self) -> impl Iterator<Item = (u64, &Change)> {
        // The cast is exact: an offset in memory.
        let first_number = self.written.changes + 1;
        let first = (first_number - self.recent_from()) as usize;
        (first_number..).zip(self.recent.range(first..))
    }

    /// All changes are in the tables now. Returns the oldest ones beyond `recent_bytes_max`, to be dropped without a lock.
    pub(crate) fn written(&mut self, progress: Progress, recent_bytes_max: usize) -> Vec<Change> {
        self.written = progress;
        self.items_end = self.change_log.start().number;
        let mut forgotten = Vec::new();
        let mut last_revision = None;
        while let Some(change) = self.recent.front()
            // A revision is in memory as a whole or not at all.
            && (self.recent_bytes > recent_bytes_max || last_revision == Some(change.revision))
        {
            last_revision = Some(change.revision);
            let value_bytes = change.item.as_ref().map_or(0, |item| item.value.len());
            self.recent_bytes -= RECENT_CHANGE_BYTES + change_bytes(&change.key, value_bytes);
            forgotten.extend(self.recent.pop_front());
        }
        // After a large range delete.
        if self.recent.capacity() / 4 > self.recent.len().max(RECENT_CAPACITY_MIN) {
            self.recent.shrink_to(RECENT_CAPACITY_MIN);
        }
        forgotten
    }

    /// What the progress record has beyond the applied entries.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        (self.change_log.next_number() - 1, self.items.len() as u64, self.items_hash)
    }
}
