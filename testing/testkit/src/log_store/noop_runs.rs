//! Tests with runs of no-ops. A store may keep such a run as one [record](consensus_api::Record), but must treat each
//! no-op as an entry.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus_api::{Ballot, Entry, LogIndex, LogStore, LogTime, NodeId, Payload, SharedEntry, Write};

use super::{LogStoreFactory, UNLIMITED_BYTES, entry, indexes, position, put, range, read_all, recovered, reopen};

pub(super) fn noops(indexes: RangeInclusive<u64>, round: u64) -> Vec<SharedEntry> {
    let (ballot, log_time) = (Ballot::new(round, NodeId(7)), LogTime::default());
    indexes.map(|index| Arc::new(Entry { index: LogIndex(index), ballot, log_time, payload: Payload::Noop })).collect()
}

/// Checks that any part of a run of no-ops can be read, and that byte limits count each no-op as an entry.
pub fn each_no_op_of_a_run_is_read_by_itself<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, noops(3..=5000, 1))]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(recovered(&store).tail, noops(3..=5000, 1));
    for (first, last) in [(3, 3), (10, 12), (4090, 4110), (5000, 5000)] {
        assert_eq!(store.read(range(first, last), UNLIMITED_BYTES).expect("reads"), noops(first..=last, 1));
    }
    assert_eq!(store.read(range(1, 2), UNLIMITED_BYTES).expect("reads"), []);
    let two_entries = 2 * noops(1..=1, 1)[0].size_bytes();
    assert_eq!(indexes(&store.read(range(7, 100), two_entries).expect("reads")), [7, 8]);
    assert_eq!(indexes(&store.recover(two_entries).expect("recovers").tail), [4999, 5000]);
}

/// Checks that replacing, removing or trimming a part of a run of no-ops leaves the rest of the run intact.
pub fn a_part_of_a_run_can_be_replaced_removed_or_trimmed<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, noops(1..=3000, 1))]).expect("writes");
    store.trim(position(5, 1)).expect("trims");
    assert_eq!(read_all(&store), noops(6..=3000, 1));
    store.write(&[put(2, [entry(10, 2, "inside")])]).expect("writes");
    store.write(&[put(3, noops(8..=2000, 3)), put(4, [entry(20, 4, "in the same batch")])]).expect("writes");
    store.write(&[Write { remove_from: Some(LogIndex(2500)), ..put(5, noops(2600..=2610, 5)) }]).expect("writes");
    let inside = vec![entry(20, 4, "in the same batch")];
    let parts = [noops(6..=7, 1), noops(8..=19, 3), inside, noops(21..=2000, 3), noops(2001..=2499, 1)];
    let expected = [parts.concat(), noops(2600..=2610, 5)].concat();
    assert_eq!(read_all(&store), expected);
    assert_eq!(recovered(&reopen(factory, store)).tail, expected);
}
