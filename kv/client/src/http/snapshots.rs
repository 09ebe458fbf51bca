//! Backups: takes a snapshot at a node and downloads it.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;

use super::call::Call;
use super::client::{HttpClient, json_of, push_parameter};
use super::endpoints::root_cause;
use crate::error::HttpError;
use crate::protocol::{CONSISTENCY_PARAMETER, Consistency, SNAPSHOT_ID_PARAMETER, SnapshotReply};

const PATH: &str = "/v1/snapshot";

impl HttpClient {
    /// Takes a snapshot at the first node that responds. Unless `consistency` is stale, the snapshot contains every
    /// write that was acknowledged before the call.
    pub async fn take_snapshot(&self, consistency: Consistency, timeout: Duration) -> Result<SnapshotReply, HttpError> {
        let mut path_and_query = PATH.to_owned();
        push_parameter(&mut path_and_query, CONSISTENCY_PARAMETER, consistency.as_str().as_bytes());
        json_of(&self.endpoints.send_once(&Call::idempotent(Method::POST, path_and_query, timeout)).await?)
    }

    /// Downloads a snapshot from the node that responded last. `timeout` limits the wait for each chunk.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`](crate::protocol::ErrorCode::NotFound) if that node does not have it.
    pub async fn download_snapshot(&self, id: &str, timeout: Duration) -> Result<SnapshotDownload, HttpError> {
        let mut path_and_query = PATH.to_owned();
        push_parameter(&mut path_and_query, SNAPSHOT_ID_PARAMETER, id.as_bytes());
        let (endpoint, body) =
            self.endpoints.open_at_preferred(&Call::idempotent(Method::GET, path_and_query, timeout)).await?;
        Ok(SnapshotDownload { endpoint, body, timeout })
    }
}

/// A download in progress. The file contains checksums, which the caller must verify.
#[derive(Debug)]
pub struct SnapshotDownload {
    endpoint: String,
    body: Incoming,
    timeout: Duration,
}

impl SnapshotDownload {
    /// Returns the next chunk, or `None` at the end of the download.
    ///
    /// # Errors
    /// [`HttpError::Interrupted`] if the connection fails or no chunk arrives within the timeout.
    pub async fn next(&mut self) -> Result<Option<Bytes>, HttpError> {
        let interrupted = |reason| HttpError::Interrupted { endpoint: self.endpoint.clone(), reason };
        loop {
            let Ok(frame) = runtime::time::timeout(self.timeout, self.body.frame()).await else {
                return Err(interrupted(format!("no data arrived for {} ms", self.timeout.as_millis())));
            };
            match frame.transpose().map_err(|error| interrupted(root_cause(&error)))?.map(|frame| frame.into_data()) {
                None => return Ok(None),
                Some(Ok(bytes)) => return Ok(Some(bytes)),
                // Skip trailers.
                Some(Err(_)) => {}
            }
        }
    }
}
