//! The service's error type. Each front end translates it to its own protocol.

mod auth;

use consensus_api::{NodeId, Rejection, RequestError};
use kv_api::protocol::ErrorCode;
use kv_api::{CommandError, WatchPosition, mvcc};

pub use auth::{AuthError, RoleError};

/// The error of a store.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a request failed. After [`Error::Unknown`], a write may have been applied or may be applied later.
/// After any other error the write was not applied, except that a membership change may have completed some of its
/// steps.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is invalid or too large.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A multi-version command or read is invalid, or conflicts with the current state.
    #[error(transparent)]
    Mvcc(#[from] mvcc::Rejection),
    /// The request was denied, or a change of the users was rejected.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The write would exceed the quota, the index limit or the free disk space, or an alarm rejects it.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The node has reached a limit. The message names the limit.
    #[error("{0}")]
    Busy(&'static str),
    /// The replicated log rejected the request.
    #[error(transparent)]
    Log(Rejection),
    /// Too few voters are running. The message names the voters to start.
    #[error("{0}")]
    NoQuorum(String),
    /// This node was removed from the cluster.
    #[error("node {node} was removed from the cluster; send the request to a member")]
    Removed {
        /// This node's id.
        node: NodeId,
    },
    /// The request timed out before it had any effect, or the node is temporarily unable to serve it.
    #[error("{0}")]
    Unavailable(String),
    /// The node is stopping.
    #[error("{0}")]
    Stopping(String),
    /// Some changes after the position of a watch are no longer available.
    #[error("changes before revision {first_revision} are no longer available; read the keys, then watch from there")]
    Compacted {
        /// The oldest revision whose changes are still available.
        first_revision: u64,
    },
    /// The position of a watch comes from another cluster, for example from before a restore.
    #[error("the position {position} belongs to another cluster; read the keys, then watch from there")]
    OtherCluster {
        /// The position that the client has sent.
        position: WatchPosition,
    },
    /// A watch was ended because a read barrier failed. The inner error is the barrier's error.
    #[error(
        "this node is partitioned from the leader and may miss changes; watch at another node from your last position"
    )]
    Partitioned(#[source] Box<Error>),
    /// The request was rejected for another reason. The code is never [`ErrorCode::UnknownOutcome`].
    #[error("{message}")]
    Refused {
        /// The code that clients receive.
        code: ErrorCode,
        /// The message for the client.
        message: String,
    },
    /// The write may or may not have been applied.
    #[error(transparent)]
    Unknown(#[from] Unknown),
}

/// The reason why the outcome of a write is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The log did not reply in time, or the replica stopped.
    #[error(transparent)]
    Log(RequestError),
    /// The write was applied, but its reply cannot be decoded or does not match the request.
    #[error(
        "the write was applied, but its reply cannot be read ({0}); run the same build on every node, and read the state"
    )]
    InvalidReply(String),
    /// The node gave up on a write that it had proposed, or may have proposed, without getting a reply.
    #[error("the outcome is unknown: {0}; read the state before you retry")]
    Abandoned(&'static str),
    /// A change that takes access away was applied, but these members may not enforce it yet.
    #[error(
        "the change is applied, but not confirmed by {0}, where old data stays readable under the earlier rules until you \
         reconnect that node, or stop and remove it; then 'kv-service auth enable' checks all members again"
    )]
    Unconfirmed(String),
}

/// The limit of space, or the alarm, because of which a write was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSpace {
    /// The keys and values would exceed the quota.
    #[error(
        "keys and values would exceed the quota of {mb} MiB; delete keys, or restart the nodes with a larger --quota-mb"
    )]
    Quota {
        /// The quota in MiB.
        mb: u64,
    },
    /// The in-memory index of the keys has reached its limit.
    #[error(
        "the index of all keys has reached its limit of {mb} MiB; delete keys, or restart the nodes with a larger \
         --index-memory-mb"
    )]
    Index {
        /// The limit in MiB.
        mb: u64,
    },
    /// This node's disk has less free space than the store requires.
    #[error("this node's disk is full, with {mb} MiB left for deletions; delete keys, or free space on the disk")]
    Disk {
        /// The remaining free space in MiB.
        mb: u64,
    },
    /// An admin has raised an alarm.
    #[error("an admin has raised the alarm {}; clear it with 'etcdctl alarm disarm'", .0.name())]
    Raised(mvcc::AlarmKind),
}

impl Error {
    /// Returns the code that clients of HTTP and the native protocol receive, and that the audit log records.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::Command(CommandError::TooLarge { .. }) | Error::Mvcc(mvcc::Rejection::TooLarge { .. }) => {
                ErrorCode::TooLarge
            }
            Error::Compacted { .. } | Error::Mvcc(mvcc::Rejection::Compacted { .. }) => ErrorCode::Compacted,
            Error::Mvcc(mvcc::Rejection::LeaseDenied) => ErrorCode::Forbidden,
            Error::Command(_) | Error::Mvcc(_) => ErrorCode::BadInput,
            Error::Auth(error) => error.code(),
            Error::NoSpace(_) => ErrorCode::NoSpace,
            Error::Busy(_) => ErrorCode::TooBusy,
            Error::Log(rejection) => code_of(rejection),
            Error::NoQuorum(_) | Error::Unavailable(_) => ErrorCode::NoQuorum,
            Error::Removed { .. } => ErrorCode::NoLeader,
            Error::Stopping(_) => ErrorCode::Stopping,
            Error::OtherCluster { .. } => ErrorCode::OtherCluster,
            Error::Partitioned(cause) => cause.code(),
            Error::Refused { code, .. } => *code,
            Error::Unknown(_) => ErrorCode::UnknownOutcome,
        }
    }

    /// Creates an [`Error::Refused`].
    ///
    /// # Panics
    /// Panics if `code` is [`ErrorCode::UnknownOutcome`].
    pub fn refused(code: ErrorCode, message: impl ToString) -> Error {
        assert_ne!(code, ErrorCode::UnknownOutcome, "a refused request was not applied");
        Error::Refused { code, message: message.to_string() }
    }

    /// Creates the error for an invalid request.
    pub fn bad_input(message: impl ToString) -> Error {
        Error::refused(ErrorCode::BadInput, message)
    }

    /// Creates the error for a request that was not started because the node is stopping.
    pub fn stopping() -> Error {
        Error::Stopping("the node is stopping; retry at another node".to_owned())
    }

    pub(crate) fn internal(message: impl ToString) -> Error {
        Error::refused(ErrorCode::Internal, message)
    }

    /// Converts the error of a request that changes nothing, and so has no unknown outcome.
    pub(crate) fn of_read(error: RequestError) -> Error {
        match error {
            RequestError::Rejected(rejection) => Error::Log(rejection),
            RequestError::Unknown { waited_ms } => Error::Unavailable(format!(
                "no quorum confirmed the read within {waited_ms} ms; retry, or read with consistency=stale"
            )),
            RequestError::Stopped { .. } => Error::Stopping(error.to_string()),
            _ => Error::internal(error),
        }
    }

    /// Converts the error of a write. If the replica stopped while the write was in flight, the other nodes may still
    /// apply the write.
    pub(crate) fn of_write(error: RequestError) -> Error {
        match error {
            RequestError::Rejected(_) | RequestError::SnapshotFailed { .. } => Error::of_read(error),
            _ => Unknown::Log(error).into(),
        }
    }
}

#[deny(clippy::wildcard_enum_match_arm, reason = "every known rejection needs a code")]
fn code_of(rejection: &Rejection) -> ErrorCode {
    match rejection {
        Rejection::NotLeader { .. } | Rejection::NoLeader | Rejection::NotReady => ErrorCode::NoLeader,
        Rejection::Removed { .. } => ErrorCode::NoLeader,
        Rejection::TransferFailed { .. } | Rejection::NoElectionQuorum { .. } => ErrorCode::TransferFailed,
        Rejection::InvalidMembership { .. } | Rejection::NotAVoter { .. } | Rejection::InvalidCommand { .. } => {
            ErrorCode::BadInput
        }
        Rejection::MembershipChanged { .. } => ErrorCode::MembersChanged,
        Rejection::NotPermitted => ErrorCode::Forbidden,
        Rejection::ChangePending => ErrorCode::ChangePending,
        Rejection::NoLiveMajority { .. } | Rejection::VoterDown { .. } => ErrorCode::NoLiveMajority,
        Rejection::LearnerLags { .. } => ErrorCode::LearnerLags,
        // With this code, clients try another node.
        Rejection::NoQuorum { .. } | Rejection::StateMachineLags { .. } => ErrorCode::NoQuorum,
        Rejection::Busy | Rejection::TooManyKeys { .. } => ErrorCode::TooBusy,
        Rejection::TooLarge { .. } => ErrorCode::TooLarge,
        Rejection::Unsupported { .. } | Rejection::NeedsMajorities { .. } | Rejection::VersionNotReached { .. } => {
            ErrorCode::Unsupported
        }
        _ => ErrorCode::Internal,
    }
}
