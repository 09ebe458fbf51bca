//! The union of key ranges.

use crate::KeyRange;

/// The keys that lie in at least one of several ranges.
#[derive(Clone, Debug, Default)]
pub struct KeySet<'a> {
    /// The start and the end of each range, in order. At least one possible key lies between two ranges.
    ranges: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl<'a> FromIterator<&'a KeyRange> for KeySet<'a> {
    fn from_iter<I: IntoIterator<Item = &'a KeyRange>>(ranges: I) -> KeySet<'a> {
        let bounds = |range: &'a KeyRange| {
            // No key is empty, so a range that starts at the lowest key has no lower bound.
            let start: &[u8] = if *range.start == [0] { &[] } else { &range.start };
            (start, range.end.as_deref())
        };
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).map(bounds).collect();
        ranges.sort_unstable_by_key(|(start, _)| *start);
        ranges.dedup_by(|(start, end), (_, previous_end)| {
            let is_joined = previous_end.is_none_or(|previous_end| *start <= previous_end);
            if is_joined {
                *previous_end = previous_end.zip(*end).map(|(previous_end, end)| previous_end.max(end));
            }
            is_joined
        });
        KeySet { ranges }
    }
}

impl<'a> KeySet<'a> {
    /// Returns whether the set has no key.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the lowest key from `key` on that is not in the set, or `None` if the set has all these keys.
    pub fn first_missing<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]>
    where
        'a: 'k,
    {
        let started = &self.ranges[..self.ranges.partition_point(|(start, _)| *start <= key)];
        started.last().map_or(Some(key), |(_, end)| end.map(|end| end.max(key)))
    }

    /// Returns whether the set has `start`, and all keys from there to `end` (exclusive). As in etcd, a range without
    /// keys is therefore covered only if its start is in the set.
    pub fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.first_missing(start).is_none_or(|missing| missing > start && end.is_some_and(|end| end <= missing))
    }

    /// Works like [`KeySet::covers`], for a [`KeyRange`].
    pub fn covers_range(&self, range: &KeyRange) -> bool {
        self.covers(&range.start, range.end.as_deref())
    }

    /// Returns whether this set has all keys of `other`.
    pub fn is_superset(&self, other: &KeySet<'_>) -> bool {
        other.ranges.iter().all(|(start, end)| self.covers(start, *end))
    }
}
