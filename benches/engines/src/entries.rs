//! Log entries for the benches.

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Ballot, Data, Entry, LogIndex, LogTime, NodeId, Payload, RequestId, SharedEntry};

/// Returns an entry with this command, under the third ballot.
pub fn command(index: u64, data: Bytes) -> SharedEntry {
    Arc::new(Entry {
        index: LogIndex(index),
        ballot: Ballot::new(3, NodeId(1)),
        log_time: LogTime { millis: 12_345 + index },
        payload: Payload::Command { id: RequestId { origin: NodeId(1), boot: 2, sequence: index }, data: Data(data) },
    })
}

/// Returns `count` entries from this index on, with `value_bytes` bytes per command.
pub fn commands(first: u64, count: u64, value_bytes: usize) -> Vec<SharedEntry> {
    (first..first + count).map(|index| command(index, vec![7; value_bytes].into())).collect()
}
