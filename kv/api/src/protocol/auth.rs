//! The bodies of `/v1/auth` and `/v1/users`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::credentials::Secret;
use crate::{Grant, Scope, UserRole};

/// The body of `POST /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum AuthRequest {
    /// Enables authentication. Every later request needs a user with a role that allows it.
    Enable {},
    /// Disables authentication.
    Disable {},
    /// Creates a user.
    AddUser {
        /// The name of the new user, which must not be in use.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The user's password, if the user should have one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::Password>"))]
        password: Option<Secret>,
    },
    /// Removes a user.
    RemoveUser {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
    },
    /// Sets or replaces a user's password.
    SetPassword {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The new password, in plain text.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Password"))]
        password: Secret,
    },
    /// Removes a user's password.
    RemovePassword {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
    },
    /// Grants roles on some keys.
    Grant {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The roles to grant.
        #[cfg_attr(feature = "schema", schemars(length(min = 1, max = 3)))]
        roles: Vec<UserRole>,
        /// The keys that the roles cover.
        #[serde(flatten)]
        scope: Scope,
    },
    /// Revokes roles that were granted on exactly this scope.
    Revoke {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The roles to revoke.
        #[cfg_attr(feature = "schema", schemars(length(min = 1, max = 3)))]
        roles: Vec<UserRole>,
        /// The keys on which the roles were granted.
        #[serde(flatten)]
        scope: Scope,
    },
    /// Creates a token. It replaces any token of the user that has the same label.
    CreateToken {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The label that identifies the token among the user's tokens.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::TokenLabel"))]
        label: String,
    },
    /// Revokes a token.
    RevokeToken {
        /// The name of the user.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
        user: String,
        /// The label that the token was created with.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::TokenLabel"))]
        label: String,
    },
}

/// The response to `POST /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AuthChangeReply {
    /// The number of times that the users have changed.
    pub version: u32,
    /// The new token, if the request created one. It cannot be read again, because the cluster keeps only its hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub token: Option<Secret>,
}

/// The response to `GET /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AuthReply {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The caller's identity, as it appears in the audit log.
    pub caller: String,
    /// The caller's roles while authentication is enabled.
    pub grants: Vec<Grant>,
}

/// The response to `GET /v1/users`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UsersReply {
    /// All users, sorted by name.
    pub users: Vec<UserReply>,
    /// The grants of each named role, by the role's name. etcd's API manages named roles.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named_roles: BTreeMap<String, Vec<Grant>>,
}

/// A user as listed by `GET /v1/users`. It contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "User"))]
pub struct UserReply {
    /// The user's unique name.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Name"))]
    pub name: String,
    /// Whether the user can authenticate with a password.
    pub has_password: bool,
    /// The labels of the user's tokens.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<crate::schema::TokenLabel>"))]
    pub tokens: Vec<String>,
    /// The roles that were granted directly to the user, and the keys that they cover.
    pub grants: Vec<Grant>,
    /// The names of the user's named roles. The user also has the grants of these roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<crate::schema::Name>"))]
    pub named_roles: Vec<String>,
}
