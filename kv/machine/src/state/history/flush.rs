//! Flushes changes to the tables: adds the new changes to a batch, and edits the [blocks](super::blocks) whose changes
//! the [change log](super::change_log) has dropped.

use std::sync::atomic::Ordering;

use consensus_api::{TableBatch, Tables};

use super::blocks::BlockEdit;
use crate::error::KvError;
use crate::state::store::{ReadError, Store};
use crate::tables::block::{self, Block, BlockWriter};
use crate::tables::record::number_key;
use crate::tables::schema::{CHANGES, REMAINING, VALUES};

/// The maximum number of blocks that one batch of a purge rewrites.
const PURGED_BLOCKS_MAX: usize = 128;

/// Adds the unwritten changes to the batch, and removes the dropped changes.
pub(crate) fn add(store: &Store, batch: &mut TableBatch) -> Result<(), KvError> {
    let written = store.read().written_progress().changes;
    let mut dropped = store.write_long(|state| state.change_log.take_dropped(written));
    dropped.sort_unstable_by_key(|change| change.number);
    let (in_tables, in_memory) = dropped.split_at(dropped.partition_point(|change| change.number <= written));
    let mut writer = BlockWriter::default();
    for (number, change) in store.read().unwritten() {
        if in_memory.binary_search_by_key(&number, |dropped| dropped.number).is_err() {
            writer.put(batch, number, change);
        }
    }
    let added = writer.finish(batch);
    // A rewrite takes space before a compaction frees more. On a nearly full disk only a purge rewrites, with a limit.
    let may_rewrite = !store.is_space_low.load(Ordering::Relaxed);
    let edits = store.write_long(|state| {
        added.into_iter().for_each(|(members, units)| state.blocks.add(members, units, 0));
        state.blocks.drop_changes(in_tables, may_rewrite)
    });
    for change in in_tables.iter().filter(|change| change.footprint.has_long_value()) {
        batch.delete(VALUES, number_key(change.number));
    }
    edits.into_iter().try_for_each(|edit| add_edit(&*store.tables, edit, batch))
}

/// Rewrites the blocks that have dropped changes, within the [limit](crate::KvReader::limit_purge) of a purge. All
/// changes must be in the tables.
pub(crate) fn rewrite_blocks(store: &Store) -> Result<(), KvError> {
    let (mut from, mut bytes, bytes_max) = (0, 0, store.purge_bytes_max.load(Ordering::Relaxed));
    while bytes < bytes_max {
        let edits = store.write_long(|state| state.blocks.rewrite(from, PURGED_BLOCKS_MAX));
        let Some(last) = edits.last() else { break };
        from = last.remaining.last + 1;
        let mut batch = TableBatch::default();
        edits.into_iter().try_for_each(|edit| add_edit(&*store.tables, edit, &mut batch))?;
        bytes += batch.changes.iter().filter_map(|(.., record)| Some(record.as_ref()?.len() as u64)).sum::<u64>();
        store.tables.write(batch).map_err(KvError::Tables)?;
    }
    store.was_purge_complete.store(!store.read().blocks.has_dropped(from), Ordering::Relaxed);
    Ok(())
}

fn add_edit(tables: &dyn Tables, edit: BlockEdit, batch: &mut TableBatch) -> Result<(), KvError> {
    let BlockEdit { remaining, is_rewrite, is_marked } = edit;
    let key = number_key(remaining.last);
    if !is_rewrite {
        batch.put(REMAINING, key, remaining.bits.to_le_bytes().to_vec());
        return Ok(());
    }
    if is_marked {
        batch.delete(REMAINING, key.clone());
    }
    if remaining.bits == 0 {
        batch.delete(CHANGES, key);
        return Ok(());
    }
    let stored = tables.get(CHANGES, &key).map_err(KvError::Tables)?;
    let stored = stored.ok_or_else(|| block::damaged(remaining.last, ReadError::Removed))?;
    batch.put(CHANGES, key, Block::parse(remaining.last, &stored)?.retain(remaining)?);
    Ok(())
}
