//! The errors of the Auth, Cluster and Maintenance services.

use consensus_api::Rejection;
use kv_api::protocol::ErrorCode;
use tonic::{Code, Status};

use super::Error;

/// The error of an administrative call. After [`Error::Unknown`] the call may have been applied, and after other errors
/// a membership change may have completed some of its steps. Clients recognize etcd's errors by their exact text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AdminError {
    #[error(transparent)]
    Common(#[from] Error),
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: given member URLs are invalid")]
    InvalidUrls,
    #[error("etcdserver: Peer URLs already exists")]
    UrlExists,
    #[error("etcdserver: can only promote a learner member")]
    NotALearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerLags,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NoLiveMajority,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    /// The state of the node or cluster prevents the call. The text names the remedy.
    #[error("{0}")]
    Failed(String),
}

impl AdminError {
    pub(crate) fn code(&self) -> Code {
        match self {
            AdminError::Common(error) => error.code(),
            AdminError::MemberNotFound => Code::NotFound,
            AdminError::InvalidUrls => Code::InvalidArgument,
            _ => Code::FailedPrecondition,
        }
    }

    /// Returns the closest code of the native APIs, for the audit log.
    pub(crate) fn audit_code(&self) -> ErrorCode {
        match self {
            AdminError::Common(Error::Unknown(_)) => ErrorCode::UnknownOutcome,
            AdminError::Common(Error::PermissionDenied) => ErrorCode::Forbidden,
            AdminError::Common(Error::Anonymous | Error::InvalidToken) => ErrorCode::Unauthenticated,
            AdminError::Common(Error::NoLeader | Error::Unavailable(_) | Error::Stopping) => ErrorCode::NoLeader,
            AdminError::MemberNotFound => ErrorCode::NotFound,
            _ => ErrorCode::BadInput,
        }
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Status {
        Status::new(error.code(), error.to_string())
    }
}

impl From<kv_core::Error> for AdminError {
    fn from(error: kv_core::Error) -> AdminError {
        if matches!(
            error,
            kv_core::Error::Auth(_)
                | kv_core::Error::Mvcc(_)
                | kv_core::Error::Unknown(kv_core::Unknown::Unconfirmed(_))
        ) {
            return Error::from(error).into();
        }
        if matches!(error, kv_core::Error::Log(Rejection::VoterDown { .. })) {
            // etcd has no such check, and its messages cannot name the nodes.
            return AdminError::Failed(error.to_string());
        }
        match error.code() {
            ErrorCode::LearnerLags => AdminError::LearnerLags,
            ErrorCode::NoLiveMajority => AdminError::NoLiveMajority,
            ErrorCode::UnknownOutcome => Error::Unknown("the change was not confirmed in time".to_owned()).into(),
            ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::ChangePending => {
                Error::Unavailable(error.to_string()).into()
            }
            ErrorCode::Stopping => Error::Stopping.into(),
            ErrorCode::TooBusy => Error::Busy.into(),
            ErrorCode::Unsupported => Error::Unimplemented(error.to_string()).into(),
            _ => AdminError::Failed(error.to_string()),
        }
    }
}
