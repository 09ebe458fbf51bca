use consensus_api::Data;
use serde::{Deserialize, Serialize};

/// A range of keys from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound. If it is empty, the range starts at the first key.
    pub start: Data,
    /// The exclusive upper bound, or `None` for no bound.
    pub end: Option<Data>,
}

impl KeyRange {
    /// Creates the range from `start` (inclusive) to `end` (exclusive).
    pub fn between(start: impl Into<Data>, end: impl Into<Data>) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    /// Creates the range that contains only `key`.
    pub fn key(key: impl Into<Data>) -> KeyRange {
        let start: Data = key.into();
        KeyRange { end: Some([&start[..], &[0]].concat().into()), start }
    }

    /// Returns the key if the range contains exactly one possible key.
    pub fn single_key(&self) -> Option<&Data> {
        (self.end.as_ref()?.strip_suffix(&[0])? == &*self.start).then_some(&self.start)
    }

    /// Creates the range of all keys with this prefix.
    pub fn prefix(prefix: impl Into<Data>) -> KeyRange {
        let start: Data = prefix.into();
        // The lowest key above the prefix: increase the last byte that is not 0xff, and drop what follows it. No key is
        // above a prefix of 0xff only.
        let end = start.iter().rposition(|byte| *byte != 0xff).map(|last| {
            let mut end = start[..=last].to_vec();
            end[last] += 1;
            Data::from(end)
        });
        KeyRange { start, end }
    }

    /// Returns the part of the range after `key`, for reading the next page.
    #[must_use]
    pub fn after(self, key: &[u8]) -> KeyRange {
        // The lowest key above `key` is `key` and a zero byte.
        KeyRange { start: [key, &[0]].concat().into(), end: self.end }
    }

    /// Returns whether no key can lie in the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_deref().is_some_and(|end| end <= &*self.start)
    }

    /// Returns whether `key` lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &*self.start && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns the total length of both bounds, in bytes.
    pub fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, |end| end.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_prefix() {
        for (prefix, end) in
            [(&b"ab"[..], Some(&b"ac"[..])), (b"a\xff\xff", Some(b"b")), (b"\xff\xff", None), (b"", None)]
        {
            assert_eq!(KeyRange::prefix(prefix).end.as_deref(), end);
        }
    }

    #[test]
    fn the_rest_of_a_range_starts_right_after_the_key() {
        let rest = KeyRange::prefix("a").after(b"a1");
        assert_eq!([&b"a1"[..], b"a1\0", b"b"].map(|key| rest.contains(key)), [false, true, false]);
    }
}
