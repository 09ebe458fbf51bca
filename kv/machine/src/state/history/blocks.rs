//! The directory of the stored [blocks](crate::tables::block): which block has a change, and which changes remain.
//!
//! A change stays in the block in which it was written. When it is no longer needed, it is *dropped*:
//!
//! ```text
//!   most of the block remains      ■ ■ □ ■ ■ ■     the table `remaining` gets the set of the other changes
//!   at most half of it remains     ■ □ □ ■ □ □     the block is rewritten with these changes, under the same key
//!   nothing remains                □ □ □ □ □ □     the block is deleted
//! ```
//!
//! So a value is written once if it is replaced soon or never, and all rewrites together write less than was put.

use std::collections::{BTreeMap, BTreeSet};

use super::change_log::Replaced;
use crate::tables::block::{Footprint, Members};

/// A rewrite must free at least this many units. Smaller gains are not worth a read of the block.
const FREED_UNITS_MIN: u16 = 8;
/// The maximum number of blocks that one batch rewrites. The state machine reads them, and holds the results in memory.
const REWRITES_MAX: usize = 512;
/// The approximate memory use of a block in the directory. The nodes of the map are about half full.
const BLOCK_MEMORY_BYTES: usize = 2 * size_of::<(u64, Usage)>();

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
    fn is_sparse(&self) -> bool {
        self.dropped_units >= self.remaining_units.max(FREED_UNITS_MIN)
    }

    fn rewrite(&mut self, last: u64) -> BlockEdit {
        self.dropped_units = 0;
        BlockEdit { remaining: Members { last, bits: self.remaining }, is_rewrite: true, is_marked: true }
    }
}

/// What the tables must do with a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockEdit {
    pub(crate) remaining: Members,
    /// Whether the record of the block is replaced, or deleted if nothing remains.
    pub(crate) is_rewrite: bool,
    /// Whether the table `remaining` has a record for the block.
    pub(crate) is_marked: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Blocks {
    by_last: BTreeMap<u64, Usage>,
    remaining_units: u64,
    /// The keys of the sparse blocks that exceeded [`REWRITES_MAX`]. After a restart, such a block waits for its next
    /// dropped change or for a purge.
    postponed: BTreeSet<u64>,
}

impl Blocks {
    pub(crate) fn add(&mut self, remaining: Members, remaining_units: u16, dropped_units: u16) {
        self.by_last.insert(remaining.last, Usage { remaining: remaining.bits, remaining_units, dropped_units });
        self.remaining_units += u64::from(remaining_units);
    }

    /// Returns the key of the block that has this change, unless the change is dropped or not written yet.
    pub(crate) fn find(&self, number: u64) -> Option<u64> {
        let (last, usage) = self.by_last.range(number..).next()?;
        Members { last: *last, bits: usage.remaining }.contains(number).then_some(*last)
    }

    /// Drops stored changes, whose numbers must ascend. Returns one edit for each of their blocks, and for some blocks
    /// whose rewrite was postponed. Without `may_rewrite`, no edit needs free space for a new record of its block.
    pub(crate) fn drop_changes(&mut self, mut changes: &[Replaced], may_rewrite: bool) -> Vec<BlockEdit> {
        let (mut edits, mut rewrites_left) = (Vec::new(), if may_rewrite { REWRITES_MAX } else { 0 });
        while let Some(first) = changes.first() {
            let Some((&last, usage)) = self.by_last.range_mut(first.number..).next() else {
                unreachable!("change {} is dropped, but is in no block", first.number)
            };
            let (mut remaining, is_marked) = (Members { last, bits: usage.remaining }, usage.dropped_units > 0);
            while let Some(Replaced { number, footprint }) = changes.first().filter(|change| change.number <= last) {
                assert!(remaining.contains(*number), "change {number} is dropped twice");
                remaining.bits ^= remaining.bit(*number);
                usage.remaining_units -= footprint.units();
                usage.dropped_units += footprint.units();
                self.remaining_units -= u64::from(footprint.units());
                changes = &changes[1..];
            }
            let is_rewrite = remaining.bits == 0 || (rewrites_left > 0 && usage.is_sparse());
            usage.remaining = remaining.bits;
            if remaining.bits == 0 {
                self.by_last.remove(&last);
            } else if is_rewrite {
                usage.dropped_units = 0;
                rewrites_left -= 1;
            } else if may_rewrite && usage.is_sparse() {
                self.postponed.insert(last);
            }
            edits.push(BlockEdit { remaining, is_rewrite, is_marked });
        }
        // While rewrites are left, no block with an edit is sparse. So no block gets a second edit.
        for last in std::iter::from_fn(|| self.postponed.pop_first()).take(rewrites_left) {
            let sparse = self.by_last.get_mut(&last).filter(|usage| usage.is_sparse());
            edits.extend(sparse.map(|usage| usage.rewrite(last)));
        }
        edits
    }

    /// Returns the edits that rewrite the first `count_max` blocks that have dropped changes, from the key `from` on.
    pub(crate) fn rewrite(&mut self, from: u64, count_max: usize) -> Vec<BlockEdit> {
        let marked = self.by_last.range_mut(from..).filter(|(_, usage)| usage.dropped_units > 0);
        marked.take(count_max).map(|(last, usage)| usage.rewrite(*last)).collect()
    }

    /// Returns whether a block from the key `from` on has dropped changes.
    pub(crate) fn has_dropped(&self, from: u64) -> bool {
        self.by_last.range(from..).any(|(_, usage)| usage.dropped_units > 0)
    }

    /// Returns an upper estimate of the size of all blocks without their dropped changes.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.remaining_units * Footprint::UNIT_BYTES as u64
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.by_last.len() * BLOCK_MEMORY_BYTES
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

    fn edit(bits: u64, is_rewrite: bool, is_marked: bool) -> [BlockEdit; 1] {
        [BlockEdit { remaining: Members { last: 4, bits }, is_rewrite, is_marked }]
    }

    #[test]
    fn a_block_is_rewritten_when_half_of_its_bytes_are_dropped_and_deleted_when_all_are() {
        let (mut blocks, changes) = one_block();
        assert_eq!(blocks.drop_changes(&changes[1..3], true), edit(0b1001, false, false));
        assert_eq!([1, 2, 4, 5].map(|number| blocks.find(number)), [Some(4), None, Some(4), None]);
        assert_eq!(blocks.drop_changes(&changes[..1], true), edit(0b0001, true, true));
        assert_eq!(blocks.drop_changes(&changes[3..], true), edit(0, true, false));
        assert_eq!((blocks.memory_bytes(), blocks.remaining_bytes()), (0, 0));
    }

    #[test]
    fn the_rewrites_after_a_large_deletion_are_spread_over_several_batches() {
        let (mut blocks, mut dropped, footprint) = (Blocks::default(), Vec::new(), Footprint::of(b"k", 4000));
        for last in (2_u64..).step_by(2).take(2 * REWRITES_MAX + 1) {
            blocks.add(Members { last, bits: 0b11 }, 2 * footprint.units(), 0);
            dropped.push(Replaced { number: last, footprint });
        }
        let rewrites = [&dropped[..], &dropped[..0], &dropped[..0], &dropped[..0]]
            .map(|changes| blocks.drop_changes(changes, true).iter().filter(|edit| edit.is_rewrite).count());
        assert_eq!(rewrites, [REWRITES_MAX, REWRITES_MAX, 1, 0]);
        assert!(!blocks.has_dropped(0));
    }

    #[test]
    fn a_rewrite_that_was_not_allowed_is_made_on_request() {
        let (mut blocks, changes) = one_block();
        assert_eq!(blocks.drop_changes(&changes[..1], false), edit(0b0111, false, false));
        assert!(blocks.has_dropped(0));
        assert_eq!(blocks.rewrite(0, 10), edit(0b0111, true, true));
        assert!(!blocks.has_dropped(0));
    }
}
