//! Passes the calls about users and roles to the key-value service, and converts its errors to those of etcd.

use kv_api::protocol::AuthRequest;
use kv_core::auth::{CredentialRules, Permissions, RoleRequest};
use kv_core::{AuthError, RoleError};

use crate::error::AdminError;
use crate::{Client, Error};

pub(super) const INVALID_MANAGEMENT: &str = "etcdserver: invalid auth management";

/// Changes the users, and writes the audit line. An invalid request fails only after the permission check.
pub(super) async fn change_users(
    client: &Client,
    action: &str,
    request: Result<AuthRequest, Error>,
) -> Result<(), AdminError> {
    let service = &client.store.service;
    let work = async move {
        let (request, timeout) = (request?, service.settings().request_timeout);
        service
            .auth()
            .change(&client.principal, &request, CredentialRules::Etcd, timeout)
            .await
            .map(drop)
            .map_err(error_of)
    };
    client.administer(action, work).await
}

/// Works like [`change_users`], for a change that involves named roles.
pub(super) async fn change_roles(
    client: &Client,
    action: &str,
    request: Result<RoleRequest, Error>,
) -> Result<(), AdminError> {
    let service = &client.store.service;
    let work = async move {
        let (request, timeout) = (request?, service.settings().request_timeout);
        service.auth().change_roles(&client.principal, &request, timeout).await.map_err(error_of)
    };
    client.administer(action, work).await
}

/// Reads from the current users with the client's permissions.
pub(super) async fn inspect<R>(
    client: &Client,
    action: &str,
    read: &(dyn Fn(&Permissions) -> Result<R, AuthError> + Sync),
) -> Result<R, AdminError> {
    let service = &client.store.service;
    let (action, timeout) = (format!("etcd {action}"), service.settings().request_timeout);
    service.auth().inspect(&client.principal, action, timeout, read).await.map_err(error_of)
}

fn error_of(error: kv_core::Error) -> AdminError {
    let error = match error {
        kv_core::Error::Auth(error) => error,
        other => return other.into(),
    };
    let text = match &error {
        AuthError::UserNotFound(_) => "etcdserver: user name not found",
        AuthError::NameInUse { .. } => "etcdserver: user name already exists",
        AuthError::Role(RoleError::NotFound) => "etcdserver: role name not found",
        AuthError::Role(RoleError::Exists) => "etcdserver: role name already exists",
        AuthError::Role(RoleError::NotGranted) => "etcdserver: role is not granted to the user",
        AuthError::Role(RoleError::PermissionNotGranted) => "etcdserver: permission is not granted to the role",
        AuthError::Role(RoleError::NoRootUser) => "etcdserver: root user does not exist",
        AuthError::Role(RoleError::RootIsNotAdmin) => "etcdserver: root user does not have root role",
        AuthError::LocksOutCaller => "this would lock you out; give root a password, or use an admin's certificate",
        AuthError::LocksOutAll => return Error::Invalid(INVALID_MANAGEMENT.to_owned()).into(),
        AuthError::TooMany { .. } => return AdminError::Failed(error.to_string()),
        _ => return Error::from(error).into(),
    };
    AdminError::Failed(text.to_owned())
}
