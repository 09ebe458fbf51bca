//! Users and their roles, as a part of the replicated state.
//!
//! A node authorizes a client against its [`AuthState`]. That state may be stale, so the entry carries the state's
//! version, and is void if the version differs when the entry is applied. etcd does the same with its auth revision.
//!
//! ```text
//!   batch                       void while authentication is enabled
//!   0xa1 ‖ version ‖ batch      void at any other version
//!   0xa2 ‖ version ‖ change     the same
//!   0xa3 ‖ version ‖ step       the same, for a step of an import
//!   0xa4 ‖ either form of batch  since version 0.3, whose sessions end only by an `Expiry`
//!   0xa5 ‖ expiry               never void
//! ```
//!
//! An [`AuthChange`] is not a command, so no request of a client can contain one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::codec::{self, CodecError};
use kv_api::{Batch, Grant, ImportRequest, KeySet, UserRole};
use serde::{Deserialize, Serialize};

use crate::sessions::expiry::Expiry;

/// The reply to a void entry. Nothing changed; check the permissions again.
pub const AUTH_CHANGED_REPLY: &[u8] = b"auth changed";

/// The named role that gives the role `admin` on the empty prefix, whether or not it has been added.
pub const ROOT_ROLE: &str = "root";
static ROOT_GRANT: Grant = Grant::CLUSTER_ADMIN;

/// A batch itself begins with [`codec::VERSION`].
const BATCH_TAG: u8 = 0xa1;
const CHANGE_TAG: u8 = 0xa2;
const IMPORT_TAG: u8 = 0xa3;
const TIMED_TAG: u8 = 0xa4;
const EXPIRY_TAG: u8 = 0xa5;

/// The users, and whether authentication is enabled. The node that proposes a change limits the number and size of the
/// users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthState {
    /// The number of changes so far. At zero the tables have no record of this state.
    pub version: u32,
    /// Whether authentication is enabled. If so, a batch without a version is void.
    pub is_enabled: bool,
    /// The users, by name.
    pub users: BTreeMap<String, Arc<User>>,
    /// The grants of each named role, by the role's name.
    pub named_roles: BTreeMap<String, Arc<Vec<Grant>>>,
    /// The names of each user's named roles, by the user's id.
    pub roles_of_users: BTreeMap<u32, BTreeSet<String>>,
}

/// A user's credentials and permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The version that added the user. A later user with the same name has another id.
    pub id: u32,
    /// The hash of the password, or `None` if the user has no password.
    pub password: Option<PasswordHash>,
    /// The SHA-256 of each token, by its label.
    pub tokens: BTreeMap<String, [u8; 32]>,
    /// The permissions that the user has been granted directly. [`AuthState::grants_of`] adds those of named roles.
    pub grants: Vec<Grant>,
}

/// The result of PBKDF2 with HMAC-SHA-256 (RFC 8018 §5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    /// The iteration count (`c` in the RFC).
    pub iterations: std::num::NonZeroU32,
    /// The salt (`S` in the RFC).
    pub salt: [u8; 16],
    /// The derived key (`DK` in the RFC).
    pub hash: [u8; 32],
}

/// A change to the [`AuthState`]. Each change increments the version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthChange {
    /// Enables or disables authentication.
    SetEnabled(bool),
    /// Adds or replaces a user. A user whose id stays the same keeps its named roles.
    PutUser {
        /// The name of the user to add or replace.
        name: String,
        /// The complete new record of the user.
        user: User,
    },
    /// Removes a user, if the user exists, and ends the user's sessions and leases.
    RemoveUser {
        /// The name of the user to remove.
        name: String,
    },
    /// Adds or replaces a user, and replaces its named roles.
    PutUserWithRoles {
        /// The name of the user to add or replace.
        name: String,
        /// The complete new record of the user.
        user: User,
        /// The names of all named roles of the user.
        roles: BTreeSet<String>,
    },
    /// Adds or replaces a named role.
    PutRole {
        /// The name of the role.
        name: String,
        /// All grants of the role.
        grants: Vec<Grant>,
    },
    /// Removes a named role, and takes it away from all users.
    RemoveRole {
        /// The name of the role.
        name: String,
    },
}

/// What the data of an entry means at some [`AuthState`].
pub(crate) enum EntryContent<'a> {
    /// An encoded batch, or invalid bytes.
    Batch(&'a [u8]),
    Change(AuthChange),
    Void,
    Import(ImportRequest),
    Expiry(Expiry),
}

impl Expiry {
    /// Encodes the entry, whose reply is empty.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        encode_after(&[EXPIRY_TAG], self)
    }
}

impl AuthState {
    /// Encodes the entry for a batch that this state allows. While authentication is disabled, the entry names no version.
    pub fn encode_batch(&self, batch: &Batch) -> Result<Bytes, CodecError> {
        let [a, b, c, d] = self.version.to_le_bytes();
        let tags = [TIMED_TAG, BATCH_TAG, a, b, c, d];
        encode_after(if self.is_enabled { &tags } else { &tags[..1] }, batch)
    }

    /// Encodes the entry for a change to this state. The entry's reply is empty, or [`AUTH_CHANGED_REPLY`].
    pub fn encode_change(&self, change: &AuthChange) -> Result<Bytes, CodecError> {
        self.encode_tagged(CHANGE_TAG, change)
    }

    /// Encodes the entry for a step of an import that this state allows. The entry's reply is an encoded
    /// `Result<ImportReply, ImportError>`, or [`AUTH_CHANGED_REPLY`].
    pub fn encode_import(&self, request: &ImportRequest) -> Result<Bytes, CodecError> {
        self.encode_tagged(IMPORT_TAG, request)
    }

    fn encode_tagged(&self, tag: u8, content: &impl Serialize) -> Result<Bytes, CodecError> {
        encode_after(&[&[tag], &self.version.to_le_bytes()[..]].concat(), content)
    }

    /// Returns the state after a change, with the next version.
    #[must_use]
    pub fn after(&self, change: AuthChange) -> AuthState {
        let mut next = AuthState { version: self.version + 1, ..self.clone() };
        match change {
            AuthChange::SetEnabled(is_enabled) => next.is_enabled = is_enabled,
            AuthChange::PutUser { name, user } => drop(next.users.insert(name, Arc::new(user))),
            AuthChange::RemoveUser { name } => {
                if let Some(user) = next.users.remove(&name) {
                    next.roles_of_users.remove(&user.id);
                }
            }
            AuthChange::PutUserWithRoles { name, user, roles } => {
                next.roles_of_users.insert(user.id, roles);
                next.users.insert(name, Arc::new(user));
            }
            AuthChange::PutRole { name, grants } => drop(next.named_roles.insert(name, Arc::new(grants))),
            AuthChange::RemoveRole { name } => {
                next.named_roles.remove(&name);
                for roles in next.roles_of_users.values_mut() {
                    roles.remove(&name);
                }
            }
        }
        next
    }

    /// Returns the names of the user's named roles, in order.
    pub fn roles_of<'a>(&'a self, user: &User) -> impl Iterator<Item = &'a String> + use<'a> {
        self.roles_of_users.get(&user.id).into_iter().flatten()
    }

    /// Returns the grants that a named role gives to its users. An unknown role gives none.
    pub fn grants_of_role(&self, role: &str) -> &[Grant] {
        if role == ROOT_ROLE {
            return std::slice::from_ref(&ROOT_GRANT);
        }
        self.named_roles.get(role).map(|grants| grants.as_slice()).unwrap_or_default()
    }

    /// Returns all grants of a user: its direct grants, then the grants of its named roles. A grant may repeat.
    pub fn grants_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Grant> {
        user.grants.iter().chain(self.roles_of(user).flat_map(move |role| self.grants_of_role(role)))
    }

    /// Returns the keys on which the user has `role`, through any of its grants.
    pub fn keys_of<'a>(&'a self, user: &'a User, role: UserRole) -> KeySet<'a> {
        Grant::keys_with(role, self.grants_of(user))
    }

    /// Returns the id of the user that the change removes, if any.
    pub(crate) fn user_removed_by(&self, change: &AuthChange) -> Option<u32> {
        let AuthChange::RemoveUser { name } = change else { return None };
        self.users.get(name).map(|user| user.id)
    }

    /// Returns the ids of the users who can read some keys now, but not in the state `next`.
    pub(crate) fn readers_restricted_in(&self, next: &AuthState) -> BTreeSet<u32> {
        let remaining = self.users.iter().filter_map(|(name, user)| Some((user, next.users.get(name)?)));
        let restricted = remaining.filter(|(user, next_user)| {
            !next.keys_of(next_user, UserRole::Read).is_superset(&self.keys_of(user, UserRole::Read))
        });
        restricted.map(|(user, _)| user.id).collect()
    }

    pub(crate) fn content_of<'a>(&self, data: &'a [u8]) -> EntryContent<'a> {
        if let [EXPIRY_TAG, expiry @ ..] = data
            && let Ok(expiry) = codec::decode(expiry)
        {
            return EntryContent::Expiry(expiry);
        }
        let data = data.strip_prefix(&[TIMED_TAG]).unwrap_or(data);
        match split(data) {
            None if self.is_enabled => EntryContent::Void,
            None => EntryContent::Batch(data),
            Some((_, version, _)) if version != self.version => EntryContent::Void,
            Some((BATCH_TAG, _, batch)) => EntryContent::Batch(batch),
            Some((IMPORT_TAG, _, step)) => codec::decode(step).map_or(EntryContent::Batch(data), EntryContent::Import),
            Some((_, _, change)) => codec::decode(change).map_or(EntryContent::Batch(data), EntryContent::Change),
        }
    }
}

fn encode_after(tags: &[u8], content: &impl Serialize) -> Result<Bytes, CodecError> {
    let mut out = Vec::with_capacity(tags.len() + codec::encoded_bytes(content)?);
    out.extend(tags);
    codec::encode_into(content, &mut out)?;
    Ok(out.into())
}

/// Returns whether the data comes from a node that [times](crate::sessions::expiry) its sessions.
pub(crate) fn is_timed(data: &[u8]) -> bool {
    matches!(data, [TIMED_TAG | EXPIRY_TAG, ..])
}

/// Returns the encoded batch in an entry's data, without the tags and version. Returns any other data unchanged.
pub fn batch_in(data: &[u8]) -> &[u8] {
    let data = data.strip_prefix(&[TIMED_TAG]).unwrap_or(data);
    if let Some((BATCH_TAG, _, batch)) = split(data) { batch } else { data }
}

/// Splits the data into tag, version and content, if it has a tag.
fn split(data: &[u8]) -> Option<(u8, u32, &[u8])> {
    let (&[tag @ (BATCH_TAG | CHANGE_TAG | IMPORT_TAG), version @ ..], content) = data.split_first_chunk::<5>()? else {
        return None;
    };
    matches!(content, [codec::VERSION, ..]).then_some((tag, u32::from_le_bytes(version), content))
}
