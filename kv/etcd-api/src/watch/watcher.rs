//! One watch: its options and its position.

use bytes::Bytes;
use etcd_proto::{Event, EventType, KeyValue, WatchCreateRequest, WatchFilter};
use kv_api::mvcc::{self, Rejection};
use kv_api::{Change, Item, KeyRange, KvLimits, ScanItem};
use kv_core::watch::{CountedWatch, Cursor};

use crate::Error;
use crate::backend::Slot;
use crate::convert::{key_range, key_value, signed};

/// A range may start or end just after the longest key.
const BOUND_BYTES_MAX: usize = KvLimits::APPLIED.key_bytes_max + 1;

pub(super) struct Watcher {
    pub(super) cursor: Cursor,
    /// The store's revision when the watch was created. The events up to it are a backlog.
    pub(super) created_revision: u64,
    pub(super) allows_fragments: bool,
    pub(super) wants_progress: bool,
    /// Whether the watch has sent no events since the progress timer's last tick.
    pub(super) is_quiet: bool,
    pub(super) is_progress_due: bool,
    skips_puts: bool,
    skips_deletes: bool,
    _slot: (Slot, CountedWatch),
}

/// Validates a request and returns its keys.
pub(super) fn checked_keys(request: &WatchCreateRequest) -> Result<KeyRange, Error> {
    let bytes = request.key.len().max(request.range_end.len());
    if bytes > BOUND_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "a bound of the range has {bytes} bytes, over the limit of {BOUND_BYTES_MAX}; shorten it"
        )));
    }
    if request.start_revision < 0 {
        return Err(Error::Invalid(Error::from(Rejection::Compacted { first_revision: 1 }).to_string()));
    }
    let key: &[u8] = if request.key.is_empty() { &[0] } else { &request.key };
    // Copy the keys, so that the watch does not keep the request's buffer.
    let keys = key_range(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end));
    if keys.is_empty() { Err(Error::Invalid("mvcc: watcher range is empty".into())) } else { Ok(keys) }
}

impl Watcher {
    /// Creates a watch. `revision` is the store's current revision. Unknown filters are ignored, as in etcd.
    pub(super) fn new(
        request: &WatchCreateRequest,
        keys: KeyRange,
        revision: u64,
        slot: (Slot, CountedWatch),
    ) -> Watcher {
        let next_revision =
            if request.start_revision == 0 { revision + 1 } else { request.start_revision.unsigned_abs() };
        Watcher {
            cursor: Cursor {
                keys,
                next_revision,
                may_be_compacted: next_revision <= revision,
                with_previous: request.prev_kv,
            },
            created_revision: revision,
            allows_fragments: request.fragment,
            wants_progress: request.progress_notify,
            is_quiet: true,
            is_progress_due: false,
            skips_puts: request.filters.contains(&WatchFilter::Noput.into()),
            skips_deletes: request.filters.contains(&WatchFilter::Nodelete.into()),
            _slot: slot,
        }
    }

    /// Returns the event as this watch sends it, or `None` if the watch skips it.
    pub(super) fn select(&self, event: &mvcc::Event) -> Option<Event> {
        let Change { revision, key, item } = &event.change;
        let is_skipped = if item.is_some() { self.skips_puts } else { self.skips_deletes };
        if is_skipped {
            return None;
        }
        let with_key = |item: &Item| key_value(ScanItem { key: key.clone(), item: item.clone() });
        let (kind, kv) = match item {
            Some(item) => (EventType::Put, with_key(item)),
            None => (
                EventType::Delete,
                KeyValue { key: key.0.clone(), mod_revision: signed(*revision), ..KeyValue::default() },
            ),
        };
        let prev_kv = event.previous.as_ref().filter(|_| self.cursor.with_previous).map(with_key);
        Some(Event { r#type: kind.into(), kv: Some(kv), prev_kv })
    }
}
