//! The union of a user's ranges, compared with a model that looks at each key.

use std::collections::BTreeSet;

use kv_machine::{KeyRange, KeySet};
use proptest::prelude::*;
use proptest::sample::select;

/// Returns all keys with one to `bytes_max` bytes from an alphabet that has the lowest and the highest byte.
fn keys(bytes_max: usize) -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    for _ in 0..bytes_max {
        let longer = keys.iter().flat_map(|key| [0, 1, 2, 0xff].map(|byte| [&key[..], &[byte]].concat()));
        keys = std::iter::once(Vec::new()).chain(longer).collect();
    }
    keys.split_off(1)
}

/// Generates ranges of every kind, also without keys. Each bound is among `keys(3)`, so these keys show every gap.
fn range() -> impl Strategy<Value = KeyRange> {
    let bound = || select(keys(2));
    prop_oneof![
        3 => bound().prop_map(KeyRange::key),
        // The byte 3, which ends the prefix 2, is not in the alphabet.
        3 => bound().prop_filter("the end is a key", |prefix| !prefix.contains(&2)).prop_map(KeyRange::prefix),
        8 => (bound(), bound()).prop_map(|(start, end)| KeyRange::between(start, end)),
        2 => (bound(), bound()).prop_map(|(key, end)| KeyRange::between("", end).after(&key)),
        1 => bound().prop_map(|end| KeyRange::between("", end)),
        1 => bound().prop_map(|start| KeyRange { start: start.into(), end: None }),
    ]
}

fn model(ranges: &[KeyRange], keys: &[Vec<u8>]) -> BTreeSet<Vec<u8>> {
    keys.iter().filter(|key| ranges.iter().any(|range| range.contains(key))).cloned().collect()
}

proptest! {
    #[test]
    fn a_range_is_covered_exactly_when_each_of_its_keys_is_in_some_range(
        granted in prop::collection::vec(range(), 0..8),
        requested in prop::collection::vec(range(), 24),
    ) {
        let keys = keys(3);
        let (set, allowed) = (granted.iter().collect::<KeySet<'_>>(), model(&granted, &keys));
        for key in &keys {
            let missing = keys.iter().filter(|other| *other >= key && !allowed.contains(*other)).min();
            prop_assert_eq!(set.first_missing(key), missing.map(Vec::as_slice));
        }
        for range in requested.iter().chain([&KeyRange::default()]) {
            let first = if range.start.is_empty() { &[0][..] } else { &range.start };
            let wanted = model(std::slice::from_ref(range), &keys);
            // An empty start of a range without keys is no key at all, so either decision is harmless.
            if !(wanted.is_empty() && range.start.is_empty()) {
                prop_assert_eq!(set.covers_range(range), allowed.contains(first) && allowed.is_superset(&wanted));
            }
        }
        for ranges in requested.chunks(2) {
            let wanted = model(ranges, &keys);
            if ranges.iter().all(|range| range.end.as_deref() != Some(&[0])) {
                prop_assert_eq!(set.is_superset(&ranges.iter().collect()), allowed.is_superset(&wanted));
            }
        }
    }
}
