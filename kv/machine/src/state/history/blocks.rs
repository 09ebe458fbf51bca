//! The directory of the stored [blocks](crate::tables::block): which block has a change, and which changes remain.
//!
//! A change stays in the block in which it was written. When it is no longer needed, it is *dropped*:
//!
//! ```text
//!   some changes remain            ■ ■ □ ■ □ ■     the table `remaining` gets the set of these changes
//!   nothing remains                □ □ □ □ □ □     the block is deleted
//!   the budget is exceeded         ■ □ □ □ □ □     the emptiest block is rewritten without its dropped changes
//! ```
//!
//! The budget for all dropped changes is the base size of the change log plus half the size of the remaining changes.
//! Most blocks become empty before the budget is exceeded, and are never rewritten. Beyond the budget, more than a third
//! of the emptiest block is dropped, so a rewrite writes less than twice as much as it frees. This is the greedy policy
//! of Rosenblum and Ousterhout, "The design and implementation of a log-structured file system" (1992).
//!
//! With the store's own budget for deleted records, B bytes of remaining changes in blocks and V bytes of long values
//! take at most 2.25 B + 1.5 V + 224 MiB by default. Each change counts with 16 bytes more, rounded up by at most a
//! quarter, and to at least 64 bytes. The bound excludes the files that snapshots keep, the time just after a large
//! deletion, and a nearly full disk.
//!
//! Blocks are local to a node. No reply, digest or quota depends on which blocks are rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeBounds};

use super::change_log::Replaced;
use crate::tables::block::{Footprint, Members};
use crate::tables::marks::Page;

/// The number of steps in which the fullness of a block is measured.
const FULLNESS_STEPS: u32 = 24;
/// The approximate memory use of a block in the directory. The nodes of the map are about half full.
const BLOCK_MEMORY_BYTES: usize = 2 * size_of::<(u64, Usage)>();
/// The further memory use of a block that has dropped changes.
const MARKED_MEMORY_BYTES: usize = 2 * size_of::<(u32, u64)>();

#[derive(Clone, Copy, Debug)]
struct Usage {
    /// See [`Members::bits`].
    remaining: u64,
    /// See [`Footprint::units`].
    remaining_units: u16,
    /// The units of the dropped changes that are still in the block.
    dropped_units: u16,
}

impl Usage {
    /// Returns the share of the block that remains, in [`FULLNESS_STEPS`], or `None` if nothing is dropped.
    fn fullness(&self) -> Option<u32> {
        let (remaining, dropped) = (u32::from(self.remaining_units), u32::from(self.dropped_units));
        (dropped > 0).then(|| FULLNESS_STEPS * remaining / (remaining + dropped))
    }
}

/// The sizes of all blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlocksUsage {
    /// An upper estimate of the size of all blocks without their dropped changes.
    pub(crate) remaining_bytes: u64,
    /// The approximate memory use of the directory.
    pub(crate) memory_bytes: usize,
}

/// What the tables must do with a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockEdit {
    pub(crate) remaining: Members,
    /// Whether the record of the block is replaced, or deleted if nothing remains.
    pub(crate) is_rewrite: bool,
    /// Whether the block had a [mark](crate::tables::marks) before.
    pub(crate) was_marked: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Blocks {
    by_last: BTreeMap<u64, Usage>,
    /// The fullness and the key of each block that has dropped changes.
    marked: BTreeSet<(u32, u64)>,
    remaining_units: u64,
    dropped_units: u64,
}

impl Blocks {
    pub(crate) fn add(&mut self, remaining: Members, remaining_units: u16, dropped_units: u16) {
        let usage = Usage { remaining: remaining.bits, remaining_units, dropped_units };
        self.by_last.insert(remaining.last, usage);
        self.marked.extend(usage.fullness().map(|fullness| (fullness, remaining.last)));
        self.remaining_units += u64::from(remaining_units);
        self.dropped_units += u64::from(dropped_units);
    }

    /// Returns the key of the block that has this change, unless the change is dropped or not written yet.
    pub(crate) fn find(&self, number: u64) -> Option<u64> {
        let (last, usage) = self.by_last.range(number..).next()?;
        Members { last: *last, bits: usage.remaining }.contains(number).then_some(*last)
    }

    /// Drops stored changes, whose numbers must ascend. Returns one edit for each of their blocks, which marks or
    /// deletes the block.
    pub(crate) fn drop_changes(&mut self, mut changes: &[Replaced]) -> Vec<BlockEdit> {
        let mut edits = Vec::new();
        while let Some(first) = changes.first() {
            let Some((&last, usage)) = self.by_last.range_mut(first.number..).next() else {
                unreachable!("change {} is dropped, but is in no block", first.number)
            };
            let (mut remaining, before) = (Members { last, bits: usage.remaining }, usage.fullness());
            while let Some(Replaced { number, footprint }) = changes.first().filter(|change| change.number <= last) {
                assert!(remaining.contains(*number), "change {number} is dropped twice");
                remaining.bits ^= remaining.bit(*number);
                usage.remaining_units -= footprint.units();
                usage.dropped_units += footprint.units();
                self.remaining_units -= u64::from(footprint.units());
                self.dropped_units += u64::from(footprint.units());
                changes = &changes[1..];
            }
            usage.remaining = remaining.bits;
            let after = usage.fullness().filter(|_| remaining.bits != 0);
            if remaining.bits == 0 {
                self.dropped_units -= u64::from(usage.dropped_units);
                self.by_last.remove(&last);
            }
            if before != after {
                if let Some(before) = before {
                    self.marked.remove(&(before, last));
                }
                self.marked.extend(after.map(|after| (after, last)));
            }
            edits.push(BlockEdit { remaining, is_rewrite: remaining.bits == 0, was_marked: before.is_some() });
        }
        edits
    }

    /// Returns the edits that rewrite the emptiest blocks until the dropped changes are within their budget, but at
    /// most `count_max` edits. `history_bytes` is the base size of the change log.
    pub(crate) fn rewrite_emptiest(&mut self, history_bytes: u64, count_max: usize) -> Vec<BlockEdit> {
        let budget_units = history_bytes / Footprint::UNIT_BYTES as u64 + self.remaining_units / 2;
        let mut edits = Vec::new();
        while self.dropped_units > budget_units
            && edits.len() < count_max
            && let Some(&(_, last)) = self.marked.first()
        {
            edits.push(self.rewrite_block(last));
        }
        edits
    }

    /// Returns the edits that rewrite the first `count_max` blocks with these keys that have dropped changes.
    pub(crate) fn rewrite(&mut self, keys: Range<u64>, count_max: usize) -> Vec<BlockEdit> {
        let marked: Vec<Members> = self.marked_within(keys).take(count_max).collect();
        marked.into_iter().map(|block| self.rewrite_block(block.last)).collect()
    }

    /// Returns whether a block with one of these keys has dropped changes.
    pub(crate) fn has_dropped(&self, keys: Range<u64>) -> bool {
        self.marked_within(keys).next().is_some()
    }

    /// Returns the marks that belong in a page.
    pub(crate) fn marks_in(&self, page: Page) -> impl Iterator<Item = Members> {
        self.marked_within(page.blocks())
    }

    fn marked_within(&self, keys: impl RangeBounds<u64>) -> impl Iterator<Item = Members> {
        let marked = self.by_last.range(keys).filter(|(_, usage)| usage.dropped_units > 0);
        marked.map(|(last, usage)| Members { last: *last, bits: usage.remaining })
    }

    fn rewrite_block(&mut self, last: u64) -> BlockEdit {
        let Some(usage) = self.by_last.get_mut(&last) else { unreachable!("no block ends with change {last}") };
        let was_marked = usage.fullness().is_some_and(|fullness| self.marked.remove(&(fullness, last)));
        assert!(was_marked, "the block that ends with change {last} is rewritten without a dropped change");
        self.dropped_units -= u64::from(std::mem::take(&mut usage.dropped_units));
        BlockEdit { remaining: Members { last, bits: usage.remaining }, is_rewrite: true, was_marked: true }
    }

    pub(crate) fn usage(&self) -> BlocksUsage {
        BlocksUsage {
            remaining_bytes: self.remaining_units * Footprint::UNIT_BYTES as u64,
            memory_bytes: self.by_last.len() * BLOCK_MEMORY_BYTES + self.marked.len() * MARKED_MEMORY_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the directory of one block with the changes 1 to 4, of which the first is far larger than the others.
    fn one_block() -> (Blocks, [Replaced; 4]) {
        let footprint = |number| Footprint::of(b"k", if number == 1 { 4000 } else { 1 });
        let changes = [1, 2, 3, 4].map(|number| Replaced { number, footprint: footprint(number) });
        let mut blocks = Blocks::default();
        blocks.add(Members { last: 4, bits: 0b1111 }, changes.iter().map(|change| change.footprint.units()).sum(), 0);
        (blocks, changes)
    }

    fn edit(bits: u64, is_rewrite: bool, was_marked: bool) -> [BlockEdit; 1] {
        [BlockEdit { remaining: Members { last: 4, bits }, is_rewrite, was_marked }]
    }

    #[test]
    fn a_block_is_marked_while_changes_remain_and_deleted_when_none_does() {
        let (mut blocks, changes) = one_block();
        assert_eq!(blocks.drop_changes(&changes[1..3]), edit(0b1001, false, false));
        assert_eq!([1, 2, 4, 5].map(|number| blocks.find(number)), [Some(4), None, Some(4), None]);
        assert_eq!(blocks.drop_changes(&changes[..1]), edit(0b0001, false, true));
        assert_eq!(blocks.drop_changes(&changes[3..]), edit(0, true, true));
        assert_eq!((blocks.usage(), blocks.dropped_units), (BlocksUsage::default(), 0));
    }

    #[test]
    fn only_beyond_the_budget_are_blocks_rewritten_and_the_emptiest_first() {
        let (mut blocks, footprint) = (Blocks::default(), Footprint::of(b"k", 1));
        // Of the 32 changes, 18 are dropped and 14 remain.
        for (last, count) in [(8, 1), (16, 7), (24, 4), (32, 6)] {
            blocks.add(Members { last, bits: 0xff }, 8 * footprint.units(), 0);
            let dropped: Vec<_> = (last + 1 - count..=last).map(|number| Replaced { number, footprint }).collect();
            blocks.drop_changes(&dropped);
        }
        let mut rewritten = |history_changes: u64, count_max| -> Vec<u64> {
            let history_units = history_changes * u64::from(footprint.units());
            let edits = blocks.rewrite_emptiest(history_units * Footprint::UNIT_BYTES as u64, count_max);
            edits.iter().map(|edit| edit.remaining.last).collect()
        };
        assert_eq!([rewritten(11, 9), rewritten(0, 1), rewritten(0, 9)], [vec![], vec![16], vec![32]]);
    }

    #[test]
    fn a_block_within_the_budget_is_rewritten_on_request() {
        let (mut blocks, changes) = one_block();
        assert_eq!(blocks.drop_changes(&changes[..1]), edit(0b0111, false, false));
        assert!(blocks.has_dropped(0..5) && !blocks.has_dropped(0..4));
        assert_eq!(blocks.rewrite(0..5, 10), edit(0b0111, true, true));
        assert!(!blocks.has_dropped(0..5));
    }
}
