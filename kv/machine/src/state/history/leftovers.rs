//! Deletes the changes beyond the progress record that a crash or a discarded import has left behind.
//!
//! Nothing reads them, so they can be deleted in parts. Only the record of their import must go first. If the node then
//! crashes, it has lost that import a few entries early. That changes no result, because each step of an import is
//! written before the next entry: none of these entries is a step that could continue it.

use std::ops::ControlFlow;

use consensus_api::{Table, TableBatch, Tables};

use crate::KvError;
use crate::tables::read;
use crate::tables::record::{number_in, number_key};
use crate::tables::schema::{CHANGES, IMPORT_KEY, META, VALUES};

const PART_RECORDS: usize = 4096;

/// All stored changes from a number on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leftovers {
    pub(crate) first: u64,
    /// Whether they are the items of an unfinished import.
    pub(crate) ends_import: bool,
}

impl Leftovers {
    /// Returns what an interrupted write has left from the number `first` on, if anything.
    pub(crate) fn find(tables: &dyn Tables, first: u64) -> Result<Option<Leftovers>, KvError> {
        let found = list(tables, CHANGES, first, 1)?.len() + list(tables, VALUES, first, 1)?.len();
        Ok((found > 0).then_some(Leftovers { first, ends_import: false }))
    }

    /// Returns the batch that deletes the changes. With `in_parts`, most of them are deleted at once instead.
    pub(super) fn delete(self, tables: &dyn Tables, in_parts: bool) -> Result<TableBatch, KvError> {
        let mut batch = TableBatch::default();
        if self.ends_import {
            batch.delete(META, IMPORT_KEY);
        }
        for table in [CHANGES, VALUES] {
            let mut numbers = list(tables, table, self.first, PART_RECORDS)?;
            while let Some(&last) = numbers.last() {
                numbers.into_iter().for_each(|number| batch.delete(table, number_key(number)));
                if in_parts {
                    tables.write(std::mem::take(&mut batch)).map_err(KvError::Tables)?;
                }
                numbers = list(tables, table, last + 1, PART_RECORDS)?;
            }
        }
        Ok(batch)
    }
}

/// Returns the numbers of a table's first records from `first` on.
fn list(tables: &dyn Tables, table: Table, first: u64, count_max: usize) -> Result<Vec<u64>, KvError> {
    let mut numbers = Vec::new();
    read::scan(tables, table, &first.to_be_bytes(), None, |key, _| {
        numbers.push(number_in(key)?);
        Ok(if numbers.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(numbers)
}
