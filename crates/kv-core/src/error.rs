//! The one error type of the service. Every front end translates it, and none adds a rule of its own.

mod auth;

use consensus_api::{NodeId, Rejection, RequestError};
use kv_api::protocol::ErrorCode;
use kv_api::{CommandError, WatchPosition, mvcc};

use crate::feature::NotReady;

pub use auth::AuthError;

/// The error of a store.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a request failed. After [`Error::Unknown`] a write may have been applied, or may still be. After every other error it
/// was not applied, except that a membership change may have completed some of its steps.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is invalid or too large.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A multi-version command or read is invalid, or does not fit the state.
    #[error(transparent)]
    Mvcc(#[from] mvcc::Rejection),
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    NotReady(#[from] NotReady),
    /// The node has reached a limit, which the text names.
    #[error("{0}")]
    Busy(&'static str),
    /// The replicated log rejected the request.
    #[error(transparent)]
    Log(Rejection),
    /// Too few voters run. The text names the voters to start.
    #[error("{0}")]
    NoQuorum(String),
    #[error("node {node} was removed from the cluster; send the request to a member")]
    Removed { node: NodeId },
    /// The request timed out before it could have an effect.
    #[error("{0}")]
    Unavailable(String),
    /// The node is stopping.
    #[error("{0}")]
    Stopping(String),
    /// Some changes after the position of a watch are no longer available.
    #[error("changes before revision {first_revision} are no longer available; read the keys, then watch from there")]
    Compacted { first_revision: u64 },
    #[error("the position {position} belongs to another cluster; read the keys, then watch from there")]
    OtherCluster { position: WatchPosition },
    /// A watch ends, because a read barrier has failed for this reason.
    #[error(
        "this node is partitioned from the leader and may miss changes; watch at another node from your last position"
    )]
    Partitioned(#[source] Box<Error>),
    /// Any other error. The code classifies it, and is never [`ErrorCode::UnknownOutcome`].
    #[error("{message}")]
    Refused { code: ErrorCode, message: String },
    #[error(transparent)]
    Unknown(#[from] Unknown),
}

/// Why the outcome of a write is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The log did not reply in time, or the replica stopped.
    #[error(transparent)]
    Log(RequestError),
    #[error(
        "the write was applied, but its reply cannot be read ({0}); run the same build on every node, and read the state"
    )]
    InvalidReply(String),
    /// The node cannot repeat a write whose first attempt got no reply.
    #[error("the outcome is unknown: {0}; read the state before you retry")]
    Abandoned(&'static str),
}

/// Why a write that adds data was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSpace {
    #[error(
        "keys and values have reached the quota of {mb} MiB; delete keys, or restart the nodes with a larger --quota-mb"
    )]
    Quota { mb: u64 },
    #[error(
        "the index of all keys has reached its limit of {mb} MiB; delete keys, or restart the nodes with a larger \
         --index-memory-mb"
    )]
    Index { mb: u64 },
    #[error("this node's disk is full, with {mb} MiB left for deletions; delete keys, or free space on the disk")]
    Disk { mb: u64 },
}

impl Error {
    /// Returns the code that clients of HTTP and QUIC receive, and that the audit log records.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::Command(CommandError::TooLarge { .. }) | Error::Mvcc(mvcc::Rejection::TooLarge { .. }) => {
                ErrorCode::TooLarge
            }
            Error::Compacted { .. } | Error::Mvcc(mvcc::Rejection::Compacted { .. }) => ErrorCode::Compacted,
            Error::Command(_) | Error::Mvcc(_) => ErrorCode::BadInput,
            Error::Auth(error) => error.code(),
            Error::NoSpace(_) => ErrorCode::NoSpace,
            Error::NotReady(_) => ErrorCode::MemberNotReady,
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
    /// If the code says that the outcome is unknown.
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
            RequestError::SnapshotFailed { .. } => Error::internal(error),
            RequestError::Stopped { .. } => Error::Stopping(error.to_string()),
        }
    }

    /// Converts the error of a write. A write that was in flight when the replica stopped may be applied by the others.
    pub(crate) fn of_write(error: RequestError) -> Error {
        match error {
            RequestError::Rejected(_) | RequestError::SnapshotFailed { .. } => Error::of_read(error),
            RequestError::Unknown { .. } | RequestError::Stopped { .. } => Unknown::Log(error).into(),
        }
    }
}

fn code_of(rejection: &Rejection) -> ErrorCode {
    match rejection {
        Rejection::NotLeader { .. } | Rejection::NoLeader | Rejection::NotReady => ErrorCode::NoLeader,
        Rejection::TransferFailed { .. } | Rejection::NoElectionQuorum { .. } => ErrorCode::TransferFailed,
        Rejection::InvalidMembership { .. } | Rejection::NotAVoter { .. } => ErrorCode::BadInput,
        Rejection::MembershipChanged { .. } => ErrorCode::MembersChanged,
        Rejection::ChangePending => ErrorCode::ChangePending,
        Rejection::NoLiveMajority { .. } => ErrorCode::NoLiveMajority,
        Rejection::LearnerLags { .. } => ErrorCode::LearnerLags,
        Rejection::NoQuorum { .. } => ErrorCode::NoQuorum,
        Rejection::Busy => ErrorCode::TooBusy,
        Rejection::TooLarge { .. } => ErrorCode::TooLarge,
        Rejection::Unsupported { .. } => ErrorCode::Unsupported,
    }
}
