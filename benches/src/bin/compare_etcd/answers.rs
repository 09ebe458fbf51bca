//! Checks the responses to puts and ranges against the puts that were acknowledged before.

use benches::BoxError;
use bytes::Bytes;
use etcd_proto::RangeResponse;

/// The state that the store must have. No other program may write the keys.
pub(crate) struct Expected {
    /// The highest revision of any put.
    pub revision: i64,
    /// The number of puts that succeeded.
    pub puts: u64,
    /// The last put of each key, indexed by the key's number.
    keys: Vec<LastPut>,
}

#[derive(Clone, Default)]
struct LastPut {
    revision: i64,
    value: Bytes,
    /// A put of this key has failed, and may take effect at any time.
    may_be_replaced: bool,
}

impl Expected {
    pub(crate) fn new(keys: usize) -> Expected {
        Expected { revision: 0, puts: 0, keys: vec![LastPut::default(); keys] }
    }

    /// Records a put. Fails unless its revision is above `before`, the highest revision when the put began.
    pub(crate) fn on_put(&mut self, key: usize, value: Bytes, before: i64, revision: i64) -> Result<(), BoxError> {
        if revision <= before {
            return Err(format!("a put got revision {revision} after another got {before}").into());
        }
        self.revision = self.revision.max(revision);
        self.puts += 1;
        let last = &mut self.keys[key];
        if revision > last.revision {
            (last.revision, last.value) = (revision, value);
        }
        Ok(())
    }

    pub(crate) fn on_failed_put(&mut self, key: usize) {
        self.keys[key].may_be_replaced = true;
    }

    /// Fails unless the response has the last put of the key. No put may be in flight.
    pub(crate) fn check_range(&self, key: usize, name: &[u8], response: &RangeResponse) -> Result<(), BoxError> {
        let last = &self.keys[key];
        if let [found] = &response.kvs[..] {
            let is_last = found.mod_revision == last.revision && found.value == last.value;
            let is_replaced = last.may_be_replaced && found.mod_revision > last.revision;
            if found.key == name && (is_last || is_replaced) {
                return Ok(());
            }
        }
        Err(format!("a range of key {key} lacks the put of revision {}: {response:?}", last.revision).into())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use etcd_proto::KeyValue;

    use super::*;

    fn accepts(expected: &Expected, key: &'static str, value: &'static str, mod_revision: i64) -> bool {
        let found = KeyValue { key: key.into(), value: value.into(), mod_revision, ..KeyValue::default() };
        expected.check_range(0, b"k", &RangeResponse { kvs: vec![found], ..RangeResponse::default() }).is_ok()
    }

    #[test]
    fn a_put_needs_a_higher_revision_than_those_that_ended_before_it() {
        let mut expected = Expected::new(1);
        expected.on_put(0, "a".into(), 0, 5).unwrap();
        expected.on_put(0, "b".into(), 0, 4).unwrap();
        expected.on_put(0, "c".into(), 5, 5).unwrap_err();
        assert_eq!((expected.revision, expected.puts), (5, 2));
    }

    #[test]
    fn a_range_needs_the_last_put_or_one_that_failed() {
        let mut expected = Expected::new(1);
        expected.on_put(0, "new".into(), 0, 5).unwrap();
        expected.on_put(0, "old".into(), 0, 4).unwrap();
        assert!(accepts(&expected, "k", "new", 5));
        for (key, value, revision) in [("k", "old", 4), ("k", "old", 5), ("j", "new", 5), ("k", "new", 6)] {
            assert!(!accepts(&expected, key, value, revision), "{key} {value} {revision}");
        }
        expected.check_range(0, b"k", &RangeResponse::default()).unwrap_err();
        expected.on_failed_put(0);
        assert!(accepts(&expected, "k", "other", 6) && !accepts(&expected, "k", "old", 4));
    }
}
