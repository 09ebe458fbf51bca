//! Errors and their gRPC status codes. Clients recognize etcd's errors by their exact text, so those messages cannot
//! suggest a remedy.

mod admin;

use consensus_api::RequestError;
use kv_api::Quantity;
use kv_api::mvcc::{AlarmKind, Rejection};
use kv_api::protocol::ErrorCode;
use kv_core::{AuthError, NoSpace, Unknown};
use tonic::{Code, Status};

pub(crate) use admin::AdminError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}", rejection_status(.0).1)]
    Rejected(#[from] Rejection),
    #[error("{0}")]
    Invalid(String),
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error("etcdserver: too many requests")]
    Busy,
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("etcdserver: server stopped")]
    Stopping,
    /// The request was not applied, and another node or a later attempt may succeed. A lock or a membership change may
    /// have completed some of its steps.
    #[error("{0}")]
    Unavailable(String),
    /// A write may have been applied. The code is not `Unavailable`, because clients would then send the write again.
    #[error("the outcome is unknown: {0}; read the state before you retry")]
    Unknown(String),
    /// The call or option is not supported. The message names it and its replacement.
    #[error("{0}")]
    Unimplemented(String),
    #[error("etcdserver: user name is empty")]
    Anonymous,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
}

impl Error {
    pub(crate) fn code(&self) -> Code {
        match self {
            Error::Rejected(rejection) => rejection_status(rejection).0,
            Error::Invalid(_) | Error::RequestTooLarge | Error::Anonymous => Code::InvalidArgument,
            Error::NoSpace | Error::Busy => Code::ResourceExhausted,
            Error::NoLeader | Error::Stopping | Error::Unavailable(_) => Code::Unavailable,
            Error::Corrupt => Code::DataLoss,
            Error::Unknown(_) => Code::Unknown,
            Error::Unimplemented(_) => Code::Unimplemented,
            Error::AuthFailed => Code::InvalidArgument,
            Error::AuthNotEnabled => Code::FailedPrecondition,
            Error::InvalidToken => Code::Unauthenticated,
            Error::PermissionDenied => Code::PermissionDenied,
        }
    }
}

fn rejection_status(rejection: &Rejection) -> (Code, String) {
    let (code, text) = match rejection {
        Rejection::EmptyKey => (Code::InvalidArgument, "key is not provided"),
        Rejection::DuplicateKey => (Code::InvalidArgument, "duplicate key given in txn request"),
        Rejection::TooLarge { what: Quantity::Operations, .. } => {
            (Code::InvalidArgument, "too many operations in txn request")
        }
        Rejection::TooLarge { what: Quantity::ValueBytes, .. } => (Code::InvalidArgument, "request is too large"),
        Rejection::TooLarge { .. } => return (Code::InvalidArgument, rejection.to_string()),
        Rejection::KeyNotFound => (Code::InvalidArgument, "key not found"),
        Rejection::Compacted { .. } => (Code::OutOfRange, "mvcc: required revision has been compacted"),
        Rejection::FutureRevision => (Code::OutOfRange, "mvcc: required revision is a future revision"),
        Rejection::LeaseNotFound => (Code::NotFound, "requested lease not found"),
        Rejection::LeaseExists => (Code::FailedPrecondition, "lease already exists"),
        Rejection::LeaseDenied => (Code::PermissionDenied, "permission denied"),
        Rejection::TooManyLeases { .. }
        | Rejection::TooManyLeasesOfUser { .. }
        | Rejection::LeaseFull { .. }
        | Rejection::TooManyAlarms => {
            return (Code::ResourceExhausted, rejection.to_string());
        }
    };
    (code, format!("etcdserver: {text}"))
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status::new(error.code(), error.to_string())
    }
}

impl From<kv_core::Error> for Error {
    fn from(error: kv_core::Error) -> Error {
        use kv_core::Error as Core;
        match error {
            Core::Mvcc(Rejection::LeaseDenied) => Error::PermissionDenied,
            Core::Mvcc(rejection) => Error::Rejected(rejection),
            Core::Auth(error) => error.into(),
            Core::Unknown(Unknown::Log(RequestError::Unknown { waited_ms })) => {
                Error::Unknown(format!("no response in {waited_ms} ms"))
            }
            Core::Unknown(Unknown::Abandoned(reason)) => Error::Unknown(reason.to_owned()),
            Core::Unknown(unknown) => Error::Unknown(unknown.to_string()),
            Core::NoSpace(NoSpace::Raised(AlarmKind::Corrupt)) => Error::Corrupt,
            Core::Partitioned(_) => Error::NoLeader,
            Core::Stopping(_) => Error::Stopping,
            Core::Unavailable(text) => Error::Unavailable(text),
            error => match error.code() {
                ErrorCode::NoLeader | ErrorCode::NoQuorum => Error::NoLeader,
                ErrorCode::NoSpace => Error::NoSpace,
                ErrorCode::TooBusy => Error::Busy,
                ErrorCode::TooLarge => Error::RequestTooLarge,
                ErrorCode::BadInput => Error::Invalid(error.to_string()),
                _ => Error::Unavailable(error.to_string()),
            },
        }
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Error {
        use AuthError::*;
        match error {
            Anonymous => Error::Anonymous,
            RemovedNode { .. } => Error::PermissionDenied,
            WrongCredentials => Error::InvalidToken,
            MissingRole(_) | RangeNotReadable | RangeNotWritable | ForeignSession | UnknownCertificate { .. } => {
                Error::PermissionDenied
            }
            Busy => Error::Busy,
            UsersUnknown | Unconfirmed(_) | Changing | Unavailable(_) => Error::Unavailable(error.to_string()),
            error => Error::Invalid(error.to_string()),
        }
    }
}
