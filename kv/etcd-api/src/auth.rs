//! The Auth service: logins, users and roles. etcd's roles are the named roles of the key-value service.

mod calls;
mod permissions;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use etcd_proto as pb;
use etcd_proto::auth_server::Auth;
use etcd_proto::{AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use kv_api::protocol::AuthRequest;
use kv_api::{Secret, ShownName};
use kv_core::AuthError;
use kv_core::auth::{LoginError, RoleRequest};
use tonic::{Request, Response, Result};

use crate::backend::split;
use crate::convert::header;
use crate::{Error, Need, Store};
use calls::{change_roles, change_users, inspect};

pub(crate) struct AuthService {
    store: Arc<Store>,
}

impl AuthService {
    pub(crate) fn new(store: Arc<Store>) -> AuthService {
        AuthService { store }
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        header(&self.store, self.store.revision())
    }
}

fn non_empty(kind: &str, name: String) -> Result<String, Error> {
    if name.is_empty() { Err(Error::Invalid(format!("etcdserver: {kind} name is empty"))) } else { Ok(name) }
}

fn error_of(error: LoginError) -> Error {
    match error {
        // After this error, clients continue without a token.
        LoginError::Disabled => Error::AuthNotEnabled,
        LoginError::Auth(AuthError::WrongCredentials) => Error::AuthFailed,
        LoginError::Auth(error) => error.into(),
        LoginError::Signing(_) => Error::Unavailable(error.to_string()),
    }
}

impl Auth for AuthService {
    async fn authenticate(&self, request: Request<AuthenticateRequest>) -> Result<Response<AuthenticateResponse>> {
        let (client, AuthenticateRequest { name, password }) = split(request);
        let token = self.store.service.auth().log_in(client.principal.caller().clone(), &name, password).await;
        let token = token.map_err(error_of)?.0;
        Ok(Response::new(AuthenticateResponse { header: header(&self.store, self.store.revision()), token }))
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>> {
        let (client, _) = split(request);
        client.authorize(Need::User).await?;
        self.store.read_barrier().await?;
        client.check_again(Need::User)?;
        let users = self.store.service.auth().users();
        let (enabled, auth_revision) = (users.is_enabled, users.version.into());
        let header = header(&self.store, self.store.revision());
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> Result<Response<pb::AuthEnableResponse>> {
        let (client, _) = split(request);
        change_roles(&client, "AuthEnable", Ok(RoleRequest::EnableWithRoot)).await?;
        Ok(Response::new(pb::AuthEnableResponse { header: self.header() }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>> {
        let (client, _) = split(request);
        change_users(&client, "AuthDisable", Ok(AuthRequest::Disable {})).await?;
        Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Result<Response<pb::AuthUserAddResponse>> {
        let (client, pb::AuthUserAddRequest { name, password, options }) = split(request);
        let action = format!("UserAdd: {}", ShownName(&name));
        let has_password = !options.is_some_and(|options| options.no_password);
        let password = has_password.then_some(Secret(password));
        let change = non_empty("user", name).map(|user| AuthRequest::AddUser { user, password });
        change_users(&client, &action, change).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header: self.header() }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Result<Response<pb::AuthUserGetResponse>> {
        let (client, pb::AuthUserGetRequest { name }) = split(request);
        let roles =
            inspect(&client, &format!("UserGet: {}", ShownName(&name)), &|own| own.roles_of_user(&name)).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> Result<Response<pb::AuthUserListResponse>> {
        let (client, _) = split(request);
        let users = inspect(&client, "UserList", &|own| own.user_names()).await?;
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>> {
        let (client, pb::AuthUserDeleteRequest { name }) = split(request);
        let action = format!("UserDelete: {}", ShownName(&name));
        change_users(&client, &action, Ok(AuthRequest::RemoveUser { user: name })).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header: self.header() }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>> {
        let (client, pb::AuthUserChangePasswordRequest { name, password }) = split(request);
        let action = format!("UserChangePassword: {}", ShownName(&name));
        // After a change to the empty password, etcd accepts no password of the user.
        let change = if password.is_empty() {
            AuthRequest::RemovePassword { user: name }
        } else {
            AuthRequest::SetPassword { user: name, password: Secret(password) }
        };
        change_users(&client, &action, Ok(change)).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header: self.header() }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>> {
        let (client, pb::AuthUserGrantRoleRequest { user, role }) = split(request);
        let action = format!("UserGrantRole: {} to {}", ShownName(&role), ShownName(&user));
        change_roles(&client, &action, Ok(RoleRequest::Grant { user, role })).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header: self.header() }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>> {
        let (client, pb::AuthUserRevokeRoleRequest { name, role }) = split(request);
        let action = format!("UserRevokeRole: {} from {}", ShownName(&role), ShownName(&name));
        change_roles(&client, &action, Ok(RoleRequest::Revoke { user: name, role })).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header: self.header() }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Result<Response<pb::AuthRoleAddResponse>> {
        let (client, pb::AuthRoleAddRequest { name }) = split(request);
        let action = format!("RoleAdd: {}", ShownName(&name));
        change_roles(&client, &action, non_empty("role", name).map(|role| RoleRequest::Add { role })).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header: self.header() }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Result<Response<pb::AuthRoleGetResponse>> {
        let (client, pb::AuthRoleGetRequest { role }) = split(request);
        let grants =
            inspect(&client, &format!("RoleGet: {}", ShownName(&role)), &|own| own.grants_of_role(&role)).await?;
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm: permissions::of_grants(&grants) }))
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Result<Response<pb::AuthRoleListResponse>> {
        let (client, _) = split(request);
        let roles = inspect(&client, "RoleList", &|own| own.role_names()).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>> {
        let (client, pb::AuthRoleDeleteRequest { role }) = split(request);
        let action = format!("RoleDelete: {}", ShownName(&role));
        change_roles(&client, &action, Ok(RoleRequest::Remove { role })).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header: self.header() }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>> {
        let (client, pb::AuthRoleGrantPermissionRequest { name, perm }) = split(request);
        let granted = perm.as_ref().map(permissions::describe).unwrap_or_default();
        let action = format!("RoleGrantPermission: {} gets {granted}", ShownName(&name));
        change_roles(&client, &action, permissions::grant(name, perm)).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header: self.header() }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>> {
        let (client, pb::AuthRoleRevokePermissionRequest { role, key, range_end }) = split(request);
        let action = format!(
            "RoleRevokePermission: {} loses {}",
            ShownName(&role),
            permissions::describe_keys(&key, &range_end)
        );
        let scope = permissions::scope(key, range_end);
        change_roles(&client, &action, Ok(RoleRequest::RemovePermission { role, scope })).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header: self.header() }))
    }
}
