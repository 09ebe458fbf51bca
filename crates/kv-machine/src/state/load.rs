//! Reads all stored changes during recovery, to build the key index.
//!
//! Reading and hashing the changes takes about as long as sorting them for the index, so with many keys, two threads
//! share the work.

use std::ops::ControlFlow;
use std::sync::mpsc::sync_channel;

use consensus_api::{Table, TableRead};

use super::IndexedItem;
use super::index_key::IndexKey;
use crate::error::KvError;
use crate::tables::read;
use crate::tables::record::{StoredChange, number_in};
use crate::tables::schema::{CHANGES, ITEMS};

/// The number of changes sent to the second thread at a time. With fewer keys, no second thread is started.
const BATCH_CHANGES: usize = 4096;
const QUEUED_BATCHES_MAX: usize = 4;

/// A stored change without its value.
pub(crate) struct ScannedChange {
    pub(crate) table: Table,
    pub(crate) number: u64,
    pub(crate) revision: u64,
    pub(crate) key: IndexKey,
    /// `None` if the key was deleted.
    pub(crate) indexed: Option<IndexedItem>,
}

/// Visits the table `items` and then the change log, which begins at number `log_start`, in order. `keys` is an
/// estimate of the number of keys.
#[allow(clippy::disallowed_methods, reason = "nothing is applied until the index is complete")]
pub(crate) fn for_each_change(
    tables: &(impl TableRead + ?Sized),
    log_start: u64,
    keys: u64,
    visit: impl FnMut(ScannedChange) + Send,
) -> Result<(), KvError> {
    if keys < BATCH_CHANGES as u64 {
        return scan(tables, log_start, visit);
    }
    std::thread::scope(|scope| {
        let (sender, batches) = sync_channel::<Vec<ScannedChange>>(QUEUED_BATCHES_MAX);
        scope.spawn(move || batches.into_iter().flatten().for_each(visit));
        // Sending fails only if the thread has panicked, and the scope propagates that panic.
        let mut batch = Vec::new();
        scan(tables, log_start, |change| {
            batch.push(change);
            if batch.len() == BATCH_CHANGES {
                let _ = sender.send(std::mem::replace(&mut batch, Vec::with_capacity(BATCH_CHANGES)));
            }
        })?;
        let _ = sender.send(batch);
        Ok(())
    })
}

fn scan(
    tables: &(impl TableRead + ?Sized),
    log_start: u64,
    mut visit: impl FnMut(ScannedChange),
) -> Result<(), KvError> {
    // The later records of the table `items` belong to an unfinished import.
    let items_end = log_start.to_be_bytes();
    for (table, first, end) in [(ITEMS, 0, Some(&items_end[..])), (CHANGES, log_start, None)] {
        read::scan(tables, table, &u64::to_be_bytes(first), end, |key, stored| {
            visit(parse(table, number_in(key)?, stored)?);
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

fn parse(table: Table, number: u64, stored: &[u8]) -> Result<ScannedChange, KvError> {
    let StoredChange { revision, key, item } = StoredChange::parse(number, stored)?;
    let indexed = item.map(|stored| {
        let item = stored.without_value(revision);
        IndexedItem::new(number, key, &item, stored.value.hash(), stored.value.len())
    });
    Ok(ScannedChange { table, number, revision, key: IndexKey::new(key), indexed })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{TableBatch, Tables};
    use kv_api::Change;
    use storage_memory::MemoryTables;

    use super::*;
    use crate::tables::record::ChangeWriter;

    #[test]
    fn loading_on_two_threads_keeps_the_order_and_reports_damage() {
        let (tables, mut batch, count) = (MemoryTables::default(), TableBatch::default(), 2 * BATCH_CHANGES as u64 + 1);
        for number in 1..=count {
            let change = Change { revision: number, key: "key".into(), item: None };
            ChangeWriter::default().put(&mut batch, if number < 100 { ITEMS } else { CHANGES }, number, &change);
        }
        tables.write(batch).unwrap();
        let mut numbers = Vec::new();
        for_each_change(&tables, 100, count, |change| numbers.push(change.number)).unwrap();
        assert!(numbers.into_iter().eq(1..=count));
        let mut damage = TableBatch::default();
        damage.put(CHANGES, count.to_be_bytes().to_vec(), "short");
        tables.write(damage).unwrap();
        assert!(matches!(for_each_change(&tables, 100, count, drop), Err(KvError::Damaged { .. })));
    }
}
