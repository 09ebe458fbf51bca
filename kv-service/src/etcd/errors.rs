//! Converts the node's errors to the errors of etcd's API.

use consensus_api::{Rejection, RequestError};
use etcd_api::Error;
use kv_machine::{KvError, Reply, mvcc};

use crate::auth::AuthError;
use crate::service::{Service, SubmitError};

pub(super) fn of_auth(error: AuthError) -> Error {
    use AuthError::*;
    match error {
        Anonymous => Error::Anonymous,
        WrongCredentials => Error::InvalidToken,
        MissingRole(_) | RangeNotReadable | RangeNotWritable | ForeignSession | UnknownCertificate { .. } => {
            Error::PermissionDenied
        }
        Busy => Error::Busy,
        UsersUnknown | Unconfirmed(_) | Changing | Unavailable(_) => Error::Unavailable(error.to_string()),
        error => Error::Invalid(error.to_string()),
    }
}

/// Converts the error of a request that has changed nothing.
pub(super) fn of_read(error: RequestError) -> Error {
    match error {
        RequestError::Rejected(Rejection::NoLeader | Rejection::NotLeader { .. } | Rejection::NoQuorum { .. }) => {
            Error::NoLeader
        }
        RequestError::Rejected(Rejection::Busy) => Error::Busy,
        RequestError::Rejected(Rejection::TooLarge { .. }) => Error::RequestTooLarge,
        RequestError::Stopped { .. } => Error::Stopping,
        error => Error::Unavailable(error.to_string()),
    }
}

pub(super) fn of_write(error: SubmitError) -> Error {
    match error {
        SubmitError::Log(RequestError::Unknown { waited_ms }) => Error::Unknown(format!("no answer in {waited_ms} ms")),
        error if !error.is_definite() => Error::Unknown(error.to_string()),
        SubmitError::Log(error) => of_read(error),
        SubmitError::Auth(error) => of_auth(error),
        SubmitError::TooManyKeys { .. } => Error::NoSpace,
        error => Error::Invalid(error.to_string()),
    }
}

/// Converts an error of the state machine, and stops the node if its tables are damaged.
pub(super) fn of_kv(service: &Service, error: KvError) -> Error {
    service.stop_if_broken(&error);
    Error::Unavailable(error.to_string())
}

/// Returns the outcome in the state machine's reply to an [`mvcc::Command`].
pub(super) fn outcome_in(reply: Reply) -> Result<mvcc::Reply, Error> {
    match reply {
        Reply::Mvcc(outcome) => Ok((*outcome)?),
        reply if reply.is_retryable() => Err(Error::Busy),
        Reply::TooLarge { what, found, limit } => Err(mvcc::Rejection::TooLarge { what, found, limit }.into()),
        reply => Err(Error::Unknown(format!("the state machine replied {reply:?}"))),
    }
}
