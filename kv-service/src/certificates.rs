//! The certificates of a running node, which all its listeners and dialers share.
//!
//! ```text
//!   --tls-dir ──▶ reload ──▶ Certificates ─┬─▶ QUIC: peers and clients
//!                                          ├─▶ the HTTPS server
//!                                          ├─▶ HTTP requests to other nodes
//!                                          └─▶ expiry: status, metrics, log
//! ```

mod expiry;
mod reload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use kv_client::{ClientTls, HttpClient, HttpError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use transport_quic::{NodePem, NodeTls, QuicTransport, dev_certs};

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::http::HTTPS_REQUIRED;

/// A handle to the node's certificates. Clones share the certificates, and see each reload.
#[derive(Clone)]
pub struct Certificates(watch::Sender<Arc<Loaded>>);

/// One version of the certificates.
pub(crate) struct Loaded {
    pub(crate) node: NodeTls,
    pub(crate) acceptor: TlsAcceptor,
    /// A TLS acceptor that also offers HTTP/2.
    pub(crate) http2_acceptor: TlsAcceptor,
    client: ClientTls,
}

impl Loaded {
    /// Fails if the key does not belong to the certificate.
    fn new(node: NodeTls) -> Result<Arc<Loaded>, ServiceError> {
        let acceptor = Arc::new(node.acceptor_config(&[b"http/1.1", b"http/1.0"])?).into();
        let http2_acceptor = Arc::new(node.acceptor_config(&[b"h2", b"http/1.1", b"http/1.0"])?).into();
        let NodePem { ca, certificate, key } = node.pem();
        let client = ClientTls::from_pem(ca, certificate, key)?;
        Ok(Arc::new(Loaded { node, acceptor, http2_acceptor, client }))
    }
}

impl Certificates {
    pub fn new(node: NodeTls) -> Result<Certificates, ServiceError> {
        Ok(Certificates(watch::Sender::new(Loaded::new(node)?)))
    }

    pub(crate) fn load(config: &NodeConfig) -> Result<Certificates, ServiceError> {
        Certificates::new(match &config.tls_dir {
            Some(directory) => NodeTls::from_dir(directory)?,
            None if config.insecure && !config.listen.ip().is_loopback() => {
                tracing::warn!(
                    "--insecure without --tls-dir: every host that reaches this node can act as a peer or an admin"
                );
                dev_certs::insecure_node_tls(config.node)?
            }
            None => dev_certs::node_tls(config.node, None)?,
        })
    }

    #[cfg(test)]
    #[allow(clippy::unwrap_used)]
    pub(crate) fn for_test() -> Certificates {
        Certificates::new(dev_certs::insecure_node_tls(consensus_api::NodeId(1)).unwrap()).unwrap()
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.0.borrow().clone()
    }

    /// See [`NodeTls::expires_unix_s`].
    pub fn expires_unix_s(&self) -> u64 {
        self.current().node.expires_unix_s()
    }

    /// Reloads the certificates when the files change, and warns before they expire. Runs until it is dropped.
    pub(crate) async fn watch(self, directory: PathBuf) {
        tokio::join!(reload::watch(&self, directory), expiry::warn(&self));
    }

    /// Passes each version to the transport. Runs until it is dropped.
    pub(crate) async fn update_transport(self, transport: Arc<QuicTransport>) {
        let mut versions = self.0.subscribe();
        // They may have changed since the transport was bound.
        versions.mark_changed();
        while versions.changed().await.is_ok() {
            if let Err(error) = transport.set_tls(&self.current().node) {
                tracing::error!(%error, "QUIC keeps the earlier certificates");
            }
        }
    }

    /// Sends a request to another node. For `https://host:port` it uses this node's certificate. For `host:port` it
    /// uses plain HTTP, which older nodes need, and retries over HTTPS if the node asks for HTTPS or for credentials.
    ///
    /// # Errors
    /// As [`HttpClient::call`].
    pub async fn call<R: DeserializeOwned>(
        &self,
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
        HttpClient::with_tls([endpoint], self.current().client.clone())?.call(method, path, body, timeout).await
    }
}
