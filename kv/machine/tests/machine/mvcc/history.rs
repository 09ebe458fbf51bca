//! Older revisions, while the change log loses its oldest changes.

use consensus_api::restore::NUMBERS_SKIPPED;

use super::*;

#[test]
fn the_newer_half_of_the_log_keeps_all_previous_items_in_bounded_space() {
    // The log has 40 changes, so each item leaves it ten revisions after it was replaced.
    // Each fills a segment, also after a restart, which divides the log as if it had the default size.
    let (mut kv, value) = (TestKv::new(), "v".repeat(64 << 10));
    let read = |kv: &TestKv, revision| kv.reader().read(&range_at(revision)).unwrap().unwrap().outcome;
    let mut states = vec![read(&kv, 0); 2];
    for round in 0..200 {
        kv = if round % 50 == 0 { kv.restart() } else { kv };
        kv.machine.limit_change_log(40 * (66 + value.len() as u64));
        let revision = write(&mut kv, put(&(10 + round % 30).to_string(), &value)).revision;
        states.push(read(&kv, 0));
        let old = revision.saturating_sub(20).max(1);
        assert!(read(&kv, old) == states[old as usize], "revision {old}");
        assert!(kv.stored_items() <= 60 && kv.stored_values() <= 100);
    }
    assert!(matches!(pairs_at(&kv, 100), Err(Rejection::Compacted { .. })));
}

#[test]
fn a_frequently_written_key_leaves_nothing_before_the_change_log() {
    let mut kv = TestKv::new();
    kv.machine.limit_change_log(2000);
    for _ in 0..100 {
        write(&mut kv, put("k", "v"));
        assert_eq!(kv.stored_items(), 0);
    }
}

#[test]
fn recovery_never_mistakes_an_older_item_for_a_dropped_previous_item() {
    for (deletes, distance) in [false, true].into_iter().flat_map(|deletes| (25..30).map(move |at| (deletes, at))) {
        // Without mvcc commands. The log has 20 changes.
        let mut kv = TestKv::new();
        kv.machine.limit_change_log(20 * 66);
        let fill = |kv: &mut TestKv, count| (0..count).for_each(|_| drop(kv.put("x", "x")));
        kv.put("k", "1");
        fill(&mut kv, distance);
        kv.put("k", "2");
        let revision = kv.machine.revision();
        if deletes {
            kv.delete("k")
        } else {
            kv.put("k", "3")
        };
        fill(&mut kv, 19);
        let kv = kv.restart();
        assert!(kv.reader().events(&EventQuery { with_previous: false, ..query(revision + 1) }).unwrap().is_ok());
        assert!(matches!(pairs_at(&kv, revision), Err(Rejection::Compacted { .. })));
    }
}

#[test]
fn the_revisions_that_a_restore_skips_are_compacted() {
    let mut kv = TestKv::new();
    write(&mut kv, put("k", "1"));
    write(&mut kv, put("k", "2"));
    let (mut kv, restored) = (kv.restore(), 3 + NUMBERS_SKIPPED);
    let compacted = Rejection::Compacted { first_revision: restored + 1 };
    for _ in 0..2 {
        assert_eq!([2, 3, restored].map(|at| pairs_at(&kv, at).unwrap()), ["k=1", "k=2", "k=2"]);
        assert_eq!([4, restored - 1].map(|at| pairs_at(&kv, at).unwrap_err()), [compacted; 2]);
        assert_eq!(kv.reader().events(&query(1)).unwrap().unwrap().next_revision, 4);
        assert_eq!(kv.reader().events(&query(4)).unwrap(), Err(compacted));
        write(&mut kv, put("k", "3"));
    }
}

#[test]
fn recent_reads_succeed_exactly_when_the_data_is_in_memory() {
    for recent_bytes in [0, 1000] {
        let mut kv = TestKv::with_memory((0, recent_bytes));
        write(&mut kv, put("k", "1"));
        write(&mut kv, put("k", "2"));
        assert_eq!(kv.reader().read_recent(&Op::Range(Range::new(KeyRange::key("k")))).is_some(), recent_bytes > 0);
        assert_eq!(kv.reader().events_recent(&query(3)).is_some(), recent_bytes > 0);
    }
}
