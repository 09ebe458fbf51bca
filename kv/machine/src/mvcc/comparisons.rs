//! Evaluates the comparisons of a native transaction, and counts the values that they read.
//!
//! A short command can name many large values. So `=` and `!=` read a value only if its length equals the length of the
//! constant, and `<` and `>` have a limit. The costs do not depend on where a value is stored, so they are equal on all
//! replicas.

use kv_api::mvcc::VALUE_WORK_BYTES;
use kv_api::{CommandError, Compare, Quantity, TXN_ORDERED_BYTES_MAX, Target};

use super::lazy_item::LazyItem;
use super::overlay::ItemMeta;
use crate::state::store::{ReadError, Store};
use crate::state::{IndexedItem, State};

/// Comparisons, each with the item that its key had at one moment.
pub(crate) struct Comparisons<'a>(Vec<(&'a Compare, Option<IndexedItem>)>);

impl<'a> Comparisons<'a> {
    pub(crate) fn look_up(state: &State, compares: &'a [Compare]) -> Comparisons<'a> {
        Comparisons(compares.iter().map(|compare| (compare, state.get(&compare.key))).collect())
    }

    /// Returns whether all comparisons hold, and adds the cost of their reads to `work_bytes`. The caller must not hold
    /// the store's lock.
    pub(crate) fn all_hold(
        self,
        store: &Store,
        work_bytes: &mut usize,
    ) -> Result<Result<bool, CommandError>, ReadError> {
        let mut ordered_bytes = 0;
        for (compare, item) in self.0 {
            let meta = item.as_ref().map(ItemMeta::from).unwrap_or_default();
            let is_ordering = compare.relation.is_ordering();
            let ordering = match (&compare.target, item) {
                (Target::Version(version), _) => meta.version.cmp(version),
                (Target::CreateRevision(revision), _) => meta.create_revision.cmp(revision),
                (Target::ModRevision(revision), _) => meta.mod_revision.cmp(revision),
                (Target::Value(Some(value)), Some(item)) if !is_ordering && item.value_bytes() != value.len() => {
                    item.value_bytes().cmp(&value.len())
                }
                (Target::Value(Some(value)), Some(item)) => {
                    ordered_bytes += usize::from(is_ordering) * item.value_bytes();
                    if let Err(error) = Quantity::WorkBytes.check(ordered_bytes, TXN_ORDERED_BYTES_MAX) {
                        return Ok(Err(error));
                    }
                    *work_bytes += VALUE_WORK_BYTES + item.value_bytes();
                    LazyItem::Stored(item).load(store, &compare.key)?.value.0.cmp(&value.0)
                }
                // A missing value sorts below all other values.
                (Target::Value(value), item) => item.is_some().cmp(&value.is_some()),
            };
            if !compare.relation.holds(ordering) {
                return Ok(Ok(false));
            }
        }
        Ok(Ok(true))
    }
}
