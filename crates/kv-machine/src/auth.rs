//! Users and their roles, as a part of the replicated state.
//!
//! A node decides by its [`AuthState`] what a client may do. That state may be old, so the entry names its version, and is
//! void if the state has another one when the entry is applied. etcd does the same with its auth revision.
//!
//! ```text
//!   batch                       void while authentication is enabled
//!   0xa1 ‖ version ‖ batch      void at any other version
//!   0xa2 ‖ version ‖ change     the same
//! ```
//!
//! An [`AuthChange`] is not a command, so no request of a client can contain one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use bytes::Bytes;
use consensus_api::codec::{self, CodecError};
use kv_api::{Batch, Grant};

/// The reply to a void entry. Nothing changed; check the permissions again.
pub const AUTH_CHANGED_REPLY: &[u8] = b"auth changed";

/// A batch itself begins with [`codec::VERSION`].
const BATCH_TAG: u8 = 0xa1;
const CHANGE_TAG: u8 = 0xa2;

/// All users. The node that proposes a change limits their number and size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuthState {
    /// The number of changes so far. At zero the tables have no record of this state.
    pub version: u32,
    pub is_enabled: bool,
    pub users: BTreeMap<String, Arc<User>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct User {
    /// The version that added the user. A later user with the same name has another id.
    pub id: u32,
    pub password: Option<PasswordHash>,
    /// The SHA-256 of each token, by its label.
    pub tokens: BTreeMap<String, [u8; 32]>,
    pub grants: Vec<Grant>,
}

/// The result of PBKDF2 with HMAC-SHA-256 (RFC 8018 §5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PasswordHash {
    pub iterations: std::num::NonZeroU32,
    pub salt: [u8; 16],
    pub hash: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AuthChange {
    SetEnabled(bool),
    /// Adds or replaces a user.
    PutUser {
        name: String,
        user: User,
    },
    RemoveUser {
        name: String,
    },
}

/// What the data of an entry means at some [`AuthState`].
pub(crate) enum EntryContent<'a> {
    /// An encoded batch, or invalid bytes.
    Batch(&'a [u8]),
    Change(AuthChange),
    Void,
}

impl AuthState {
    /// The entry for a batch that this state allows. While authentication is disabled, that is the batch itself.
    pub fn encode_batch(&self, batch: &Batch) -> Result<Bytes, CodecError> {
        if self.is_enabled { self.encode_tagged(BATCH_TAG, batch) } else { batch.encode() }
    }

    /// The entry for a change of this state. Its reply is empty, or [`AUTH_CHANGED_REPLY`].
    pub fn encode_change(&self, change: &AuthChange) -> Result<Bytes, CodecError> {
        self.encode_tagged(CHANGE_TAG, change)
    }

    fn encode_tagged(&self, tag: u8, content: &impl Encode) -> Result<Bytes, CodecError> {
        let mut out = Vec::with_capacity(1 + size_of::<u32>() + codec::encoded_bytes(content)?);
        out.push(tag);
        out.extend(self.version.to_le_bytes());
        codec::encode_into(content, &mut out)?;
        Ok(out.into())
    }

    /// The state after a change.
    #[must_use]
    pub fn after(&self, change: AuthChange) -> AuthState {
        let mut next = AuthState { version: self.version + 1, ..self.clone() };
        match change {
            AuthChange::SetEnabled(is_enabled) => next.is_enabled = is_enabled,
            AuthChange::PutUser { name, user } => drop(next.users.insert(name, Arc::new(user))),
            AuthChange::RemoveUser { name } => drop(next.users.remove(&name)),
        }
        next
    }

    pub(crate) fn content_of<'a>(&self, data: &'a [u8]) -> EntryContent<'a> {
        match split(data) {
            None if self.is_enabled => EntryContent::Void,
            None => EntryContent::Batch(data),
            Some((_, version, _)) if version != self.version => EntryContent::Void,
            Some((BATCH_TAG, _, batch)) => EntryContent::Batch(batch),
            Some((_, _, change)) => codec::decode(change).map_or(EntryContent::Batch(data), EntryContent::Change),
        }
    }
}

/// The encoded batch of an entry, without its version. Other data stays as it is.
pub fn batch_in(data: &[u8]) -> &[u8] {
    if let Some((BATCH_TAG, _, batch)) = split(data) { batch } else { data }
}

/// Tag, version and content, if the data has a tag.
fn split(data: &[u8]) -> Option<(u8, u32, &[u8])> {
    let (&[tag @ (BATCH_TAG | CHANGE_TAG), version @ ..], content) = data.split_first_chunk::<5>()? else {
        return None;
    };
    matches!(content, [codec::VERSION, ..]).then_some((tag, u32::from_le_bytes(version), content))
}
