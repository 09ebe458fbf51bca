//! Reads and changes users and their roles.

use std::time::Duration;

use hyper::Method;

use super::call::AUTH_PATH;
use super::client::HttpClient;
use crate::Credentials;
use crate::error::HttpError;
use crate::protocol::{AuthChangeReply, AuthReply, AuthRequest, UsersReply};

impl HttpClient {
    /// Sends these credentials with every request, including redirects to the leader. Without HTTPS, an endpoint must
    /// be on loopback or begin with `http://`.
    #[must_use]
    pub fn with_credentials(mut self, credentials: impl Into<Option<Credentials>>) -> HttpClient {
        self.endpoints.credentials = credentials.into();
        self
    }

    /// Returns whether authentication is enabled, and which roles this client has.
    pub async fn auth(&self, timeout: Duration) -> Result<AuthReply, HttpError> {
        self.call(Method::GET, AUTH_PATH, None::<&()>, timeout).await
    }

    /// Lists all users. Only admins may call this.
    pub async fn users(&self, timeout: Duration) -> Result<UsersReply, HttpError> {
        self.call(Method::GET, "/v1/users", None::<&()>, timeout).await
    }

    /// Changes a user, or enables or disables authentication.
    ///
    /// # Errors
    /// * [`AuthConflict`](crate::protocol::ErrorCode::AuthConflict): the message names the remedy.
    pub async fn change_auth(&self, request: &AuthRequest, timeout: Duration) -> Result<AuthChangeReply, HttpError> {
        self.call(Method::POST, AUTH_PATH, Some(request), timeout).await
    }
}
