//! Waits until a key is the first of its queue. Each waiter follows only the key before its own, so a release wakes one call.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::Data;
use kv_api::mvcc::{
    Command, Compare, DeleteRange, LeaseId, Op, Outcome, Put, Range, Rejection, Reply, SortBy, Target, Txn,
};
use kv_api::{KeyRange, Relation, ScanItem};
use kv_core::Limit;
use kv_core::fairness::AccountLimits;
use runtime::task::Handle;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::backend::Slot;
use crate::convert::signed;
use crate::{Client, Error, Need, Store, lease};

/// The maximum number of waiting calls in one service of a node.
pub const WAITERS_MAX: usize = 4096;
const REMOVAL_INTERVAL: Duration = Duration::from_millis(500);
/// A call without a lease is granted a new lease with this time to live, as in etcd.
const TTL_S_DEFAULT: u64 = 60;

/// The state that the calls of the Lock service or of the Election service share.
#[derive(Clone)]
pub(super) struct Queues {
    pub(super) store: Arc<Store>,
    slots: Arc<Semaphore>,
    slots_of_users: AccountLimits,
}

/// A key that is the first of its queue at `revision`.
pub(super) struct Acquired {
    pub(super) key: Data,
    pub(super) lease: LeaseId,
    pub(super) create_revision: u64,
    pub(super) revision: u64,
}

impl Queues {
    pub(super) fn new(store: Arc<Store>) -> Queues {
        Queues { store, slots: Arc::new(Semaphore::new(WAITERS_MAX)), slots_of_users: AccountLimits::new(WAITERS_MAX) }
    }

    pub(super) fn reserve(&self, client: &Client) -> Result<Slot, Error> {
        let of_user = self.slots_of_users.try_acquire(client.account());
        let slot = of_user.and_then(|of_user| Some((self.slots.clone().try_acquire_owned().ok()?, of_user)));
        slot.ok_or(Error::Busy).inspect_err(|_| Limit::Requests.report())
    }

    /// Puts the key for this lease, and waits until the key is first in the queue. An existing key keeps its position.
    /// If the call fails or is dropped after the put has succeeded, the key is removed; see [`Waiter::removal`].
    pub(super) async fn acquire(
        &self,
        client: Arc<Client>,
        name: &[u8],
        lease: i64,
        value: Data,
    ) -> Result<Acquired, Status> {
        let queue = keys_of(name);
        client.authorize(Need::Range(&queue)).await?;
        let slot = self.reserve(&client)?;
        let lease = if lease == 0 { lease::grant(&client, 0, TTL_S_DEFAULT).await?.0 } else { LeaseId(lease) };
        // Spawn a task, because a put that outlasts the call must still be undone.
        let joined = runtime::spawn(Waiter::join(client, queue, lease, value, slot)).await;
        let mut waiter = joined.map_err(|error| Error::Unknown(error.to_string()))?.map_err(status_of)?;
        let revision = tokio::select! {
            biased;
            revision = self.wait_until_first(&waiter) => revision?,
            denial = waiter.client.wait_for_revocation() => return Err(denial.into()),
        };
        waiter.client.authorize(Need::Range(&waiter.queue)).await?;
        waiter.slot = None;
        Ok(Acquired { key: waiter.key.clone(), lease, create_revision: waiter.create_revision, revision })
    }

    async fn wait_until_first(&self, waiter: &Waiter) -> Result<u64, Status> {
        let own = (&waiter.key, waiter.create_revision);
        let last_before = Range {
            is_descending: true,
            keys_only: true,
            create_revisions: 0..=waiter.create_revision - 1,
            ..first_of(waiter.queue.clone())
        };
        let read = only_if(is_created_at(own.0, signed(own.1)), Op::Range(last_before));
        loop {
            let Reply { revision, outcome } = self.store.read(&read).await?;
            let Outcome::Txn { succeeded: true, mut replies } = outcome else {
                return Err(Status::unknown("mutex: session is expired"));
            };
            let Some(before) = only_item(replies.remove(0)) else { return Ok(revision) };
            self.wait_for_deletion([own, (&before.key, before.item.create_revision)], revision).await?;
            // Catch up before the next check. This node may lag, and the caller's lease may have expired long ago.
            self.store.read_barrier().await?;
        }
    }

    /// Waits until a key no longer has the create revision that it had at `revision`. It compares the current items, so a
    /// compaction does not affect it.
    async fn wait_for_deletion(&self, keys: [(&Data, u64); 2], mut revision: u64) -> Result<(), Error> {
        let ranges = keys.map(|(key, _)| KeyRange::key(key.clone()));
        loop {
            self.store.wait_for_change(&ranges, revision + 1).await?;
            revision = self.store.revision();
            for (range, (_, create_revision)) in ranges.iter().zip(keys) {
                let read = Op::Range(Range { keys_only: true, ..Range::new(range.clone()) });
                let found = only_item(self.store.read(&read).await?);
                if found.is_none_or(|found| found.item.create_revision != create_revision) {
                    return Ok(());
                }
            }
        }
    }
}

/// A call's key in a queue. Dropping it removes the key.
struct Waiter {
    client: Arc<Client>,
    queue: KeyRange,
    key: Data,
    create_revision: u64,
    /// The revision of this call's put.
    mod_revision: u64,
    /// The call's slot. It is `None` once the call has succeeded, in which case the key is not removed.
    slot: Option<Slot>,
}

impl Waiter {
    async fn join(
        client: Arc<Client>,
        queue: KeyRange,
        lease: LeaseId,
        value: Data,
        slot: Slot,
    ) -> Result<Waiter, Error> {
        // Format the id as Go formats a signed number.
        let suffix = format!("{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs());
        let key = Data::from([&queue.start[..], suffix.as_bytes()].concat());
        let put =
            Put { key: key.clone(), value: Some(value), lease: Some(lease), returns_previous: true, ..Put::default() };
        let Reply { revision, outcome } = client.write(Command::Op(Op::Put(put))).await?;
        let Outcome::Put { previous } = outcome else { unreachable!("a put returned {outcome:?}") };
        let create_revision = previous.map_or(revision, |previous| previous.item.create_revision);
        Ok(Waiter { client, queue, key, create_revision, mod_revision: revision, slot: Some(slot) })
    }

    /// Returns an operation that deletes the key, unless another call with the same lease may hold the lock through
    /// that key. A client that retries at another node makes such calls. The key is kept if a later call has written it
    /// again, or if an earlier call created it and it is first in the queue.
    fn removal(&self) -> Op {
        let mut op = delete(self.key.clone());
        if self.create_revision != self.mod_revision {
            let target = Target::CreateRevision(signed(self.create_revision - 1));
            let is_first = Compare { keys: self.queue.clone(), target, relation: Relation::Greater };
            op = Op::Txn(Txn { compare: vec![is_first], then: Vec::new(), otherwise: vec![op] });
        }
        let target = Target::ModRevision(signed(self.mod_revision));
        only_if(Compare { keys: KeyRange::key(self.key.clone()), target, relation: Relation::Equal }, op)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let (Some(slot), Some(runtime)) = (self.slot.take(), Handle::try_current()) else { return };
        let (client, removal) = (self.client.clone(), self.removal());
        runtime.spawn(async move {
            if let Err(error) = remove(&client, removal).await {
                tracing::warn!(%error, "the key of a cancelled lock or campaign may stay until its lease ends");
            }
            drop(slot);
        });
    }
}

/// Retries a [`Waiter::removal`] until the cluster responds. If a waiter fails because its node is partitioned, the
/// first removal fails too. The lease may outlast the partition, and the key would then hold the lock for a client
/// whose call has failed.
async fn remove(client: &Client, removal: Op) -> Result<Reply, Error> {
    loop {
        let mut outcome = client.write(Command::Op(removal.clone())).await;
        if matches!(outcome, Err(Error::PermissionDenied | Error::InvalidToken | Error::Anonymous)) {
            // The removal deletes only what this call has written while it had the permission.
            outcome = client.store.writer.execute_as_node(removal.clone()).await.map_err(Error::from);
        }
        match outcome {
            Err(Error::NoLeader | Error::Unavailable(_) | Error::Unknown(_) | Error::Busy) => {
                runtime::time::sleep(REMOVAL_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

pub(super) fn status_of(error: Error) -> Status {
    match error {
        Error::Rejected(Rejection::LeaseNotFound) => Status::unknown(error.to_string()),
        error => error.into(),
    }
}

pub(super) fn keys_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

pub(super) fn first_of(queue: KeyRange) -> Range {
    Range { limit: Some(1), sort_by: SortBy::CreateRevision, ..Range::new(queue) }
}

/// Returns the result of a range with at most one item.
pub(super) fn only_item(reply: Reply) -> Option<ScanItem> {
    let Outcome::Range { mut items, .. } = reply.outcome else { unreachable!("a range returned {reply:?}") };
    items.pop()
}

pub(super) fn is_created_at(key: &Data, revision: i64) -> Compare {
    Compare { keys: KeyRange::key(key.clone()), target: Target::CreateRevision(revision), relation: Relation::Equal }
}

pub(super) fn only_if(compare: Compare, op: Op) -> Op {
    Op::Txn(Txn { compare: vec![compare], then: vec![op], otherwise: Vec::new() })
}

pub(super) fn delete(key: Data) -> Op {
    Op::DeleteRange(DeleteRange { keys: KeyRange::key(key), returns_previous: false })
}
