//! Conversions between messages and the store's types that several services need.

use bytes::Bytes;
use etcd_proto::{KeyValue, ResponseHeader};
use kv_api::mvcc::LeaseId;
use kv_api::{Item, KeyRange, ScanItem};

use crate::{Error, NodeState, Store};

pub(crate) fn header(store: &Store, revision: u64) -> Option<ResponseHeader> {
    let NodeState { cluster_id, member_id, term } = store.node();
    Some(ResponseHeader { cluster_id, member_id, revision: signed(revision), raft_term: term })
}

/// Converts a number to the protocol's signed type.
pub(crate) fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(crate) fn key_range(key: Bytes, range_end: Bytes) -> KeyRange {
    match *range_end {
        [] => KeyRange::key(key),
        [0] => KeyRange { start: key.into(), end: None },
        _ => KeyRange { start: key.into(), end: Some(range_end.into()) },
    }
}

pub(crate) fn key_value(ScanItem { key, item }: ScanItem) -> KeyValue {
    let lease = lease_of(&item);
    let Item { value, version, create_revision, mod_revision, session: _ } = item;
    KeyValue {
        key: key.0,
        create_revision: signed(create_revision),
        mod_revision: signed(mod_revision),
        version: signed(version),
        value: value.0,
        lease,
    }
}

/// Returns the id of the item's lease, or zero if the item has no lease.
pub(crate) fn lease_of(item: &Item) -> i64 {
    item.session.and_then(LeaseId::of_owner).map_or(0, |lease| lease.0)
}

/// Converts a number to an enum value. A message may contain any number.
pub(crate) fn enum_value<E: TryFrom<i32>>(field: &str, number: i32) -> Result<E, Error> {
    E::try_from(number).map_err(|_| Error::Invalid(format!("{field} has no value {number}; use one that etcd defines")))
}
