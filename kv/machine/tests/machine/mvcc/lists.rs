//! Ranges in key order: their work, and results in pieces.

use kv_machine::mvcc::KEY_WORK_BYTES;
use kv_machine::{ListLimits, Listed, Listing, Quantity, Request, ScanLimits};

use super::*;

const LIMITS: ListLimits = ListLimits {
    piece: ScanLimits { items_max: 100, bytes_max: 1 << 20 },
    page_bytes_max: usize::MAX,
    work_bytes_max: usize::MAX,
};

fn key(number: usize) -> String {
    format!("k{number:05}")
}

fn write_all(kv: &mut TestKv, ops: impl IntoIterator<Item = Op>) -> i64 {
    let requests: Vec<Request> = ops.into_iter().map(|op| kv_machine::Command::from(Command::Op(op)).into()).collect();
    for batch in requests.chunks(2000) {
        kv.run_batch(batch.to_vec());
    }
    kv.reader().revision().cast_signed()
}

fn range(revision: i64, limit: Option<u64>) -> Range {
    Range { revision, limit, ..Range::new(KeyRange::prefix("k")) }
}

fn list(kv: &TestKv, range: &Range, limits: ListLimits) -> Result<Listed, Rejection> {
    let listed = kv.reader().list(range, limits, |key_bytes, _, value_bytes| key_bytes + value_bytes);
    listed.unwrap().map(Option::unwrap)
}

fn listing(kv: &TestKv, range: &Range, limits: ListLimits) -> Box<Listing> {
    let Ok(Listed::Large(listing)) = list(kv, range, limits) else { panic!("the result is not large") };
    listing
}

/// Reads a page of three items with the work of at most 500 keys. Returns the items and the count.
fn cheap_page(kv: &TestKv, revision: i64) -> (String, u64) {
    let limits = ListLimits { work_bytes_max: 500 * KEY_WORK_BYTES, ..LIMITS };
    let Listed::Whole(reply) = list(kv, &range(revision, Some(3)), limits).unwrap() else { panic!("a large result") };
    let Outcome::Range { more: true, count, .. } = reply.outcome else { panic!("{reply:?}") };
    (pairs(&reply), count)
}

#[test]
fn a_page_and_its_count_visit_neither_the_other_keys_nor_the_later_changes() {
    let mut kv = TestKv::new();
    let revision = write_all(&mut kv, (0..5000).map(|number| put(&key(number), "old")));
    let old = ("k00000=old k00001=old k00002=old".to_owned(), 5000);
    assert_eq!(cheap_page(&kv, 0), old);
    write_all(&mut kv, (0..5000).map(|number| put(&key(number), "new")));
    write_all(&mut kv, (0..2000).map(|number| put(&format!("other{number}"), "new")));
    write_all(&mut kv, [KeyRange::prefix("other"), KeyRange::between(key(1), key(4))].map(delete));
    write_all(&mut kv, [put(&key(2), "again"), put("k00000a", "added")]);
    for _ in 0..2 {
        assert_eq!(cheap_page(&kv, revision), old);
        assert_eq!(cheap_page(&kv, 0), ("k00000=new k00000a=added k00002=again".to_owned(), 4999));
        kv = kv.restart();
    }
    let whole = list(&kv, &range(0, None), ListLimits { work_bytes_max: 500 * KEY_WORK_BYTES, ..LIMITS });
    assert!(matches!(whole, Err(Rejection::TooLarge { what: Quantity::WorkBytes, .. })));
}

#[test]
fn the_later_pages_of_a_list_do_not_visit_the_keys_that_were_created_or_deleted_beyond_them() {
    let mut kv = TestKv::new();
    let revision = write_all(&mut kv, (0..3000).map(|number| put(&key(2 * number), "old")));
    let count_from = |kv: &TestKv, first: usize, revision: i64, keys_max: usize| {
        let range = Range { keys: KeyRange::between(key(2 * first), "l"), ..range(revision, Some(50)) };
        let listed = list(kv, &range, ListLimits { work_bytes_max: keys_max * KEY_WORK_BYTES, ..LIMITS });
        let Ok(Listed::Whole(Reply { outcome: Outcome::Range { count, .. }, .. })) = listed else { panic!("{first}") };
        count as usize
    };
    // Two lists begin, and the second stays behind the first.
    assert_eq!([0, 0].map(|first| count_from(&kv, first, 0, 500)), [3000; 2]);
    write_all(&mut kv, (0..3000).map(|number| put(&key(2 * number + 1), "new")));
    write_all(&mut kv, (0..3000).step_by(10).map(|number| delete(KeyRange::key(key(2 * number)))));
    for page in 1..60 {
        for first in [50 * page, 20 * page] {
            assert_eq!(count_from(&kv, first, revision, 1000), 3000 - first);
        }
    }
    assert_eq!(count_from(&kv, 2000, revision + 3000, 10_000), 2000, "another revision has its own count");
}

#[test]
fn the_pieces_of_a_large_range_show_one_revision_while_keys_change() {
    let mut kv = TestKv::new();
    write_all(&mut kv, (0..1000).map(|number| put(&key(2 * number), &"v".repeat(5 * number))));
    let Outcome::Range { items: expected, .. } = kv.reader().read(&range_at(0)).unwrap().unwrap().outcome else {
        panic!("not the outcome of a range")
    };
    let (mut listing, mut items) = (listing(&kv, &range(0, None), LIMITS), Vec::new());
    for round in 1..=10 {
        let changes = (0..60).map(|step| match (step % 3, key((round * 611 + step * 97) % 2000)) {
            (0, key) => delete(KeyRange::key(key)),
            (_, key) => put(&key, "changed"),
        });
        write_all(&mut kv, changes);
        items.extend(kv.reader().next_piece(&mut listing).unwrap().unwrap());
    }
    assert!(listing.is_complete() && items.len() == 1000 && items == expected);
    assert_eq!((listing.count, listing.more, listing.encoded_bytes), (1000, false, 6 * 1000 + 5 * 499_500));
}

#[test]
fn only_a_range_with_a_limit_is_shortened() {
    let mut kv = TestKv::new();
    write_all(&mut kv, (0..300).map(|number| put(&key(number), "v")));
    let limits = ListLimits { page_bytes_max: 150 * (kv_machine::ITEM_OVERHEAD_BYTES + 7), ..LIMITS };
    let summary = |limit| {
        let listing = listing(&kv, &range(0, limit), limits);
        (listing.encoded_bytes / 7, listing.more, listing.count)
    };
    assert_eq!([Some(120), Some(1000), None].map(summary), [(120, true, 300), (150, true, 300), (300, false, 300)]);
}

#[test]
fn a_piece_whose_items_were_dropped_is_compacted() {
    let (mut kv, value) = (TestKv::new(), "v".repeat(2000));
    kv.machine.limit_change_log(500_000);
    let revision = write_all(&mut kv, (0..200).map(|number| put(&key(number), &value)));
    let mut listing = listing(&kv, &range(revision, None), LIMITS);
    write_all(&mut kv, (0..200).map(|number| put(&key(number), &value)));
    kv.reader().request_purge();
    kv.machine.write_tables().unwrap();
    assert!(matches!(kv.reader().next_piece(&mut listing), Ok(Err(Rejection::Compacted { .. }))));
}

#[test]
fn a_mass_deletion_neither_ends_a_listing_nor_makes_a_page_expensive() {
    let mut kv = TestKv::new();
    let revision = write_all(&mut kv, (0..200).map(|number| put(&key(number), "old")));
    let mut listing = listing(&kv, &range(0, None), LIMITS);
    write_all(&mut kv, (0..2500).map(|number| put(&format!("other{number:04000}"), "")));
    write_all(&mut kv, [KeyRange::prefix("other"), KeyRange::key(key(1))].map(delete));
    assert!(kv.reader().history_usage().memory_bytes > 2500 * 4000);
    assert_eq!(kv.reader().next_piece(&mut listing).unwrap().unwrap().len(), 100);
    assert_eq!(cheap_page(&kv, revision), ("k00000=old k00001=old k00002=old".to_owned(), 200));
}
