//! Leases, whose keys are deleted together unless a client renews the lease in time.

use consensus_api::{Ballot, Data, LogTime};
use serde::{Deserialize, Serialize};

use crate::SessionId;

/// The minimum time to live, in seconds. A shorter time is raised to this value, as in etcd with its default timing.
pub const LEASE_TTL_S_MIN: u64 = 2;
/// The maximum time to live, in seconds, as in etcd.
pub const LEASE_TTL_S_MAX: u64 = 9_000_000_000;

/// The id of a lease, which is never zero. Unlike a session id, a client may choose it, and reuse it after the lease
/// has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub i64);

/// A log position that no request has, so no session id begins with it.
const LEASE_PLACE: u64 = u64::MAX;

impl LeaseId {
    /// Returns the value that [`Item::session`](crate::Item::session) holds for the keys of this lease.
    pub fn as_owner(self) -> SessionId {
        SessionId::new(LEASE_PLACE, self.0.cast_unsigned())
    }

    /// Inverts [`LeaseId::as_owner`]. Returns `None` if the owner is a session.
    pub fn of_owner(owner: SessionId) -> Option<LeaseId> {
        // The cast keeps the lower half.
        (owner.0 >> 64 == u128::from(LEASE_PLACE)).then_some(LeaseId(owner.0 as i64))
    }
}

/// A command that grants, renews or ends leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// Creates a lease.
    Grant {
        /// The id of the new lease. It must not be in use.
        lease: LeaseId,
        /// The requested time to live, in seconds.
        ttl_s: u64,
    },
    /// Restarts the lease's time to live.
    Renew {
        /// The lease to renew.
        lease: LeaseId,
    },
    /// Ends the lease, and deletes its keys in key order at one revision.
    Revoke {
        /// The lease to revoke.
        lease: LeaseId,
    },
    /// Revokes the leases that have expired. Only logs of version 0.2 have this command. If the previous `Expire` had a different
    /// ballot, all leases first get their full time to live again, but a lease lasts at most twice its time to live
    /// after its last renewal.
    Expire {
        /// The ballot of the leader that proposed the command.
        leader: Ballot,
        /// The log time that the leader has applied. The command may reach the log under the next leader, and must then
        /// not count the duration of the election.
        due_before: LogTime,
    },
}

/// The current state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The granted time to live, in seconds.
    pub granted_s: u64,
    /// The time until the lease expires, in milliseconds.
    pub remaining_ms: u64,
    /// The lease's keys in order. The list is empty unless the keys were requested.
    pub keys: Vec<Data>,
}
