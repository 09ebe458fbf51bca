//! Reads all keys at one revision, and the leases, through etcd's API.
//!
//! That API limits a page only by its number of keys. So the limit follows the sizes in the previous page, and a page
//! that is still too large is cancelled and requested again with a lower limit.
//!
//! etcd counts all keys up to the end of the range for each page. With an open end, a copy would take quadratic time. So
//! a page ends with the keys that share a prefix with its start, and the length of that prefix follows the counts.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_proto::{
    KeyValue, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse,
};
use futures_util::future::try_join_all;
use kv_api::mvcc::LeaseId;
use kv_api::{ImportedLease, Item, ScanItem};

use super::etcd::Etcd;
use crate::error::CliError;
use crate::grpc::{GrpcError, Method};

/// The intended size of a page.
const PAGE_BYTES: usize = 4 << 20;
const FIRST_PAGE_KEYS: usize = 8;
/// The maximum number of keys in a page, which is also the default page size of kubectl.
const PAGE_KEYS_MAX: usize = 500;
/// A range is narrowed if it has more keys than this many pages.
const COUNTED_PAGES_MAX: u64 = 16;
const CONCURRENT_CALLS_MAX: usize = 64;
/// The gRPC code for a revision that is compacted or in the future.
const OUT_OF_RANGE: u32 = 11;
/// As a key, this is the lowest key. As the end of a range, it means that the range has no end.
pub(super) const ZERO: Bytes = Bytes::from_static(&[0]);

/// The keys of one revision, in pages.
pub(super) struct Pages<'a> {
    etcd: &'a Etcd,
    pub(super) revision: u64,
    /// The number of keys at that revision.
    pub(super) keys: u64,
    keys_read: u64,
    /// The start of the next page, or `None` after the last page.
    start: Option<Bytes>,
    limit: usize,
    /// The length of the prefix of `start` within which the next page lies.
    prefix_bytes: usize,
}

impl<'a> Pages<'a> {
    /// Selects the current revision.
    pub(super) async fn start(etcd: &'a Etcd) -> Result<Pages<'a>, CliError> {
        let request = RangeRequest { key: ZERO, range_end: ZERO, count_only: true, ..RangeRequest::default() };
        let response: RangeResponse = etcd.call(Method::Range, &request).await.map_err(|error| etcd.failed(error))?;
        let (revision, keys) = (unsigned(response.header.unwrap_or_default().revision), unsigned(response.count));
        Ok(Pages { etcd, revision, keys, keys_read: 0, start: Some(ZERO), limit: FIRST_PAGE_KEYS, prefix_bytes: 0 })
    }

    /// Returns the next items in key order, or `None` once all keys were read.
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<ScanItem>>, CliError> {
        while let Some(start) = self.start.take() {
            let end = prefix_end(&start, self.prefix_bytes);
            let page = self.read(start, end.clone().unwrap_or(ZERO)).await?;
            self.prefix_bytes = next_prefix_bytes(self.prefix_bytes, &page, self.limit);
            self.start = next_start(&page, end);
            let items: Vec<ScanItem> = page.kvs.into_iter().map(item_of).collect();
            self.keys_read += items.len() as u64;
            if page.more {
                self.limit = next_limit(items.len(), items.iter().map(ScanItem::bytes).sum());
            }
            if !items.is_empty() {
                return Ok(Some(items));
            }
        }
        if self.keys_read == self.keys {
            return Ok(None);
        }
        Err(CliError::Failed(format!(
            "{} keys were read, but revision {} has {}; check that all endpoints belong to one cluster",
            self.keys_read, self.revision, self.keys
        )))
    }

    async fn read(&mut self, key: Bytes, range_end: Bytes) -> Result<RangeResponse, CliError> {
        let revision = self.revision.cast_signed();
        let mut request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        loop {
            // The cast is exact: the limit is small.
            request.limit = self.limit as i64;
            let outcome = self.etcd.call::<RangeResponse>(Method::Range, &request).await;
            match outcome {
                Err(GrpcError::TooLarge { .. }) if self.limit > 1 => self.limit = self.limit.div_ceil(8),
                Err(GrpcError::Status { code: OUT_OF_RANGE, message }) if message.contains("compacted") => {
                    return Err(CliError::Failed(format!(
                        "revision {revision} was compacted while it was being copied; stop the programs that write to \
                         the source or compact it, such as kube-apiserver, and run the command again"
                    )));
                }
                outcome => return outcome.map_err(|error| self.etcd.failed(error)),
            }
        }
    }
}

/// Returns the limit that follows a page of this size. It at most doubles, because the next values may be larger.
fn next_limit(keys: usize, bytes: usize) -> usize {
    (PAGE_BYTES * keys / bytes.max(1)).min(2 * keys).clamp(1, PAGE_KEYS_MAX)
}

/// Returns the end of the keys that share `prefix_bytes` bytes with `key`, or `None` if these are all later keys.
fn prefix_end(key: &[u8], prefix_bytes: usize) -> Option<Bytes> {
    let last = key.iter().take(prefix_bytes).rposition(|byte| *byte < u8::MAX)?;
    Some([&key[..last], &[key[last] + 1]].concat().into())
}

fn next_start(page: &RangeResponse, end: Option<Bytes>) -> Option<Bytes> {
    page.kvs.last().filter(|_| page.more).map(|last| key_after(&last.key)).or(end)
}

/// Narrows a range with many keys to the prefix that a whole page shares, and widens a range with few keys.
fn next_prefix_bytes(prefix_bytes: usize, page: &RangeResponse, limit: usize) -> usize {
    match (page.kvs.first(), page.kvs.last()) {
        (Some(first), Some(last)) if unsigned(page.count) > COUNTED_PAGES_MAX * limit as u64 => {
            first.key.iter().zip(&last.key).take_while(|(one, other)| one == other).count().max(prefix_bytes + 1)
        }
        _ if page.more || 2 * page.kvs.len() >= limit => prefix_bytes,
        (Some(_), _) => prefix_bytes.saturating_sub(1),
        // A long prefix may be followed by many empty ranges.
        (None, _) => prefix_bytes * 3 / 4,
    }
}

/// Returns the lowest key that is greater than `key`.
pub(super) fn key_after(key: &[u8]) -> Bytes {
    let mut next = key.to_vec();
    next.push(0);
    next.into()
}

/// Returns the store's current revision.
pub(super) async fn current_revision(etcd: &Etcd) -> Result<u64, CliError> {
    let request = RangeRequest { key: ZERO, count_only: true, ..RangeRequest::default() };
    let response: RangeResponse = etcd.call(Method::Range, &request).await.map_err(|error| etcd.failed(error))?;
    Ok(unsigned(response.header.unwrap_or_default().revision))
}

/// Returns whether a read at this revision succeeds.
pub(super) async fn is_readable(etcd: &Etcd, revision: u64) -> Result<bool, CliError> {
    let request = RangeRequest { key: ZERO, revision: revision.cast_signed(), ..RangeRequest::default() };
    match etcd.call::<RangeResponse>(Method::Range, &request).await {
        Ok(_) => Ok(true),
        Err(GrpcError::Status { code: OUT_OF_RANGE, .. }) => Ok(false),
        Err(error) => Err(etcd.failed(error)),
    }
}

/// Returns the leases that exist now, in the order of their ids. A member of etcd lists only the leases that it has
/// applied, so the leases in `ids` are looked up even if they are not listed.
pub(super) async fn read_leases(etcd: &Etcd, mut ids: BTreeSet<i64>) -> Result<Vec<ImportedLease>, CliError> {
    let listed = etcd.call::<LeaseLeasesResponse>(Method::LeaseLeases, &LeaseLeasesRequest {}).await;
    ids.extend(listed.map_err(|error| etcd.failed(error))?.leases.iter().map(|lease| lease.id));
    let (ids, mut leases): (Vec<i64>, Vec<ImportedLease>) = (ids.into_iter().collect(), Vec::new());
    for chunk in ids.chunks(CONCURRENT_CALLS_MAX) {
        leases.extend(try_join_all(chunk.iter().map(|id| read_lease(etcd, *id))).await?.into_iter().flatten());
    }
    Ok(leases)
}

async fn read_lease(etcd: &Etcd, id: i64) -> Result<Option<ImportedLease>, CliError> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let found = etcd.call::<LeaseTimeToLiveResponse>(Method::LeaseTimeToLive, &request).await;
    let found = found.map_err(|error| etcd.failed(error))?;
    // etcd rounds the remaining time down, and the lease must not expire earlier than its holder expects.
    let (ttl_s, remaining_s) = (unsigned(found.granted_ttl), unsigned(found.ttl) + 1);
    Ok((ttl_s > 0).then_some(ImportedLease { id, ttl_s, remaining_s }))
}

/// Splits a page into non-empty parts within these limits. An item over `bytes_max` gets a part of its own.
pub(super) fn split(items: Vec<ScanItem>, items_max: usize, bytes_max: usize) -> Vec<Vec<ScanItem>> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for item in items {
        if !part.is_empty() && (part.len() == items_max || bytes + item.bytes() > bytes_max) {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += item.bytes();
        part.push(item);
    }
    if !part.is_empty() {
        parts.push(part);
    }
    parts
}

/// Returns the id of the item's lease, or zero if it has none.
pub(super) fn lease_of(item: &Item) -> i64 {
    item.session.and_then(LeaseId::of_owner).map_or(0, |lease| lease.0)
}

fn item_of(found: KeyValue) -> ScanItem {
    let item = Item {
        value: found.value.into(),
        version: unsigned(found.version),
        create_revision: unsigned(found.create_revision),
        mod_revision: unsigned(found.mod_revision),
        session: (found.lease != 0).then_some(LeaseId(found.lease).as_owner()),
    };
    ScanItem { key: found.key.into(), item }
}

fn unsigned(number: i64) -> u64 {
    number.try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_sizes_and_grows_slowly() {
        let limits = [(8, 800), (400, 40_000), (100, 10 << 20), (1, 9 << 20), (0, 0)];
        assert_eq!(limits.map(|(keys, bytes)| next_limit(keys, bytes)), [16, PAGE_KEYS_MAX, 40, 1, 1]);
    }

    /// Pages through sorted keys like [`Pages`]. Returns the number of requests and of the keys that they count.
    fn cost_of_copy(keys: &[Bytes]) -> (usize, usize) {
        let (mut start, mut prefix_bytes, mut read, mut cost) = (Some(ZERO), 0, 0, (0, 0));
        while let Some(from) = start {
            let end = prefix_end(&from, prefix_bytes);
            assert_eq!(keys.partition_point(|key| *key < from), read);
            let count = keys[read..].partition_point(|key| end.as_ref().is_none_or(|end| key < end));
            let found =
                keys[read..][..count.min(100)].iter().map(|key| KeyValue { key: key.clone(), ..KeyValue::default() });
            let page = RangeResponse { kvs: found.collect(), more: count > 100, count: count as i64, header: None };
            (read, cost) = (read + page.kvs.len(), (cost.0 + 1, cost.1 + count));
            prefix_bytes = next_prefix_bytes(prefix_bytes, &page, 100);
            start = next_start(&page, end);
        }
        assert_eq!(read, keys.len());
        cost
    }

    #[test]
    fn a_copy_counts_each_key_a_few_times() {
        let shapes: [fn(u64) -> Vec<u8>; 4] = [
            |number| format!("/registry/pods/{number}").into(),
            |number| format!("/{}/a long common part/{number:08}", number % 7).into(),
            |number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().into(),
            |number| (u64::MAX - number).to_be_bytes().into(),
        ];
        for shape in shapes {
            let mut keys: Vec<Bytes> = (0..100_000).map(|number| shape(number).into()).collect();
            keys.sort();
            // With an open end, there are 1,000 requests, and each key is counted 500 times.
            let (requests, counted) = cost_of_copy(&keys);
            assert!(requests < 3000 && counted < 40 * keys.len(), "{:?}: {requests}, {counted}", keys[0]);
        }
    }

    #[test]
    fn parts_are_bounded_by_items_and_by_bytes() {
        let item = |bytes: usize| item_of(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() });
        let parts = split([0, 0, 0, 0, 9000, 3000, 3000].map(item).to_vec(), 3, 5000);
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [3, 1, 1, 1, 1]);
        assert!(split(Vec::new(), 3, 5000).is_empty());
    }
}
