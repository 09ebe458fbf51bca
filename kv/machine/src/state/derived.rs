//! Items whose value is the value of the previous item, followed by a suffix.
//!
//! A short entry of appends, or of puts that keep their values, may write 192 MiB. So beyond a few MiB, the new values are
//! not kept in memory. Each reader builds such a value anew, until the table writer has stored it like any other value.
//!
//! The base is the current item when the command runs. So the tables drop it no earlier than with the write that has the
//! derived item, and at each moment one of the two is readable.

use std::sync::Arc;

use consensus_api::Data;
use kv_api::Item;

use super::IndexedItem;
use super::scan::Located;
use super::store::{ReadError, Store, locate};

#[derive(Clone, Debug)]
pub(crate) struct DerivedItem {
    /// The new item. Its number is zero while it is only staged.
    pub(crate) indexed: IndexedItem,
    /// The previous item of the same key, which may itself be derived.
    pub(crate) base: IndexedItem,
    pub(crate) suffix: Data,
}

impl Store {
    /// Builds the value of a derived item.
    pub(crate) fn fetch_derived(&self, key: &[u8], derived: Arc<DerivedItem>) -> Result<Item, ReadError> {
        let (indexed, mut base, mut newest_first) = (derived.indexed, Located::Derived(derived), Vec::new());
        let state = self.read();
        while let Located::Derived(derived) = base {
            base = locate(&state, &derived.base);
            newest_first.push(derived);
        }
        drop(state);
        let start = loop {
            match self.fetch(key, base) {
                Err(ReadError::Removed) => {
                    base = Located::InTable(newest_first.pop().ok_or(ReadError::Removed)?.indexed)
                }
                found => break found?.value,
            }
        };
        let suffixes = newest_first.iter().rev().map(|derived| &derived.suffix[..]);
        Ok(indexed.with_value(Vec::from_iter([&start[..]].into_iter().chain(suffixes)).concat().into()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{Ballot, Entry, LogIndex, LogTime, Payload, RequestId, StateMachine};
    use kv_api::{Command, Expect};
    use memory::MemoryTables;

    use super::*;
    use crate::KvMachine;

    #[test]
    fn a_read_succeeds_if_the_base_is_dropped_after_the_lookup() {
        let mut machine = KvMachine::open(Arc::new(MemoryTables::new())).unwrap();
        machine.limit_recent_changes(0);
        machine.limit_change_log(1);
        let append = Command::Append { key: "k".into(), suffix: "ab".into(), expect: Expect::Any };
        let payload = Payload::Command { id: RequestId::default(), data: append.encode().unwrap().into() };
        for index in (1..=3).map(LogIndex) {
            machine.write_tables().unwrap();
            let entry = Entry { index, ballot: Ballot::ZERO, log_time: LogTime::default(), payload: payload.clone() };
            machine.apply(&[Arc::new(entry)]).unwrap();
        }
        let store = machine.reader().store;
        let indexed = store.read().get(b"k").unwrap();
        let Located::Derived(derived) = locate(&store.read(), &indexed) else { panic!("the value was copied") };
        machine.write_tables().unwrap();
        assert!(matches!(store.fetch(b"k", Located::InTable(derived.base)), Err(ReadError::Removed)));
        assert_eq!(store.fetch_derived(b"k", derived).unwrap().value, "ababab".into());
    }
}
