//! Builds the batches of the table writer: packs the new changes into [blocks](super::blocks), marks the changes that
//! the [change log](super::change_log) has dropped, and rewrites blocks.
//!
//! The store copies a batch twice, so the changes of a large write go ahead in parts. Their numbers lie beyond the
//! progress record until the last part, so recovery ignores them. After a crash, the first write [deletes](Leftovers) them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use consensus_api::{Table, TableBatch};
use kv_api::Change;

use super::blocks::BlockEdit;
use super::change_log::Replaced;
use super::leftovers::Leftovers;
use crate::error::KvError;
use crate::state::recent::Chunk;
use crate::state::recent::RecentChange;
use crate::state::store::{ReadError, Store};
use crate::tables::block::{self, Block, BlockWriter};
use crate::tables::marks::Page;
use crate::tables::record::number_key;
use crate::tables::record::{StoredChange, change_bytes};
use crate::tables::schema::{CHANGES, Progress, VALUES};

/// The maximum number of blocks that one batch rewrites for the budget. Queued writes wait meanwhile.
const REWRITES_MAX: usize = 512;
/// The maximum number of blocks that one batch rewrites for a purge.
const PURGED_BLOCKS_MAX: usize = 128;
/// A write of more than this size is made in parts, if the tables allow that.
const LARGE_WRITE_BYTES: usize = 4 << 20;
const PART_BYTES: usize = 1 << 20;

/// A key that sorts before all changes. An LSM tree merges only files whose keys overlap, and new changes never
/// overlap: unless some are replaced, each flush would leave another small file forever. Deleting this key periodically
/// makes the files overlap. That happens after `MERGE_INTERVAL_BYTES` of writes, or after `MERGE_INTERVAL_FLUSHES`
/// snapshots, each of which flushes the tables.
const BEFORE_ALL: [u8; 8] = 0_u64.to_be_bytes();
const MERGE_INTERVAL_BYTES: usize = 256 << 20;
const MERGE_INTERVAL_FLUSHES: u32 = 8;

/// Everything that has changed between two applied indexes. The tables get it in one batch.
pub(crate) struct QueuedWrite {
    pub(crate) leftovers: Option<Leftovers>,
    /// The records of a step of an import.
    pub(crate) import: TableBatch,
    pub(crate) changes: Arc<Chunk>,
    pub(crate) dropped: Vec<Replaced>,
    /// The sessions and the metadata.
    pub(crate) records: TableBatch,
    pub(crate) progress: Progress,
    /// The approximate size of the changes, the replies and `dropped`. It is never zero.
    pub(crate) bytes: usize,
    /// The base size of the change log.
    pub(crate) history_bytes: u64,
    pub(crate) recent_bytes_max: usize,
    /// Whether a flush of the tables follows.
    pub(crate) precedes_flush: bool,
    /// Whether all blocks that have dropped changes are to be rewritten after this write.
    pub(crate) ends_purge: bool,
    /// Whether `records` deletes all blocks. The directory still lists them until it is reloaded, so none may be rewritten.
    pub(crate) deletes_blocks: bool,
}

impl QueuedWrite {
    /// Returns whether the write should be made in parts.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes > LARGE_WRITE_BYTES || self.leftovers.is_some()
    }
}

/// A batch that the directory of the blocks already reflects.
pub(crate) struct Prepared {
    pub(crate) batch: TableBatch,
    /// The write that the batch contains, if any.
    pub(crate) write: Option<QueuedWrite>,
    /// Whether the purge needs a further batch.
    pub(crate) is_purging: bool,
    /// Whether the budget needs a further batch.
    pub(crate) is_over_budget: bool,
}

/// What the table writer remembers between two batches.
#[derive(Default)]
pub(crate) struct Flusher {
    /// The base size of the change log, as of the last write.
    history_bytes: u64,
    purge: Option<PurgedBlocks>,
    /// The tables that were changed since [`BEFORE_ALL`] was last deleted there.
    unmerged: BTreeSet<Table>,
    unmerged_bytes: usize,
    unmerged_flushes: u32,
}

/// The blocks that a purge has yet to rewrite.
struct PurgedBlocks {
    /// The range of their keys. Later blocks are left out, or a purge might never end under load.
    from: u64,
    last: u64,
    /// What remains of the [limit](crate::KvReader::limit_purge).
    bytes_left: u64,
}

impl Flusher {
    /// Builds the next batch from a write, if there is one, and from the rewrites that are due. With `in_parts`,
    /// most of the new changes are written at once instead.
    pub(crate) fn prepare(
        &mut self,
        store: &Store,
        mut write: Option<QueuedWrite>,
        in_parts: bool,
    ) -> Result<Prepared, KvError> {
        let mut batch = TableBatch::default();
        if let Some(write) = &mut write {
            if let Some(leftovers) = write.leftovers {
                batch = leftovers.delete(&*store.tables, in_parts)?;
            }
            // The records of an import must be atomic with the progress.
            let in_parts = in_parts && write.import.changes.is_empty();
            batch.changes.append(&mut write.import.changes);
            add_changes(store, write, in_parts, &mut batch)?;
            self.merge_files(write, &mut batch);
            self.history_bytes = write.history_bytes;
            if write.ends_purge {
                let bytes_left = store.purge_bytes_max.load(Ordering::Relaxed);
                self.purge = Some(PurgedBlocks { from: 0, last: write.progress.changes, bytes_left });
            }
        }
        self.continue_purge(store, &mut batch)?;
        let deletes_blocks = write.as_ref().is_some_and(|write| write.deletes_blocks);
        let is_over_budget = !deletes_blocks && self.collect_garbage(store, &mut batch)?;
        if let Some(write) = &mut write {
            batch.changes.append(&mut write.records.changes);
        }
        Ok(Prepared { batch, write, is_purging: self.purge.is_some(), is_over_budget })
    }

    /// Rewrites the emptiest blocks while the budget is exceeded. Returns whether further blocks must be rewritten.
    fn collect_garbage(&self, store: &Store, batch: &mut TableBatch) -> Result<bool, KvError> {
        // A rewrite takes space before a compaction frees more. On a nearly full disk only a purge rewrites, with a limit.
        if store.is_space_low.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let edits = store.blocks.write().rewrite_emptiest(self.history_bytes, REWRITES_MAX);
        add_edits(store, &edits, batch)?;
        Ok(edits.len() == REWRITES_MAX)
    }

    /// Rewrites the next blocks of the purge in progress, if any.
    fn continue_purge(&mut self, store: &Store, batch: &mut TableBatch) -> Result<(), KvError> {
        let Some(purge) = &mut self.purge else { return Ok(()) };
        if purge.bytes_left > 0 {
            let edits = store.blocks.write().rewrite(purge.from..purge.last + 1, PURGED_BLOCKS_MAX);
            purge.from = 1 + edits.last().map_or(purge.last, |edit| edit.remaining.last);
            purge.bytes_left = purge.bytes_left.saturating_sub(add_edits(store, &edits, batch)?);
        }
        let is_complete = !store.blocks.read().has_dropped(purge.from..purge.last + 1);
        if is_complete || purge.bytes_left == 0 {
            store.was_purge_complete.store(is_complete, Ordering::Relaxed);
            self.purge = None;
        }
        Ok(())
    }

    /// Deletes [`BEFORE_ALL`] in the tables where a merge is due.
    fn merge_files(&mut self, write: &QueuedWrite, batch: &mut TableBatch) {
        for table in [CHANGES, VALUES] {
            if batch.changes.iter().any(|(changed, ..)| *changed == table) {
                self.unmerged.insert(table);
            }
        }
        self.unmerged_bytes += write.bytes;
        self.unmerged_flushes += u32::from(write.precedes_flush);
        if self.unmerged_flushes >= MERGE_INTERVAL_FLUSHES || self.unmerged_bytes >= MERGE_INTERVAL_BYTES {
            (self.unmerged_bytes, self.unmerged_flushes) = (0, 0);
            // In a table without new files, the deletion alone would create a file.
            for table in std::mem::take(&mut self.unmerged) {
                batch.delete(table, Bytes::from_static(&BEFORE_ALL));
            }
        }
    }
}

/// Adds the new changes to the batch, and removes the dropped changes.
fn add_changes(store: &Store, write: &mut QueuedWrite, in_parts: bool, batch: &mut TableBatch) -> Result<(), KvError> {
    let QueuedWrite { changes: chunk, dropped, .. } = write;
    dropped.sort_unstable_by_key(|change| change.number);
    let (in_tables, in_memory) = dropped.split_at(dropped.partition_point(|change| change.number < chunk.first));
    let (mut writer, mut part_bytes) = (BlockWriter::default(), 0);
    let is_kept = |number: &u64| in_memory.binary_search_by_key(number, |dropped| dropped.number).is_err();
    for (number, change) in chunk.iter().filter(|(number, _)| is_kept(number)) {
        if in_parts && part_bytes >= PART_BYTES {
            store.tables.write(std::mem::take(batch)).map_err(KvError::Tables)?;
            part_bytes = 0;
        }
        part_bytes += change_bytes(change.key(), change.value_bytes());
        match change {
            RecentChange::Put(change) => writer.put(batch, number, change),
            RecentChange::Derived { key, item } => {
                let item = Some(store.fetch_derived(key, item.clone()).map_err(ReadError::into_failure)?);
                writer.put(batch, number, &Change { revision: change.revision(), key: key.to_vec().into(), item });
            }
            RecentChange::Deletion { revision, key } => {
                writer.put_stored(batch, number, &StoredChange { revision, key, item: None });
            }
        }
    }
    let added = writer.finish(batch);
    let mut blocks = store.blocks.write();
    added.into_iter().for_each(|(members, units)| blocks.add(members, units, 0));
    let edits = blocks.drop_changes(in_tables);
    drop(blocks);
    for change in in_tables.iter().filter(|change| change.footprint.has_long_value()) {
        batch.delete(VALUES, number_key(change.number));
    }
    add_edits(store, &edits, batch).map(drop)
}

/// Adds edits that the directory already reflects to the batch. Returns the size of the rewritten blocks.
fn add_edits(store: &Store, edits: &[BlockEdit], batch: &mut TableBatch) -> Result<u64, KvError> {
    let with_marks = edits.iter().filter(|edit| edit.was_marked || !edit.is_rewrite);
    for page in with_marks.map(|edit| Page::of(edit.remaining.last)).collect::<BTreeSet<_>>() {
        page.write(store.blocks.read().marks_in(page), batch);
    }
    let mut bytes = 0;
    for &BlockEdit { remaining, .. } in edits.iter().filter(|edit| edit.is_rewrite) {
        let key = Bytes::from(number_key(remaining.last));
        if remaining.bits == 0 {
            batch.delete(CHANGES, key);
            continue;
        }
        let stored = store.tables.get(CHANGES, &key).map_err(KvError::Tables)?;
        let stored = stored.ok_or_else(|| block::damaged(remaining.last, ReadError::Removed))?;
        let rewritten = Block::parse(remaining.last, &stored)?.retain(remaining)?;
        bytes += rewritten.len() as u64;
        batch.put(CHANGES, key, rewritten);
    }
    Ok(bytes)
}
