//! Reads of leases. They wait while an entry is applied.

use consensus_api::LogTime;
use kv_api::mvcc::{LeaseId, LeaseInfo};

use super::KvReader;
use crate::sessions::leases::{LeaseExpiry, Leases};

impl KvReader {
    /// Returns the lease, if it exists. Its remaining time is as of the last applied entry.
    pub fn lease(&self, id: LeaseId, with_keys: bool) -> Option<LeaseInfo> {
        self.read_leases(|leases, now| leases.info(id, with_keys, now))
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

    /// Returns what the leader needs to decide whether to expire leases, or `None` if there are no leases.
    pub fn lease_expiry(&self) -> Option<LeaseExpiry> {
        self.read_leases(Leases::expiry)
    }

    /// Returns false only if there are no leases. Never waits.
    pub fn may_have_leases(&self) -> bool {
        self.sessions.try_lock().is_none_or(|sessions| sessions.leases.first().is_some())
    }

    fn read_leases<R>(&self, read: impl FnOnce(&Leases, LogTime) -> R) -> R {
        let now = self.store.read().log_time;
        read(&self.sessions.lock().leases, now)
    }
}
