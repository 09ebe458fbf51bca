//! The Auth service: a client exchanges its password for a token. `kv-service user` manages users and roles.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_proto::auth_server::Auth;
use etcd_proto::{AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use tonic::{Request, Response, Status};

use crate::convert::header;
use crate::{Client, Error, Store};

/// A client that can log in.
#[async_trait]
pub trait Login: Client {
    /// Returns a token that all nodes accept. The client's current credentials do not matter.
    ///
    /// # Errors
    /// [`Error::AuthFailed`]; [`Error::AuthNotEnabled`], after which clients go on without a token.
    async fn log_in(&self, user: String, password: String) -> Result<String, Error>;

    /// Returns whether authentication is enabled, and the number of changes to the users. Every user may call it.
    async fn auth_status(&self) -> Result<(bool, u64), Error>;
}

pub(crate) struct AuthService {
    store: Arc<dyn Store>,
}

impl AuthService {
    pub(crate) fn new(store: Arc<dyn Store>) -> AuthService {
        AuthService { store }
    }
}

fn sender<M>(request: &Request<M>) -> Arc<dyn Login> {
    request.extensions().get().cloned().unwrap_or_else(|| unreachable!("the server adds it for this service"))
}

#[async_trait]
impl Auth for AuthService {
    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let (sender, AuthenticateRequest { name, password }) = (sender(&request), request.into_inner());
        let token = sender.log_in(name, password).await?;
        Ok(Response::new(AuthenticateResponse { header: header(&*self.store, self.store.revision()), token }))
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Result<Response<AuthStatusResponse>, Status> {
        let (enabled, auth_revision) = sender(&request).auth_status().await?;
        let header = header(&*self.store, self.store.revision());
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }
}
