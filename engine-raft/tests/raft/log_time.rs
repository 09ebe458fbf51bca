//! The timestamps of a leader whose earlier entries were removed.

use consensus_api::{Entry, Input, LogTime, SharedEntry};
use engine_raft::message::{Message, Vote};

use crate::common::*;

fn stamped(entry: &SharedEntry, millis: u64) -> SharedEntry {
    SharedEntry::new(Entry { log_time: LogTime { millis }, ..Entry::clone(entry) })
}

#[test]
fn a_leader_does_not_continue_from_the_timestamp_of_a_removed_entry() {
    let entries = [stamped(&entry(1, 1, 9), 100), stamped(&entry(2, 1, 9), 200), stamped(&entry(3, 1, 9), 5_000)];
    let mut node = RaftNode::with_disk(1, Disk::of(entries, ballot(1, 0), 1));
    node.receive(2, append(2, 2, log_id(1, 1, 9), vec![entry(2, 2, 2)], 1));
    node.sync();
    node.step(Input::Campaign);
    node.sync();
    node.receive(3, Message::Vote(Vote { ballot: node.ballot(), granted: true }));
    node.propose(1);
    node.sync();
    assert_eq!(node.disk.entries.values().last().unwrap().log_time, LogTime { millis: 100 });
}
