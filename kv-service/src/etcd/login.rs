//! Who sends a request, and how a client logs in.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_api::{Client, Error, Login, Need, Store};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};

use super::client::EtcdClient;
use super::errors;
use super::store::EtcdStore;
use crate::auth::{AuthError, LoginError, Principal};
use crate::caller::Caller;

/// Identifies the sender of the requests with this token. It may verify a signature, so a connection caches the result.
pub(super) type Identify = Box<dyn Fn(Caller, Option<&HeaderValue>) -> Arc<dyn Login> + Send + Sync>;

/// Finds the token in the headers. gRPC clients use the first header name, and JSON clients one of the others.
pub(super) fn token_in(headers: &HeaderMap) -> Option<&HeaderValue> {
    static NAMES: [HeaderName; 3] =
        [HeaderName::from_static("token"), AUTHORIZATION, HeaderName::from_static("grpc-metadata-token")];
    NAMES.iter().find_map(|name| headers.get(name))
}

pub(super) fn identify(store: Arc<EtcdStore>) -> Identify {
    Box::new(move |caller, token| {
        // An invalid header counts as a wrong token. If it were ignored, the client would act as its certificate.
        let principal = match token.map(|token| token.to_str().unwrap_or_default()) {
            Some(token) => {
                let token = token.strip_prefix("Bearer ").unwrap_or(token);
                Principal::with_any_token(caller, token, &store.service.certificates.current().node)
            }
            None => Principal::new(caller, None),
        };
        Arc::new(EtcdClient { store: store.clone(), principal: Arc::new(principal) })
    })
}

#[async_trait]
impl Login for EtcdClient {
    async fn log_in(&self, user: String, password: String) -> Result<String, Error> {
        match self.store.service.log_in(self.principal.caller().clone(), &user, password).await {
            Ok(token) => Ok(token.0),
            Err(LoginError::Disabled) => Err(Error::AuthNotEnabled),
            Err(LoginError::Auth(AuthError::WrongCredentials)) => Err(Error::AuthFailed),
            Err(LoginError::Auth(error)) => Err(errors::of_auth(error)),
            Err(error @ LoginError::Signing(_)) => Err(Error::Unavailable(error.to_string())),
        }
    }

    async fn auth_status(&self) -> Result<(bool, u64), Error> {
        self.authorize(Need::User).await?;
        self.store.read_barrier().await?;
        let users = self.store.service.kv.auth();
        Ok((users.is_enabled, users.version.into()))
    }
}
