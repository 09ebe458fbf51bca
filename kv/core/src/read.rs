//! Reads the state machine for clients.
//!
//! ```text
//!   barrier ─▶ permissions ─▶ in memory? ─ yes ─▶ the result, on the caller's thread
//!                                 └─ no ─▶ a queue ─▶ a thread that may wait for the disk
//! ```
//!
//! A read is linearizable if it follows a barrier. Permissions are checked after the barrier, so that every revocation
//! acknowledged before the read applies to it. A read that has waited in a queue is checked again, so that it never
//! returns a value written after a revocation.

mod list;
mod queue;
mod ranges;
mod txn;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus_api::{Data, NodeId};
use kv_api::mvcc::{EventPage, EventQuery, LeaseId, LeaseInfo, MemberAlarm, Op, Rejection, Reply};
use kv_api::protocol::Consistency;
use kv_api::{CommandError, Item, KeyRange, KvLimits, Quantity, ScanPage, SessionId, SessionPage};
use kv_machine::{KvError, KvReader, ScanLimits};

use crate::auth::{Auth, Need, Permissions, Principal};
use crate::backend::{Backend, SharedBarrier};
use crate::error::Error;
use crate::fairness::Account;
use crate::memory::{Memory, MemoryPool, Reservation};
use queue::ReadQueue;
use ranges::{Cost, RangeQueues};

pub use crate::backend::READS_MAX;
pub use kv_machine::{Listed, Listing};
pub use queue::WAITING_MAX;

/// The maximum number of items in a page of a scan, or of the list of sessions.
pub const PAGE_ITEMS_MAX: u64 = 1000;
/// The maximum number of single-key reads that are sent to a thread as one batch. Each read may return 1.5 MiB.
const KEY_BATCH_MAX: usize = 32;

/// Serves the reads of all front ends.
///
/// # Errors
/// In addition to the errors that it names, a method that reads the tables fails with [`Error::Busy`] if too many reads
/// are queued, with the code `Stopping` if the node is stopping or installing a snapshot, and with the code `Internal`
/// if the tables are damaged.
pub struct Reader {
    backend: Arc<Backend>,
    auth: Arc<Auth>,
    memory: MemoryPool,
    results: MemoryPool,
    keys: ReadQueue,
    /// The queue for scans, whose pages are small. Multi-version ranges may visit every key, so they have separate
    /// queues.
    scans: ReadQueue,
    ranges: RangeQueues,
    linearizable: Arc<SharedBarrier>,
    lease: Arc<SharedBarrier>,
    events: ReadQueue,
    /// The queue for short reads that wait only for the state machine's lock. Writes at a space limit need these
    /// reads, so they must not wait behind ranges.
    state: ReadQueue,
    live_event_reads: AtomicU64,
}

/// The result of [`Reader::try_get`].
#[derive(Debug)]
pub enum Lookup {
    /// The item of the key, if the key exists.
    Found(Option<Item>),
    /// The read would have to wait. Pass it to [`Reader::finish_gets`].
    Pending(PendingGet),
}

/// An authorized read of a key whose value is not immediately available in memory.
#[derive(Debug)]
pub struct PendingGet {
    key: Data,
    /// An upper bound on the size of the value, in bytes.
    pub value_bytes: usize,
}

impl Reader {
    pub(crate) fn new(backend: Arc<Backend>, auth: Arc<Auth>, memory: &Memory) -> Reader {
        let [keys, scans, events, state] =
            [KEY_BATCH_MAX, 1, 1, 1].map(|batch_max| ReadQueue::new(backend.kv.clone(), batch_max));
        let ranges = RangeQueues::new(&backend.kv);
        let [linearizable, lease] = [Consistency::Linearizable, Consistency::Lease]
            .map(|consistency| SharedBarrier::new(backend.clone(), consistency));
        Reader {
            backend,
            auth,
            memory: memory.reads.clone(),
            results: memory.results.clone(),
            linearizable,
            lease,
            keys,
            scans,
            ranges,
            events,
            state,
            live_event_reads: AtomicU64::new(0),
        }
    }

    /// Waits until a following read has the given consistency. Returns immediately for a stale read.
    ///
    /// # Errors
    /// [`Error::Log`], [`Error::NoQuorum`] or [`Error::Unavailable`] if no quorum confirms the leader within `timeout`;
    /// [`Error::Removed`] if this node is no longer a member.
    pub async fn barrier(&self, consistency: Consistency, timeout: Duration) -> Result<(), Error> {
        self.backend.barrier(consistency, timeout).await
    }

    /// Works like [`Reader::barrier`], but concurrent callers share one barrier, with the longest of their timeouts.
    /// Under load, a caller waits up to about 6 ms for its barrier to start.
    ///
    /// # Errors
    /// The errors of [`Reader::barrier`]; [`Error::Busy`] if 65,536 reads are already waiting.
    pub async fn shared_barrier_as(&self, consistency: Consistency, timeout: Duration) -> Result<(), Error> {
        match consistency {
            Consistency::Linearizable => self.linearizable.pass(timeout).await,
            Consistency::Lease => self.lease.pass(timeout).await,
            Consistency::Stale => Ok(()),
        }
    }

    /// Passes a linearizable [shared barrier](Reader::shared_barrier_as) with the node's request timeout.
    ///
    /// # Errors
    /// The errors of [`Reader::shared_barrier_as`].
    pub async fn shared_barrier(&self) -> Result<(), Error> {
        self.linearizable.pass(self.backend.settings.request_timeout).await
    }

    /// Returns the current revision, which is zero for a blank store. A later read sees at least this revision.
    pub fn revision(&self) -> u64 {
        self.backend.kv.revision()
    }

    /// Returns the revision at which this cluster has continued after a restore or a recovery, or zero.
    pub fn restored_at(&self) -> u64 {
        self.backend.kv.restored_at()
    }

    /// Returns the item of a key, or `None` if the key does not exist. Call [`Reader::barrier`] first for a
    /// linearizable read.
    ///
    /// # Errors
    /// [`Error::Auth`] if the principal may not read the key.
    pub async fn get(&self, principal: &Principal, key: Data) -> Result<Option<Item>, Error> {
        let permissions =
            self.auth.permissions_for(principal, &|permissions| permissions.check(Need::Get(&key))).await?;
        match self.try_get(&permissions, key)? {
            Lookup::Found(item) => Ok(item),
            Lookup::Pending(get) => self.finish_gets(principal, vec![get]).await?.remove(0),
        }
    }

    /// Works like [`Reader::get`], but returns [`Lookup::Pending`] instead of waiting.
    ///
    /// # Errors
    /// [`Error::Auth`] if the permissions do not allow reading the key.
    pub fn try_get(&self, permissions: &Permissions, key: Data) -> Result<Lookup, Error> {
        permissions.check(Need::Get(&key))?;
        Ok(match self.backend.kv.get_recent(&key) {
            Ok(item) => Lookup::Found(item),
            Err(value_bytes) => Lookup::Pending(PendingGet { key, value_bytes }),
        })
    }

    /// Completes pending reads as one batch, and returns their results in the same order.
    ///
    /// # Errors
    /// The whole call fails with [`Error::Busy`] or [`Error::Stopping`]. A single read fails with [`Error::Auth`] if
    /// its permission was revoked while it waited.
    pub async fn finish_gets(
        &self,
        principal: &Principal,
        gets: Vec<PendingGet>,
    ) -> Result<Vec<Result<Option<Item>, Error>>, Error> {
        let bytes = gets.iter().map(|get| get.value_bytes).sum();
        let _reservation = self.reserve_values(self.auth.account(principal), bytes).await?;
        let found: Vec<_> =
            self.keys.run(move |kv| gets.into_iter().map(|get| (kv.get(&get.key), get.key)).collect()).await?;
        let permissions = self.auth.permissions(principal);
        let check = |(item, key): (Result<_, KvError>, Data)| {
            permissions.check(Need::Get(&key))?;
            item.map_err(|error| self.backend.machine_error(error))
        };
        Ok(found.into_iter().map(check).collect())
    }

    /// Waits for memory for values that are about to be read. The reservation may end when the values are returned,
    /// because the caller then counts them as its response.
    async fn reserve_values(&self, account: Account, bytes: usize) -> Result<Reservation, Error> {
        self.memory.for_account(account).reserve(bytes, self.backend.settings.request_timeout).await
    }

    /// Checks a key that is to be read. `--key-bytes-max` does not apply, because keys may be older than its value.
    ///
    /// # Errors
    /// [`CommandError`] if no key of this length can exist.
    pub fn check_key(&self, key: &[u8]) -> Result<(), CommandError> {
        KvLimits::APPLIED.check_key(key)
    }

    /// Checks the length of a range's bounds. A bound may be one byte longer than the longest key, because appending a
    /// zero byte to a key gives the next key.
    ///
    /// # Errors
    /// [`CommandError::TooLarge`] if a bound is longer.
    pub fn check_range(&self, range: &KeyRange) -> Result<(), CommandError> {
        let longest = range.start.len().max(range.end.as_ref().map_or(0, |end| end.len()));
        Quantity::KeyBytes.check(longest, KvLimits::APPLIED.key_bytes_max + 1)
    }

    /// Returns the maximum total size of the items in a page of a scan, in bytes.
    pub fn page_bytes_max(&self) -> usize {
        ScanLimits::default().bytes_max
    }

    /// Returns the first items of a range: at most `limit` and at most [`PAGE_ITEMS_MAX`], but at least one item unless
    /// the range is empty.
    ///
    /// # Errors
    /// [`Error::Command`] if a bound is too long; [`Error::Auth`] if the principal may not read the range.
    pub async fn scan(&self, principal: &Principal, range: KeyRange, limit: u64) -> Result<ScanPage, Error> {
        self.check_range(&range)?;
        self.auth.authorize(principal, Need::Range(&range)).await?;
        let limits = ScanLimits { items_max: page_items(limit), ..ScanLimits::default() };
        let (page, range) = self.scans.run(move |kv| (kv.scan(&range, limits), range)).await?;
        self.auth.permissions(principal).check(Need::Range(&range))?;
        page.map_err(|error| self.backend.machine_error(error))
    }

    /// Returns up to `limit` open sessions that follow `after`. `limit` is clamped to between 1 and [`PAGE_ITEMS_MAX`].
    /// The caller must check that the client is an admin.
    pub async fn sessions(&self, after: Option<SessionId>, limit: u64) -> Result<SessionPage, Error> {
        self.scans.run(move |kv| kv.open_sessions(after, page_items(limit))).await
    }
}

/// These multi-version reads check no permissions, because locks and elections combine several of them. The caller must
/// check the permissions before it sends a result.
impl Reader {
    /// Executes a read-only operation on one consistent state. The operation must not contain a write.
    ///
    /// # Errors
    /// [`Error::Mvcc`] if the operation is invalid, its revision is unavailable, or its result is too large.
    pub async fn execute(&self, op: &Op) -> Result<Reply, Error> {
        if let Some(reply) = self.backend.kv.read_recent(op) {
            return Ok(reply);
        }
        // Box this future, to keep the futures of reads from memory small.
        Ok(Box::pin(self.execute_on_thread(Account::Unlimited, op.clone())).await?.0)
    }

    /// Works like [`Reader::execute`], for an operation whose size a client has chosen. The read is charged to the
    /// principal's account. Keep the reservation until the result is encoded.
    ///
    /// # Errors
    /// The errors of [`Reader::execute`]; [`Error::Busy`] if no memory for a large result becomes free in time.
    pub async fn execute_for(&self, principal: &Principal, op: &Op) -> Result<(Reply, Reservation), Error> {
        if let Some(reply) = self.backend.kv.read_recent(op) {
            return Ok((reply, Reservation::default()));
        }
        Box::pin(self.execute_on_thread(self.auth.account(principal), op.clone())).await
    }

    async fn execute_on_thread(&self, account: Account, op: Op) -> Result<(Reply, Reservation), Error> {
        let key = match &op {
            Op::Range(range) if range.revision == 0 => range.keys.single_key(),
            _ => None,
        };
        let Some(key) = key else { return self.read_ranges(account, op).await };
        let value_bytes = self.backend.kv.try_value_bytes(key).unwrap_or(Some(KvLimits::APPLIED.value_bytes_max));
        let reservation = self.reserve_values(account, value_bytes.unwrap_or(0)).await?;
        Ok((self.run(&self.keys, move |kv| kv.read(&op)).await?, reservation))
    }

    /// Returns a page of events.
    ///
    /// # Errors
    /// [`Error::Mvcc`] if the first revision is compacted, or the events of one revision exceed the size limit.
    pub async fn events(&self, query: EventQuery) -> Result<EventPage, Error> {
        self.run(&self.events, move |kv| kv.events(&query)).await
    }

    /// Works like [`Reader::events`], but also returns compacted events while the node still has them. A node may apply
    /// changes and their compaction together, and that must not cancel a watch that is up to date.
    pub(crate) async fn live_events(&self, query: EventQuery) -> Result<EventPage, Error> {
        self.live_event_reads.fetch_add(1, Ordering::Relaxed);
        match self.backend.kv.events_recent(&query) {
            Some(page) => Ok(page),
            None => self.run(&self.events, move |kv| kv.live_events(&query)).await,
        }
    }

    /// Returns how many pages of events the feed and the lagging watches have read.
    #[cfg(any(test, feature = "testing"))]
    pub fn live_event_reads(&self) -> u64 {
        self.live_event_reads.load(Ordering::Relaxed)
    }

    /// Returns a hash of the keys as they were at this revision.
    ///
    /// # Errors
    /// [`Error::Mvcc`] if the revision is compacted or in the future.
    pub async fn hash_at(&self, revision: u64) -> Result<u64, Error> {
        let revision = revision.try_into().unwrap_or(i64::MAX);
        self.run_range(Cost::Large, Account::Unlimited, move |kv| kv.hash_at(revision)).await
    }

    /// Returns the revision of the last compaction, if any.
    pub fn compacted(&self) -> Option<u64> {
        self.backend.kv.compacted()
    }

    /// Returns the etcd client URL of each current member that has published one.
    pub fn client_urls(&self) -> BTreeMap<NodeId, String> {
        self.backend.kv.client_urls()
    }

    /// Returns the current members whose peer URL was given with `http`.
    pub fn http_peers(&self) -> BTreeSet<NodeId> {
        self.backend.kv.http_peers()
    }

    /// Returns the alarms that admins have raised.
    pub fn alarms(&self) -> BTreeSet<MemberAlarm> {
        self.backend.kv.alarms()
    }

    /// Looks up a lease, with its keys if `with_keys` is set. Returns `None` if the lease does not exist.
    /// The reservation and the errors are those of [`Reader::execute_for`].
    pub async fn lease(
        &self,
        principal: &Principal,
        id: LeaseId,
        with_keys: bool,
    ) -> Result<(Option<LeaseInfo>, Reservation), Error> {
        if !with_keys && let Some(lease) = self.backend.kv.try_lease(id) {
            return Ok((lease, Reservation::default()));
        }
        let read = move |kv: &KvReader| kv.lease(id, with_keys);
        let bytes_of = |lease: &Option<LeaseInfo>| {
            lease.iter().flat_map(|lease| &lease.keys).map(|key| key.len().max(size_of::<Data>())).sum()
        };
        self.read_list(self.auth.account(principal), read, bytes_of).await
    }

    /// Returns the ids of all leases, in the order of their deadlines. The reservation and the errors are those of
    /// [`Reader::execute_for`].
    pub async fn leases(&self, principal: &Principal) -> Result<(Vec<LeaseId>, Reservation), Error> {
        self.read_list(self.auth.account(principal), KvReader::leases_by_deadline, |ids| 2 * size_of_val(&ids[..]))
            .await
    }

    /// Runs a short read that may wait for the state machine's lock, but not for the disk.
    pub(crate) async fn state<R: Send + 'static>(
        &self,
        read: impl FnOnce(&KvReader) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.state.run(read).await
    }

    async fn run<R: Send + 'static>(
        &self,
        queue: &ReadQueue,
        read: impl FnOnce(&KvReader) -> Result<Result<R, Rejection>, KvError> + Send + 'static,
    ) -> Result<R, Error> {
        Ok(queue.run(read).await?.map_err(|error| self.backend.machine_error(error))??)
    }
}

fn page_items(limit: u64) -> usize {
    // The cast is exact.
    limit.clamp(1, PAGE_ITEMS_MAX) as usize
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_machine::AuthChange;

    use super::*;
    use crate::error::AuthError;
    use crate::testing::{FakeLog, anonymous};

    #[tokio::test]
    async fn a_read_that_waits_in_a_queue_is_denied_after_a_revocation() {
        let (log, principal) = (FakeLog::alone(), anonymous());
        let service = log.service();
        let scan = service.read().scan(&principal, KeyRange::default(), 1);
        let gets = service.read().finish_gets(&principal, vec![PendingGet { key: "k".into(), value_bytes: 0 }]);
        let (page, items, ()) = tokio::join!(scan, gets, async { log.change_users(&AuthChange::SetEnabled(true)) });
        assert!(matches!(page, Err(Error::Auth(_))), "{page:?}");
        assert!(matches!(items.unwrap()[..], [Err(Error::Auth(AuthError::UsersUnknown))]));
    }
}
