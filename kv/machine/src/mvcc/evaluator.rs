//! Evaluates one operation, of a command or of a read. It stages the changes in an overlay.

use std::cell::Cell;

use bytes::Bytes;
use consensus_api::Data;
use kv_api::mvcc::{
    Compare, DeleteRange, KEY_WORK_BYTES, LeaseId, Op, Outcome, Put, Range, Rejection, Reply, SortBy, Target, Txn,
    VALUE_WORK_BYTES,
};
use kv_api::{BATCH_WRITTEN_BYTES_MAX, ITEM_OVERHEAD_BYTES, Item, KeyRange, Quantity, ScanItem, TXN_RESULT_BYTES_MAX};

use super::lazy_item::LazyItem;
use super::ordered::{OrderedRead, is_ordered};
use super::overlay::{ItemMeta, Overlay};
use super::selection::items_max;
use super::selection::{Selection, Unloaded, passes_filters};
use super::view::{View, Visit};
use super::{OpError, check_revision};
use crate::state::owner::Owner;
use crate::state::scan::Located;
use crate::state::scan::{ScanLimits, charge_bytes};
use crate::state::store::Store;

/// The maximum size of the result of a read that does not go through the log, in bytes.
pub const READ_RESULT_BYTES_MAX: usize = 64 << 20;
/// The work budget of a read that counts as small, in bytes. It is enough to visit about twenty thousand keys.
pub const SMALL_READ_WORK_BYTES_MAX: usize = 4 << 20;
/// The work budget of a read, which is enough to count about twenty million keys.
const READ_WORK_BYTES_MAX: usize = BATCH_WRITTEN_BYTES_MAX.saturating_mul(32);
/// The cost charged for each change that a historical read scans. The budget of a read covers four scans of the longest
/// change log.
const CHANGE_WORK_BYTES: usize = 1024;

/// Decides whether a lease can get another key.
type CheckLease<'a> = &'a dyn Fn(LeaseId) -> Result<(), Rejection>;

struct Budget {
    what: Quantity,
    bytes: Cell<usize>,
    bytes_max: usize,
}

impl Budget {
    fn spend(&self, bytes: usize) -> Result<(), Rejection> {
        self.bytes.set(self.bytes.get() + bytes);
        Rejection::check_size(self.what, self.bytes.get(), self.bytes_max)
    }
}

pub(crate) struct Evaluator<'a, 's> {
    store: &'s Store,
    overlay: &'a mut Overlay<'s>,
    check_lease: CheckLease<'a>,
    /// The state before the operation.
    view: View,
    compacted: u64,
    is_command: bool,
    result: Budget,
    /// The work budget. Costs do not depend on where a value is stored, so they are equal on all replicas.
    work: Budget,
}

impl<'a, 's> Evaluator<'a, 's> {
    pub(crate) fn for_command(overlay: &'a mut Overlay<'s>, check_lease: CheckLease<'a>) -> Self {
        let store = overlay.store();
        let state = store.read();
        Evaluator {
            store,
            overlay,
            check_lease,
            view: View::current(&state),
            compacted: state.compacted().unwrap_or(0),
            is_command: true,
            result: Budget { what: Quantity::ResultBytes, bytes: Cell::new(0), bytes_max: TXN_RESULT_BYTES_MAX },
            work: Budget { what: Quantity::WorkBytes, bytes: Cell::new(0), bytes_max: BATCH_WRITTEN_BYTES_MAX },
        }
    }

    pub(crate) fn for_read(overlay: &'a mut Overlay<'s>) -> Self {
        let mut evaluator = Evaluator::for_command(overlay, &|_| unreachable!("a read attached a key to a lease"));
        evaluator.is_command = false;
        evaluator.result.bytes_max = READ_RESULT_BYTES_MAX;
        evaluator.work.bytes_max = READ_WORK_BYTES_MAX;
        evaluator
    }

    /// Lowers the maximum size of the result.
    pub(crate) fn with_result_bytes_max(mut self, bytes_max: usize) -> Self {
        self.result.bytes_max = self.result.bytes_max.min(bytes_max);
        self
    }

    /// Lowers the work budget.
    pub(crate) fn with_work_bytes_max(mut self, bytes_max: usize) -> Self {
        self.work.bytes_max = self.work.bytes_max.min(bytes_max);
        self
    }

    pub(crate) fn work_bytes(&self) -> usize {
        self.work.bytes.get()
    }

    /// Evaluates an operation, which must have passed [`Op::check`]. Its keys and values are moved into the changes,
    /// because the first clone of `Bytes` allocates.
    pub(crate) fn evaluate(&mut self, op: Op) -> Result<Reply, OpError> {
        let outcome = match op {
            Op::Range(range) => self.range(&range),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(txn) => self.txn(txn),
        }?;
        Ok(Reply { revision: self.view.revision + u64::from(self.overlay.has_staged()), outcome })
    }

    fn txn(&mut self, txn: Txn) -> Result<Outcome, OpError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let branch = if succeeded { txn.then } else { txn.otherwise };
        self.result.spend(ITEM_OVERHEAD_BYTES * branch.len())?;
        let mut replies = Vec::with_capacity(branch.len());
        for op in branch {
            replies.push(self.evaluate(op)?);
        }
        Ok(Outcome::Txn { succeeded, replies })
    }

    /// Returns whether the comparison holds, ignoring the staged changes.
    fn holds(&self, compare: &Compare) -> Result<bool, OpError> {
        let mut holds = None;
        let passed = self.view.for_each(self.store, &compare.keys, &mut |key, item| {
            self.work.spend(KEY_WORK_BYTES + key.len())?;
            holds = Some(match &compare.target {
                _ if holds == Some(false) => false,
                Target::Value(value) => compare.relation.holds(self.load(key, item)?.value.0.cmp(&value.0)),
                _ => holds_for_number(compare, item.meta()),
            });
            Ok(())
        })?;
        self.work.spend(CHANGE_WORK_BYTES * passed)?;
        Ok(holds.unwrap_or_else(|| holds_for_number(compare, ItemMeta::default())))
    }

    fn range(&mut self, range: &Range) -> Result<Outcome, OpError> {
        let mut view = self.view;
        if range.revision != 0 {
            let revision = check_revision(range.revision, self.compacted, view.revision)?;
            if self.is_command {
                return Ok(Outcome::Range { items: Vec::new(), more: false, count: 0 });
            }
            view = view.rewind(self.store, revision)?;
        }
        if let Some(outcome) = self.ordered_range(view, range)? {
            return Ok(outcome);
        }
        if self.work.bytes_max <= SMALL_READ_WORK_BYTES_MAX {
            // A scan of the later changes is charged only after it has ended, which is too late for a small read.
            let changes = (self.view.next_number - view.next_number) as usize;
            Rejection::check_size(Quantity::WorkBytes, CHANGE_WORK_BYTES * changes, self.work.bytes_max)?;
        }
        self.overlay.index_staged();
        let sorts_values = range.sort_by == SortBy::Value;
        let (mut selection, mut count) = (Selection::new(range, self.result.bytes_max), 0);
        let read = OrderedRead { store: self.store, view, spend: &|bytes| self.work.spend(bytes) };
        let mut unloaded = Unloaded::default();
        self.for_each(view, &range.keys, &mut |key, item| {
            count += 1;
            match passes_filters(range, item.meta()) {
                true if sorts_values && !self.is_command => unloaded.push(key, item, &read, &mut selection)?,
                true if sorts_values => selection.push(key, LazyItem::Loaded(self.load(key, item)?)),
                true if range.keys_only => selection.push(key, LazyItem::Loaded(item.without_value())),
                true => selection.push(key, item),
                false => {}
            }
            // Without a limit, no later item can make the result smaller. A command's rejection must name the same size
            // in every build, so only a read ends early.
            if !self.is_command && range.limit.is_none() {
                Rejection::check_size(Quantity::ResultBytes, selection.bytes, self.result.bytes_max)?;
            }
            Ok(())
        })?;
        unloaded.load(&read, &mut selection)?;
        selection.sort_and_truncate();
        self.result.spend(selection.bytes)?;
        if !self.is_command && !range.keys_only && selection.items.len() > 1 {
            return Ok(Outcome::Range { items: read.load(selection.items)?, more: selection.more, count });
        }
        let mut items = Vec::with_capacity(selection.items.len());
        for (key, item) in selection.items {
            let item = match item {
                item if range.keys_only => item.without_value(),
                LazyItem::Loaded(item) if sorts_values => item,
                item => self.load(key.as_bytes(), item)?,
            };
            items.push(ScanItem { key: key.as_bytes().to_vec().into(), item });
        }
        Ok(Outcome::Range { items, more: selection.more, count })
    }

    /// Reads a range in key order without visiting all its keys, if that is possible. A command never does so: the work
    /// depends on the shape of the index, which differs between replicas.
    fn ordered_range(&self, view: View, range: &Range) -> Result<Option<Outcome>, OpError> {
        let spend = |bytes: usize| self.work.spend(bytes);
        let read = OrderedRead { store: self.store, view, spend: &spend };
        if self.is_command || !is_ordered(range) || !read.is_possible() {
            return Ok(None);
        }
        let (count, mut found) = (read.count(range)?, Vec::new());
        let limits = ScanLimits { items_max: items_max(range), bytes_max: usize::MAX };
        let more = read.select(range, limits, &mut |key, item| {
            self.result.spend(charge_bytes(key.as_bytes(), item.value_bytes()))?;
            found.push((key, item));
            Ok(())
        })?;
        Ok(Some(Outcome::Range { items: read.load(found)?, more, count }))
    }

    fn put(&mut self, put: Put) -> Result<Outcome, OpError> {
        // `Op::check` guarantees that the key has no staged change.
        let indexed = self.store.read().get(&put.key);
        let before = indexed.as_ref().map(ItemMeta::from);
        if before.is_none() && (put.value.is_none() || put.keeps_lease) {
            return Err(Rejection::KeyNotFound.into());
        }
        let old_owner = before.and_then(|item| item.owner);
        let owner = if put.keeps_lease { old_owner } else { put.lease.map(Owner::Lease) };
        if let Some(lease) = put.lease.filter(|_| owner != old_owner) {
            (self.check_lease)(lease)?;
        }
        self.work.spend(put.key.len() + put.value.as_ref().map_or(0, |value| value.len()))?;
        let previous = indexed.filter(|_| put.returns_previous || put.value.is_none());
        let previous = previous.map(|indexed| self.load(&put.key, LazyItem::Stored(indexed))).transpose()?;
        let keeps_value = put.value.is_none();
        let value = put.value.or_else(|| previous.as_ref().map(|item| item.value.clone())).unwrap_or_default();
        let previous = previous.filter(|_| put.returns_previous).map(|item| ScanItem { key: put.key.clone(), item });
        self.overlay.stage_put(put.key.0, before, value, owner, self.view.revision + 1);
        if keeps_value {
            self.overlay.limit_copy();
        }
        self.result.spend(previous.as_ref().map_or(0, ScanItem::bytes))?;
        Ok(Outcome::Put { previous })
    }

    fn delete(&mut self, delete: DeleteRange) -> Result<Outcome, OpError> {
        self.overlay.index_staged();
        let (mut deleted, mut previous) = (0, Vec::new());
        self.for_each(self.view, &delete.keys, &mut |key, item| {
            deleted += 1;
            if delete.returns_previous {
                self.result.spend(charge_bytes(key, item.value_bytes()))?;
                previous.push(ScanItem { key: Data(Bytes::copy_from_slice(key)), item: self.load(key, item)? });
            }
            Ok(())
        })?;

        previous.sort_by(|one, other| one.key.0.cmp(&other.key.0));
        self.overlay.stage_delete_range(delete.keys, deleted);
        Ok(Outcome::DeleteRange { deleted: deleted as u64, previous })
    }

    /// Visits the items of the view with the staged changes on top, in no particular order.
    fn for_each(&self, view: View, keys: &KeyRange, visit: Visit<'_>) -> Result<(), OpError> {
        self.for_each_staged(keys, visit)?;
        let passed = view.for_each(self.store, keys, &mut |key, item| {
            if self.overlay.is_staged(key) {
                return Ok(());
            }
            self.work.spend(KEY_WORK_BYTES + key.len())?;
            visit(key, item)
        })?;
        Ok(self.work.spend(CHANGE_WORK_BYTES * passed)?)
    }

    /// Visits the staged items. Every staged key is charged in key order, even if it is deleted: a rejection names the
    /// work so far, and must be the same in every build of a cluster.
    fn for_each_staged(&self, keys: &KeyRange, visit: Visit<'_>) -> Result<(), OpError> {
        let mut staged = self.overlay.staged_in(keys).peekable();
        let mut pass = |key: &[u8], item: Option<Located>| {
            self.work.spend(KEY_WORK_BYTES + key.len())?;
            item.map_or(Ok(()), |item| visit(key, item.into()))
        };
        for part in self.overlay.deleted_parts(keys) {
            self.view.for_each(self.store, &part, &mut |deleted, _| {
                while let Some((key, item)) = staged.next_if(|(key, _)| key[..] < *deleted) {
                    pass(key, item)?;
                }
                pass(deleted, staged.next_if(|(key, _)| key[..] == *deleted).and_then(|(_, item)| item))
            })?;
        }
        staged.try_for_each(|(key, item)| pass(key, item))
    }

    fn load(&self, key: &[u8], item: LazyItem) -> Result<Item, OpError> {
        self.work.spend(VALUE_WORK_BYTES + item.value_bytes())?;
        Ok(item.load(self.store, key)?)
    }
}

/// Evaluates a numeric comparison. Returns false for a comparison of values.
fn holds_for_number(compare: &Compare, item: ItemMeta) -> bool {
    let (found, expected): (i128, i64) = match compare.target {
        Target::Version(version) => (item.version.into(), version),
        Target::CreateRevision(revision) => (item.create_revision.into(), revision),
        Target::ModRevision(revision) => (item.mod_revision.into(), revision),
        Target::Lease(expected) => match item.owner {
            Some(Owner::Lease(lease)) => (lease.0.into(), expected),
            Some(Owner::Session(_)) | None => (0, expected),
        },
        Target::Value(_) => return false,
    };
    compare.relation.holds(found.cmp(&expected.into()))
}
