//! The rules: which role each request needs.

use std::cell::OnceCell;
use std::sync::Arc;

use kv_api::SessionOwner;
use kv_machine::UserRole::{Admin, Read, Write};
use kv_machine::mvcc::{self, LeaseCommand, Op};
use kv_machine::{
    AuthState, Command, Expect, Grant, KeyRange, KeySet, Operation, Request, Scope, SessionId, User, UserRole,
};

use super::principal::{Principal, Subject};
use crate::error::AuthError;
use crate::fairness::Account;

/// The maximum number of key bytes that a denial quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// The action that a client needs permission for.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// An action that every user may perform, because it reveals no keys.
    User,
    /// A read of this key.
    Get(&'a [u8]),
    /// A scan or a watch of this range.
    Range(&'a KeyRange),
    /// A write over HTTP or the native protocol.
    Write(&'a Request),
    /// A multi-version operation. Both branches of a transaction are checked.
    Op(&'a Op),
    /// A write through etcd's API. The state machine checks the permission to use its leases.
    Mvcc(&'a mvcc::Command),
    /// Administration of these keys, or with `None` of the cluster.
    Admin(Option<&'a Scope>),
}

impl Need<'_> {
    /// Administration of the whole cluster, which needs the admin role on the empty prefix.
    pub const CLUSTER_ADMIN: Need<'static> = Need::Admin(None);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Enforcement {
    Off,
    /// Authentication is enabled, or may have been while this node was down.
    Roles,
    /// The node is still receiving the users, so only built-in admins can be authorized.
    UsersUnknown,
    /// The node knows that a later version of the users exists, which may deny even the status.
    UsersOutdated,
}

/// What a principal may do at one version of the users.
#[derive(Debug)]
pub struct Permissions {
    pub(crate) state: Arc<AuthState>,
    subject: Result<Subject, AuthError>,
    is_trusted: bool,
    enforcement: Enforcement,
}

impl Permissions {
    pub(super) fn new(principal: &Principal, state: Arc<AuthState>, enforcement: Enforcement) -> Permissions {
        // Until the first user exists, credentials are ignored: they may be meant for a proxy.
        let is_ignored = state.version == 0 && !principal.is_built_in_admin();
        let subject = if is_ignored { Err(AuthError::Anonymous) } else { principal.subject(&state) };
        Permissions { state, subject, is_trusted: principal.is_trusted(), enforcement }
    }

    /// Returns these permissions without their identity. Requests that need an identity fail with `reason`.
    pub(super) fn unauthenticated(self, reason: AuthError) -> Permissions {
        Permissions { subject: Err(reason), ..self }
    }

    /// Checks that the principal has the permission for `need`. Never waits.
    ///
    /// # Errors
    /// An [`AuthError`] that names the missing credentials or role, or [`AuthError::UsersUnknown`] if the node has not
    /// received the users yet.
    pub fn check(&self, need: Need<'_>) -> Result<(), AuthError> {
        let enforcement = match need {
            _ if self.enforcement == Enforcement::UsersOutdated => self.enforcement,
            // An operator must be able to read the status of a node that has not caught up.
            Need::User if self.state.is_enabled => Enforcement::Roles,
            Need::User => Enforcement::Off,
            _ => self.enforcement,
        };
        match (&self.subject, enforcement) {
            (Ok(Subject::BuiltInAdmin), _) => Ok(()),
            (_, Enforcement::UsersUnknown | Enforcement::UsersOutdated) => Err(AuthError::UsersUnknown),
            _ if !self.state.is_enabled && !self.is_trusted => Err(AuthError::CertificateNeeded),
            (Err(error @ AuthError::WrongCredentials), _) | (Err(error), Enforcement::Roles) => Err(error.clone()),
            (_, Enforcement::Off) => Ok(()),
            (Ok(Subject::User(user)), Enforcement::Roles) => check_user(&Rights::new(&self.state, user), need),
        }
    }

    /// Returns whether the principal may administer the cluster or at least one key.
    pub(super) fn has_admin_role(&self) -> bool {
        self.check(Need::CLUSTER_ADMIN).is_ok() || self.grants().iter().any(|grant| grant.role == Admin)
    }

    /// Returns the authenticated user, unless the principal is a built-in admin or is not authenticated.
    pub(super) fn user(&self) -> Option<&User> {
        match &self.subject {
            Ok(Subject::User(user)) => Some(user.as_ref()),
            Ok(Subject::BuiltInAdmin) | Err(_) => None,
        }
    }

    /// Returns the account to which the principal's requests are charged.
    pub fn account(&self) -> Account {
        match &self.subject {
            _ if self.check(Need::User).is_err() => Account::Anonymous,
            Ok(Subject::User(user)) if self.state.is_enabled => Account::User(user.id),
            _ => Account::Unlimited,
        }
    }

    /// Returns the roles that apply while authentication is enabled.
    pub fn grants(&self) -> Vec<Grant> {
        match &self.subject {
            Ok(Subject::BuiltInAdmin) => vec![Grant::CLUSTER_ADMIN],
            Ok(Subject::User(user)) => self.state.grants_of(user).cloned().collect(),
            Err(_) => Vec::new(),
        }
    }

    /// Returns the lower 64 bits of a new session's id. Their upper 32 bits are the owner's user id. Every reader of an
    /// ephemeral key sees its session id, so knowing the id must not be enough to use the session.
    pub(crate) fn session_nonce(&self) -> u64 {
        self.owner_id().map_or(SessionOwner::Anonymous, SessionOwner::User).nonce(runtime::random_from(rand::random))
    }

    /// Adds the user to a command that uses leases, so that the state machine can check the user's permission.
    pub(crate) fn name_user(&self, command: mvcc::Command) -> mvcc::Command {
        match &self.subject {
            Ok(Subject::User(user)) => command.for_user(user.id),
            Ok(Subject::BuiltInAdmin) | Err(_) => command,
        }
    }

    pub(crate) fn owns(&self, session: SessionId) -> bool {
        self.owner_id().map(SessionOwner::User) == Some(session.owner())
    }

    fn owner_id(&self) -> Option<u32> {
        match &self.subject {
            // User ids start at 1, so 0 is free for built-in admins.
            Ok(Subject::BuiltInAdmin) if self.state.version > 0 => Some(0),
            Ok(Subject::User(user)) => Some(user.id),
            _ => None,
        }
    }
}

/// A user, with the state that defines its named roles.
struct Rights<'a> {
    state: &'a AuthState,
    record: &'a User,
    // A transaction may have many ranges, so each union is computed only once.
    readable: OnceCell<KeySet<'a>>,
    writable: OnceCell<KeySet<'a>>,
}

impl<'a> Rights<'a> {
    fn new(state: &'a AuthState, record: &'a User) -> Rights<'a> {
        Rights { state, record, readable: OnceCell::new(), writable: OnceCell::new() }
    }

    fn grants(&self) -> impl Iterator<Item = &'a Grant> {
        self.state.grants_of(self.record)
    }

    fn readable(&self) -> &KeySet<'a> {
        self.readable.get_or_init(|| self.state.keys_of(self.record, Read))
    }

    fn writable(&self) -> &KeySet<'a> {
        self.writable.get_or_init(|| self.state.keys_of(self.record, Write))
    }
}

pub(super) fn is_cluster_admin(state: &AuthState, user: &User) -> bool {
    state.grants_of(user).any(|grant| *grant == Grant::CLUSTER_ADMIN)
}

fn check_user(user: &Rights<'_>, need: Need<'_>) -> Result<(), AuthError> {
    match need {
        Need::User => Ok(()),
        Need::Get(key) => check_key(user, Read, key),
        Need::Range(range) => check_range(user, &range.start, range.end.as_deref()),
        Need::Op(op) | Need::Mvcc(mvcc::Command::Op(op)) => check_op(user, op),
        Need::Mvcc(mvcc::Command::Lease(
            LeaseCommand::Grant { .. } | LeaseCommand::Renew { .. } | LeaseCommand::Revoke { .. },
        )) => check_any_write(user),
        // A compaction removes history for all users. Only nodes send the remaining commands.
        Need::Mvcc(_) => check_admin(user, &Scope::ALL),
        Need::Admin(scope) => check_admin(user, scope.unwrap_or(&Scope::ALL)),
        Need::Write(Request { session, command }) => {
            check_command(user, command)?;
            session.map_or(Ok(()), |tag| check_session(user, tag.session))
        }
    }
}

/// Checks a command against the user's roles. Conditions and appends also need the read role, because their outcome
/// depends on the current item.
fn check_command(user: &Rights<'_>, command: &Command) -> Result<(), AuthError> {
    match command {
        Command::Put { key, expect, .. }
        | Command::PutEphemeral { key, expect, .. }
        | Command::Delete { key, expect } => {
            check_key(user, Write, key)?;
            if *expect == Expect::Any { Ok(()) } else { check_key(user, Read, key) }
        }
        Command::Append { key, .. } => check_key(user, Write, key).and(check_key(user, Read, key)),
        Command::Txn(txn) => {
            txn.compare.iter().try_for_each(|compare| check_key(user, Read, &compare.key))?;
            txn.then.iter().chain(&txn.otherwise).try_for_each(|operation| check_operation(user, operation))
        }
        Command::Mvcc(command) => match &**command {
            // A node deletes a prefix in this way. Only a command that names its user may use a lease.
            mvcc::Command::Op(op) if op.leases().is_empty() => check_op(user, op),
            _ => Err(AuthError::MissingRole(Grant::CLUSTER_ADMIN)),
        },
        Command::OpenSession { .. } => Ok(()),
        Command::KeepAlive { session, .. } | Command::CloseSession { session } => check_session(user, *session),
    }
}

fn check_operation(user: &Rights<'_>, operation: &Operation) -> Result<(), AuthError> {
    match operation {
        Operation::Get { key } => check_key(user, Read, key),
        Operation::Scan { start, end, .. } => check_range(user, start, end.as_deref()),
        Operation::Append { key, .. } => check_key(user, Write, key).and(check_key(user, Read, key)),
        Operation::Put { key, .. } | Operation::PutEphemeral { key, .. } | Operation::Delete { key } => {
            check_key(user, Write, key)
        }
    }
}

fn check_op(user: &Rights<'_>, op: &Op) -> Result<(), AuthError> {
    let check_read = |keys: &KeyRange| check_range(user, &keys.start, keys.end.as_deref());
    match op {
        Op::Range(range) => check_read(&range.keys),
        Op::Put(put) => {
            check_key(user, Write, &put.key)?;
            if put.returns_previous { check_key(user, Read, &put.key) } else { Ok(()) }
        }
        Op::DeleteRange(delete) => {
            if !user.writable().covers_range(&delete.keys) {
                return Err(AuthError::RangeNotWritable);
            }
            if delete.returns_previous { check_read(&delete.keys) } else { Ok(()) }
        }
        Op::Txn(txn) => {
            txn.compare.iter().try_for_each(|compare| check_read(&compare.keys))?;
            txn.then.iter().chain(&txn.otherwise).try_for_each(|op| check_op(user, op))
        }
    }
}

fn check_key(user: &Rights<'_>, role: UserRole, key: &[u8]) -> Result<(), AuthError> {
    if user.grants().any(|grant| grant.covers(role, key)) {
        return Ok(());
    }
    Err(AuthError::MissingRole(Grant::on_prefix(role, key[..key.len().min(QUOTED_BYTES_MAX)].to_vec())))
}

fn check_admin(user: &Rights<'_>, scope: &Scope) -> Result<(), AuthError> {
    let is_admin = if *scope == Scope::ALL {
        is_cluster_admin(user.state, user.record)
    } else {
        user.state.keys_of(user.record, Admin).covers_range(scope.keys())
    };
    if is_admin { Ok(()) } else { Err(AuthError::MissingRole(Grant { role: Admin, scope: scope.clone() })) }
}

fn check_range(user: &Rights<'_>, start: &[u8], end: Option<&[u8]>) -> Result<(), AuthError> {
    if user.readable().covers(start, end) { Ok(()) } else { Err(AuthError::RangeNotReadable) }
}

/// Checks that the user may write some key. Otherwise a user who may only read could use up all leases.
fn check_any_write(user: &Rights<'_>) -> Result<(), AuthError> {
    let may_write = user.grants().any(|grant| grant.gives(Write));
    if may_write { Ok(()) } else { Err(AuthError::RangeNotWritable) }
}

fn check_session(user: &Rights<'_>, session: SessionId) -> Result<(), AuthError> {
    let is_owner = session.owner() == SessionOwner::User(user.record.id);
    if is_owner || is_cluster_admin(user.state, user.record) { Ok(()) } else { Err(AuthError::ForeignSession) }
}
