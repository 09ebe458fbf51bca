//! The bodies of `/v1/auth` and `/v1/users`.

use consensus_api::Data;
use kv_api::{Grant, UserRole};
use serde::{Deserialize, Serialize};

use crate::credentials::Secret;

/// The body of `POST /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum AuthRequest {
    /// From now on, each request needs a user with a role that allows it.
    Enable {},
    Disable {},
    AddUser {
        user: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        password: Option<Secret>,
    },
    RemoveUser {
        user: String,
    },
    SetPassword {
        user: String,
        password: Secret,
    },
    RemovePassword {
        user: String,
    },
    Grant {
        user: String,
        roles: Vec<UserRole>,
        prefix: Data,
    },
    /// Takes back roles that were granted on exactly this prefix.
    Revoke {
        user: String,
        roles: Vec<UserRole>,
        prefix: Data,
    },
    /// Creates a token, which replaces the user's token with this label.
    CreateToken {
        user: String,
        label: String,
    },
    RevokeToken {
        user: String,
        label: String,
    },
}

/// The answer to `POST /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthChangeReply {
    /// How often the users have changed.
    pub version: u32,
    /// The new token. The cluster keeps only its hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// The answer to `GET /v1/auth`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthReply {
    pub enabled: bool,
    /// The caller, as in the audit log.
    pub caller: String,
    /// The caller's roles while authentication is enabled.
    pub grants: Vec<Grant>,
}

/// The answer to `GET /v1/users`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersReply {
    /// In order of their names.
    pub users: Vec<UserReply>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserReply {
    pub name: String,
    pub has_password: bool,
    /// The labels of the user's tokens.
    pub tokens: Vec<String>,
    pub grants: Vec<Grant>,
}
