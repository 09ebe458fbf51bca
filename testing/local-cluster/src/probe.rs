//! Observes a node with single HTTP requests. The client library would retry with growing pauses, which would hide the
//! moment at which a node starts to respond.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kv_client::protocol::{DigestReply, StatusReply};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::LocalCluster;
use crate::error::ClusterError;
use crate::ports::loopback;

/// A probe needs a time limit, because a paused node accepts connections and does not respond.
const TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// Sends one GET on a new connection, without a time limit. Returns the body of up to 4 MiB if the status is 200, and
/// otherwise the whole response.
///
/// # Errors
/// Fails if the connection fails.
pub async fn get(address: SocketAddr, path: &str) -> io::Result<Result<String, String>> {
    let mut stream = TcpStream::connect(address).await?;
    // In HTTP 1.0 a body ends with its connection, and has no chunks.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await?;
    Ok(match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(response),
    })
}

impl LocalCluster {
    /// Sends one GET on a new connection, without a time limit, and returns the body of up to 4 MiB.
    ///
    /// # Errors
    /// Fails if the connection fails, or with [`ClusterError::Probe`] if the status is not 200.
    pub async fn fetch(&self, id: u64, path: &str) -> Result<String, ClusterError> {
        let response = get(loopback(self.nodes[&id].http), path).await?;
        response.map_err(|response| ClusterError::Probe { id, path: path.to_owned(), response })
    }

    /// Sends one GET and parses its JSON body. Returns `None` if that does not succeed within a second.
    pub async fn try_get<R: DeserializeOwned>(&self, id: u64, path: &str) -> Option<R> {
        self.try_get_within(id, path, TIMEOUT).await
    }

    async fn try_get_within<R: DeserializeOwned>(&self, id: u64, path: &str, timeout: Duration) -> Option<R> {
        let body = tokio::time::timeout(timeout, self.fetch(id, path)).await.ok()?.ok()?;
        serde_json::from_str(&body).ok()
    }

    /// Returns a node's status, or `None` if the node does not respond within a second.
    pub async fn status(&self, id: u64) -> Option<StatusReply> {
        self.try_get(id, "/v1/status").await
    }

    /// Returns whether a node reports within a second that it is ready.
    pub async fn is_ready(&self, id: u64) -> bool {
        self.try_get::<IgnoredAny>(id, "/health/ready").await.is_some()
    }

    /// Returns the digest of each node's tables. Returns `None` unless each node responds within `timeout`, and all have
    /// the same applied index.
    pub async fn digests(&self, ids: &[u64], timeout: Duration) -> Option<BTreeMap<u64, String>> {
        let mut replies: Vec<(u64, DigestReply)> = Vec::new();
        for id in ids {
            replies.push((*id, self.try_get_within(*id, "/v1/digest", timeout).await?));
        }
        let is_same_index = replies.iter().all(|(_, reply)| reply.index == replies[0].1.index);
        is_same_index.then(|| replies.into_iter().map(|(id, reply)| (id, reply.digest)).collect())
    }
}
