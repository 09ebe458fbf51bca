//! Schedules multi-version ranges, and reserves memory for a result before its values are loaded.
//!
//! The cost of a read is known only while it runs. So a read first runs with small limits and no reservation, which is
//! enough for most reads. If it exceeds a limit, it runs again in the queue for large reads, so that small reads never
//! wait behind it. If its result is too large, it reserves memory for the next limit beforehand.

use std::sync::Arc;

use kv_api::Quantity;
use kv_api::mvcc::{Op, Rejection, Reply};
use kv_machine::mvcc::{READ_RESULT_BYTES_MAX, SMALL_READ_WORK_BYTES_MAX};
use kv_machine::{KvError, KvReader};

use super::Reader;
use super::queue::{ReadQueue, WORKERS_MAX};
use crate::error::Error;
use crate::fairness::{Account, AccountLimits};
use crate::memory::Reservation;

/// A result up to this size needs no reservation, because the number of reading threads is limited.
pub(super) const FREE_BYTES: usize = 1 << 20;
/// The limits of the further attempts. There are few of them, because an attempt may visit all keys of the range.
const RESERVED_BYTES: [usize; 2] = [8 << 20, READ_RESULT_BYTES_MAX];
/// A result and its encoded form exist at the same time.
const COPIES: usize = 2;

/// The cost of a read, which selects its queue.
#[derive(Clone, Copy)]
pub(super) enum Cost {
    /// The read has a small work budget.
    Small,
    /// The read is one piece of a large result.
    Piece,
    /// The read may visit every key.
    Large,
}

/// A queue for each [`Cost`], with the limits that keep one user from occupying all threads of that queue.
pub(super) struct RangeQueues([(ReadQueue, AccountLimits); 3]);

impl RangeQueues {
    pub(super) fn new(kv: &KvReader) -> RangeQueues {
        RangeQueues(std::array::from_fn(|_| (ReadQueue::new(kv.clone(), 1), AccountLimits::new(WORKERS_MAX))))
    }
}

pub(super) fn is_too_much_work<R>(outcome: &Result<R, Error>) -> bool {
    matches!(outcome, Err(Error::Mvcc(Rejection::TooLarge { what: Quantity::WorkBytes, .. })))
}

impl Reader {
    pub(super) async fn read_ranges(&self, account: Account, op: Op) -> Result<(Reply, Reservation), Error> {
        let op = Arc::new(op);
        let read = |bytes_max: usize, work_bytes_max: usize, reservation: Reservation| {
            let op = op.clone();
            // A read that has begun continues if its client leaves, so it must own the reservation.
            move |kv: &KvReader| {
                let reply = kv.read_with_budget(&op, bytes_max, work_bytes_max);
                reply.map(|reply| reply.map(|reply| (reply, reservation)))
            }
        };
        let small = read(FREE_BYTES, SMALL_READ_WORK_BYTES_MAX, Reservation::default());
        let mut outcome = self.run_range(Cost::Small, account, small).await;
        if is_too_much_work(&outcome) {
            outcome = self.run_range(Cost::Large, account, read(FREE_BYTES, usize::MAX, Reservation::default())).await;
        }
        for bytes_max in RESERVED_BYTES {
            if !matches!(outcome, Err(Error::Mvcc(Rejection::TooLarge { what: Quantity::ResultBytes, .. }))) {
                break;
            }
            let (bytes_max, reservation) = self.reserve_result(account, bytes_max).await?;
            outcome = self.run_range(Cost::Large, account, read(bytes_max, usize::MAX, reservation)).await;
        }
        outcome
    }

    /// Reads a list from memory under the same limits. `bytes_of` returns the size of its encoded form.
    pub(super) async fn read_list<R: Send + 'static>(
        &self,
        account: Account,
        read: impl Fn(&KvReader) -> R + Copy + Send + 'static,
        bytes_of: fn(&R) -> usize,
    ) -> Result<(R, Reservation), Error> {
        let within = |bytes_max| {
            self.state(move |kv| {
                let list = read(kv);
                Rejection::check_size(Quantity::ResultBytes, bytes_of(&list), bytes_max).map(|()| list)
            })
        };
        if let Ok(list) = within(FREE_BYTES).await? {
            return Ok((list, Reservation::default()));
        }
        let (bytes_max, reservation) = self.reserve_result(account, READ_RESULT_BYTES_MAX).await?;
        Ok((within(bytes_max).await??, reservation))
    }

    /// Reserves memory for a result of up to `bytes_max`, or for less if the account may not have as much. Returns that size.
    async fn reserve_result(&self, account: Account, bytes_max: usize) -> Result<(usize, Reservation), Error> {
        let pool = self.results.for_account(account);
        let bytes_max = bytes_max.min(pool.reservable_bytes() / COPIES);
        Ok((bytes_max, pool.reserve(COPIES * bytes_max, self.backend.settings.request_timeout).await?))
    }

    pub(super) async fn run_range<R: Send + 'static>(
        &self,
        cost: Cost,
        account: Account,
        read: impl FnOnce(&KvReader) -> Result<Result<R, Rejection>, KvError> + Send + 'static,
    ) -> Result<R, Error> {
        let (queue, threads_of_users) = &self.ranges.0[cost as usize];
        let permit = threads_of_users.acquire(account).await;
        // A read that has begun continues if its client leaves, so it must own the permit.
        self.run(queue, move |kv| {
            let _permit = permit;
            read(kv)
        })
        .await
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::future::try_join_all;
    use kv_api::mvcc::{Outcome, Range, Txn};
    use kv_api::protocol::ErrorCode;
    use kv_api::{Command, Expect, KeyRange};

    use super::*;
    use crate::testing::{FakeLog, anonymous};

    #[tokio::test(start_paused = true)]
    async fn a_large_range_waits_for_memory_and_a_small_range_does_not() {
        let (service, principal) = (FakeLog::alone().service(), anonymous());
        for key in ["a1", "a2", "a3", "b1"] {
            let put = Command::Put { key: key.into(), value: vec![b'v'; 500_000].into(), expect: Expect::Any };
            service.write().execute(&principal, put.into(), Duration::from_secs(5)).await.unwrap();
        }
        let [large, small] = ["a", "b"].map(|prefix| Op::Range(Range::new(KeyRange::prefix(prefix))));
        let (reader, results) = (service.read(), &service.memory().results);
        let others = results.try_reserve(usize::MAX).unwrap();
        assert_eq!(reader.execute_for(&principal, &small).await.unwrap().1.bytes(), 0);
        assert_eq!(reader.execute_for(&principal, &large).await.err().unwrap().code(), ErrorCode::TooBusy);
        drop(others);
        let (reply, _reservation) = reader.execute_for(&principal, &large).await.unwrap();
        assert!(matches!(reply.outcome, Outcome::Range { items, .. } if items.len() == 3));
        assert_eq!(results.reserved_bytes(), COPIES * RESERVED_BYTES[0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_list_waits_for_memory_and_has_a_limit() {
        let service = FakeLog::alone().service();
        let list = |bytes: usize| service.read().read_list(Account::Unlimited, move |_| bytes, |bytes| *bytes);
        let (_, reservation) = list(FREE_BYTES + 1).await.unwrap();
        assert_eq!(list(FREE_BYTES).await.unwrap().1.bytes(), 0);
        assert_eq!(list(FREE_BYTES + 1).await.unwrap_err().code(), ErrorCode::TooBusy);
        drop(reservation);
        assert!(matches!(list(READ_RESULT_BYTES_MAX + 1).await, Err(Error::Mvcc(Rejection::TooLarge { .. }))));
    }

    #[tokio::test]
    async fn a_small_range_does_not_wait_behind_large_ranges() {
        let (service, principal) = (FakeLog::alone().service(), anonymous());
        let (reader, range) = (service.read(), Range::new(KeyRange::prefix("a")));
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..WORKERS_MAX).map(|_| mpsc::channel::<()>()).unzip();
        // Each large read occupies its thread until its sender is dropped.
        let large = receivers.into_iter().map(|receiver| {
            reader.run_range(Cost::Large, Account::Unlimited, move |_| Ok(Ok(receiver.recv().is_err())))
        });
        let small = async {
            let reads = async {
                reader.list(&principal, &range, |_, _, _| 0).await.unwrap();
                reader.execute_for(&principal, &Op::Range(range.clone())).await.unwrap();
            };
            // The timeout only turns a deadlock into a failure.
            let outcome = runtime::time::timeout(Duration::from_secs(60), reads).await;
            drop(senders);
            outcome
        };
        let (large, small) = tokio::join!(try_join_all(large), small);
        assert!(large.is_ok() && small.is_ok());
    }

    #[tokio::test]
    async fn a_result_that_is_built_at_once_never_exceeds_the_share_of_its_account() {
        let (service, principal) = (FakeLog::alone().service(), anonymous());
        for key in ["a1", "a2"] {
            let put = Command::Put { key: key.into(), value: vec![b'v'; 500_000].into(), expect: Expect::Any };
            service.write().execute(&principal, put.into(), Duration::from_secs(5)).await.unwrap();
        }
        let txn = Txn { then: vec![Op::Range(Range::new(KeyRange::prefix("a"))); 60], ..Txn::default() };
        let error = service.read().read_ranges(Account::User(1), Op::Txn(txn)).await.err().unwrap();
        let expected = (service.memory().results.capacity_bytes() / 2 / COPIES) as u64;
        assert!(matches!(error, Error::Mvcc(Rejection::TooLarge { limit, .. }) if limit == expected), "{error}");
    }
}
