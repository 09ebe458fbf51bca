//! Leases: keys that are deleted together unless a client renews them in time.

use bincode::{Decode, Encode};
use consensus_api::{Ballot, Data, LogTime};

use crate::SessionId;

/// A shorter time to live is raised to this, as in etcd with its default timing.
pub const LEASE_TTL_S_MIN: u64 = 2;
pub const LEASE_TTL_S_MAX: u64 = 9_000_000_000;

/// Never zero. Unlike the id of a session, a client may choose it, and use it again after the lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LeaseId(pub i64);

/// No request has this place in the log, so no session's id begins with it.
const LEASE_PLACE: u64 = u64::MAX;

impl LeaseId {
    /// What [`Item::session`](crate::Item::session) holds for the keys of this lease.
    pub fn as_owner(self) -> SessionId {
        SessionId::new(LEASE_PLACE, self.0.cast_unsigned())
    }

    /// The inverse of [`LeaseId::as_owner`]; `None` for a session.
    pub fn of_owner(owner: SessionId) -> Option<LeaseId> {
        // The cast keeps the lower half.
        (owner.0 >> 64 == u128::from(LEASE_PLACE)).then_some(LeaseId(owner.0 as i64))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaseCommand {
    Grant {
        lease: LeaseId,
        ttl_s: u64,
    },
    Renew {
        lease: LeaseId,
    },
    /// Ends the lease, and deletes its keys in their order at one revision.
    Revoke {
        lease: LeaseId,
    },
    /// Revokes the leases whose time is over. The leader proposes it. If the last such command had another ballot, all
    /// leases get their full time instead.
    Expire {
        leader: Ballot,
        /// The log time that the leader has applied. The command may reach the log under the next leader, and must not
        /// count the time of the election then.
        due_before: LogTime,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    pub granted_s: u64,
    pub remaining_ms: u64,
    /// In order; empty unless they were requested.
    pub keys: Vec<Data>,
}
