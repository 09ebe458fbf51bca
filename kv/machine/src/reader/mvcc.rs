//! Serves reads that do not go through the log. History that this node no longer has counts as compacted.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Data, NodeId};
use kv_api::mvcc::{AlarmKind, EventPage, EventQuery, MemberAlarm, Op, Outcome, Range, Rejection, Reply};
use kv_api::{KeyRange, KvLimits, ScanItem};

use super::KvReader;
use crate::error::KvError;
use crate::mvcc::history::History;
use crate::mvcc::overlay::Overlay;
use crate::mvcc::selection::passes_filters;
use crate::mvcc::view::View;
use crate::mvcc::{Evaluator, OpError, check_revision, events};

impl KvReader {
    /// Validates and executes an operation at a single revision, with up to 64 MiB of results. A blank store has
    /// revision 1 here. May wait for the disk: a sorted range at an older revision scans all later changes.
    ///
    /// # Panics
    /// If the operation [may write](Op::may_write).
    pub fn read(&self, op: &Op) -> Result<Result<Reply, Rejection>, KvError> {
        self.read_within(op, usize::MAX)
    }

    /// Works like [`read`](KvReader::read), but also rejects a result of more than `result_bytes_max` as too large. The
    /// values of a range are loaded only once its size is known, unless the range is sorted by value.
    ///
    /// # Panics
    /// If the operation [may write](Op::may_write).
    pub fn read_within(&self, op: &Op, result_bytes_max: usize) -> Result<Result<Reply, Rejection>, KvError> {
        self.read_with_budget(op, result_bytes_max, usize::MAX)
    }

    /// Works like [`read_within`](KvReader::read_within), but also rejects more work than `work_bytes_max`.
    ///
    /// # Panics
    /// If the operation [may write](Op::may_write).
    pub fn read_with_budget(
        &self,
        op: &Op,
        result_bytes_max: usize,
        work_bytes_max: usize,
    ) -> Result<Result<Reply, Rejection>, KvError> {
        assert!(!op.may_write(), "a write must go through the log");
        self.repeat_if_removed(|| {
            op.check(&KvLimits::APPLIED)?;
            Evaluator::for_read(&mut Overlay::new(&self.store))
                .with_result_bytes_max(result_bytes_max)
                .with_work_bytes_max(work_bytes_max)
                .evaluate(op.clone())
        })
    }

    /// Like [`read`](KvReader::read) for one key at the current revision, but never waits for a disk or a large
    /// revision. Returns `None` if it would have to wait, and for any other operation.
    pub fn read_recent(&self, op: &Op) -> Option<Reply> {
        let Op::Range(range @ Range { revision: 0, limit: None | Some(1..), .. }) = op else { return None };
        let key = range.keys.single_key()?;
        op.check(&KvLimits::APPLIED).ok()?;
        let state = self.store.try_read()?;
        let (indexed, revision) = (state.get(key), state.revision.max(1));
        let item = match indexed.filter(|indexed| passes_filters(range, indexed.into())) {
            Some(indexed) if range.keys_only => Some(indexed.with_value(Data::default())),
            Some(indexed) => Some(self.store.item_in_memory(state, &indexed)?),
            None => None,
        };
        let items = item.map_or_else(Vec::new, |item| vec![ScanItem { key: key.clone(), item }]);
        let outcome = Outcome::Range { items, more: false, count: indexed.is_some().into() };
        Some(Reply { revision, outcome })
    }

    /// Returns the next page of events. May wait for the disk. Rejects a revision that is compacted or has over 256 MiB
    /// of events.
    pub fn events(&self, query: &EventQuery) -> Result<Result<EventPage, Rejection>, KvError> {
        let history = History { store: &self.store, may_block: true };
        self.repeat_if_removed(|| events::read(&history, query, self.compacted().unwrap_or(0)))
    }

    /// Like [`events`](KvReader::events), but ignores [`compacted`](KvReader::compacted). Use it for a watch that is up
    /// to date: a node may apply changes together with their compaction.
    pub fn live_events(&self, query: &EventQuery) -> Result<Result<EventPage, Rejection>, KvError> {
        self.repeat_if_removed(|| events::read(&History { store: &self.store, may_block: true }, query, 0))
    }

    /// Like [`events`](KvReader::events), but never waits for a disk. Returns `None` if it would have to wait, if a
    /// page would visit thousands of changes, or if a compaction affects the page.
    pub fn events_recent(&self, query: &EventQuery) -> Option<EventPage> {
        if self.store.try_read()?.compacted() >= Some(query.from_revision) {
            return None;
        }
        events::read(&History { store: &self.store, may_block: false }, query, 0).ok()
    }

    /// Returns the sum of the hashes of all items at a revision, which is equal on all replicas. Zero means the current
    /// revision. For an older revision, this visits all keys.
    pub fn hash_at(&self, revision: i64) -> Result<Result<u64, Rejection>, KvError> {
        self.repeat_if_removed(|| {
            let state = self.store.read();
            let (current, (.., current_hash)) = (View::current(&state), state.counts());
            if revision == 0 || u64::try_from(revision) == Ok(current.revision) {
                return Ok(current_hash);
            }
            let revision = check_revision(revision, state.compacted().unwrap_or(0), current.revision)?;
            drop(state);
            let mut hash = 0_u64;
            current.rewind(&self.store, revision)?.for_each(&self.store, &KeyRange::default(), &mut |key, item| {
                hash = hash.wrapping_add(item.hash(key));
                Ok(())
            })?;
            Ok(hash)
        })
    }

    /// Returns the revision of the last compaction, if any.
    pub fn compacted(&self) -> Option<u64> {
        self.store.summary(|summary| summary.mvcc.as_ref()?.compacted)
    }

    /// Returns the etcd client URL of each current member that has published one.
    pub fn client_urls(&self) -> BTreeMap<NodeId, String> {
        self.store.summary(|summary| summary.mvcc.as_ref().map(|mvcc| mvcc.client_urls.clone())).unwrap_or_default()
    }

    /// Returns the current members whose peer URL was given with `http`.
    pub fn http_peers(&self) -> BTreeSet<NodeId> {
        self.store.summary(|summary| summary.mvcc.as_ref().map(|mvcc| mvcc.http_peers.clone())).unwrap_or_default()
    }

    /// Returns the alarms that admins have raised.
    pub fn alarms(&self) -> BTreeSet<MemberAlarm> {
        self.store.summary(|summary| summary.mvcc.as_ref().map(|mvcc| mvcc.alarms.clone())).unwrap_or_default()
    }

    /// Returns the kind of the raised alarm that rejects the most, if any alarm is raised.
    pub fn strictest_alarm(&self) -> Option<AlarmKind> {
        self.store.summary(|summary| summary.mvcc.as_ref()?.alarms.last().map(|alarm| alarm.kind))
    }

    /// Returns whether an mvcc command was ever applied. From then on, builds without these commands refuse the tables.
    pub fn uses_mvcc(&self) -> bool {
        self.store.summary(|summary| summary.mvcc.is_some())
    }

    pub(super) fn repeat_if_removed<R>(
        &self,
        read: impl Fn() -> Result<R, OpError>,
    ) -> Result<Result<R, Rejection>, KvError> {
        self.store.repeat_if_removed(|| match read() {
            Ok(found) => Ok(Ok(found)),
            Err(OpError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(OpError::Read(error)) => Err(error),
        })
    }
}
