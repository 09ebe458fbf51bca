//! Reads all stored changes during recovery, to build the key index.
//!
//! ```text
//!   before the change log   ranges of blocks are read and sorted side by side, one on each core
//!   in the change log       one thread reads the changes in order, and a second thread inserts them
//! ```

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use consensus_api::TableRead;
use parking_lot::Mutex;

use super::index::index_key::IndexKey;
use super::index::restored_items::RestoredItems;
use super::{IndexProgress, IndexedItem, ReportProgress, threads};
use crate::error::KvError;
use crate::tables::block::{Block, Footprint, Members};
use crate::tables::marks::read_marks;
use crate::tables::read;
use crate::tables::record::{StoredChange, number_in};
use crate::tables::schema::{CHANGES, Progress};

/// The number of changes between two reports of the progress.
const CHANGES_PER_REPORT: u64 = 4096;
/// The number of changes that pass to the thread that inserts them at a time.
const BATCH_CHANGES: usize = 4096;
/// A thread reads at least this range of change numbers at a time. Unit tests use short ranges to get many of them.
const PART_NUMBERS_MIN: u64 = if cfg!(test) { 100 } else { 1 << 17 };
/// An old store has dropped most of its changes, so the number of parts must not grow with the change numbers.
const PARTS_MAX: u64 = 4096;

/// A stored change without its value.
pub(super) struct ScannedChange {
    pub(super) number: u64,
    pub(super) revision: u64,
    pub(super) key: IndexKey,
    /// `None` if the key was deleted.
    pub(super) indexed: Option<IndexedItem>,
}

/// The remaining changes of a block, their [units](Footprint::units), and the units of its dropped changes.
pub(super) type ScannedBlock = (Members, u16, u16);

/// Reads the changes that the tables have not dropped.
pub(super) struct Loader<'a, T: ?Sized> {
    tables: &'a T,
    /// The table `remaining`.
    marks: BTreeMap<u64, u64>,
    /// Blocks from this key on belong to an unfinished import.
    end: u64,
    progress: Mutex<IndexProgress>,
    report: ReportProgress<'a>,
}

impl<'a, T: TableRead + Sync + ?Sized> Loader<'a, T> {
    pub(super) fn new(tables: &'a T, progress: &Progress, report: ReportProgress<'a>) -> Result<Self, KvError> {
        let (marks, end) = (read_marks(tables)?, progress.changes.saturating_add(1));
        let progress = Mutex::new(IndexProgress { changes_read: 0, keys: progress.keys });
        Ok(Loader { tables, marks, end, progress, report })
    }

    /// Sorts the changes of the blocks that end before the change `number`. Also returns these blocks.
    pub(super) fn sort_before(&self, number: u64) -> Result<(RestoredItems, Vec<ScannedBlock>), KvError> {
        let parts = threads::map(parts(0..number.min(self.end)), |keys| {
            let mut items = RestoredItems::default();
            let blocks = self.scan(keys, |change| items.push(change.number, change.key, change.indexed))?;
            Ok::<_, KvError>((items.sorted(), blocks))
        })?;
        let (mut items, mut blocks) = (RestoredItems::default(), Vec::new());
        for (part_items, part_blocks) in parts {
            items.append(part_items);
            blocks.extend(part_blocks);
        }
        Ok((items, blocks))
    }

    /// Visits the changes of all other blocks in order, and returns these blocks. The first block may begin before the
    /// change `number`.
    pub(super) fn visit_from(
        &self,
        number: u64,
        visit: impl FnMut(ScannedChange) + Send,
    ) -> Result<Vec<ScannedBlock>, KvError> {
        let keys = number.min(self.end)..self.end;
        threads::pipe(keys.end - keys.start, BATCH_CHANGES, |emit| self.scan(keys, emit), visit)
    }

    /// Visits the changes of the blocks with these keys.
    fn scan(&self, keys: Range<u64>, mut visit: impl FnMut(ScannedChange)) -> Result<Vec<ScannedBlock>, KvError> {
        let mut blocks = Vec::new();
        if keys.is_empty() {
            return Ok(blocks);
        }
        read::scan(self.tables, CHANGES, &keys.start.to_be_bytes(), Some(&keys.end.to_be_bytes()), |key, stored| {
            let block = Block::parse(number_in(key)?, stored)?;
            let Members { last, bits } = block.members();
            let remaining = Members { last, bits: self.marks.get(&last).map_or(bits, |remaining| remaining & bits) };
            self.count(remaining.bits.count_ones().into());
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
            blocks.push((remaining, remaining_units, dropped_units));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(blocks)
    }

    /// Counts the changes of a block, and reports each multiple of [`CHANGES_PER_REPORT`].
    fn count(&self, changes: u64) {
        let mut progress = self.progress.lock();
        let changes_read = progress.changes_read.next_multiple_of(CHANGES_PER_REPORT);
        progress.changes_read += changes;
        if changes_read < progress.changes_read {
            (self.report)(IndexProgress { changes_read, ..*progress });
        }
    }
}

/// Divides a range of change numbers into consecutive parts.
fn parts(numbers: Range<u64>) -> Vec<Range<u64>> {
    let width = numbers.end.div_ceil(PARTS_MAX).max(PART_NUMBERS_MIN);
    // The cast is exact on 64-bit targets.
    numbers.clone().step_by(width as usize).map(|start| start..numbers.end.min(start.saturating_add(width))).collect()
}

#[inline]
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
    use kv_api::{Change, Item};
    use memory::MemoryTables;

    use super::*;
    use crate::state::State;
    use crate::tables::block::BlockWriter;

    const CHANGES_COUNT: u64 = 3 * BATCH_CHANGES as u64;
    const KEYS: u64 = 1000;

    /// Returns tables whose changes put the same keys again and again.
    fn tables() -> (MemoryTables, Progress) {
        let (tables, mut batch, mut writer) = (MemoryTables::default(), TableBatch::default(), BlockWriter::default());
        for revision in 1..=CHANGES_COUNT {
            let item =
                Item { value: "v".into(), version: 1, create_revision: 1, mod_revision: revision, session: None };
            let key = (revision % KEYS).to_be_bytes().to_vec().into();
            writer.put(&mut batch, revision, &Change { revision, key, item: Some(item) });
        }
        writer.finish(&mut batch);
        tables.write(batch).unwrap();
        (tables, Progress { changes: CHANGES_COUNT, keys: KEYS, ..Progress::default() })
    }

    #[test]
    fn threads_read_each_block_once_and_keep_the_newest_change_of_each_key() {
        let ((tables, progress), mut later) = (tables(), Vec::new());
        let loader = Loader::new(&tables, &progress, &|_| ()).unwrap();
        // The change 6,401 begins a block.
        let (mut items, mut blocks) = loader.sort_before(6410).unwrap();
        blocks.extend(loader.visit_from(6410, |change| later.push(change.number)).unwrap());
        assert!(later.into_iter().eq(6401..=CHANGES_COUNT));
        assert!(blocks.iter().map(|(members, ..)| members.last).eq((64..=CHANGES_COUNT).step_by(64)));
        let mut state = State::load(&MemoryTables::new(), &Progress::default(), &|_| ()).unwrap().0;
        items.move_into(&mut state);
        for number in 6401 - KEYS..6401 {
            assert_eq!(state.get(&(number % KEYS).to_be_bytes()).unwrap().number, number);
        }
    }

    #[test]
    fn damage_is_reported_by_whichever_thread_finds_it() {
        let ((tables, progress), mut damage) = (tables(), TableBatch::default());
        damage.put(CHANGES, 6400_u64.to_be_bytes().to_vec(), "short");
        tables.write(damage).unwrap();
        let loader = Loader::new(&tables, &progress, &|_| ()).unwrap();
        assert!(matches!(loader.sort_before(CHANGES_COUNT), Err(KvError::Damaged { .. })));
        assert!(matches!(loader.visit_from(1, drop), Err(KvError::Damaged { .. })));
    }

    #[test]
    fn parts_cover_their_range_and_their_number_is_bounded() {
        assert_eq!(parts(1..250), [1..101, 101..201, 201..250]);
        assert!(parts(1..1).is_empty());
        let many = parts(1..u64::MAX);
        assert_eq!((many.len() as u64, many[many.len() - 1].end), (PARTS_MAX, u64::MAX));
    }
}
