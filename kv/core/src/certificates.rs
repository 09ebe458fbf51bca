//! Holds the certificates of a running node, which all its listeners and outgoing connections share.
//!
//! ```text
//!   --tls-dir ──▶ reload ──▶ Certificates ─┬─▶ QUIC, for peers
//!                                          ├─▶ the ports for clients
//!                                          ├─▶ HTTP requests to other nodes
//!                                          └─▶ expiry: status, metrics, log
//! ```

mod expiry;
mod reload;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use kv_api::wire;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use transport_quic::{NodeTls, QuicTransport, TransportError};

/// A handle to the node's certificates. Clones share the certificates, and see each reload.
#[derive(Clone)]
pub struct Certificates {
    versions: watch::Sender<Arc<Loaded>>,
    /// The transport knows the members' hosts, by which a node's host certificate is recognized.
    transport: Arc<OnceLock<Weak<QuicTransport>>>,
}

/// One version of the certificates.
pub(crate) struct Loaded {
    pub(crate) node: NodeTls,
    pub(crate) acceptor: TlsAcceptor,
    /// A TLS acceptor that also offers HTTP/2.
    pub(crate) http2_acceptor: TlsAcceptor,
    pub(crate) native_acceptor: TlsAcceptor,
}

impl Loaded {
    /// Fails if the key does not belong to the certificate.
    fn new(node: NodeTls) -> Result<Arc<Loaded>, TransportError> {
        let acceptor = Arc::new(node.acceptor_config(&[b"http/1.1", b"http/1.0"])?).into();
        let http2_acceptor = Arc::new(node.acceptor_config(&[b"h2", b"http/1.1", b"http/1.0"])?).into();
        let mut native = node.acceptor_config(&[wire::ALPN, wire::REFUSED_ALPN])?;
        native.max_fragment_size = Some(wire::RECORD_BYTES_MAX);
        Ok(Arc::new(Loaded { node, acceptor, http2_acceptor, native_acceptor: Arc::new(native).into() }))
    }
}

impl Certificates {
    /// Prepares the certificates for all listeners.
    ///
    /// # Errors
    /// A [`TransportError`] if the key does not belong to the certificate.
    pub fn new(node: NodeTls) -> Result<Certificates, TransportError> {
        Ok(Certificates { versions: watch::Sender::new(Loaded::new(node)?), transport: Arc::default() })
    }

    /// Returns the current certificates.
    pub fn tls(&self) -> NodeTls {
        self.current().node.clone()
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.versions.borrow().clone()
    }

    /// Returns a future that completes once a reload has ended the trust in a chain, which `verified_by` has accepted.
    pub(crate) fn distrust(
        &self,
        chain: &[CertificateDer<'static>],
        verified_by: Arc<Loaded>,
    ) -> BoxFuture<'static, ()> {
        let (mut versions, chain) = (self.versions.subscribe(), chain.to_vec());
        Box::pin(async move {
            let is_distrusted = |now: &Arc<Loaded>| !Arc::ptr_eq(now, &verified_by) && !now.node.trusts(&chain);
            // Without a sender, the node has stopped.
            let _ = versions.wait_for(is_distrusted).await;
        })
    }

    /// Returns the addresses of the other members, or nothing while the node has no transport.
    pub(crate) fn member_addresses(&self) -> Vec<String> {
        self.transport.get().and_then(Weak::upgrade).map(|transport| transport.member_addresses()).unwrap_or_default()
    }

    /// Returns when the node's certificate or its CA expires, whichever is earlier, in seconds since the Unix epoch.
    pub fn expires_unix_s(&self) -> u64 {
        self.current().node.expires_unix_s()
    }

    /// Reloads the certificates when the files in `directory` change, and warns before the certificates expire. Runs
    /// until the future is dropped.
    pub async fn watch(self, directory: PathBuf) {
        tokio::join!(reload::watch(&self, directory), expiry::warn(&self));
    }

    /// Reloads the certificates from `directory` at once, and logs the outcome. If the files are unusable, the current
    /// certificates stay in use.
    pub async fn reload(&self, directory: PathBuf) {
        reload::at_once(self, directory).await;
    }

    /// Connects the certificates with the node's transport. The returned future passes the current certificates and every
    /// reloaded version to the transport, and runs until it is dropped.
    pub fn update_transport(self, transport: Arc<QuicTransport>) -> impl Future<Output = ()> {
        self.transport.get_or_init(|| Arc::downgrade(&transport));
        let mut versions = self.versions.subscribe();
        // The certificates may have changed since the transport was bound.
        versions.mark_changed();
        async move {
            while versions.changed().await.is_ok() {
                if let Err(error) = transport.set_tls(&self.current().node) {
                    tracing::error!(%error, "QUIC keeps the earlier certificates");
                }
            }
        }
    }
}
