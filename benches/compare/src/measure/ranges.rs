//! Measures ranges over one prefix through etcd's API, as a kube-apiserver sends them. An operation is one range.
//!
//! Each response must have the right count, and exactly the expected keys as they were at the expected revision.

use std::cell::RefCell;
use std::time::Duration;

use compare::BoxError;
use etcd_proto::kv_client::KvClient;
use etcd_proto::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op};
use futures_util::future::try_join_all;
use local_cluster::etcd::{Channel, channel, range_request};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::{PAGE_ITEMS, Violation, closed_loop};
use crate::plan::Ranges;
use crate::results::Point;

pub(super) const PREFIX: &str = "/registry/bench/";
pub(super) const PREFIX_END: &str = "/registry/bench0";
/// The largest transaction that etcd accepts by default.
const PUTS_PER_TXN: usize = 128;
const TXNS_IN_FLIGHT: usize = 4;
/// Before pages are read at an older revision, one in this many keys is overwritten.
const OVERWRITTEN_STEP: usize = 100;

/// Writes the keys of the case.
pub(super) async fn write_keys(cluster: &Cluster<'_>) -> Result<(), BoxError> {
    write_every(cluster, 1).await
}

/// The keys must have been [written](write_keys).
pub(super) async fn measure(ranges: Ranges, cluster: &Cluster<'_>) -> Result<Point, BoxError> {
    let (case, revision) = (cluster.setup.case, current_revision(cluster).await?);
    if ranges == Ranges::OlderPages {
        write_every(cluster, OVERWRITTEN_STEP).await?;
    }
    let load =
        Load { ranges, keys: case.keys, key_bytes: case.key_bytes, value_bytes: case.fixed_value_bytes(), revision };
    // Each client has its own connection: an operation takes an idle connection, or opens another one.
    let idle = RefCell::new(vec![connect(cluster)]);
    let operation = async |number: u64| {
        let mut client = idle.borrow_mut().pop().unwrap_or_else(|| connect(cluster));
        let response = client.range(load.request(number)).await?.into_inner();
        idle.borrow_mut().push(client);
        load.check(number, &response).map_err(BoxError::from)
    };
    Ok(closed_loop::measure(cluster, "range", load.cycle(), operation).await?.0)
}

pub(super) async fn current_revision(cluster: &Cluster<'_>) -> Result<i64, BoxError> {
    let header = connect(cluster).range(range_request(PREFIX)).await?.into_inner().header;
    Ok(header.ok_or("a response has no header")?.revision)
}

pub(super) fn connect(cluster: &Cluster<'_>) -> KvClient<Channel> {
    let (channel, origin) = channel(cluster.nodes[&cluster.client()].etcd);
    KvClient::with_origin(channel, origin).max_decoding_message_size(i32::MAX as usize)
}

/// Writes the first key, and every key that is a multiple of `step` keys after it.
pub(super) async fn write_every(cluster: &Cluster<'_>, step: usize) -> Result<(), BoxError> {
    let case = cluster.setup.case;
    let mut keys = Vec::from_iter((0..case.keys).step_by(step).map(|number| key(number, case.key_bytes)));
    if case.random_order {
        keys.shuffle(&mut rand::rng());
    }
    write(cluster, &keys, 0).await
}

/// Writes these keys in this order, with a lease unless `lease` is zero.
pub(super) async fn write(cluster: &Cluster<'_>, keys: &[String], lease: i64) -> Result<(), BoxError> {
    let (case, client) = (cluster.setup.case, connect(cluster));
    for in_flight in keys.chunks(PUTS_PER_TXN * TXNS_IN_FLIGHT) {
        let txns = in_flight.chunks(PUTS_PER_TXN).map(|keys| {
            let success = keys.iter().map(|key| put(key.clone(), case.fixed_value_bytes(), lease)).collect();
            let (mut client, txn) = (client.clone(), TxnRequest { success, ..TxnRequest::default() });
            async move { client.txn(txn).await }
        });
        let written = timeout(Duration::from_millis(case.timeout_ms), try_join_all(txns)).await;
        written.map_err(|_| "writing the keys has timed out; raise timeout_ms")??;
    }
    Ok(())
}

/// Returns a put of random bytes, because the store compresses.
fn put(key: String, value_bytes: usize, lease: i64) -> RequestOp {
    let mut value = vec![0_u8; value_bytes];
    rand::rng().fill(&mut value[..]);
    let put = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

/// Returns a key, which is padded if it is shorter than `key_bytes`.
pub(super) fn key(number: u64, key_bytes: usize) -> String {
    format!("{:.<key_bytes$}", format!("{PREFIX}{number:08}"))
}

/// The requests of a case, by their number, and the responses that they must get.
struct Load {
    ranges: Ranges,
    keys: u64,
    key_bytes: usize,
    value_bytes: usize,
    /// The revision that every response must show.
    revision: i64,
}

impl Load {
    /// Returns the maximum number of keys in a response.
    fn limit(&self) -> u64 {
        match self.ranges {
            Ranges::Pages | Ranges::OlderPages => PAGE_ITEMS,
            Ranges::First => 1,
            Ranges::All => self.keys,
        }
    }

    /// Returns the number of different requests. A page's count may cost more the more keys follow the page.
    fn cycle(&self) -> u64 {
        if self.ranges == Ranges::First { 1 } else { self.keys.div_ceil(self.limit()) }
    }

    fn first_key(&self, number: u64) -> u64 {
        (number % self.cycle()) * self.limit()
    }

    /// Like the apiserver, a later page begins just after the last key, and names the revision of the first page.
    fn request(&self, number: u64) -> RangeRequest {
        let first = self.first_key(number);
        let start = if first == 0 { PREFIX.to_owned() } else { key(first - 1, self.key_bytes) + "\0" };
        RangeRequest {
            key: start.into(),
            range_end: PREFIX_END.into(),
            limit: if self.ranges == Ranges::All { 0 } else { self.limit() as i64 },
            revision: if first > 0 || self.ranges == Ranges::OlderPages { self.revision } else { 0 },
            ..RangeRequest::default()
        }
    }

    fn check(&self, number: u64, response: &RangeResponse) -> Result<(), Violation> {
        let first = self.first_key(number);
        let count = self.keys - first;
        let found = (response.kvs.len() as u64, response.count as u64, response.more);
        let expected = (count.min(self.limit()), count, count > self.limit());
        if found != expected {
            return Err(Violation(format!("a range has {found:?} as items, count and more, instead of {expected:?}")));
        }
        for (name, item) in (first..).map(|number| key(number, self.key_bytes)).zip(&response.kvs) {
            if item.key != name || item.value.len() != self.value_bytes || item.mod_revision > self.revision {
                return Err(Violation(format!("a range lacks {name} as it was at revision {}", self.revision)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use etcd_proto::KeyValue;

    use super::*;

    fn load(ranges: Ranges) -> Load {
        Load { ranges, keys: 1002, key_bytes: 0, value_bytes: 1, revision: 9 }
    }

    #[test]
    fn later_pages_continue_after_the_last_key_at_the_first_revision() {
        for (ranges, number, start, limit, revision) in [
            (Ranges::Pages, 0, PREFIX, 500, 0),
            (Ranges::Pages, 2, "/registry/bench/00000999\0", 500, 9),
            (Ranges::Pages, 3, PREFIX, 500, 0),
            (Ranges::OlderPages, 0, PREFIX, 500, 9),
            (Ranges::First, 5, PREFIX, 1, 0),
            (Ranges::All, 5, PREFIX, 0, 0),
        ] {
            let request = load(ranges).request(number);
            assert_eq!((&request.key[..], request.limit, request.revision), (start.as_bytes(), limit, revision));
        }
    }

    #[test]
    fn a_wrong_count_or_a_missing_or_newer_key_is_a_violation() {
        let is_right = |items: &[(u64, i64)], count: i64| {
            let item = |&(number, mod_revision): &(u64, i64)| KeyValue {
                key: key(number, 0).into(),
                value: "v".into(),
                mod_revision,
                ..KeyValue::default()
            };
            let response = RangeResponse { kvs: items.iter().map(item).collect(), count, ..RangeResponse::default() };
            load(Ranges::OlderPages).check(2, &response).is_ok()
        };
        assert!(is_right(&[(1000, 9), (1001, 2)], 2));
        assert!(!is_right(&[(1000, 9), (1001, 2)], 1002));
        assert!(!is_right(&[(1000, 9)], 2));
        assert!(!is_right(&[(999, 9), (1001, 2)], 2));
        assert!(!is_right(&[(1000, 10), (1001, 2)], 2));
    }
}
