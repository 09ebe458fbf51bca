//! The etcd leases of the reference model. A lease expires only at an `Expire` command, and only after its full time to
//! live has passed since its last renewal and since the first `Expire` of the current leader, or twice that time
//! since its last renewal.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogTime};
use kv_machine::mvcc::{LEASE_TTL_S_MAX, LEASE_TTL_S_MIN, LeaseId, Rejection};

#[derive(Debug)]
struct Lease {
    ttl_s: u64,
    /// When the time to live last began.
    since: LogTime,
    renewed_at: LogTime,
    user: Option<u32>,
}

impl Lease {
    fn deadline_ms(&self) -> u64 {
        (self.since.millis + 1000 * self.ttl_s).min(self.renewed_at.millis + 2000 * self.ttl_s)
    }
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    granted: BTreeMap<LeaseId, Lease>,
    /// The ballot in the last `Expire` command.
    leader: Ballot,
}

impl Leases {
    pub(super) fn ids(&self) -> impl Iterator<Item = LeaseId> {
        self.granted.keys().copied()
    }

    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.granted.contains_key(&id)
    }

    pub(super) fn belongs_to(&self, id: LeaseId, user: u32) -> bool {
        self.granted.get(&id).is_some_and(|lease| lease.user == Some(user))
    }

    /// Grants a lease, and returns its time to live in seconds.
    pub(super) fn grant(&mut self, id: LeaseId, ttl_s: u64, user: Option<u32>, now: LogTime) -> Result<u64, Rejection> {
        if self.contains(id) {
            return Err(Rejection::LeaseExists);
        }
        let ttl_s = ttl_s.clamp(LEASE_TTL_S_MIN, LEASE_TTL_S_MAX);
        self.granted.insert(id, Lease { ttl_s, since: now, renewed_at: now, user });
        Ok(ttl_s)
    }

    /// Renews a lease, and returns its time to live in seconds.
    pub(super) fn renew(&mut self, id: LeaseId, now: LogTime) -> Result<u64, Rejection> {
        let lease = self.granted.get_mut(&id).ok_or(Rejection::LeaseNotFound)?;
        (lease.since, lease.renewed_at) = (now, now);
        Ok(lease.ttl_s)
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<(), Rejection> {
        self.granted.remove(&id).map(drop).ok_or(Rejection::LeaseNotFound)
    }

    /// Removes the leases that the user has granted, and returns them in order.
    pub(super) fn revoke_all_of(&mut self, user: u32) -> Vec<LeaseId> {
        let revoked: Vec<LeaseId> = self.ids().filter(|id| self.belongs_to(*id, user)).collect();
        self.granted.retain(|_, lease| lease.user != Some(user));
        revoked
    }

    /// Removes the leases that are due, and returns them in the order of their deadlines.
    pub(super) fn expire(&mut self, leader: Ballot, due_before: LogTime, now: LogTime) -> Vec<LeaseId> {
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.granted.values_mut().for_each(|lease| lease.since = now);
        }
        let deadlines = self.granted.iter().map(|(id, lease)| (lease.deadline_ms(), *id));
        let mut due: Vec<_> = deadlines.filter(|(deadline_ms, _)| *deadline_ms < due_before.min(now).millis).collect();
        due.sort_unstable();
        let due: Vec<LeaseId> = due.into_iter().map(|(_, id)| id).collect();
        self.granted.retain(|id, _| !due.contains(id));
        due
    }
}
