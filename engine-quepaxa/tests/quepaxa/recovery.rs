//! What a node knows after a restart, and the disks that it refuses.

use bytes::Bytes;
use consensus_api::{Engine, EngineError, LogIndex, MonoTime};
use engine_quepaxa::QuePaxa;
use testkit::node::{Disk, config, entry, log_id, voters};

use crate::common::*;

#[test]
fn a_register_survives_a_restart() {
    let mut node = follower();
    node.receive(3, record(2, 5, proposal(3, 3)));
    node.receive(1, record(2, 5, proposal(8, 1)));
    node.sync();
    node.restart(0);
    node.receive(3, record(2, 5, proposal(1, 3)));
    node.receive(3, record(2, 6, proposal(3, 3)));
    node.sync();
    let reported: Vec<_> = responses(&node).iter().map(|response| (response.first, response.previous)).collect();
    assert_eq!(reported, [(proposal(3, 3).rank, None), (proposal(3, 3).rank, Some(proposal(8, 1).rank))]);
    assert_eq!(node.commit(), 1);
}

#[test]
fn a_decision_that_replaces_a_register_survives_a_lost_commit_index() {
    for replaced in [record_run(2, value(1)), record(2, 4, proposal(5, 1))] {
        let mut node = follower();
        node.receive(1, replaced);
        node.sync();
        node.receive(3, learned(2, value(3)));
        assert_eq!(node.unsynced.len(), 1, "the value and the mark share a write");
        node.sync();
        let stored = &node.disk.entries[&LogIndex(2)];
        assert_eq!((stored.ballot, &stored.payload), (ballot(2, 0), &value(3).payload));
        assert!(node.disk.slot_states.is_empty());
        node.disk.commit = LogIndex::ZERO;
        node.restart(0);
        node.receive(1, record(2, 5, proposal(5, 1)));
        assert_eq!(node.commit(), 2);
        assert!(node.unsynced.is_empty() && responses(&node).is_empty());
    }
}

#[test]
fn an_inconsistent_disk_is_refused() {
    let with_entries = |slots: &[u64], commit| Disk::of(slots.iter().map(|slot| entry(*slot, 2, 1)), EPOCH, commit);
    let with_state = |slot| Disk { slot_states: [(LogIndex(slot), Bytes::new())].into(), ..with_entries(&[1], 0) };
    for (disk, expected) in [
        (with_entries(&[1, 3], 3), "no entry at"),
        (Disk::of([entry(2, 2, 0)], EPOCH, 0), "no entry at"),
        (Disk { base: log_id(2, 2, 1), ..Disk::default() }, "applied only through"),
        (with_state(2), "has a register, but no entry"),
        (with_state(1), "the register of"),
    ] {
        let outcome = QuePaxa::recover(config(1), disk.recovered(voters(&[1, 2, 3])), MonoTime::default());
        assert!(matches!(&outcome, Err(EngineError::Log { reason }) if reason.contains(expected)), "{outcome:?}");
    }
}
