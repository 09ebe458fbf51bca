//! Reads values that are not among the recent changes.
//!
//! Keys that were written at about the same time share a block, and a page reads each of its blocks once. If the keys
//! were written in another order, the rest of such a block belongs to other pages, and the block is
//! [cached](super::value_cache) for them. A block that a page needs whole is not: a list would only fill the cache.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::{Data, Table};
use kv_api::{Item, ScanItem};

use super::IndexedItem;
use super::scan::Located;
use super::store::{ReadError, Store};
use super::value_cache::BlockId;
use crate::error::KvError;
use crate::tables::block::{Block, IndexedBlock, scan_changes};
use crate::tables::record::{StoredChange, StoredValue, is_long};
use crate::tables::schema::{CHANGES, VALUES};

/// An item of a page whose value is in a block.
struct Wanted {
    /// The position of the item in the page.
    at: usize,
    indexed: IndexedItem,
}

impl Store {
    /// Reads an item's value if it is not in memory.
    pub(crate) fn fetch(&self, key: &[u8], located: Located) -> Result<Item, ReadError> {
        let indexed = match located {
            Located::Here(item) => return Ok(item),
            Located::InTable(indexed) => indexed,
            Located::Derived(derived) => return self.fetch_derived(key, derived),
        };
        if let Some(value) = self.values.get(&indexed) {
            return Ok(indexed.with_value(value));
        }
        let value = if is_long(indexed.value_bytes()) {
            self.read_long_value(&indexed)?
        } else {
            self.read_short_value(self.block_of(&indexed), key, &indexed)?
        };
        self.values.insert(&indexed, &value);
        Ok(indexed.with_value(value))
    }

    /// Works like [`Store::fetch`] for many items, and returns them in the same order.
    pub(crate) fn fetch_all(&self, found: Vec<(Bytes, Located)>) -> Result<Vec<ScanItem>, ReadError> {
        let (mut items, mut wanted) = (Vec::with_capacity(found.len()), Vec::new());
        for (at, (key, located)) in found.into_iter().enumerate() {
            let item = match located {
                Located::Here(item) => item,
                Located::Derived(derived) => self.fetch_derived(&key, derived)?,
                Located::InTable(indexed) if is_long(indexed.value_bytes()) => {
                    indexed.with_value(self.read_long_value(&indexed)?)
                }
                Located::InTable(indexed) => {
                    let without_value = indexed.with_value(Data::default());
                    wanted.push(Wanted { at, indexed });
                    without_value
                }
            };
            items.push(ScanItem { key: key.into(), item });
        }
        wanted.sort_by_cached_key(|wanted| wanted.indexed.number);
        let mut rest = &wanted[..];
        while let Some(first) = rest.first() {
            let last = self.block_of(&first.indexed);
            let in_block;
            (in_block, rest) = rest.split_at(rest.iter().take_while(|wanted| wanted.indexed.number <= last).count());
            match self.fill_from_block(last, in_block, &mut items) {
                // The changes may be in other blocks; see `read_change`.
                Err(ReadError::Removed) => {
                    for Wanted { at, indexed } in in_block {
                        let value = self.read_short_value(last, &items[*at].key, indexed)?;
                        items[*at].item.value = value;
                    }
                }
                filled => filled?,
            }
        }
        Ok(items)
    }

    /// Returns the key of the block that has the item. If its change was dropped meanwhile, the directory lacks it, and
    /// the read searches the tables.
    fn block_of(&self, indexed: &IndexedItem) -> u64 {
        self.blocks.read().find(indexed.number).unwrap_or(indexed.number)
    }

    /// Sets the values of items that share a block, and whose numbers ascend.
    fn fill_from_block(&self, last: u64, wanted: &[Wanted], items: &mut [ScanItem]) -> Result<(), ReadError> {
        let id = BlockId { generation: self.generation(), last };
        if let Some(cached) = self.values.get_block(id) {
            for Wanted { at, indexed } in wanted {
                let change = cached.get(last - indexed.number).ok_or(ReadError::Removed)?;
                items[*at].item.value = Data(Bytes::copy_from_slice(value_in(change, &items[*at].key, indexed)?));
            }
            return Ok(());
        }
        let stored = self.read_record(CHANGES, last)?;
        let mut block = Block::parse(last, &stored)?;
        let is_mostly_unused = 2 * wanted.len() < block.members().bits.count_ones() as usize;
        // The caller has reserved memory for the values, so they must not keep a much larger block alive.
        let wanted_bytes: usize = wanted.iter().map(|wanted| wanted.indexed.value_bytes()).sum();
        let shares_block = wanted_bytes >= stored.len() / 8 * 7;
        for Wanted { at, indexed } in wanted {
            let change = block.seek(indexed.number)?.ok_or(ReadError::Removed)?;
            let value = value_in(change, &items[*at].key, indexed)?;
            let value = if shares_block { stored.slice_ref(value) } else { Bytes::copy_from_slice(value) };
            items[*at].item.value = Data(value);
        }
        if is_mostly_unused {
            self.values.insert_block(id, IndexedBlock::new(last, &stored)?);
        }
        Ok(())
    }

    /// Passes a stored change to `read`. `last` is the key of its block according to the directory.
    ///
    /// Each node ends its blocks at other changes. So after a snapshot has replaced the tables, and until the state is
    /// reloaded, the change may be in another block.
    pub(crate) fn read_change<R>(
        &self,
        last: u64,
        number: u64,
        mut read: impl FnMut(StoredChange<'_>) -> R,
    ) -> Result<R, ReadError> {
        let stored = self.tables.get(CHANGES, &last.to_be_bytes()).map_err(KvError::Tables)?;
        if let Some(stored) = &stored
            && let Some(change) = Block::parse(last, stored)?.seek(number)?
        {
            return Ok(read(change));
        }
        let mut found = None;
        scan_changes(&*self.tables, number..number.saturating_add(1), |_, change| {
            found = Some(read(change));
            ControlFlow::Break(())
        })?;
        found.ok_or(ReadError::Removed)
    }

    fn read_short_value(&self, last: u64, key: &[u8], indexed: &IndexedItem) -> Result<Data, ReadError> {
        self.read_change(last, indexed.number, |change| {
            value_in(change, key, indexed).map(|value| Data(Bytes::copy_from_slice(value)))
        })?
    }

    fn read_long_value(&self, indexed: &IndexedItem) -> Result<Data, ReadError> {
        let value = self.read_record(VALUES, indexed.number)?;
        if value.len() == indexed.value_bytes() { Ok(Data(value)) } else { Err(ReadError::Removed) }
    }

    fn read_record(&self, table: Table, number: u64) -> Result<Bytes, ReadError> {
        self.tables.get(table, &number.to_be_bytes()).map_err(KvError::Tables)?.ok_or(ReadError::Removed)
    }
}

/// Returns the value of an item from the change that wrote it.
fn value_in<'a>(change: StoredChange<'a>, key: &[u8], indexed: &IndexedItem) -> Result<&'a [u8], ReadError> {
    if change.key != key {
        let what = format!("change {} of the key \"{}\"", indexed.number, key.escape_ascii());
        let reason = format!("its record belongs to the key \"{}\"", change.key.escape_ascii());
        return Err(KvError::damaged(what, reason).into());
    }
    match change.item.map(|item| item.value) {
        Some(StoredValue::Inline(value)) => Ok(value),
        Some(StoredValue::Long { .. }) | None => Err(ReadError::Removed),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::StoreError;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use consensus_api::{
        Ballot, Entry, LogIndex, LogTime, Payload, RequestId, StateMachine, Table, TableBatch, TableRead, Tables, Visit,
    };
    use kv_api::{Command, Expect, KeyRange, mvcc};
    use memory::MemoryTables;

    use super::*;
    use crate::{KvMachine, ScanLimits};

    /// Tables that count their lookups and scans.
    #[derive(Default)]
    struct CountingTables {
        inner: MemoryTables,
        reads: AtomicUsize,
    }

    impl TableRead for CountingTables {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.inner.get(table, key)
        }

        fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.inner.scan(table, start, end, visit)
        }
    }

    impl Tables for CountingTables {
        fn view(&self) -> Box<dyn TableRead + '_> {
            self.inner.view()
        }

        fn write(&self, batch: TableBatch) -> Result<(), StoreError> {
            self.inner.write(batch)
        }

        fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.inner.get_persisted(table, key)
        }

        fn flush(&self) -> Result<(), StoreError> {
            self.inner.flush()
        }
    }

    fn stored_keys() -> (KvMachine, Arc<CountingTables>) {
        stored_in_order((0..200).rev())
    }

    /// Returns a machine whose tables have these keys, each with a value of 1,000 such bytes.
    fn stored_in_order(keys: impl Iterator<Item = u8>) -> (KvMachine, Arc<CountingTables>) {
        let tables = Arc::new(CountingTables::default());
        let mut machine = KvMachine::open(tables.clone()).unwrap();
        machine.limit_recent_changes(0);
        for (index, key) in (1..).map(LogIndex).zip(keys) {
            let put = Command::Put { key: vec![key].into(), value: vec![key; 1000].into(), expect: Expect::Any };
            let payload = Payload::Command { id: RequestId::default(), data: put.encode().unwrap().into() };
            let entry = Entry { index, ballot: Ballot::ZERO, log_time: LogTime::default(), payload };
            machine.apply(&[Arc::new(entry)]).unwrap();
        }
        machine.write_tables().unwrap();
        tables.reads.store(0, Ordering::Relaxed);
        (machine, tables)
    }

    #[test]
    fn a_page_reads_each_block_once() {
        let (machine, tables) = stored_keys();
        let page = machine.reader().scan(&KeyRange::default(), ScanLimits::default()).unwrap();
        assert!(page.items.iter().map(|found| found.item.value[999]).eq(0..200));
        assert_eq!(tables.reads.load(Ordering::Relaxed), 200_usize.div_ceil(9));
    }

    #[test]
    fn a_sorted_range_reads_each_block_once() {
        let (machine, tables) = stored_keys();
        let range = mvcc::Range { is_descending: true, ..mvcc::Range::new(KeyRange::between(vec![0], vec![200])) };
        let reply = machine.reader().read(&mvcc::Op::Range(range)).unwrap().unwrap();
        let mvcc::Outcome::Range { items, .. } = reply.outcome else { panic!("{reply:?}") };
        assert!(items.iter().map(|found| found.item.value[999]).eq((0..200).rev()));
        assert_eq!(tables.reads.load(Ordering::Relaxed), 200_usize.div_ceil(9));
    }

    #[test]
    fn a_list_reads_each_block_once_in_whatever_order_its_keys_were_written() {
        let (mut machine, tables) = stored_in_order((0..200_usize).map(|at| (at * 77 % 200).try_into().unwrap()));
        machine.cache_values(1 << 20);
        for first in (0..200).step_by(10) {
            let keys = KeyRange::between(vec![first], vec![first + 10]);
            let page = machine.reader().scan(&keys, ScanLimits::default()).unwrap();
            assert!(page.items.iter().map(|found| found.item.value[999]).eq(first..first + 10));
        }
        // The last block has only two changes, so it is not cached.
        assert_eq!(tables.reads.load(Ordering::Relaxed), 200 / 9 + 2);
    }

    #[test]
    fn a_value_that_was_read_once_is_found_without_the_tables() {
        let (mut machine, tables) = stored_keys();
        machine.cache_values(1 << 20);
        let kv = machine.reader();
        assert_eq!(kv.get_recent(&[7]), Err(1000));
        let item = kv.get(&[7]).unwrap();
        assert_eq!((kv.get_recent(&[7]), kv.get(&[7]).unwrap()), (Ok(item.clone()), item));
        assert_eq!(tables.reads.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_cache_stays_within_its_limit() {
        let (mut machine, _) = stored_keys();
        machine.cache_values(50_000);
        let kv = machine.reader();
        (0..200).for_each(|key| drop(kv.get(&[key]).unwrap()));
        let cached = (0..200).filter(|key| kv.get_recent(&[*key]).is_ok()).count();
        assert!((1..=50).contains(&cached), "{cached}");
    }
}
