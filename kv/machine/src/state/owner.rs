//! The owner of a key. The key is deleted when its owner ends.
//!
//! Records and [`Item`]s have only a session id for the owner, and represent a lease by a reserved id. This file
//! converts between the two forms, so that no rule of the state machine can mistake a lease for a session.

use std::fmt;

use kv_api::mvcc::LeaseId;
use kv_api::{Item, SessionId};

/// The session or lease that a key belongs to. A permanent key has no owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Session(SessionId),
    Lease(LeaseId),
}

impl Owner {
    /// Returns the owner of the item, or `None` if the item is permanent.
    pub(crate) fn of(item: &Item) -> Option<Owner> {
        item.session.map(Owner::from_stored)
    }

    /// Decodes the id in a record or an [`Item`].
    pub(crate) fn from_stored(id: SessionId) -> Owner {
        LeaseId::of_owner(id).map_or(Owner::Session(id), Owner::Lease)
    }

    /// Returns the id that represents this owner in a record or an [`Item`].
    pub(crate) fn to_stored(self) -> SessionId {
        match self {
            Owner::Session(session) => session,
            Owner::Lease(lease) => lease.as_owner(),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Owner::Session(session) => write!(formatter, "session {session}"),
            Owner::Lease(lease) => write!(formatter, "lease {:016x}", lease.0),
        }
    }
}

/// Returns the memory that a session or a lease uses for its copy of a key.
pub(crate) fn key_copy_bytes(key: &[u8]) -> usize {
    /// A slot in a tree whose nodes are about half full, and the allocator's overhead.
    const COPY_BYTES: usize = 80;
    COPY_BYTES + key.len() + key.len() / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_owner_has_a_fixed_stored_id() {
        for (owner, id) in [
            (Owner::Session(SessionId::new(7, 1)), 0x0000_0000_0000_0007_0000_0000_0000_0001),
            (Owner::Lease(LeaseId(1)), 0xffff_ffff_ffff_ffff_0000_0000_0000_0001),
            (Owner::Lease(LeaseId(-2)), 0xffff_ffff_ffff_ffff_ffff_ffff_ffff_fffe),
        ] {
            assert_eq!((owner.to_stored(), Owner::from_stored(SessionId(id))), (SessionId(id), owner));
        }
    }
}
