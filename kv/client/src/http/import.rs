//! Sends the steps of an import.

use std::time::Duration;

use hyper::Method;
use kv_api::{ImportReply, ImportRequest};

use super::call::Retry;
use super::client::HttpClient;
use crate::error::HttpError;

impl HttpClient {
    /// Executes a step of an import, which needs the role `admin` on all keys.
    ///
    /// # Errors
    /// * [`VersionMismatch`](crate::protocol::ErrorCode::VersionMismatch): the cluster is not empty, or the import was
    ///   discarded.
    /// * [`TooLarge`](crate::protocol::ErrorCode::TooLarge) or [`NoSpace`](crate::protocol::ErrorCode::NoSpace): the
    ///   keys exceed a limit.
    ///
    /// The request is sent again if its response is lost, so after an error the step may have been applied. It is safe
    /// to repeat the step.
    pub async fn import(&self, request: &ImportRequest, timeout: Duration) -> Result<ImportReply, HttpError> {
        self.json(Retry::Safe, Method::POST, "/v1/import".to_owned(), Some(request), timeout, None).await
    }
}
