//! Finds what is readable in one copy of the tables.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range, RangeInclusive};

use bytes::Bytes;
use consensus_api::{AppliedMembership, LogId, Table, TableRead, codec};

use crate::apply::machine::applied_state;
use crate::error::KvError;
use crate::tables::block::{Block, Members};
use crate::tables::marks::read_marks;
use crate::tables::read;
use crate::tables::record::number_in;
use crate::tables::schema::{
    AUTH_KEY, CHANGES, DUPLICATES_KEY, MEMBERS_KEY, META, MVCC_KEY, POSITION_KEY, PROGRESS_KEY, Progress, SESSIONS,
};

/// A block has the changes up to this far before its key.
const BLOCK_SPAN: u64 = u64::BITS as u64 - 1;
/// The end of a long run of unreadable keys is found to within this fraction of its length.
const RUN_FRACTION: u64 = 256;

type Records = Vec<(Table, Bytes, Bytes)>;

/// The state of a copy, except for its items. An unfinished import is left out.
pub(super) struct Base {
    pub(super) position: LogId,
    pub(super) progress: Progress,
    pub(super) meta: Records,
    pub(super) sessions: Option<Records>,
}

impl Base {
    fn read(tables: &dyn TableRead) -> Option<Base> {
        let applied = applied_state(tables).ok().filter(|applied| applied.membership.is_some())?;
        let mut meta = Records::new();
        for key in [MEMBERS_KEY, DUPLICATES_KEY, AUTH_KEY, MVCC_KEY, POSITION_KEY] {
            meta.extend(tables.get(META, key).ok()?.map(|value| (META, Bytes::from_static(key), value)));
        }
        let mut sessions = Records::new();
        let scanned = tables.scan(SESSIONS, &[], None, &mut |key, value| {
            sessions.push((SESSIONS, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        });
        let progress = read::meta(tables, PROGRESS_KEY).ok()?.unwrap_or_default();
        Some(Base { position: applied.position, progress, meta, sessions: scanned.ok().map(|()| sessions) })
    }
}

pub(super) struct Readable<'a> {
    pub(super) tables: &'a dyn TableRead,
    pub(super) base: Option<Base>,
    /// The changes of each readable block that are not marked as dropped, in order.
    pub(super) blocks: Vec<Members>,
    /// The first and the last revision of each readable block.
    revisions: Vec<(u64, u64)>,
    /// The keys of the table `changes` that cannot be read, in order.
    gaps: Vec<Range<u64>>,
}

impl<'a> Readable<'a> {
    /// Reads all blocks. A scan that fails is continued in halves, until the unreadable keys are isolated.
    pub(super) fn scan(tables: &'a dyn TableRead) -> Readable<'a> {
        let base = Base::read(tables);
        let end = base.as_ref().map_or(u64::MAX, |base| base.progress.changes + 1);
        let mut copy = Readable { tables, base, blocks: Vec::new(), revisions: Vec::new(), gaps: Vec::new() };
        // Without the marks, a dropped change counts until a later change of its key is found.
        let marks = read_marks(tables).unwrap_or_default();
        let mut rest = Vec::from_iter(std::iter::once(1..end));
        while let Some(mut keys) = rest.pop() {
            if keys.is_empty() || copy.read_blocks(&mut keys, &marks).is_ok() || keys.is_empty() {
                continue;
            }
            // RocksDB fails every scan if one file of level 0 cannot be opened, but a get needs only the files of its key.
            if copy.base.is_some() && copy.get_blocks(&mut keys, &marks).is_ok() {
                continue;
            }
            let (width, run) = (keys.end - keys.start, copy.gaps.last_mut().filter(|gap| gap.end == keys.start));
            match run {
                Some(run) if width <= 1 + (run.end - run.start) / RUN_FRACTION => run.end = keys.end,
                None if width == 1 => copy.gaps.push(keys),
                _ => rest.extend([keys.start + width / 2..keys.end, keys.start..keys.start + width / 2]),
            }
        }
        copy
    }

    /// Makes up the state that belongs to the readable blocks. Returns whether any block is unreadable too.
    pub(super) fn assume_base(&mut self, position: LogId, members: &AppliedMembership) -> Result<bool, KvError> {
        let (changes, revision) =
            (self.blocks.last().map_or(0, |it| it.last), self.revisions.last().map_or(0, |it| it.1));
        let records = [(MEMBERS_KEY, codec::encode(members)?), (POSITION_KEY, codec::encode(&position)?)];
        let users = self.tables.get(META, AUTH_KEY).ok().flatten().map(|value| (AUTH_KEY, value));
        let meta =
            records.into_iter().chain(users).map(|(key, value)| (META, Bytes::from_static(key), value)).collect();
        let progress = Progress { index: position.index, changes, revision, ..Progress::default() };
        self.base = Some(Base { position, progress, meta, sessions: None });
        Ok(!self.gaps.is_empty())
    }

    /// Reads blocks, and removes their keys from `keys`.
    fn read_blocks(&mut self, keys: &mut Range<u64>, marks: &BTreeMap<u64, u64>) -> Result<(), KvError> {
        read::scan(self.tables, CHANGES, &keys.start.to_be_bytes(), Some(&keys.end.to_be_bytes()), |key, stored| {
            let last = number_in(key)?;
            self.add_block(last, stored, marks)?;
            keys.start = last + 1;
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Works like [`Readable::read_blocks`], but asks for each possible key.
    fn get_blocks(&mut self, keys: &mut Range<u64>, marks: &BTreeMap<u64, u64>) -> Result<(), KvError> {
        while !keys.is_empty() {
            if let Some(stored) = self.tables.get(CHANGES, &keys.start.to_be_bytes()).map_err(KvError::Tables)? {
                self.add_block(keys.start, &stored, marks)?;
            }
            keys.start += 1;
        }
        Ok(())
    }

    fn add_block(&mut self, last: u64, stored: &[u8], marks: &BTreeMap<u64, u64>) -> Result<(), KvError> {
        let block = Block::parse(last, stored)?;
        let (Members { bits, .. }, mut revisions) = (block.members(), (u64::MAX, 0));
        for found in block {
            let revision = found?.1.revision;
            revisions = (revisions.0.min(revision), revisions.1.max(revision));
        }
        self.blocks.push(Members { last, bits: bits & marks.get(&last).unwrap_or(&u64::MAX) });
        self.revisions.push(revisions);
        Ok(())
    }

    /// Returns the changes that the blocks with these keys may have had.
    fn numbers_of(&self, gap: &Range<u64>) -> Range<u64> {
        let before = self.blocks[..self.blocks.partition_point(|block| block.last < gap.start)].last();
        gap.start.saturating_sub(BLOCK_SPAN).max(before.map_or(1, |block| block.last + 1))..gap.end
    }

    /// Returns whether each of these changes is either readable or known to be dropped.
    fn knows(&self, numbers: &Range<u64>) -> bool {
        let gap = self.gaps.get(self.gaps.partition_point(|gap| gap.end <= numbers.start));
        self.base.as_ref().is_some_and(|base| numbers.end <= base.progress.changes + 1)
            && gap.is_none_or(|gap| self.numbers_of(gap).start >= numbers.end)
    }

    /// Returns whether this copy proves that a change was replaced before `progress`.
    pub(super) fn has_dropped(&self, number: u64, progress: &Progress) -> bool {
        let block = self.blocks.get(self.blocks.partition_point(|block| block.last < number));
        self.base.as_ref().is_some_and(|base| base.progress.changes <= progress.changes)
            && block.is_none_or(|block| !block.contains(number))
            && self.knows(&(number..number + 1))
    }

    /// Returns the revisions around the gaps that no other copy fills. If the other copies seem to fill all gaps, nothing
    /// is known about the loss, so all revisions are returned.
    pub(super) fn lost_revisions(&self, copies: &[Readable<'_>]) -> Vec<RangeInclusive<u64>> {
        let current = self.base.as_ref().map_or(u64::MAX, |base| base.progress.revision);
        let unfilled = self.gaps.iter().filter(|gap| !copies.iter().any(|copy| copy.knows(&self.numbers_of(gap))));
        let around = |gap: &Range<u64>| {
            let (before, after) = self.revisions.split_at(self.blocks.partition_point(|block| block.last < gap.start));
            before.last().map_or(1, |(_, last)| *last)..=after.first().map_or(current, |(first, _)| *first)
        };
        let mut lost = Vec::from_iter(unfilled.map(around));
        lost.dedup();
        if lost.is_empty() { vec![1..=current] } else { lost }
    }
}
