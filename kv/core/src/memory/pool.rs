//! A limit on the bytes that many tasks hold together. A pool only counts: the tasks allocate the memory themselves.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Error;
use crate::fairness::{Account, AccountLimits};
use crate::limit::Limit;

const ACCOUNT_EXHAUSTED: Error =
    Error::Busy("this user's requests take as much of the node's memory as they may; retry in a second");

/// A budget of bytes that tasks can reserve. Clones share the budget.
///
/// A reservation that exceeds the capacity takes the whole pool, or the whole part of its account, so that every valid
/// request can be served at any setting.
#[derive(Clone, Debug)]
pub struct MemoryPool {
    /// One permit per byte.
    permits: Arc<Semaphore>,
    capacity_bytes: usize,
    exhausted: &'static str,
    accounts: AccountLimits,
    /// The account that reservations are charged to, and one permit for each byte that it may still reserve.
    account: Account,
    account_permits: Option<Arc<Semaphore>>,
}

/// Bytes reserved from a [`MemoryPool`]. They return to the pool on drop. The default value reserves nothing.
#[derive(Debug, Default)]
pub struct Reservation {
    of_pool: Option<OwnedSemaphorePermit>,
    of_account: Option<OwnedSemaphorePermit>,
}

impl MemoryPool {
    /// Creates a pool. `exhausted` is the message of the [`Error::Busy`] that a failed reservation returns.
    pub fn new(capacity_bytes: usize, exhausted: &'static str) -> MemoryPool {
        MemoryPool {
            permits: Arc::new(Semaphore::new(capacity_bytes)),
            capacity_bytes,
            exhausted,
            accounts: AccountLimits::new(capacity_bytes),
            account: Account::Unlimited,
            account_permits: None,
        }
    }

    /// Returns a handle to this pool whose reservations also count towards the limit of `account`.
    #[must_use]
    pub fn for_account(&self, account: Account) -> MemoryPool {
        MemoryPool { account, account_permits: self.accounts.semaphore(account), ..self.clone() }
    }

    /// Returns the capacity of the pool in bytes.
    pub fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// Returns the size of the largest reservation that the pool's account can hold, in bytes.
    pub(crate) fn reservable_bytes(&self) -> usize {
        self.accounts.units_max(self.account)
    }

    /// Returns the sum of all reservations in bytes.
    pub fn reserved_bytes(&self) -> usize {
        self.capacity_bytes - self.permits.available_permits()
    }

    /// Reserves bytes without waiting.
    ///
    /// # Errors
    /// [`Error::Busy`] if the pool has too few free bytes.
    pub fn try_reserve(&self, bytes: usize) -> Result<Reservation, Error> {
        let mut reservation = Reservation::default();
        self.try_resize(&mut reservation, bytes).map(|()| reservation)
    }

    /// Grows or shrinks a reservation without waiting. The reservation must be of this pool and of the same account.
    ///
    /// # Errors
    /// [`Error::Busy`] if the additional bytes are not free. The reservation is then unchanged.
    pub fn try_resize(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), Error> {
        let Some(more @ 1..) = (self.permits_for(bytes) as usize).checked_sub(reservation.bytes()) else {
            reservation.shrink_to(bytes);
            return Ok(());
        };
        let more = self.permits_for(more);
        let of_account = self.account_permits.clone().map(|permits| permits.try_acquire_many_owned(more));
        let of_account =
            of_account.transpose().map_err(|_| ACCOUNT_EXHAUSTED).inspect_err(|_| Limit::Memory.report())?;
        let of_pool = self.permits.clone().try_acquire_many_owned(more).map_err(|_| self.report_exhausted())?;
        merge(&mut reservation.of_account, of_account);
        merge(&mut reservation.of_pool, Some(of_pool));
        Ok(())
    }

    /// Reserves bytes, and waits up to `timeout` for them to become free. Waiting tasks are served in order.
    ///
    /// # Errors
    /// [`Error::Busy`] after the timeout.
    pub async fn reserve(&self, bytes: usize, timeout: Duration) -> Result<Reservation, Error> {
        if bytes == 0 {
            return Ok(Reservation::default());
        }
        let count = self.permits_for(bytes);
        let reserving = async {
            // Wait for the account first, so that its waiting requests do not block the pool's queue. The semaphores
            // are never closed.
            let of_account = match self.account_permits.clone() {
                Some(permits) => permits.acquire_many_owned(count).await.ok(),
                None => None,
            };
            Reservation { of_pool: self.permits.clone().acquire_many_owned(count).await.ok(), of_account }
        };
        runtime::time::timeout(timeout, reserving).await.map_err(|_| self.report_exhausted())
    }

    fn report_exhausted(&self) -> Error {
        Limit::Memory.report();
        Error::Busy(self.exhausted)
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        bytes.min(self.accounts.units_max(self.account)).try_into().unwrap_or(u32::MAX)
    }
}

fn merge(held: &mut Option<OwnedSemaphorePermit>, more: Option<OwnedSemaphorePermit>) {
    let Some(more) = more else { return };
    match held {
        Some(held) => held.merge(more),
        None => *held = Some(more),
    }
}

impl Reservation {
    /// Returns the number of reserved bytes.
    pub fn bytes(&self) -> usize {
        self.of_pool.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Shrinks the reservation to at most `bytes`, and returns the rest to the pool.
    pub fn shrink_to(&mut self, bytes: usize) {
        for held in [&mut self.of_pool, &mut self.of_account].into_iter().flatten() {
            let surplus = held.num_permits().saturating_sub(bytes);
            if surplus > 0 {
                drop(held.split(surplus));
            }
        }
    }

    /// Keeps the reservation until the last clone of the returned bytes is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Reserved { bytes, _reservation: self })
    }
}

struct Reserved {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_grows_within_the_capacity_and_ends_with_its_bytes() {
        let pool = MemoryPool::new(100, "full");
        let (mut first, _second) = (pool.try_reserve(10).unwrap(), pool.try_reserve(40).unwrap());
        for (bytes, outcome, reserved) in [(60, Ok(()), 100), (61, Err(Error::Busy("full")), 100), (5, Ok(()), 45)] {
            assert_eq!((pool.try_resize(&mut first, bytes), pool.reserved_bytes()), (outcome, reserved));
        }
        let part = first.attach(Bytes::from("value")).slice(1..);
        assert_eq!(pool.reserved_bytes(), 45);
        drop(part);
        assert_eq!(pool.reserved_bytes(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reservation_beyond_the_capacity_waits_for_the_whole_pool() {
        let (pool, timeout) = (MemoryPool::new(100, "full"), Duration::from_secs(1));
        let other = pool.try_reserve(1).unwrap();
        assert_eq!(pool.reserve(1000, timeout).await.unwrap_err(), Error::Busy("full"));
        let (whole, ()) = tokio::join!(pool.reserve(1000, timeout), async { drop(other) });
        assert_eq!(whole.unwrap().bytes(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_leaves_half_of_the_pool_and_its_queue_to_other_users() {
        let (pool, timeout) = (MemoryPool::new(100, "full"), Duration::from_secs(1));
        let [ada, bob] = [1, 2].map(|id| pool.for_account(Account::User(id)));
        let mut held = ada.try_reserve(1000).unwrap();
        assert_eq!((held.bytes(), ada.try_reserve(1).unwrap_err()), (50, ACCOUNT_EXHAUSTED));
        let (of_ada, of_bob) = tokio::join!(ada.reserve(50, timeout), bob.reserve(50, timeout));
        assert_eq!((of_ada.unwrap_err(), of_bob.unwrap().bytes()), (Error::Busy("full"), 50));
        held.shrink_to(10);
        assert_eq!(ada.try_reserve(40).unwrap().bytes(), 40);
        assert_eq!(pool.reserved_bytes(), 10);
    }
}
