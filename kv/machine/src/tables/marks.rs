//! The stored format of marks. The *mark* of a [block](super::block) that holds dropped changes is the set of its other
//! changes. One record of the table `remaining`, a *page*, has the marks of all blocks whose keys differ only in their
//! last byte.
//!
//! ```text
//!   key     the key of the blocks, with zero as its last byte
//!   value   mark │ mark │ …          mark: the last byte of the block's key │ the set of changes in LEB128
//! ```
//!
//! Each block is marked several times before it is empty. With a record for each mark, two thirds of the records that
//! an old store writes would be marks.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

use consensus_api::{TableBatch, TableRead};

use super::block::Members;
use super::record::{number_in, number_key};
use super::schema::REMAINING;
use super::{leb128, read};
use crate::error::KvError;

const OFFSET_MAX: u64 = u8::MAX as u64;

/// The page of some marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Page(u64);

impl Page {
    /// Returns the page for the block with the key `last`.
    pub(crate) fn of(last: u64) -> Page {
        Page(last & !OFFSET_MAX)
    }

    /// Returns the keys that the blocks of this page can have.
    pub(crate) fn blocks(self) -> RangeInclusive<u64> {
        self.0..=self.0 | OFFSET_MAX
    }

    /// Replaces all marks of the page. A page without marks has no record.
    pub(crate) fn write(self, marks: impl Iterator<Item = Members>, batch: &mut TableBatch) {
        let mut record = Vec::new();
        for Members { last, bits } in marks {
            assert_eq!(Page::of(last), self, "the mark of block {last} belongs to another page");
            // The cast keeps the last byte.
            record.push(last as u8);
            leb128::put(bits, |byte| record.push(byte));
        }
        if record.is_empty() {
            batch.delete(REMAINING, number_key(self.0));
        } else {
            batch.put(REMAINING, number_key(self.0), record);
        }
    }
}

/// Reads the marks of all blocks that still hold dropped changes. Returns the key of each such block with the set of its
/// other changes, in which bit `i` stands for the change `key - i`.
///
/// # Errors
/// If the tables cannot be read or are damaged.
pub fn read_marks(tables: &(impl TableRead + ?Sized)) -> Result<BTreeMap<u64, u64>, KvError> {
    let mut marks = BTreeMap::new();
    read::scan(tables, REMAINING, &[], None, |key, mut record| {
        let first = number_in(key)?;
        let damaged =
            || KvError::damaged(format!("the marks of the blocks from change {first} on"), "one is cut short");
        while let Some(offset) = record.split_off_first() {
            marks.insert(first | u64::from(*offset), leb128::take(&mut record).ok_or_else(damaged)?);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(marks)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::Tables;
    use memory::MemoryTables;

    use super::*;

    #[test]
    fn a_page_keeps_its_last_marks_and_a_truncated_page_is_damage() {
        let tables = MemoryTables::new();
        let write = |last, marks: &[(u64, u64)]| {
            let mut batch = TableBatch::default();
            Page::of(last).write(marks.iter().map(|&(last, bits)| Members { last, bits }), &mut batch);
            tables.write(batch).unwrap();
            Vec::from_iter(read_marks(&tables).unwrap())
        };
        assert_eq!(write(300, &[(256, 1), (511, u64::MAX)]), [(256, 1), (511, u64::MAX)]);
        assert_eq!(write(255, &[(255, 5)]), [(255, 5), (256, 1), (511, u64::MAX)]);
        assert_eq!(write(511, &[]), [(255, 5)]);
        let mut batch = TableBatch::default();
        batch.put(REMAINING, number_key(0), vec![7, 0x80]);
        tables.write(batch).unwrap();
        assert!(read_marks(&tables).is_err());
    }
}
