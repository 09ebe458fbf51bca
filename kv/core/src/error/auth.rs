//! The errors of authentication and authorization.

use consensus_api::NodeId;
use kv_api::protocol::ErrorCode;
use kv_api::{Grant, ShownName};

/// The reason why a request was denied or a change of the users was rejected. The request had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The request needs a user, but has neither credentials nor a client certificate.
    #[error("this request needs a user; add --user or --token (HTTP: Authorization), or use a client certificate")]
    Anonymous,
    /// Authentication is disabled, and the client uses TLS without a client certificate.
    #[error(
        "until 'kv-service auth enable', HTTPS needs a client certificate; add --tls-dir with one that this cluster's authority has signed, and that names no other cluster"
    )]
    CertificateNeeded,
    /// The credentials are wrong. An unknown user gets the same error, so that names cannot be guessed.
    #[error("the user, password or token is wrong; correct it, or ask an admin for a new one")]
    WrongCredentials,
    /// The client certificate is valid, but no user has its name.
    #[error(
        "the certificate of '{}' belongs to no user; ask an admin for 'kv-service user add {}'",
        name.escape_debug(),
        ShownName(name)
    )]
    UnknownCertificate {
        /// The client name in the certificate.
        name: String,
    },
    /// The certificate belongs to a voter that was removed from the cluster.
    #[error("node {node} was removed from the cluster, so its certificate has no roles; use another certificate")]
    RemovedNode {
        /// The node in the certificate.
        node: NodeId,
    },
    /// The user lacks this role. For a read or write, the scope holds at most the first 128 bytes of the key.
    #[error("permission denied: this needs the role {0}; ask an admin for 'kv-service user grant'")]
    MissingRole(Grant),
    /// The user's read grants together do not cover the whole range.
    #[error(
        "permission denied: the user may not read the whole range; name a range within the roles in 'kv-service auth status'"
    )]
    RangeNotReadable,
    /// The user's write grants together do not cover the whole range, or the user of a lease may write no key.
    #[error(
        "permission denied: the user may not write the whole range; name a range within the roles in 'kv-service auth status'"
    )]
    RangeNotWritable,
    /// The session belongs to another user.
    #[error("permission denied: the session belongs to another user; ask an admin to end it")]
    ForeignSession,
    /// This node has not received the current users, or is not a member.
    #[error("this node does not know the current users, because it lags or is not a member; ask another node")]
    UsersUnknown,
    /// The locally stored users deny the request with the inner error, and no quorum confirms that they are current.
    #[error(
        "this node reaches no quorum to check the current users; retry, or ask another node (the stored users say: {0})"
    )]
    Unconfirmed(Box<AuthError>),
    /// Too many passwords are waiting to be hashed.
    #[error("too many passwords wait to be checked; retry, or use a token")]
    Busy,
    /// The users changed during each attempt to propose the request.
    #[error("the users kept changing during the request; retry")]
    Changing,
    /// A field of the request is invalid.
    #[error("invalid {what}; use {rule}")]
    Invalid {
        /// The name of the field.
        what: &'static str,
        /// A description of the valid values.
        rule: &'static str,
    },
    /// No user has this name, which is given as [`ShownName`] shows it.
    #[error("there is no user {0}; see 'kv-service user list'")]
    UserNotFound(String),
    /// A rule about named roles rejects the request.
    #[error(transparent)]
    Role(#[from] RoleError),
    /// The user's role or token does not exist. The string names it.
    #[error("there is no {0}; see 'kv-service user list'")]
    NotFound(String),
    /// The user name is taken or reserved.
    #[error("the name '{}' is in use; choose another one", name.escape_debug())]
    NameInUse {
        /// The requested name.
        name: String,
    },
    /// The change would exceed the limit on users, or on a user's roles or tokens.
    #[error("there would be more than {max} {what}; remove some first")]
    TooMany {
        /// The kind of item that is limited.
        what: &'static str,
        /// The maximum number of these items.
        max: usize,
    },
    /// The caller is not an authenticated admin, so enabling authentication would lock it out.
    #[error(
        "this would lock you out; run it with the admin certificate, or with --user or --token of a user who has the role \
         admin on ''"
    )]
    LocksOutCaller,
    /// The change would leave no admin who can log in.
    #[error("this would lock out the last admin; give another user the role admin on '' and a password or token first")]
    LocksOutAll,
    /// The read barrier before a change of the users failed. The string is the barrier's error.
    #[error("cannot read the current users: {0}")]
    Unavailable(String),
}

/// The reason why a request that involves named roles was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    /// No named role has the requested name.
    #[error("there is no such named role; add it first")]
    NotFound,
    /// A named role with the requested name exists.
    #[error("the named role exists; choose another name")]
    Exists,
    /// The user does not have the named role.
    #[error("the user does not have this named role; see 'kv-service user list'")]
    NotGranted,
    /// The named role has no grant on exactly this scope.
    #[error("the named role has no permission on exactly these keys; see 'kv-service user list'")]
    PermissionNotGranted,
    /// A revocation would leave the user with the same right through a named role.
    #[error(
        "the user has {grant} through the named role '{}', so nothing was revoked; first run 'etcdctl user \
         revoke-role' or 'etcdctl role revoke-permission'",
        role.escape_debug()
    )]
    StillGranted {
        /// The grant that the request revokes.
        grant: Grant,
        /// The name of a role that covers the grant, alone or together with other named roles.
        role: String,
    },
    /// Authentication cannot be enabled, because no user is named `root`.
    #[error("there is no user 'root'; add it first")]
    NoRootUser,
    /// Authentication cannot be enabled, because the user `root` is not an admin of the cluster.
    #[error("the user 'root' is not an admin; grant it the named role 'root' first")]
    RootIsNotAdmin,
}

impl AuthError {
    /// Returns the code that clients receive.
    pub fn code(&self) -> ErrorCode {
        use AuthError::*;
        match self {
            Anonymous | CertificateNeeded | WrongCredentials => ErrorCode::Unauthenticated,
            RemovedNode { .. } => ErrorCode::Forbidden,
            UnknownCertificate { .. } | MissingRole(_) | RangeNotReadable | RangeNotWritable | ForeignSession => {
                ErrorCode::Forbidden
            }
            UsersUnknown | Unconfirmed(_) | Unavailable(_) => ErrorCode::NoLeader,
            Busy | Changing => ErrorCode::TooBusy,
            Invalid { .. } => ErrorCode::BadInput,
            NotFound(_) | UserNotFound(_) => ErrorCode::NotFound,
            NameInUse { .. } | TooMany { .. } | LocksOutCaller | LocksOutAll | Role(_) => ErrorCode::AuthConflict,
        }
    }
}
