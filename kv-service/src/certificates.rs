//! Loads a node's certificates, reloads them on SIGHUP, and uses them for its HTTP requests to other nodes.

use std::path::PathBuf;
use std::time::Duration;

use hyper::Method;
use kv_api::protocol::HTTPS_REQUIRED;
use kv_client::{ClientTls, HttpClient, HttpError};
use kv_core::certificates::Certificates;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::signal::unix::Signal;
use transport_quic::{NodePem, NodeTls, dev_certs};

use crate::config::NodeConfig;
use crate::error::ServiceError;

/// Loads the certificates in `--tls-dir`, or creates development certificates.
pub(crate) fn load(config: &NodeConfig) -> Result<Certificates, ServiceError> {
    let tls = match &config.tls_dir {
        Some(directory) => NodeTls::from_dir(directory)?,
        None if config.insecure && (config.pods.is_some() || !config.listen.ip().is_loopback()) => {
            tracing::warn!(
                "--insecure without --tls-dir: every host that reaches this node can act as a peer or an admin"
            );
            match &config.pods {
                // A pod has no node id yet.
                Some(pods) => dev_certs::insecure_host_tls(&pods.host())?,
                None => dev_certs::insecure_node_tls(config.node)?,
            }
        }
        None => dev_certs::node_tls(config.node, None)?,
    };
    let address = config.advertise.clone().unwrap_or_else(|| config.listen.to_string());
    Ok(Certificates::new(tls.advertising(&address)?)?)
}

/// Reloads the certificates in `tls_dir` at each of the `hang_ups`. Runs until the future is dropped.
pub(crate) async fn reload_on(mut hang_ups: Signal, certificates: Certificates, tls_dir: Option<PathBuf>) {
    while hang_ups.recv().await.is_some() {
        match tls_dir.clone() {
            Some(directory) => {
                tracing::info!("received SIGHUP; reading the certificates");
                certificates.reload(directory).await;
            }
            None => tracing::info!("received SIGHUP; without --tls-dir there is nothing to reload"),
        }
    }
}

/// Sends a request to another node. For `https://host:port` it uses this node's certificate. For `host:port` it uses
/// plain HTTP, and retries over HTTPS if the node asks for HTTPS or for credentials.
pub(crate) async fn call<R: DeserializeOwned>(
    certificates: &Certificates,
    endpoint: &str,
    method: Method,
    path: &str,
    body: Option<&impl Serialize>,
    timeout: Duration,
) -> Result<R, HttpError> {
    if !endpoint.starts_with("https://") {
        match HttpClient::new([endpoint])?.call(method.clone(), path, body, timeout).await {
            Err(HttpError::Api { status, message, .. }) if status == 401 || message == HTTPS_REQUIRED => {}
            outcome => return outcome,
        }
    }
    let tls = certificates.tls();
    let NodePem { ca, certificate, key } = tls.pem();
    let tls = ClientTls::from_pem(ca, certificate, key)
        .map_err(|error| HttpError::Endpoint { endpoint: endpoint.to_owned(), reason: error.to_string() })?;
    HttpClient::with_tls([endpoint], tls)?.call(method, path, body, timeout).await
}
