//! The errors of authentication and authorization.

use kv_api::Grant;
use kv_api::protocol::ErrorCode;

use crate::feature;

/// Why a request is denied, or a change of the users rejected. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("this request needs a user; add --user or --token (HTTP: Authorization), or use a client certificate")]
    Anonymous,
    #[error("until 'kv-service auth enable', HTTPS needs a client certificate; add --tls-dir with one")]
    CertificateNeeded,
    /// The credentials are wrong. An unknown user gets the same error, so that names cannot be guessed.
    #[error("the user, password or token is wrong; correct it, or ask an admin for a new one")]
    WrongCredentials,
    #[error("the certificate of '{name}' belongs to no user; ask an admin for 'kv-service user add {name}'")]
    UnknownCertificate { name: String },
    #[error("permission denied: this needs the role {0}; ask an admin for 'kv-service user grant'")]
    MissingRole(Grant),
    #[error("permission denied: the range is not within one prefix that the user may read; name such a prefix")]
    RangeNotReadable,
    #[error("permission denied: the range is not within one prefix that the user may write; name such a prefix")]
    RangeNotWritable,
    #[error("permission denied: the session belongs to another user; ask an admin to end it")]
    ForeignSession,
    #[error("this node does not know the users yet; retry, or ask another node")]
    UsersUnknown,
    #[error(
        "this node reaches no quorum to check the current users; retry, or ask another node (the stored users say: {0})"
    )]
    Unconfirmed(Box<AuthError>),
    #[error("too many passwords wait to be checked; retry, or use a token")]
    Busy,
    #[error("the users kept changing during the request; retry")]
    Changing,
    #[error("invalid {what}; use {rule}")]
    Invalid { what: &'static str, rule: &'static str },
    #[error("there is no {0}; see 'kv-service user list'")]
    NotFound(String),
    #[error("the name '{name}' is in use; choose another one")]
    NameInUse { name: String },
    #[error("there would be more than {max} {what}; remove some first")]
    TooMany { what: &'static str, max: usize },
    #[error(
        "this would lock you out; run it with the admin certificate, or with --user or --token of a user who has the role \
         admin on ''"
    )]
    LocksOutCaller,
    #[error("this would lock out the last admin; give another user the role admin on '' and a password or token first")]
    LocksOutAll,
    #[error(transparent)]
    NotReady(feature::NotReady),
    #[error("cannot read the current users: {0}")]
    Unavailable(String),
}

impl AuthError {
    /// Returns the code that clients receive.
    pub fn code(&self) -> ErrorCode {
        use AuthError::*;
        match self {
            Anonymous | CertificateNeeded | WrongCredentials => ErrorCode::Unauthenticated,
            UnknownCertificate { .. } | MissingRole(_) | RangeNotReadable | RangeNotWritable | ForeignSession => {
                ErrorCode::Forbidden
            }
            UsersUnknown | Unconfirmed(_) | Unavailable(_) => ErrorCode::NoLeader,
            Busy | Changing => ErrorCode::TooBusy,
            Invalid { .. } => ErrorCode::BadInput,
            NotFound(_) => ErrorCode::NotFound,
            NameInUse { .. } | TooMany { .. } | LocksOutCaller | LocksOutAll => ErrorCode::AuthConflict,
            NotReady(_) => ErrorCode::MemberNotReady,
        }
    }
}
