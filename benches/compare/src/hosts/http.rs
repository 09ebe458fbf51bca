//! The requests that a supervisor sends to the nodes on its machine.

use std::net::SocketAddr;
use std::time::Duration;

use compare::BoxError;
use hyper::Method;
use kv_client::{HttpClient, WriteOptions};
use rand::RngExt;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the body of a successful GET. The client library would retry with growing pauses, which would hide the
/// moment at which a node starts to respond.
pub(super) async fn probe(address: SocketAddr, path: &str, timeout: Duration) -> Option<String> {
    tokio::time::timeout(timeout, local_cluster::get(address, path)).await.ok()?.ok()?.ok()
}

pub(super) async fn call(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: Option<Value>,
) -> Result<Value, BoxError> {
    let method = Method::from_bytes(method.as_bytes())?;
    Ok(HttpClient::new([address.to_string()])?.call(method, path, body.as_ref(), TIMEOUT).await?)
}

/// Puts random bytes, because the store compresses.
pub(super) async fn put(address: SocketAddr, key: &str, value_bytes: usize) -> Result<(), BoxError> {
    let mut value = vec![0_u8; value_bytes];
    rand::rng().fill(&mut value[..]);
    let options = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    HttpClient::new([address.to_string()])?.put(key.as_bytes(), value.into(), options).await?;
    Ok(())
}
