//! Builds the index from the stored changes before the change log, which are most of the changes in a large store.
//! Sorting them and building the tree from left to right avoids the cache misses of inserting each key.

use super::index_key::IndexKey;
use super::packed_item::{pack, unpack};
use super::packed_list::{PackedList, PackedValue};
use super::sorted_runs::SortedRuns;
use crate::state::history::change_log::Replaced;
use crate::state::index::IndexBuilder;
use crate::state::{IndexedItem, State, threads};
use crate::tables::block::Footprint;

/// The number of merged blocks that pass to the thread that builds the tree at a time.
const BATCH_BLOCKS: usize = 8;

/// The changes that are not in the index yet. The value of a put is its packed item. The value of a deletion is its
/// number in eight bytes, which is shorter than any packed item.
#[derive(Default)]
pub(in crate::state) struct RestoredItems(SortedRuns);

impl RestoredItems {
    /// Adds a change, whose number must be the highest so far. `indexed` is `None` for a deletion.
    pub(in crate::state) fn push(&mut self, number: u64, key: IndexKey, indexed: Option<IndexedItem>) {
        let value = indexed.map_or_else(|| PackedValue::new(&number.to_le_bytes()), |indexed| pack(&indexed));
        self.0.push(key, &value);
    }

    /// Sorts the changes so far and frees the buffers, so that [`RestoredItems::append`] has little to do.
    pub(in crate::state) fn sorted(self) -> RestoredItems {
        let mut sorted = RestoredItems::default();
        sorted.append(self);
        sorted
    }

    /// Adds changes whose numbers are higher than all numbers so far.
    pub(in crate::state) fn append(&mut self, later: RestoredItems) {
        self.0.append(later.0);
    }

    /// Moves the changes, if there are any, into a state that has no keys yet. The change log learns which changes are
    /// obsolete, for each key in the order of their numbers.
    pub(in crate::state) fn move_into(&mut self, state: &mut State) {
        let count = self.0.count();
        if count == 0 {
            return;
        }
        let (blocks, mut index) = (std::mem::take(&mut self.0).merge(), IndexBuilder::default());
        let add = |block: PackedList| {
            let mut changes = block.iter().peekable();
            while let Some((key, value)) = changes.next() {
                if let Ok(number) = <[u8; 8]>::try_from(value).map(u64::from_le_bytes) {
                    state.change_log.restore_obsolete(Replaced { number, footprint: Footprint::of(key, 0) });
                } else if changes.peek().is_some_and(|(next_key, _)| *next_key == key) {
                    state.change_log.restore_obsolete(unpack(value).replaced(key));
                } else {
                    state.add_to_totals(key, &index.push(key, value));
                }
            }
        };
        threads::pipe(count, BATCH_BLOCKS, |emit| blocks.for_each(emit), add);
        state.items = index.finish();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::KeyRange;
    use memory::MemoryTables;
    use proptest::prelude::*;

    use super::*;
    use crate::state::index::counted_tree::tests::any_key;
    use crate::state::index::packed_item::tests::any_item;
    use crate::tables::schema::Progress;

    fn empty_state() -> State {
        State::load(&MemoryTables::new(), &Progress::default(), &|_| ()).unwrap().0
    }

    fn items(state: &State) -> Vec<(Vec<u8>, IndexedItem)> {
        let all = KeyRange::default();
        state.range(&all).map(|(key, indexed)| (key.to_vec(), indexed)).collect()
    }

    /// Returns the numbers of the obsolete changes, in the order of their removal.
    fn obsolete(state: &mut State) -> Vec<u64> {
        let start = state.change_log.start();
        state.change_log.purge_before(start, start.number);
        state.change_log.take_obsolete(0).into_iter().map(|replaced| replaced.number).collect()
    }

    proptest! {
           #[test]
           fn a_bulk_load_equals_applying_each_change(
               changes in proptest::collection::vec((any_key(), proptest::option::weighted(0.7, any_item())), 0..200),
           ) {
               let (mut loaded, mut applied, mut restored) = (empty_state(), empty_state(), RestoredItems::default());
               for (at, (key, indexed)) in changes.iter().enumerate() {
                   let number = at as u64 + 1;
                   let indexed = indexed.map(|indexed| IndexedItem { number, ..indexed });
                   restored.push(number, IndexKey::new(key), indexed);
                   let replaced = match indexed {
    Some(indexed) => applied.replace(key, indexed),
    None => applied.items.remove(key).inspect(|before| applied.subtract_from_totals(key, before)),
    }.map(|before| before.replaced(key));
                   let deletion = indexed.is_none().then_some(Replaced { number, footprint: Footprint::of(key, 0) });
                   replaced.into_iter().chain(deletion).for_each(|change| applied.change_log.restore_obsolete(change));
               }
               restored.move_into(&mut loaded);
               prop_assert_eq!(items(&loaded), items(&applied));
               prop_assert!(loaded.owned_keys().eq(applied.owned_keys()));
               let totals = |state: &State| (state.counts(), state.items_bytes, state.index_bytes());
               prop_assert_eq!(totals(&loaded), totals(&applied));
               let mut expected = obsolete(&mut applied);
               expected.sort_by_key(|number| changes[*number as usize - 1].0.clone());
               prop_assert_eq!(obsolete(&mut loaded), expected);
           }
       }
}
