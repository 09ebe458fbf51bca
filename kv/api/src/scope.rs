//! The keys that a role is granted on.

use std::fmt;

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::KeyRange;

/// The keys of a [`Grant`](crate::Grant): a single key, or a range. A prefix is equal to the range of its keys. As in
/// etcd, a single key is granted and revoked separately from the range that has only this key.
///
/// The default is all keys. In JSON, a scope has one of the fields `prefix`, `key` and `range`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Form", into = "Form")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(description = ""))]
pub struct Scope {
    keys: KeyRange,
    is_single_key: bool,
}

/// A scope as it is encoded and shown.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
enum Form {
    /// All keys with this prefix.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::RoleKey"))]
    Prefix(Data),
    /// A single key.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::RoleKey"))]
    Key(Data),
    /// A range of keys.
    // A misspelt `end` must be an error, because the range would otherwise have no end.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::RoleRange"))]
    Range { start: Data, end: Option<Data> },
}

impl Scope {
    /// The scope of all keys, which is the empty prefix.
    pub const ALL: Scope =
        Scope { keys: KeyRange { start: Data(bytes::Bytes::new()), end: None }, is_single_key: false };

    /// Creates the scope of all keys with this prefix.
    pub fn prefix(prefix: impl Into<Data>) -> Scope {
        Scope::range(KeyRange::prefix(prefix))
    }

    /// Creates the scope of a single key.
    pub fn key(key: impl Into<Data>) -> Scope {
        Scope { keys: KeyRange::key(key), is_single_key: true }
    }

    /// Creates the scope of a range.
    pub fn range(keys: KeyRange) -> Scope {
        Scope { keys, is_single_key: false }
    }

    /// Returns the keys of the scope.
    pub fn keys(&self) -> &KeyRange {
        &self.keys
    }

    /// Returns whether the scope was created by [`Scope::key`].
    pub fn is_single_key(&self) -> bool {
        self.is_single_key
    }
}

impl From<Form> for Scope {
    fn from(form: Form) -> Scope {
        match form {
            Form::Prefix(prefix) => Scope::prefix(prefix),
            Form::Key(key) => Scope::key(key),
            Form::Range { start, end } => Scope::range(KeyRange { start, end }),
        }
    }
}

impl From<Scope> for Form {
    fn from(Scope { keys, is_single_key }: Scope) -> Form {
        if is_single_key {
            Form::Key(keys.start)
        } else if keys == KeyRange::prefix(keys.start.clone()) {
            Form::Prefix(keys.start)
        } else {
            Form::Range { start: keys.start, end: keys.end }
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Form::from(self.clone()) {
            Form::Prefix(prefix) => write!(f, "'{}'", prefix.escape_ascii()),
            Form::Key(key) => write!(f, "the key '{}'", key.escape_ascii()),
            Form::Range { start, end: None } => write!(f, "the keys from '{}'", start.escape_ascii()),
            Form::Range { start, end: Some(end) } => {
                write!(f, "the keys from '{}' to before '{}'", start.escape_ascii(), end.escape_ascii())
            }
        }
    }
}
