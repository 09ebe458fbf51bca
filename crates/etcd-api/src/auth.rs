//! The Auth service: a client exchanges its password for a token. `kv-service user` manages users and roles.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_proto::auth_server::Auth;
use etcd_proto::{AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use kv_core::AuthError;
use kv_core::auth::LoginError;
use tonic::{Request, Response, Status};

use crate::backend::split;
use crate::convert::header;
use crate::{Error, Need, Store};

pub(crate) struct AuthService {
    store: Arc<Store>,
}

impl AuthService {
    pub(crate) fn new(store: Arc<Store>) -> AuthService {
        AuthService { store }
    }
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

#[async_trait]
impl Auth for AuthService {
    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let (client, AuthenticateRequest { name, password }) = split(request);
        let token = self.store.service.auth().log_in(client.principal.caller().clone(), &name, password).await;
        let token = token.map_err(error_of)?.0;
        Ok(Response::new(AuthenticateResponse { header: header(&self.store, self.store.revision()), token }))
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>, Status> {
        let (client, _) = split(request);
        client.authorize(Need::User).await?;
        self.store.read_barrier().await?;
        client.check_again(Need::User)?;
        let users = self.store.service.auth().users();
        let (enabled, auth_revision) = (users.is_enabled, users.version.into());
        let header = header(&self.store, self.store.revision());
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }
}
