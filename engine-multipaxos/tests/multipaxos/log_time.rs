//! The timestamps of a leader whose earlier values were replaced.

use consensus_api::{Entry, LogTime, SharedEntry};

use crate::common::*;

fn stamped(entry: &SharedEntry, millis: u64) -> SharedEntry {
    SharedEntry::new(Entry { log_time: LogTime { millis }, ..Entry::clone(entry) })
}

#[test]
fn a_leader_does_not_continue_from_the_timestamp_of_a_replaced_value() {
    let mut node = PaxosNode::with_disk(1, Disk::of([stamped(&entry(1, 1, 9), 5_000)], ballot(1, 9), 0));
    node.receive(2, accept(ballot(2, 2), vec![stamped(&entry(1, 2, 2), 100)], 1));
    node.sync();
    elect(&mut node);
    node.propose(1);
    node.sync();
    let last = node.disk.entries.values().last().unwrap();
    assert_eq!((last.index.0, last.log_time), (2, LogTime { millis: 100 }));
}
