//! Reads the items at one revision while the state machine keeps applying entries.
//!
//! The index holds the items that have not changed since that revision. Every other item was replaced by a later
//! change, so a scan of the rest of the change log finds it. This serves older revisions, and lets a large range
//! release the lock between chunks of keys. A read in key order avoids that scan; see [`ordered`](super::ordered).

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::Data;
use kv_api::KeyRange;
use kv_api::mvcc::Rejection;

use super::OpError;
use super::history::History;
use super::lazy_item::LazyItem;
use crate::error::KvError;
use crate::state::State;
use crate::state::index::index_key::IndexKey;
use crate::state::store::{ReadError, Store};

/// The maximum number of keys read at a time. The state machine waits meanwhile.
const CHUNK_KEYS: usize = 1024;

pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], LazyItem) -> Result<(), OpError>;

/// The state after a number of changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    /// The revision of the view, which is at least 1.
    pub(crate) revision: u64,
    /// The number of the first change after that revision.
    pub(super) next_number: u64,
    /// Whether a client requested the revision explicitly.
    pub(super) is_requested: bool,
}

/// Records the next change number at the moment when the keys before `end` were read from the index.
struct Chunk {
    /// `None` for the last chunk.
    end: Option<Data>,
    next_number: u64,
}

impl View {
    pub(crate) fn current(state: &State) -> View {
        View { revision: state.revision.max(1), next_number: state.change_log.next_number(), is_requested: false }
    }

    /// Returns the view at `revision`, which must not be later than this view's revision.
    pub(crate) fn rewind(self, store: &Store, revision: u64) -> Result<View, OpError> {
        let history = History { store, may_block: true };
        let after =
            |revision| if revision >= self.revision { Ok(self.next_number) } else { history.seek(revision + 1) };
        let next_number = match after(revision) {
            // This is the last revision of a backup; the restored cluster skipped the following revisions.
            Err(OpError::Rejected(Rejection::Compacted { first_revision })) if history.seek(revision).is_ok() => {
                after(first_revision - 1)
            }
            found => found,
        }?;
        Ok(View { revision, next_number, is_requested: true })
    }

    /// Visits each item of the range once, without holding a lock during the visit. Returns the number of changes
    /// scanned. If the state is still at this revision, that number is zero and the items arrive in order.
    pub(crate) fn for_each(self, store: &Store, keys: &KeyRange, visit: Visit<'_>) -> Result<usize, OpError> {
        let chunks = match keys.single_key() {
            Some(key) => {
                let state = store.read();
                let (indexed, next_number) = (state.get(key), state.change_log.next_number());
                drop(state);
                if let Some(indexed) = indexed.filter(|indexed| indexed.number < self.next_number) {
                    return visit(key, LazyItem::Stored(indexed)).map(|()| 0);
                }
                vec![Chunk { end: None, next_number }]
            }
            None => self.visit_unchanged(store, keys.clone(), visit)?,
        };
        self.visit_replaced(store, keys, &chunks, visit).map_err(|error| match error {
            // Half of the change log was replaced during a read of the current state. The client can retry.
            OpError::Rejected(Rejection::Compacted { .. }) if !self.is_requested => {
                ReadError::Failed(KvError::BeingReplaced).into()
            }
            error => error,
        })
    }

    fn visit_unchanged(self, store: &Store, mut rest: KeyRange, visit: Visit<'_>) -> Result<Vec<Chunk>, OpError> {
        let (mut chunks, mut found) = (Vec::new(), Vec::new());
        loop {
            let end = {
                let state = store.read();
                let mut items = state.range(&rest);
                let unchanged =
                    items.by_ref().take(CHUNK_KEYS).filter(|(_, indexed)| indexed.number < self.next_number);
                found.extend(unchanged.map(|(key, indexed)| (IndexKey::new(key), indexed)));
                let end = items.next().map(|(key, _)| Data(Bytes::copy_from_slice(key)));
                chunks.push(Chunk { end: end.clone(), next_number: state.change_log.next_number() });
                end
            };
            found.drain(..).try_for_each(|(key, indexed)| visit(key.as_bytes(), LazyItem::Stored(indexed)))?;
            let Some(end) = end else { return Ok(chunks) };
            rest.start = end;
        }
    }

    /// Visits the items that were replaced before their chunk was read.
    fn visit_replaced(
        self,
        store: &Store,
        keys: &KeyRange,
        chunks: &[Chunk],
        visit: Visit<'_>,
    ) -> Result<usize, OpError> {
        let history = History { store, may_block: true };
        let mut numbers = self.next_number..chunks.last().map_or(0, |chunk| chunk.next_number);
        let mut passed = 0;
        while !numbers.is_empty() {
            let changes = history.next_chunk(&mut numbers, keys, |_, _| ControlFlow::Continue(()))?;
            passed += changes.len();
            for change in changes.into_iter().filter_map(|(_, change)| change) {
                let at = chunks.partition_point(|chunk| chunk.end.as_ref().is_some_and(|end| end.0 <= change.key));
                let previous = store.read().change_log.previous_of(change.number);
                if change.number < chunks[at].next_number
                    && previous.is_none_or(|previous| previous < self.next_number)
                    && let Some(item) = history.previous(&change)?
                {
                    visit(&change.key, LazyItem::Loaded(item))?;
                }
                if keys.single_key().is_some() {
                    return Ok(passed);
                }
            }
        }
        Ok(passed)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use kv_api::Change;
    use memory::MemoryTables;

    use super::*;

    fn change(state: &mut State, key: usize, exists: bool) {
        let (key, revision) = (key.to_be_bytes().to_vec(), state.revision + 1);
        let before = state.get(&key).map(|indexed| (indexed.version + 1, indexed.create_revision));
        let (version, create_revision) = before.unwrap_or((1, revision));
        let item =
            kv_api::Item { value: Data::default(), version, create_revision, mod_revision: revision, session: None };
        if exists || before.is_some() {
            state.push(Change { revision, key: key.into(), item: exists.then_some(item) }, 0);
        }
    }

    #[test]
    fn a_range_visits_each_item_of_its_revision_once_while_keys_change() {
        const KEYS: usize = 4 * CHUNK_KEYS;
        let store = Store::open(Arc::new(MemoryTables::new()), &|_| ()).unwrap();
        (0..KEYS).for_each(|key| change(&mut store.write(), 2 * key, true));
        let (view, mut revisions) = (View::current(&store.read()), Vec::new());
        let visited = view.for_each(&store, &KeyRange::default(), &mut |_, item| {
            revisions.push(item.meta().mod_revision);
            for step in [1237, 4999, 7919] {
                change(&mut store.write(), revisions.len() * step % (2 * KEYS), step != 4999);
            }
            Ok(())
        });
        assert!(visited.is_ok() && !revisions.is_sorted());
        revisions.sort_unstable();
        assert!(revisions.into_iter().eq(1..=KEYS as u64));
    }
}
