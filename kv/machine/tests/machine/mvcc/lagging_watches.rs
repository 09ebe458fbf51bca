//! Watches that lag skip the changes of other keys, and lose none of their own.

use consensus_api::SeededRandom;
use kv_machine::{Change, ChangePosition, Changes, ScanLimits};

use super::*;

const REVISIONS: u64 = 6000;

/// Writes revisions of one to five changes. The keys with the prefix `1` are rare, and those with `2` frequent.
fn fill(kv: &mut TestKv, revisions: u64) {
    let mut random = SeededRandom::new(revisions);
    for _ in 0..revisions {
        let keys = std::collections::BTreeSet::from_iter((0..=random.below(5)).map(|_| 195 + random.below(800)));
        let op = |key: u64| match random.below(4) {
            0 => delete(KeyRange::key(key.to_string())),
            _ => put(&key.to_string(), "v"),
        };
        write(kv, txn(keys.into_iter().map(op)));
    }
}

/// Returns the changes up to the end or to skipped revisions, and the size of the change log up to there.
fn native(kv: &TestKv, keys: &KeyRange, from: u64, items_max: usize) -> (Vec<Change>, u64) {
    let (mut all, mut position, mut bytes) = (Vec::new(), ChangePosition::from(from), 0);
    let limits = ScanLimits { items_max, bytes_max: 1 << 20 };
    while let Changes::Page { changes, next, more, log_bytes } = kv.reader().changes(keys, position, limits).unwrap() {
        all.extend(changes);
        (position, bytes) = (next, log_bytes);
        if !more {
            break;
        }
    }
    (all, bytes)
}

/// Also returns the number of pages.
fn events(kv: &TestKv, keys: &KeyRange, from: u64, events_max: usize) -> (Vec<Change>, usize) {
    let (mut all, mut pages, mut query) = (Vec::new(), 0, EventQuery { keys: keys.clone(), events_max, ..query(from) });
    while query.from_revision <= kv.machine.revision()
        && let Ok(page) = kv.reader().events(&query).unwrap()
    {
        all.extend(page.events.into_iter().map(|event| event.change));
        (query.from_revision, pages) = (page.next_revision, pages + 1);
    }
    (all, pages)
}

fn assert_watches_are_complete(kv: &TestKv) {
    for from in [2, 345, REVISIONS / 2] {
        let (all, bytes) = native(kv, &KeyRange::default(), from, usize::MAX);
        assert!(all.len() > 4000);
        for keys in [KeyRange::key("500"), KeyRange::prefix("1"), KeyRange::prefix("2"), KeyRange::key("absent")] {
            let expected = Vec::from_iter(all.iter().filter(|change| keys.contains(&change.key)).cloned());
            for limit in [if expected.len() < 200 { 1 } else { 50 }, 1000] {
                assert!(native(kv, &keys, from, limit) == (expected.clone(), bytes), "{keys:?} {from} {limit}");
                assert!(events(kv, &keys, from, limit).0 == expected, "{keys:?} {from} {limit}");
            }
        }
    }
}

#[test]
fn lagging_watches_get_their_changes_from_the_tables_and_from_memory() {
    for memory in [(0, 0), (100_000, 300_000)] {
        let mut kv = TestKv::with_memory(memory);
        fill(&mut kv, REVISIONS);
        assert_watches_are_complete(&kv);
        assert_eq!(events(&kv, &KeyRange::key("500"), 2, 1000).1, 1, "a skipped change is little work");
    }
}

#[test]
fn lagging_watches_end_at_the_revisions_that_a_restore_skips() {
    let mut kv = TestKv::new();
    fill(&mut kv, REVISIONS);
    let mut kv = kv.restore();
    fill(&mut kv, 1000);
    assert_watches_are_complete(&kv);
}

/// Watches take turns by pages. If a page passed more keys than the node keeps sorted, each watch would read them again.
#[test]
fn a_page_passes_few_enough_long_keys_for_the_next_watch_to_find_them_in_memory() {
    let mut kv = TestKv::with_memory((0, 0));
    for first in (0..12_000).step_by(100) {
        write(&mut kv, txn((first..first + 100).map(|number| put(&format!("{number:01000}"), "v"))));
    }
    let (_, pages) = events(&kv, &KeyRange::key("absent"), 2, 1000);
    assert!(pages >= 3, "12 MB of keys take {pages} pages, and a node keeps 8 MiB");
}

#[test]
fn small_pages_have_whole_revisions_and_lose_no_change() {
    let mut kv = TestKv::with_memory((0, 0));
    fill(&mut kv, 2000);
    for keys in [KeyRange::prefix("1"), KeyRange::prefix("2"), all_keys()] {
        for bytes_max in [1, 300, 3000] {
            let (mut query, mut all) = (EventQuery { keys: keys.clone(), bytes_max, ..query(2) }, Vec::new());
            while query.from_revision <= kv.machine.revision() {
                let page = kv.reader().events(&query).unwrap().unwrap();
                assert!(page.next_revision > query.from_revision && page.changes_passed == 0);
                all.extend(page.events.into_iter().map(|event| event.change));
                query.from_revision = page.next_revision;
            }
            assert!(all == native(&kv, &keys, 2, usize::MAX).0, "{keys:?} {bytes_max}");
        }
    }
}
