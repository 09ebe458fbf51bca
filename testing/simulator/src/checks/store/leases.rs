//! The etcd leases of the reference model. A lease expires only at an expiry that names it, and only if it was not
//! renewed meanwhile and its deadline has passed.

use std::collections::BTreeMap;

use consensus_api::LogTime;
use kv_machine::Expiry;
use kv_machine::mvcc::{LEASE_TTL_S_MAX, LEASE_TTL_S_MIN, LeaseId, Rejection};

#[derive(Debug)]
struct Lease {
    ttl_s: u64,
    renewed_at: LogTime,
    user: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    granted: BTreeMap<LeaseId, Lease>,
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
        self.granted.insert(id, Lease { ttl_s, renewed_at: now, user });
        Ok(ttl_s)
    }

    /// Renews a lease, and returns its time to live in seconds.
    pub(super) fn renew(&mut self, id: LeaseId, now: LogTime) -> Result<u64, Rejection> {
        let lease = self.granted.get_mut(&id).ok_or(Rejection::LeaseNotFound)?;
        lease.renewed_at = now;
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

    /// Removes the leases that the entry ends, and returns them in its order.
    pub(super) fn expire(&mut self, expiry: &Expiry, now: LogTime) -> Vec<LeaseId> {
        let is_over = |lease: &Lease| {
            lease.renewed_at < expiry.bound.renewed_before && lease.renewed_at.millis + 1000 * lease.ttl_s < now.millis
        };
        let named = expiry.owners.iter().filter_map(|owner| LeaseId::of_owner(*owner));
        let due: Vec<LeaseId> = named.filter(|id| self.granted.get(id).is_some_and(is_over)).collect();
        self.granted.retain(|id, _| !due.contains(id));
        due
    }
}
