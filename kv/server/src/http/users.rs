//! Reads and changes users and their roles.

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use kv_api::protocol::{AuthReply, AuthRequest, Consistency, UserReply, UsersReply};
use kv_api::{Scope, ShownName, UserRole};
use kv_core::auth::{CredentialRules, Need};

use super::access::audit_detail;
use super::context::{ApiResult, SharedContext, read_response, write_response};
use super::errors::ApiError;
use super::query::Query;
use super::sender::principal;

const BODY_BYTES_MAX: usize = 8 << 10;

/// Serves `GET /v1/auth`.
pub(super) async fn status(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    context.wait_until_consistent(Consistency::Linearizable).await?;
    context.authorize(Need::User).await?;
    let (principal, state) = (principal()?, context.service.auth().users());
    let grants = context.service.auth().permissions(&principal).grants();
    read_response(&AuthReply { enabled: state.is_enabled, caller: principal.describe(&state), grants })
}

/// Serves `GET /v1/users`.
pub(super) async fn list(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    context.wait_until_consistent(Consistency::Linearizable).await?;
    context.authorize(Need::CLUSTER_ADMIN).await?;
    let state = context.service.auth().users();
    let users = state.users.iter().map(|(name, user)| UserReply {
        name: name.clone(),
        has_password: user.password.is_some(),
        tokens: user.tokens.keys().cloned().collect(),
        grants: user.grants.clone(),
        named_roles: state.roles_of(user).cloned().collect(),
    });
    // Users can have the role `root` although it has not been added.
    let names: BTreeSet<&String> = state.named_roles.keys().chain(state.roles_of_users.values().flatten()).collect();
    let named_roles = names.into_iter().map(|name| (name.clone(), state.grants_of_role(name).to_vec())).collect();
    context.memory.hold(read_response(&UsersReply { users: users.collect(), named_roles })?)
}

/// Serves `POST /v1/auth`.
pub(super) async fn change(State(context): SharedContext, request: Request) -> ApiResult {
    if let Err(error) = Query::parse(request.uri(), &[]) {
        return Err(context.reject_after_body(request, error).await);
    }
    let body = context.body(request, BODY_BYTES_MAX).await?;
    let request: AuthRequest = super::json_body::parse(&body).map_err(|error| {
        ApiError::bad_input(format!("invalid change: {error}; send a body such as {{\"action\":\"enable\"}}"))
    })?;
    audit_detail(&describe(&request));
    let principal = principal()?;
    let changed = context.service.auth().change(&principal, &request, CredentialRules::Strict, context.timeout()).await;
    write_response(&changed.map_err(|error| context.error(error))?)
}

/// Describes the request without its secrets.
fn describe(request: &AuthRequest) -> String {
    let on = |roles: &[UserRole], scope: &Scope| {
        let roles: Vec<String> = roles.iter().map(UserRole::to_string).collect();
        format!("{} on {scope}", roles.join(","))
    };
    match request {
        AuthRequest::Enable {} => "enable".to_owned(),
        AuthRequest::Disable {} => "disable".to_owned(),
        AuthRequest::AddUser { user, .. } => format!("add user {}", ShownName(user)),
        AuthRequest::RemoveUser { user } => format!("remove user {}", ShownName(user)),
        AuthRequest::SetPassword { user, .. } => format!("set the password of {}", ShownName(user)),
        AuthRequest::RemovePassword { user } => format!("remove the password of {}", ShownName(user)),
        AuthRequest::Grant { user, roles, scope } => format!("grant {} {}", ShownName(user), on(roles, scope)),
        AuthRequest::Revoke { user, roles, scope } => format!("revoke from {} {}", ShownName(user), on(roles, scope)),
        AuthRequest::CreateToken { user, label } => format!("create token {} of {}", ShownName(label), ShownName(user)),
        AuthRequest::RevokeToken { user, label } => format!("revoke token {} of {}", ShownName(label), ShownName(user)),
    }
}
