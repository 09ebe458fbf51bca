//! Builds new tables from what is readable in damaged copies of one cluster's tables.
//!
//! ```text
//!   copy A   ■■■■ ✗ ■■■■■■■■       the base: its progress, members, users and sessions
//!   copy B   ■■■■■■■■ ✗ ■■
//!   result   the newest change of each key, without history
//! ```
//!
//! All replicas give a change the same number, so one copy fills the gaps of another, even at another index. The hash of
//! the items in the base's progress record shows whether the result is complete.

mod readable;

use std::collections::HashMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus_api::{AppliedMembership, LogId, LogIndex, TableBatch, TableRead, Tables, codec};
use twox_hash::XxHash3_64;

use crate::error::KvError;
use crate::state::history::change_log::Segment;
use crate::tables::block::{Block, BlockWriter, damaged};
use crate::tables::record::{StoredChange, StoredValue, item_hash, number_key};
use crate::tables::schema::{CHANGES, HISTORY_KEY, META, PROGRESS_KEY, Progress, VALUES};
use readable::{Base, Readable};

/// The size of a batch of the new tables.
const BATCH_BYTES: usize = 4 << 20;

/// What [`salvage`] has kept and lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// The last entry that the new tables include.
    pub position: LogId,
    /// The revisions of which some changes are unreadable in every copy. A key that was last written or deleted in one
    /// of them is missing, or has an earlier value. The list is empty if no current item is affected.
    pub lost_revisions: Vec<RangeInclusive<u64>>,
    /// The kept keys that may have an earlier value, or may have been deleted: no change of theirs follows `lost_revisions`.
    pub uncertain_keys: Vec<Bytes>,
    /// The keys whose values are unreadable in every copy. They are left out.
    pub lost_keys: Vec<Bytes>,
    /// Whether the sessions and leases are unreadable. They are then left out, with their keys.
    pub lacks_sessions: bool,
    /// Whether the tables come from [`salvage_without_metadata`].
    pub lacks_metadata: bool,
}

impl Salvaged {
    /// Returns whether the new tables have exactly the state at [`position`](Salvaged::position), apart from its history.
    pub fn is_complete(&self) -> bool {
        self.lost_revisions.is_empty() && self.lost_keys.is_empty() && !self.lacks_sessions
    }
}

/// The newest readable change of a key.
struct Newest {
    number: u64,
    copy: usize,
    block: u64,
    /// The hash of its item, or `None` for a deletion.
    hash: Option<u64>,
}

/// Writes the readable state of `copies` to the blank tables `target`. The state is that of the newest copy, unless an
/// older copy is complete and `log_continues` from its index. Returns `None` if no copy has readable members and users.
///
/// Takes about 150 bytes of memory for each key, in addition to the key.
///
/// # Errors
/// If `target` fails, or if a record that was readable becomes unreadable.
pub fn salvage(
    copies: &[&dyn TableRead],
    log_continues: impl Fn(LogIndex) -> bool,
    target: &impl Tables,
) -> Result<Option<Salvaged>, KvError> {
    let copies: Vec<Readable<'_>> = copies.iter().map(|tables| Readable::scan(*tables)).collect();
    let mut bases: Vec<(&Readable<'_>, &Base)> =
        copies.iter().filter_map(|copy| Some((copy, copy.base.as_ref()?))).collect();
    bases.sort_by_key(|(_, base)| std::cmp::Reverse((base.progress.index, base.sessions.is_some())));
    bases.dedup_by_key(|(_, base)| base.progress.index);
    let Some(&(newest_copy, newest)) = bases.first() else { return Ok(None) };
    for (_, base) in
        bases.iter().filter(|(_, base)| base.position == newest.position || log_continues(base.progress.index))
    {
        let items = current_items(&copies, &base.progress)?;
        if base.sessions.is_some() && is_exact(&items, &base.progress) {
            return write(&copies, base, items, Vec::new(), target).map(Some);
        }
    }
    let items = current_items(&copies, &newest.progress)?;
    let lost_revisions =
        if is_exact(&items, &newest.progress) { Vec::new() } else { newest_copy.lost_revisions(&copies) };
    write(&copies, newest, items, lost_revisions, target).map(Some)
}

/// Writes the readable items of one copy to `target` if [`salvage`] has found no metadata. The copy must include at
/// least the entries up to `position`. The users may be lost, and later entries may take effect a second time.
///
/// # Errors
/// Fails like [`salvage`].
pub fn salvage_without_metadata(
    copy: &dyn TableRead,
    position: LogId,
    members: &AppliedMembership,
    target: &impl Tables,
) -> Result<Salvaged, KvError> {
    let mut copies = [Readable::scan(copy)];
    let has_gaps = copies[0].assume_base(position, members)?;
    let Some(base) = &copies[0].base else { unreachable!("the base was just set") };
    let lost_revisions = if has_gaps { copies[0].lost_revisions(&copies) } else { Vec::new() };
    let salvaged = write(&copies, base, current_items(&copies, &base.progress)?, lost_revisions, target)?;
    Ok(Salvaged { lacks_metadata: true, ..salvaged })
}

/// Returns the changes that are the current items at `progress` as far as the copies can tell, in order.
fn current_items(copies: &[Readable<'_>], progress: &Progress) -> Result<Vec<Newest>, KvError> {
    let mut newest: HashMap<Box<[u8]>, Newest> = HashMap::new();
    for (copy, readable) in copies.iter().enumerate() {
        for members in &readable.blocks {
            for found in Block::parse(members.last, &read_block(readable.tables, members.last)?)? {
                let (number, change) = found?;
                let is_newer = newest.get(change.key).is_none_or(|known| known.number < number);
                if is_newer && number <= progress.changes && members.contains(number) {
                    newest.insert(
                        change.key.into(),
                        Newest { number, copy, block: members.last, hash: hash_of(&change) },
                    );
                }
            }
        }
    }
    // One copy may keep a put as history, but have lost the deletion of its key. Another copy may have dropped both.
    let is_replaced = |number| copies.iter().any(|copy| copy.has_dropped(number, progress));
    let mut items =
        Vec::from_iter(newest.into_values().filter(|found| found.hash.is_some() && !is_replaced(found.number)));
    items.sort_unstable_by_key(|found| found.number);
    Ok(items)
}

fn hash_of(change: &StoredChange<'_>) -> Option<u64> {
    change.item.map(|item| item_hash(change.key, &item.without_value(change.revision), item.value.hash()))
}

fn is_exact(items: &[Newest], progress: &Progress) -> bool {
    let hash = items.iter().filter_map(|found| found.hash).fold(0, u64::wrapping_add);
    (items.len() as u64, hash) == (progress.keys, progress.items_hash)
}

fn read_block(tables: &dyn TableRead, last: u64) -> Result<Bytes, KvError> {
    tables.get(CHANGES, &number_key(last)).map_err(KvError::Tables)?.ok_or_else(|| damaged(last, "it has disappeared"))
}

/// Returns the first intact copy of the long value of a change.
fn read_value(copies: &[Readable<'_>], number: u64, hash: u64) -> Option<Bytes> {
    let mut values = copies.iter().filter_map(|copy| copy.tables.get(VALUES, &number_key(number)).ok()?);
    values.find(|value| XxHash3_64::oneshot(value) == hash)
}

fn write(
    copies: &[Readable<'_>],
    base: &Base,
    items: Vec<Newest>,
    lost_revisions: Vec<RangeInclusive<u64>>,
    target: &impl Tables,
) -> Result<Salvaged, KvError> {
    let last_lost_revision = lost_revisions.last().map_or(0, |lost| *lost.end());
    let mut salvaged = Salvaged {
        position: base.position,
        lost_revisions,
        lacks_sessions: base.sessions.is_none(),
        ..Salvaged::default()
    };
    let mut progress = Progress { keys: 0, items_hash: 0, ..base.progress };
    let (mut batch, mut blocks, mut batch_bytes) = (TableBatch::default(), BlockWriter::default(), 0);
    for neighbours in items.chunk_by(|one, next| (one.copy, one.block) == (next.copy, next.block)) {
        let (last, stored) = (neighbours[0].block, read_block(copies[neighbours[0].copy].tables, neighbours[0].block)?);
        let mut block = Block::parse(last, &stored)?;
        for &Newest { number, hash, .. } in neighbours {
            let change = block.seek(number)?.ok_or_else(|| damaged(last, "it has changed"))?;
            let Some(item) = change.item.filter(|item| item.session.is_none() || !salvaged.lacks_sessions) else {
                continue;
            };
            if let StoredValue::Long { hash, .. } = item.value {
                let Some(value) = read_value(copies, number, hash) else {
                    salvaged.lost_keys.push(Bytes::copy_from_slice(change.key));
                    continue;
                };
                batch.put(VALUES, number_key(number), value);
            }
            if change.revision < last_lost_revision {
                salvaged.uncertain_keys.push(Bytes::copy_from_slice(change.key));
            }
            blocks.put_stored(&mut batch, number, &change);
            progress.keys += 1;
            progress.items_hash = progress.items_hash.wrapping_add(hash.unwrap_or(0));
            batch_bytes += change.key.len() + change.value_bytes();
            if batch_bytes >= BATCH_BYTES {
                target.write(std::mem::take(&mut batch)).map_err(KvError::Tables)?;
                batch_bytes = 0;
            }
        }
    }
    blocks.finish(&mut batch);
    for (table, key, value) in base.meta.iter().chain(base.sessions.iter().flatten()).cloned() {
        batch.put(table, key, value);
    }
    let no_history = Segment { number: progress.changes + 1, revision: progress.revision, bytes_before: 0 };
    batch.put(META, HISTORY_KEY, codec::encode(&no_history)?);
    batch.put(META, PROGRESS_KEY, codec::encode(&progress)?);
    target.write(batch).map_err(KvError::Tables)?;
    Ok(salvaged)
}
