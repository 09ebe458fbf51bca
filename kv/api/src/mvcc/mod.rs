//! The multi-version view of the store, with the rules of etcd's v3 API: ranges at older revisions, nested
//! transactions, compaction and leases. It shares its keys and revisions with the other commands.

mod alarm;
mod check;
mod event;
mod lease;
mod op;
mod reply;
mod size;
mod user;

use consensus_api::NodeId;
use serde::{Deserialize, Serialize};

pub use alarm::{ALARMS_MAX, AlarmKind, MemberAlarm};
pub use check::TXN_PARTS_MAX;
pub use event::{Event, EventPage, EventQuery};
pub use lease::{LEASE_TTL_S_MAX, LEASE_TTL_S_MIN, LeaseCommand, LeaseId, LeaseInfo};
pub use op::{Compare, DeleteRange, Op, Put, Range, SortBy, Target, Txn};
pub use reply::{Outcome, Rejection, Reply};
pub use size::{KEY_WORK_BYTES, LEASE_CHECK_WORK_BYTES, VALUE_WORK_BYTES};

/// A command with the semantics of etcd's v3 API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Executes an operation. All its changes get the same revision.
    Op(Op),
    /// Compacts the history: from now on, reads and watches before `revision` are rejected.
    Compact {
        /// The oldest revision that stays readable.
        revision: i64,
    },
    /// Grants, renews or ends leases.
    Lease(LeaseCommand),
    /// Records where a member serves etcd's API.
    Publish {
        /// The member that the URL belongs to.
        node: NodeId,
        /// The URL, of at most 1024 bytes, or `None` if the member no longer serves the API.
        client_url: Option<String>,
    },
    /// Works like [`Command::Op`], but rejects the operation if a put in any branch names a lease that the user may not
    /// use; see [`Command::for_user`].
    UserOp {
        /// The id of the user.
        user: u32,
        /// The operation to execute.
        op: Op,
    },
    /// Works like [`Command::Lease`], but a new lease belongs to the user, and a renewal or a revocation is rejected if
    /// the user may not use the lease; see [`Command::for_user`].
    UserLease {
        /// The id of the user.
        user: u32,
        /// The command to execute.
        command: LeaseCommand,
    },
    /// Records the scheme of a member's peer URL. It has no effect on how the peers connect.
    SetPeerScheme {
        /// The member that the URL belongs to.
        node: NodeId,
        /// Whether the scheme is `http` instead of `https`.
        is_http: bool,
    },
    /// Raises or clears an alarm. The state machine only records it; each node rejects the writes that it receives.
    SetAlarm {
        /// The alarm to change.
        alarm: MemberAlarm,
        /// Whether the alarm is raised afterwards.
        is_raised: bool,
    },
}
