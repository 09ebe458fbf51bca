//! A large range delete is written in parts and read in pages, and is atomic nevertheless.

use std::sync::Arc;

use kv_machine::KvMachine;

use super::*;
use crate::recording_tables::RecordingTables;

const KEYS: usize = 3000;

fn key(number: usize) -> String {
    format!("{number:04000}")
}

fn fill(kv: &mut TestKv) {
    for first in (0..KEYS).step_by(100) {
        write(kv, txn((first..first + 100).map(|number| put(&key(number), "v"))));
    }
}

#[test]
fn a_crash_between_the_parts_leaves_the_state_before_the_delete() {
    let (tables, mut kv) = (Arc::new(RecordingTables::default()), TestKv::new());
    kv.machine = KvMachine::open(tables.clone()).unwrap();
    fill(&mut kv);
    let before = tables.batches();
    write(&mut kv, delete(all_keys()));
    let batches = tables.batches();
    assert_eq!(batches - before, 12, "the parts of 12 MB");
    for kept in [before + 1, batches - 1, batches] {
        let mut kv = TestKv::over(tables.after_crash(kept));
        // Other changes take the numbers of the parts, as after a recovery.
        write(&mut kv, txn((0..9).map(|number| put(&format!("other{number}"), "v"))));
        assert_eq!(kv.restart().reader().key_count(), 9 + if kept < batches { KEYS } else { 0 });
    }
}

#[test]
fn the_events_of_a_large_revision_come_in_pages_without_a_gap() {
    for memory in [(0, 0), (0, 64 << 20)] {
        let mut kv = TestKv::with_memory(memory);
        fill(&mut kv);
        let revision = write(&mut kv, delete(all_keys())).revision;
        let pages = pages_of(&kv, EventQuery { keys: KeyRange::between(key(7), key(KEYS)), ..query(revision) });
        assert!(pages.iter().all(|page| page.len() < KEYS / 5));
        assert!(pages.concat().into_iter().map(|event| event.change.key.0).eq((7..KEYS).map(key)));
    }
}

#[test]
fn later_operations_of_a_transaction_are_charged_for_its_deleted_keys() {
    let mut kv = TestKv::new();
    fill(&mut kv);
    let ranges = (0..40).map(|skipped| delete(KeyRange::between(key(40 - skipped), key(KEYS))));
    assert!(matches!(run(&mut kv, Command::Op(txn(ranges))), Err(Rejection::TooLarge { .. })));
    assert_eq!(kv.reader().key_count(), KEYS);
}
