//! Translates the errors of every client API into one type, so that a test can state an expectation once for all APIs.

use std::error::Error;

use kv_client::{ClientError, HttpError};
use tonic::{Code, Status};

/// The reason why a request failed, independent of the API. Only after [`FailureKind::Unknown`] may a write have been
/// applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The quota, the disk or the memory of the index does not allow the write.
    NoSpace,
    /// A key, a value or the request exceeds a size limit.
    TooLarge,
    /// The credentials are missing or wrong, or the user lacks a role.
    Denied,
    /// The condition of a compare-and-swap did not hold.
    Mismatch,
    /// The request failed for another reason. A write was not applied, and never will be.
    NotApplied,
    /// A write may have been applied, or may be applied later.
    Unknown,
}

/// A failed request of any API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind:?}: {message}")]
pub struct Failure {
    /// What the failure means for the client.
    pub kind: FailureKind,
    /// The API's own message.
    pub message: String,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl ToString) -> Failure {
        Failure { kind, message: message.to_string() }
    }

    /// Returns the result of a compare-and-swap that was executed.
    pub(crate) fn unless_swapped(is_swapped: bool) -> Result<(), Failure> {
        if is_swapped { Ok(()) } else { Err(Failure::new(FailureKind::Mismatch, "the key has another value")) }
    }

    /// Classifies a definite error of etcd's API by its text, as etcd's clients do: several errors share each gRPC code.
    pub(crate) fn of_etcd_message(message: &str) -> Failure {
        const KINDS: [(&str, FailureKind); 6] = [
            ("etcdserver: mvcc: database space exceeded", FailureKind::NoSpace),
            ("etcdserver: request is too large", FailureKind::TooLarge),
            ("over the limit of", FailureKind::TooLarge),
            ("etcdserver: permission denied", FailureKind::Denied),
            ("etcdserver: user name is empty", FailureKind::Denied),
            ("etcdserver: invalid auth token", FailureKind::Denied),
        ];
        let kind = KINDS.iter().find(|(text, _)| message.contains(text)).map(|(_, kind)| *kind);
        Failure::new(kind.unwrap_or(FailureKind::NotApplied), message)
    }

    /// Classifies the error output of the command line, which ends with the HTTP status if a node rejected the request.
    /// The exit status does not say why a command failed, so every other failure has an unknown outcome.
    pub(crate) fn of_command_output(stderr: &str) -> Failure {
        let message = stderr.trim_end();
        let status = message.strip_suffix(')').and_then(|rest| rest.rsplit_once('(')?.1.parse().ok());
        Failure::new(status.and_then(kind_of_http_status).unwrap_or(FailureKind::Unknown), message)
    }
}

fn kind_of_http_status(status: u16) -> Option<FailureKind> {
    match status {
        401 | 403 => Some(FailureKind::Denied),
        412 => Some(FailureKind::Mismatch),
        413 => Some(FailureKind::TooLarge),
        507 => Some(FailureKind::NoSpace),
        _ => None,
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Failure {
        let kind = match &error {
            HttpError::Unknown { .. } | HttpError::InvalidReply { .. } => FailureKind::Unknown,
            HttpError::Api { status, .. } => kind_of_http_status(*status).unwrap_or(FailureKind::NotApplied),
            _ => FailureKind::NotApplied,
        };
        Failure::new(kind, error)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let kind = match &error {
            ClientError::NoSpace { .. } => FailureKind::NoSpace,
            ClientError::TooLarge { .. } => FailureKind::TooLarge,
            ClientError::Denied { .. } => FailureKind::Denied,
            ClientError::VersionMismatch { .. } => FailureKind::Mismatch,
            ClientError::Unknown { .. } => FailureKind::Unknown,
            _ => FailureKind::NotApplied,
        };
        Failure::new(kind, error)
    }
}

/// Only the code `Unknown` and a broken connection leave the outcome of a write open. After any other error the write
/// must never appear, because etcd's clients may send it again.
impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        // Only errors of the connection have a source. Nothing is sent on a connection that does not open.
        let is_unknown = match status.source() {
            Some(error) => !error.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect),
            None => status.code() == Code::Unknown,
        };
        match is_unknown {
            true => Failure::new(FailureKind::Unknown, status.message()),
            false => Failure::of_etcd_message(status.message()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_command_has_an_unknown_outcome_unless_a_node_rejected_it() {
        for (stderr, kind) in [
            ("kv-service: the quota is reached; delete keys (507)\n", FailureKind::NoSpace),
            (
                "kv-service: the write may or may not have been applied (no space (507)); read it\n",
                FailureKind::Unknown,
            ),
            ("kv-service: no response (504)\n", FailureKind::Unknown),
            ("", FailureKind::Unknown),
        ] {
            assert_eq!(Failure::of_command_output(stderr).kind, kind, "{stderr}");
        }
    }

    #[test]
    fn a_grpc_error_is_definite_unless_its_code_is_unknown_or_its_connection_broke() {
        let broken = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::BrokenPipe)));
        for (status, kind) in [
            (Status::resource_exhausted("etcdserver: mvcc: database space exceeded"), FailureKind::NoSpace),
            (Status::resource_exhausted("etcdserver: too many requests"), FailureKind::NotApplied),
            (Status::unavailable("etcdserver: no leader"), FailureKind::NotApplied),
            (Status::unknown("etcdserver: permission denied"), FailureKind::Unknown),
            (broken, FailureKind::Unknown),
        ] {
            assert_eq!(Failure::from(status.clone()).kind, kind, "{status}");
        }
    }
}
