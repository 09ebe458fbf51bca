//! Reads of leases, and the poll for expired sessions and leases. They wait while an entry is applied.

use consensus_api::{LogTime, MonoTime};
use kv_api::mvcc::{LeaseId, LeaseInfo};

use super::KvReader;
use crate::sessions::expiry::Expiry;
use crate::sessions::leases::Leases;

impl KvReader {
    /// Returns the lease, if it exists. Its remaining time is as of the last applied entry or poll.
    pub fn lease(&self, id: LeaseId, with_keys: bool) -> Option<LeaseInfo> {
        self.read_leases(|leases, now| leases.info(id, with_keys, now))
    }

    /// Works like [`lease`](KvReader::lease) without the keys, but returns `None` while the sessions are locked. Never waits.
    pub fn try_lease(&self, id: LeaseId) -> Option<Option<LeaseInfo>> {
        self.sessions.try_lock().map(|sessions| sessions.leases.info(id, false, sessions.timers.now()))
    }

    /// Returns the ids of all leases, in ascending order.
    pub fn leases(&self) -> Vec<LeaseId> {
        self.read_leases(|leases, _| leases.ids().collect())
    }

    /// Returns the ids of all leases, in the order of their deadlines.
    pub fn leases_by_deadline(&self) -> Vec<LeaseId> {
        let mut leases: Vec<_> = self.read_leases(|leases, _| leases.deadlines().collect());
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Advances this node's timers of the sessions and leases. A leader passes its `pending` entries, whose outcome it does not
    /// know yet, and gets the next entry if one is due.
    ///
    /// Every node must call this once per [`EXPIRY_POLL_INTERVAL`](crate::EXPIRY_POLL_INTERVAL), since any node may become the
    /// leader. `clock` reads a monotonic clock.
    pub fn poll_expiry(&self, clock: impl FnOnce() -> MonoTime, pending: Option<&[Expiry]>) -> Option<Expiry> {
        let mut sessions = self.sessions.lock();
        // Under the lock, no renewal is applied after the reading.
        sessions.advance_timers(clock());
        sessions.due_expiry(pending?)
    }

    /// Does the work of [`KvReader::poll_expiry`] if it is short, and needs neither a wait nor an entry. Returns whether it has.
    pub fn try_poll_expiry(&self, clock: impl FnOnce() -> MonoTime) -> bool {
        let Some(mut sessions) = self.sessions.try_lock() else { return false };
        if sessions.needs_poll() {
            sessions.advance_timers(clock());
        }
        !sessions.may_have_due_expiry()
    }

    fn read_leases<R>(&self, read: impl FnOnce(&Leases, LogTime) -> R) -> R {
        let sessions = self.sessions.lock();
        read(&sessions.leases, sessions.timers.now())
    }
}
