//! Roles on ranges of keys.

use std::fmt;

use consensus_api::Data;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{KeySet, Scope};

/// A role defines what a user may do with some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum UserRole {
    /// Allows gets, scans, watches and comparisons.
    Read,
    /// Allows puts and deletes, but not reads.
    Write,
    /// Allows reading, writing, and granting roles on the keys. On the empty prefix, it also allows administering the
    /// cluster.
    Admin,
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UserRole::Read => "read",
            UserRole::Write => "write",
            UserRole::Admin => "admin",
        })
    }
}

/// A role granted on some keys. A range that equals a prefix is shown as that prefix.
///
/// In JSON, the field of the scope stands beside `role`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Grant {
    /// What the user may do with the keys.
    pub role: UserRole,
    /// The keys.
    #[cfg_attr(feature = "schema", schemars(flatten))]
    pub scope: Scope,
}

impl Grant {
    /// The grant that allows administering the cluster. Admin roles on smaller ranges never add up to it: the admins
    /// of these ranges could otherwise create an admin of the cluster together.
    pub const CLUSTER_ADMIN: Grant = Grant { role: UserRole::Admin, scope: Scope::ALL };

    /// Creates the grant of a role on all keys with this prefix.
    pub fn on_prefix(role: UserRole, prefix: impl Into<Data>) -> Grant {
        Grant { role, scope: Scope::prefix(prefix) }
    }

    /// Returns whether this grant gives `role` on its keys.
    pub fn gives(&self, role: UserRole) -> bool {
        self.role == role || self.role == UserRole::Admin
    }

    /// Returns whether this grant gives `role` on `key`.
    pub fn covers(&self, role: UserRole, key: &[u8]) -> bool {
        self.gives(role) && self.scope.keys().contains(key)
    }

    /// Returns the keys on which at least one of the grants gives `role`.
    pub fn keys_with<'a>(role: UserRole, grants: impl IntoIterator<Item = &'a Grant>) -> KeySet<'a> {
        grants.into_iter().filter(|grant| grant.gives(role)).map(|grant| grant.scope.keys()).collect()
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.role, self.scope)
    }
}

/// The JSON of a [`Grant`]. The binary encoding has no field names, so it cannot flatten a field.
#[derive(Serialize, Deserialize)]
struct JsonGrant {
    role: UserRole,
    #[serde(flatten)]
    scope: Scope,
}

impl Serialize for Grant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return JsonGrant { role: self.role, scope: self.scope.clone() }.serialize(serializer);
        }
        (self.role, &self.scope).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Grant {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Grant, D::Error> {
        if deserializer.is_human_readable() {
            return JsonGrant::deserialize(deserializer).map(|JsonGrant { role, scope }| Grant { role, scope });
        }
        Deserialize::deserialize(deserializer).map(|(role, scope)| Grant { role, scope })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::codec;

    use super::*;
    use crate::KeyRange;

    #[test]
    fn each_kind_of_scope_is_shown_and_encoded_in_its_own_form() {
        let between = |end: &'static str| Scope::range(KeyRange::between("a", end));
        let from = Scope::range(KeyRange { start: "a".into(), end: None });
        for (scope, shown, field) in [
            (Scope::ALL, "''", r#""prefix":"""#),
            (between("b"), "'a'", r#""prefix":"YQ==""#),
            (Scope::key("a"), "the key 'a'", r#""key":"YQ==""#),
            (between("a\0"), "the keys from 'a' to before 'a\\x00'", r#""range":{"start":"YQ==","end":"YQA="}"#),
            (from, "the keys from 'a'", r#""range":{"start":"YQ==","end":null}"#),
        ] {
            let (grant, json) = (Grant { role: UserRole::Read, scope }, format!(r#"{{"role":"read",{field}}}"#));
            assert_eq!(grant.to_string(), format!("read on {shown}"));
            assert_eq!(serde_json::to_string(&grant).unwrap(), json);
            assert_eq!(serde_json::from_str::<Grant>(&json).unwrap(), grant);
            assert_eq!(codec::decode::<Grant>(&codec::encode(&grant).unwrap()).unwrap(), grant);
        }
    }
}
