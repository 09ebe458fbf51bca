//! Keeps one user from exhausting a limit that all clients of a node share.
//!
//! Each request is charged to an [`Account`]. A limit keeps its own total, and also asks [`AccountLimits`] whether the
//! account may take more of that total.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The party to which a request is charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Account {
    /// The client may use a whole limit: it has the certificate of an admin, or authentication is disabled.
    Unlimited,
    /// The user with this id may use half of a limit.
    User(u32),
    /// All clients without valid credentials together may use a sixteenth of a limit.
    Anonymous,
}

/// Counts how much of one limit each account holds. Clones share the counts.
#[derive(Clone, Debug)]
pub struct AccountLimits {
    capacity: usize,
    /// The free units of each account. Unused entries are removed whenever an entry is added.
    semaphores: Arc<Mutex<HashMap<Account, Arc<Semaphore>>>>,
}

/// One unit that an account holds until this value is dropped. The default value holds nothing.
#[derive(Debug, Default)]
pub struct AccountPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl AccountLimits {
    /// Creates the counts for a limit of `capacity` units.
    pub fn new(capacity: usize) -> AccountLimits {
        AccountLimits { capacity, semaphores: Arc::default() }
    }

    /// Takes one unit without waiting. Returns `None` if the account holds as many units as it may.
    pub fn try_acquire(&self, account: Account) -> Option<AccountPermit> {
        let permit = self.semaphore(account).map(Semaphore::try_acquire_owned).transpose().ok()?;
        Some(AccountPermit { _permit: permit })
    }

    /// Takes one unit, and waits in order behind the other requests of the same account.
    pub async fn acquire(&self, account: Account) -> AccountPermit {
        let Some(semaphore) = self.semaphore(account) else { return AccountPermit::default() };
        // The semaphore is never closed.
        AccountPermit { _permit: semaphore.acquire_owned().await.ok() }
    }

    /// Returns the maximum number of units that the account may hold.
    pub fn units_max(&self, account: Account) -> usize {
        match account {
            Account::Unlimited => self.capacity,
            Account::User(_) => self.capacity.div_ceil(2),
            Account::Anonymous => self.capacity.div_ceil(16),
        }
    }

    /// Returns the semaphore with the account's free units, or `None` if the account has no limit of its own.
    pub(crate) fn semaphore(&self, account: Account) -> Option<Arc<Semaphore>> {
        if account == Account::Unlimited {
            return None;
        }
        let mut semaphores = self.semaphores.lock();
        if !semaphores.contains_key(&account) {
            // Each permit holds a reference to its semaphore.
            semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            semaphores.insert(account, Arc::new(Semaphore::new(self.units_max(account))));
        }
        semaphores.get(&account).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_gets_half_of_a_limit_and_anonymous_clients_a_sixteenth() {
        let limits = AccountLimits::new(32);
        let fill = |account| std::iter::from_fn(|| limits.try_acquire(account)).take(100).collect::<Vec<_>>();
        let held = [Account::User(1), Account::User(2), Account::Anonymous, Account::Unlimited].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [16, 16, 2, 100]);
        assert!(limits.try_acquire(Account::User(1)).is_none());
        drop(held);
        assert!(limits.try_acquire(Account::User(3)).is_some());
        assert_eq!(limits.semaphores.lock().len(), 1);
    }
}
