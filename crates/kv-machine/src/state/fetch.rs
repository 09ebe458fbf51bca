//! Reads the values of a page from the tables.
//!
//! The tables are ordered by change number. Keys that were written at about the same time therefore have neighbouring
//! records, and one scan reads such a run of records without a lookup for each.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use consensus_api::Table;
use kv_api::{ITEM_OVERHEAD_BYTES, ScanItem};

use super::store::{Located, ReadError, Store};
use crate::error::KvError;
use crate::tables::read;
use crate::tables::record::{is_long, number_in};

/// The minimum number of records in a run. Starting a scan costs more than a lookup.
const RUN_RECORDS_MIN: usize = 8;
/// The maximum difference between the numbers of two consecutive records of a run.
const RUN_DISTANCE_MAX: u64 = 4;

/// A record that a page needs.
struct Wanted {
    table: Table,
    number: u64,
    /// The position of the item in the page.
    at: usize,
    /// An upper bound for the size of the record.
    bytes: usize,
}

impl Store {
    /// Works like [`Store::fetch`] for many items, and returns them in the same order.
    pub(crate) fn fetch_all(&self, found: Vec<(Bytes, Located)>) -> Result<Vec<ScanItem>, ReadError> {
        let records = self.read_runs(&found)?;
        let mut items = Vec::with_capacity(found.len());
        for ((key, located), record) in found.into_iter().zip(records) {
            let item = match (located, record) {
                (Located::InTable(_, indexed), Some(record)) => self.item_in(&key, &indexed, record)?,
                (located, _) => self.fetch(&key, located)?,
            };
            items.push(ScanItem { key: key.into(), item });
        }
        Ok(items)
    }

    /// Returns the record of each item that a scan has found.
    fn read_runs(&self, found: &[(Bytes, Located)]) -> Result<Vec<Option<Bytes>>, KvError> {
        let mut wanted = Vec::new();
        for (at, (key, located)) in found.iter().enumerate() {
            if let Located::InTable(table, indexed) = located {
                let value_bytes = indexed.value_bytes();
                let bytes = value_bytes + if is_long(value_bytes) { 0 } else { ITEM_OVERHEAD_BYTES + key.len() };
                wanted.push(Wanted { table: *table, number: indexed.number, at, bytes });
            }
        }
        wanted.sort_unstable_by_key(|record| (record.table.0, record.number));
        let mut records = vec![None; found.len()];
        for run in wanted.chunk_by(|one, next| one.table == next.table && next.number - one.number <= RUN_DISTANCE_MAX)
        {
            if run.len() >= RUN_RECORDS_MIN {
                self.read_run(run, &mut records)?;
            }
        }
        Ok(records)
    }

    /// Copies the records of a run into one allocation. Stops early if the other records in between are larger than the
    /// run, so that a page never reads much more than it returns.
    fn read_run(&self, run: &[Wanted], records: &mut [Option<Bytes>]) -> Result<(), KvError> {
        let [first, .., last] = run else { return Ok(()) };
        let run_bytes: usize = run.iter().map(|record| record.bytes).sum();
        let (mut buffer, mut rest, mut skipped_bytes) = (BytesMut::with_capacity(run_bytes), run.iter().peekable(), 0);
        let (start, end) = (first.number.to_be_bytes(), (last.number + 1).to_be_bytes());
        read::scan(&*self.tables, first.table, &start, Some(&end), |key, stored| {
            let number = number_in(key)?;
            while rest.next_if(|missing| missing.number < number).is_some() {}
            match rest.next_if(|record| record.number == number) {
                Some(record) => {
                    buffer.extend_from_slice(stored);
                    records[record.at] = Some(buffer.split().freeze());
                }
                None => skipped_bytes += stored.len(),
            }
            Ok(if skipped_bytes > run_bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use consensus_api::tables::Visit;
    use consensus_api::{TableBatch, TableRead, Tables};
    use kv_api::Item;
    use storage_memory::MemoryTables;

    use super::*;
    use crate::state::IndexedItem;
    use crate::tables::any_tables::erase;
    use crate::tables::schema::VALUES;

    /// Tables that count their lookups and scans.
    #[derive(Default)]
    struct CountingTables {
        inner: MemoryTables,
        reads: AtomicUsize,
    }

    impl TableRead for CountingTables {
        type Error = Infallible;

        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.inner.get(table, key)
        }

        fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), Infallible> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.inner.scan(table, start, end, visit)
        }
    }

    impl Tables for CountingTables {
        fn view(&self) -> Box<dyn TableRead<Error = Infallible> + '_> {
            self.inner.view()
        }

        fn write(&self, batch: TableBatch) -> Result<(), Infallible> {
            self.inner.write(batch)
        }

        fn get_persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
            self.inner.get_persisted(table, key)
        }

        fn discard(&self, table: Table, last: &[u8]) -> Result<(), Infallible> {
            self.inner.discard(table, last)
        }

        fn flush(&self) -> Result<(), Infallible> {
            self.inner.flush()
        }
    }

    #[test]
    fn neighbouring_values_are_read_with_one_scan() {
        let tables = Arc::new(CountingTables::default());
        let store = Store::open(erase(tables.clone()), &|_| ()).unwrap();
        let mut batch = TableBatch::default();
        (0..200_u8).for_each(|number| batch.put(VALUES, u64::from(number).to_be_bytes().to_vec(), vec![number; 2000]));
        tables.write(batch).unwrap();
        let numbers: Vec<u8> = (0..100).rev().filter(|number| *number != 50).chain([150, 199]).collect();
        let item = Item { value: Default::default(), version: 1, create_revision: 1, mod_revision: 1, session: None };
        let locate = |number: &u8| Located::InTable(VALUES, IndexedItem::new(u64::from(*number), b"k", &item, 0, 2000));
        tables.reads.store(0, Ordering::Relaxed);
        let items = store.fetch_all(numbers.iter().map(|number| (Bytes::new(), locate(number))).collect()).unwrap();
        assert_eq!(items.iter().map(|found| found.item.value[1999]).collect::<Vec<u8>>(), numbers);
        assert_eq!(tables.reads.load(Ordering::Relaxed), 3);
    }
}
