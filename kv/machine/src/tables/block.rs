//! The stored format of a block: one record of the table `changes` that holds up to 64 consecutive changes.
//!
//! ```text
//!   key     the number of the last change that the block was written with, so that a scan from any number finds it
//!   value   members u64 LE │ change │ change │ …          bit i of `members`: the change (key − i) follows
//! ```
//!
//! A store's cost depends far more on the number of records than on their size. A block pays that cost once for all its
//! changes, and a read of one change pays for a few kilobytes that it does not need.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use consensus_api::{TableBatch, TableRead};
use kv_api::Change;

use super::read;
use super::record::{StoredChange, is_long, number_in, number_key};
use super::schema::{CHANGES, VALUES};
use crate::error::KvError;

/// A block ends with the change that takes it to this size.
const BLOCK_BYTES: usize = 8 << 10;
/// The size of the set of members at the start of a block.
const MEMBERS_BYTES: usize = size_of::<u64>();

/// The approximate space that a change takes in its block, and whether it has a long value. It fits into
/// [`Footprint::BITS`], because the change log keeps two footprints in memory for each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footprint(u8);

impl Footprint {
    pub(crate) const BITS: u32 = 6;
    /// The size of a unit. A footprint has 4, 5, 6 or 7 units times a power of two, so sizes above 64 bytes are rounded
    /// up by less than a quarter.
    pub(crate) const UNIT_BYTES: usize = 16;
    const HAS_LONG_VALUE: u8 = 1 << (Footprint::BITS - 1);
    /// The typical size of a stored change without its key and value.
    const HEADER_BYTES: usize = 16;

    /// Returns the footprint of a change. A deletion has no value bytes.
    pub(crate) fn of(key: &[u8], value_bytes: usize) -> Footprint {
        let (flag, inline_bytes) = if is_long(value_bytes) { (Footprint::HAS_LONG_VALUE, 0) } else { (0, value_bytes) };
        let units = (Footprint::HEADER_BYTES + key.len() + inline_bytes).div_ceil(Footprint::UNIT_BYTES);
        let doublings = units.max(4).ilog2() - 2;
        // A factor of 8 carries over into the next doubling.
        let class = 4 * doublings as usize + units.max(4).div_ceil(1 << doublings) - 4;
        Footprint(flag | u8::try_from(class).unwrap_or(u8::MAX).min(Footprint::HAS_LONG_VALUE - 1))
    }

    /// Reads a footprint from the lowest bits.
    pub(crate) fn from_bits(bits: u64) -> Footprint {
        // The cast keeps the lowest bits.
        Footprint(bits as u8 & ((1 << Footprint::BITS) - 1))
    }

    pub(crate) fn to_bits(self) -> u64 {
        self.0.into()
    }

    pub(crate) fn units(self) -> u16 {
        let class = self.0 & !Footprint::HAS_LONG_VALUE;
        u16::from(4 + class % 4) << (class / 4)
    }

    pub(crate) fn has_long_value(self) -> bool {
        self.0 & Footprint::HAS_LONG_VALUE != 0
    }
}

/// A set of changes within one block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The key of the block.
    pub(crate) last: u64,
    /// Bit `i` stands for the change `last - i`.
    pub(crate) bits: u64,
}

impl Members {
    /// Returns the bit of a change, or zero if the block cannot have that change.
    pub(crate) fn bit(self, number: u64) -> u64 {
        self.last
            .checked_sub(number)
            .filter(|distance| *distance < u64::BITS.into())
            .map_or(0, |distance| 1 << distance)
    }

    pub(crate) fn contains(self, number: u64) -> bool {
        self.bits & self.bit(number) != 0
    }
}

/// Packs changes into blocks, and adds the blocks to a batch.
#[derive(Debug, Default)]
pub(crate) struct BlockWriter {
    /// The open block. It is empty before its first change.
    buffer: Vec<u8>,
    members: Members,
    units: u16,
    written: Vec<(Members, u16)>,
}

impl BlockWriter {
    /// Adds a change, and puts its value into the table `values` if it is long. The numbers must ascend.
    pub(crate) fn put(&mut self, batch: &mut TableBatch, number: u64, change: &Change) {
        if let Some(item) = change.item.as_ref().filter(|item| is_long(item.value.len())) {
            batch.put(VALUES, number_key(number), item.value.0.clone());
        }
        self.put_stored(batch, number, &StoredChange::of(change));
    }

    /// Works like [`BlockWriter::put`] for a change whose long value, if any, is already in the tables.
    pub(crate) fn put_stored(&mut self, batch: &mut TableBatch, number: u64, change: &StoredChange<'_>) {
        assert!(number > self.members.last, "change {number} follows change {}", self.members.last);
        let distance = number - self.members.last;
        if self.buffer.len() >= BLOCK_BYTES || distance > self.members.bits.leading_zeros().into() {
            self.close(batch);
        }
        let earlier = if self.members.bits == 0 { 0 } else { self.members.bits << distance };
        self.members = Members { last: number, bits: earlier | 1 };
        self.units += Footprint::of(change.key, change.value_bytes()).units();
        self.buffer.resize(self.buffer.len().max(MEMBERS_BYTES), 0);
        change.encode(&mut self.buffer);
    }

    /// Adds the last block to the batch. Returns the members of each block, and the sum of their
    /// [units](Footprint::units).
    pub(crate) fn finish(mut self, batch: &mut TableBatch) -> Vec<(Members, u16)> {
        self.close(batch);
        self.written
    }

    fn close(&mut self, batch: &mut TableBatch) {
        let Some(bits) = self.buffer.first_chunk_mut() else { return };
        *bits = self.members.bits.to_le_bytes();
        // An in-memory store retains the record, so it gets an allocation of its own.
        batch.put(CHANGES, number_key(self.members.last), Bytes::copy_from_slice(&self.buffer));
        self.written.push((self.members, std::mem::take(&mut self.units)));
        self.members.bits = 0;
        self.buffer.clear();
    }
}

/// An iterator over the changes of a stored block, each with its number.
#[derive(Debug)]
pub(crate) struct Block<'a> {
    /// The changes that are still to be read.
    members: Members,
    rest: &'a [u8],
}

impl<'a> Block<'a> {
    /// Opens the record with the key `last`.
    pub(crate) fn parse(last: u64, stored: &'a [u8]) -> Result<Block<'a>, KvError> {
        let (bits, rest) = stored.split_first_chunk().ok_or_else(|| damaged(last, "it is too short"))?;
        let bits = u64::from_le_bytes(*bits);
        if bits.checked_ilog2().is_none_or(|distance| u64::from(distance) >= last) {
            return Err(damaged(last, "the numbers of its changes are invalid"));
        }
        Ok(Block { members: Members { last, bits }, rest })
    }

    pub(crate) fn members(&self) -> Members {
        self.members
    }

    /// Reads up to the change with this number, and returns it if the rest of the block has it.
    pub(crate) fn seek(&mut self, number: u64) -> Result<Option<StoredChange<'a>>, KvError> {
        if !self.members.contains(number) {
            return Ok(None);
        }
        let found = self.find(|found| !matches!(found, Ok((earlier, _)) if *earlier < number));
        Ok(found.transpose()?.map(|(_, change)| change))
    }

    /// Returns the record of a block that has only the changes in `remaining`.
    pub(crate) fn retain(self, remaining: Members) -> Result<Bytes, KvError> {
        if remaining.bits & !self.members.bits != 0 {
            return Err(damaged(remaining.last, "it lacks some of its changes"));
        }
        let mut out = remaining.bits.to_le_bytes().to_vec();
        out.reserve(self.rest.len());
        for found in self {
            let (number, change) = found?;
            if remaining.contains(number) {
                change.encode(&mut out);
            }
        }
        Ok(out.into_boxed_slice().into())
    }
}

impl<'a> Iterator for Block<'a> {
    type Item = Result<(u64, StoredChange<'a>), KvError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let distance = self.members.bits.checked_ilog2()?;
        self.members.bits ^= 1 << distance;
        let number = self.members.last - u64::from(distance);
        let change = StoredChange::take(&mut self.rest).map(|change| (number, change));
        Some(change.ok_or_else(|| KvError::damaged(format!("change {number}"), "its record cannot be decoded")))
    }
}

/// A block in memory, in which a change is found without reading the changes before it. The bytes begin with the offset of each
/// possible change as a `u16`, or zero if the block lacks that change.
pub(crate) struct IndexedBlock(pub(crate) Bytes);

impl IndexedBlock {
    const OFFSETS_BYTES: usize = u64::BITS as usize * size_of::<u16>();

    /// Indexes the record with the key `last`.
    pub(crate) fn new(last: u64, stored: &[u8]) -> Result<IndexedBlock, KvError> {
        let mut block = Block::parse(last, stored)?;
        let mut bytes = [&[0; IndexedBlock::OFFSETS_BYTES], block.rest].concat();
        loop {
            let offset = u16::try_from(bytes.len() - block.rest.len()).map_err(|_| damaged(last, "it is too long"))?;
            let Some((number, _)) = block.next().transpose()? else { return Ok(IndexedBlock(bytes.into())) };
            // The cast is exact: a distance within a block.
            let at = (last - number) as usize * size_of::<u16>();
            bytes[at..][..size_of::<u16>()].copy_from_slice(&offset.to_le_bytes());
        }
    }

    /// Returns the change that is `distance` changes before the key of the block, if the block has it.
    pub(crate) fn get(&self, distance: u64) -> Option<StoredChange<'_>> {
        let offsets = self.0[..IndexedBlock::OFFSETS_BYTES].as_chunks().0;
        let offset = u16::from_le_bytes(*offsets.get(usize::try_from(distance).ok()?)?);
        StoredChange::take(&mut self.0.get(usize::from(offset)..).filter(|_| offset > 0)?)
    }
}

pub(crate) fn damaged(last: u64, reason: impl ToString) -> KvError {
    KvError::damaged(format!("the block of changes that ends with change {last}"), reason)
}

/// Visits the stored changes within `numbers` in order, until `visit` breaks or fails.
pub(crate) fn scan_changes(
    tables: &(impl TableRead + ?Sized),
    numbers: Range<u64>,
    mut visit: impl FnMut(u64, StoredChange<'_>) -> ControlFlow<()>,
) -> Result<(), KvError> {
    read::scan(tables, CHANGES, &numbers.start.to_be_bytes(), None, |key, stored| {
        let last = number_in(key)?;
        for found in Block::parse(last, stored)? {
            let (number, change) = found?;
            if number >= numbers.end || (number >= numbers.start && visit(number, change).is_break()) {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(if last < numbers.end.saturating_sub(1) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::Tables;
    use kv_api::{Item, KvLimits};
    use memory::MemoryTables;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    fn put(revision: u64, value_bytes: usize) -> Change {
        let value = vec![b'v'; value_bytes].into();
        let item = Item { value, version: 1, create_revision: revision, mod_revision: revision, session: None };
        Change { revision, key: "key".into(), item: Some(item) }
    }

    fn write(sizes: impl IntoIterator<Item = (u64, usize)>) -> (MemoryTables, Vec<(Members, u16)>) {
        let (tables, mut batch, mut writer) = (MemoryTables::new(), TableBatch::default(), BlockWriter::default());
        sizes.into_iter().for_each(|(number, bytes)| writer.put(&mut batch, number, &put(number, bytes)));
        let blocks = writer.finish(&mut batch);
        tables.write(batch).unwrap();
        (tables, blocks)
    }

    proptest! {
        #[test]
        fn a_scan_finds_exactly_the_changes_of_its_range(
            sizes in btree_map(1_u64..400, prop_oneof![9 => 0_usize..50, 1 => 4000_usize..4200], 0..200),
            start in 0_u64..400,
            count in 0_u64..400,
        ) {
            let (tables, _) = write(sizes.clone());
            let mut found = Vec::new();
            scan_changes(&tables, start..start + count, |number, change| {
                found.push((number, change.revision, change.value_bytes()));
                ControlFlow::Continue(())
            }).unwrap();
            let expected = sizes.range(start..start + count).map(|(number, bytes)| (*number, *number, *bytes));
            prop_assert_eq!(found, expected.collect::<Vec<_>>());
        }
    }

    proptest! {
        #[test]
        fn an_indexed_block_has_exactly_the_changes_of_its_record(
            sizes in btree_map(1_u64..200, prop_oneof![9 => 0_usize..50, 1 => 4000_usize..4200], 1..100),
        ) {
            let (tables, blocks) = write(sizes.clone());
            for (members, _) in blocks {
                let stored = tables.get(CHANGES, &number_key(members.last)).unwrap().unwrap();
                let block = IndexedBlock::new(members.last, &stored).unwrap();
                for number in 0..=members.last {
                    let found = block.get(members.last - number).map(|change| (change.revision, change.value_bytes()));
                    prop_assert_eq!(found, members.contains(number).then(|| (number, sizes[&number])));
                }
            }
        }
    }

    #[test]
    fn a_footprint_exceeds_the_size_of_its_change_by_less_than_a_quarter() {
        let key = [0; KvLimits::APPLIED.key_bytes_max];
        for (key, value_bytes) in (0..=4096).flat_map(|bytes| [(&key[..0], bytes), (&key[..], bytes)]) {
            let bytes = (Footprint::HEADER_BYTES + key.len() + value_bytes).max(64);
            let footprint = Footprint::from_bits(Footprint::of(key, value_bytes).to_bits());
            let charged = usize::from(footprint.units()) * Footprint::UNIT_BYTES;
            assert!((bytes..=bytes * 5 / 4).contains(&charged) && !footprint.has_long_value(), "{charged} for {bytes}");
        }
    }

    #[test]
    fn a_block_ends_after_64_numbers_or_eight_kilobytes() {
        let lasts = |value_bytes, count| -> Vec<u64> {
            write((1..=count).map(|number| (number, value_bytes))).1.iter().map(|(members, _)| members.last).collect()
        };
        assert_eq!((lasts(1, 130), lasts(2048, 9)), (vec![64, 128, 130], vec![4, 8, 9]));
        assert_eq!(lasts(1 << 20, 3), [3], "long values are not in the block");
    }

    #[test]
    fn a_rewritten_block_has_only_the_remaining_changes_under_the_same_key() {
        let (tables, _) = write((1..=4).map(|number| (number, 100)));
        let stored = tables.get(CHANGES, &number_key(4)).unwrap().unwrap();
        let rewritten = Block::parse(4, &stored).unwrap().retain(Members { last: 4, bits: 0b1010 }).unwrap();
        assert!(rewritten.len() < 250);
        let mut block = Block::parse(4, &rewritten).unwrap();
        let revisions = [1, 2, 3, 4].map(|number| block.seek(number).unwrap().map(|change| change.revision));
        assert_eq!(revisions, [Some(1), None, Some(3), None]);
        assert!(Block::parse(4, &rewritten).unwrap().retain(Members { last: 4, bits: 1 }).is_err());
        assert!(Block::parse(3, &rewritten).is_err(), "no change has the number zero");
    }
}
