//! Reads all stored changes during recovery, to build the key index.
//!
//! Reading and hashing the changes takes about as long as sorting them for the index, so with many keys, two threads
//! share the work.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::mpsc::sync_channel;

use consensus_api::TableRead;

use super::IndexedItem;
use super::blocks::Blocks;
use super::index_key::IndexKey;
use crate::error::KvError;
use crate::tables::block::{self, Block, Footprint, Members};
use crate::tables::read;
use crate::tables::record::{StoredChange, number_in};
use crate::tables::schema::{CHANGES, Progress, REMAINING};

/// The number of changes sent to the second thread at a time. With fewer keys, no second thread is started.
const BATCH_CHANGES: usize = 4096;
const QUEUED_BATCHES_MAX: usize = 4;

/// A stored change without its value.
pub(crate) struct ScannedChange {
    pub(crate) number: u64,
    pub(crate) revision: u64,
    pub(crate) key: IndexKey,
    /// `None` if the key was deleted.
    pub(crate) indexed: Option<IndexedItem>,
}

/// Visits the changes that tables at `progress` have not dropped, in order. Returns the directory of their blocks.
#[allow(clippy::disallowed_methods, reason = "nothing is applied until the index is complete")]
pub(crate) fn for_each_change(
    tables: &(impl TableRead + ?Sized),
    progress: &Progress,
    visit: impl FnMut(ScannedChange) + Send,
) -> Result<Blocks, KvError> {
    if progress.keys < BATCH_CHANGES as u64 {
        return scan(tables, progress.changes, visit);
    }
    std::thread::scope(|scope| {
        let (sender, batches) = sync_channel::<Vec<ScannedChange>>(QUEUED_BATCHES_MAX);
        scope.spawn(move || batches.into_iter().flatten().for_each(visit));
        // Sending fails only if the thread has panicked, and the scope propagates that panic.
        let mut batch = Vec::new();
        let blocks = scan(tables, progress.changes, |change| {
            batch.push(change);
            if batch.len() == BATCH_CHANGES {
                let _ = sender.send(std::mem::replace(&mut batch, Vec::with_capacity(BATCH_CHANGES)));
            }
        })?;
        let _ = sender.send(batch);
        Ok(blocks)
    })
}

/// Visits the blocks up to the change `number_max`. Later blocks belong to an unfinished import.
fn scan(
    tables: &(impl TableRead + ?Sized),
    number_max: u64,
    mut visit: impl FnMut(ScannedChange),
) -> Result<Blocks, KvError> {
    let (marks, mut blocks) = (read_marks(tables)?, Blocks::default());
    read::scan(tables, CHANGES, &[], Some(&number_max.saturating_add(1).to_be_bytes()), |key, stored| {
        let block = Block::parse(number_in(key)?, stored)?;
        let Members { last, bits } = block.members();
        let remaining = Members { last, bits: marks.get(&last).map_or(bits, |remaining| remaining & bits) };
        let (mut remaining_units, mut dropped_units) = (0, 0);
        for found in block {
            let (number, change) = found?;
            let units = Footprint::of(change.key, change.value_bytes()).units();
            if remaining.contains(number) {
                remaining_units += units;
                visit(without_value(number, change));
            } else {
                dropped_units += units;
            }
        }
        blocks.add(remaining, remaining_units, dropped_units);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(blocks)
}

/// Reads the table `remaining`.
fn read_marks(tables: &(impl TableRead + ?Sized)) -> Result<BTreeMap<u64, u64>, KvError> {
    let mut marks = BTreeMap::new();
    read::scan(tables, REMAINING, &[], None, |key, stored| {
        let last = number_in(key)?;
        let bits = stored.try_into().map_err(|_| block::damaged(last, "the set of its changes has the wrong size"))?;
        marks.insert(last, u64::from_le_bytes(bits));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(marks)
}

fn without_value(number: u64, StoredChange { revision, key, item }: StoredChange<'_>) -> ScannedChange {
    let indexed = item.map(|stored| {
        let item = stored.without_value(revision);
        IndexedItem::new(number, key, &item, stored.value.hash(), stored.value.len())
    });
    ScannedChange { number, revision, key: IndexKey::new(key), indexed }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{TableBatch, Tables};
    use kv_api::Change;
    use storage_memory::MemoryTables;

    use super::*;
    use crate::tables::block::BlockWriter;

    #[test]
    fn loading_on_two_threads_keeps_the_order_and_reports_damage() {
        let (tables, mut batch, count) = (MemoryTables::default(), TableBatch::default(), 2 * BATCH_CHANGES as u64 + 1);
        let mut writer = BlockWriter::default();
        for number in 1..=count {
            writer.put(&mut batch, number, &Change { revision: number, key: "key".into(), item: None });
        }
        writer.finish(&mut batch);
        tables.write(batch).unwrap();
        let (progress, mut numbers) = (Progress { changes: count, keys: count, ..Progress::default() }, Vec::new());
        for_each_change(&tables, &progress, |change| numbers.push(change.number)).unwrap();
        assert!(numbers.into_iter().eq(1..=count));
        let mut damage = TableBatch::default();
        damage.put(CHANGES, count.to_be_bytes().to_vec(), "short");
        tables.write(damage).unwrap();
        assert!(matches!(for_each_change(&tables, &progress, drop), Err(KvError::Damaged { .. })));
    }
}
