//! Reads and switches the consensus engine.

use std::time::Duration;

use hyper::Method;

use super::call::Retry;
use super::client::HttpClient;
use crate::error::HttpError;
use crate::protocol::{EngineReply, SwitchReply, SwitchRequest};

const ENGINE_PATH: &str = "/v1/engine";

impl HttpClient {
    /// Returns the engine and the era of the first node that responds.
    pub async fn engine(&self, timeout: Duration) -> Result<EngineReply, HttpError> {
        self.call(Method::GET, ENGINE_PATH, None::<&()>, timeout).await
    }

    /// Switches the running cluster to another engine, or checks whether the cluster is ready to switch.
    ///
    /// # Errors
    /// * [`MemberNotReady`](crate::protocol::ErrorCode::MemberNotReady): repair the member, or set `force`.
    /// * [`ChangePending`](crate::protocol::ErrorCode::ChangePending): retry later.
    /// * [`Unsupported`](crate::protocol::ErrorCode::Unsupported): the cluster cannot switch to this engine.
    ///
    /// The request is sent again if its response is lost, so after an error the switch may have happened. Read the
    /// engine, or repeat the request.
    pub async fn switch_engine(&self, request: &SwitchRequest, timeout: Duration) -> Result<SwitchReply, HttpError> {
        self.json(Retry::Safe, Method::POST, ENGINE_PATH.to_owned(), Some(request), timeout, None).await
    }
}
