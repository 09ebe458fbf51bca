//! The multi-version view of the store, with the rules of etcd's v3 API: ranges at older revisions, nested transactions,
//! compaction and leases. Keys and revisions are those of the other commands.

mod check;
mod decode;
mod event;
mod lease;
mod op;
mod reply;
mod size;

use bincode::{Decode, Encode};
use consensus_api::NodeId;

pub use check::TXN_PARTS_MAX;
pub use event::{Event, EventPage, EventQuery};
pub use lease::{LEASE_TTL_S_MAX, LEASE_TTL_S_MIN, LeaseCommand, LeaseId, LeaseInfo};
pub use op::{Compare, DeleteRange, Op, Put, Range, SortBy, Target, Txn};
pub use reply::{Outcome, Rejection, Reply};
pub use size::{KEY_WORK_BYTES, VALUE_WORK_BYTES};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// All its changes have one revision.
    Op(Op),
    /// Rejects reads and watches before this revision from now on.
    Compact {
        revision: i64,
    },
    Lease(LeaseCommand),
    /// Records where a member serves etcd's API; `None` if it no longer does.
    Publish {
        node: NodeId,
        client_url: Option<String>,
    },
}
