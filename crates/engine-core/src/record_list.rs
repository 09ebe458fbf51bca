//! Divides a list of records at an index, so that the entries on one side can be replaced or removed.

use std::collections::VecDeque;

use consensus_api::{LogIndex, Record};

/// Ensures that no record contains both `index` and the index before it. Returns the position of the first record from
/// `index` on. The records must be in order of index.
pub(crate) fn split_before(records: &mut VecDeque<Record>, index: LogIndex) -> usize {
    let at = records.partition_point(|record| record.last_index() < index);
    let Some(rest) = records.get_mut(at).and_then(|run| run.split_off(index)) else { return at };
    records.insert(at + 1, rest);
    at + 1
}
