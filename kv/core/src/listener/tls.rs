//! TLS for the TCP ports. The first byte of a connection tells HTTPS from plain HTTP, so one port can serve both.
//!
//! The listening address decides whether plain HTTP is served, not the client's address: a relay on this machine makes
//! every client look local.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kv_api::protocol::{ErrorCode, HTTPS_REQUIRED, NATIVE_PORT};

use runtime::time::timeout;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::metered::Metered;
use crate::auth::{Api, Caller};
use crate::certificates::Certificates;

/// The first byte of a TLS connection (RFC 8446 §5.1). No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 22;
/// How long a rejected client may continue to send before its connection is closed.
const LINGER: Duration = Duration::from_secs(1);
/// The maximum number of bytes that are read from a rejected client.
const LINGER_BYTES_MAX: u64 = 4 << 20;

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The protocols that a port serves. The default is plain HTTP only.
#[derive(Clone, Default)]
pub(super) struct TlsPolicy {
    pub(super) certificates: Option<Certificates>,
    pub(super) is_required: bool,
    pub(super) api: Api,
}

impl std::fmt::Debug for TlsPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsPolicy").field("is_required", &self.is_required).finish_non_exhaustive()
    }
}

/// A connection that may be served.
pub(super) struct Opened {
    pub(super) stream: Box<dyn Stream>,
    pub(super) caller: Caller,
    pub(super) alpn: Vec<u8>,
    /// A future that completes once the client's certificate is no longer trusted, if the client has a certificate.
    pub(super) distrust: Option<BoxFuture<'static, ()>>,
}

impl TlsPolicy {
    /// Waits for the first byte, and performs the TLS handshake if that byte starts one. Returns `None` if the
    /// connection is closed or rejected. The caller sets a timeout.
    pub(super) async fn accept(&self, mut stream: Metered) -> Option<Opened> {
        let peer = stream.socket.peer_addr().ok()?;
        let (address, port) = (peer.ip().to_canonical(), peer.port());
        let first = stream.first_byte().await?;
        let certificates = match &self.certificates {
            Some(certificates) if first == HANDSHAKE_RECORD => certificates,
            _ if self.is_required => {
                let message = if self.api == Api::Native { NATIVE_PORT } else { HTTPS_REQUIRED };
                close_with(&mut stream, bad_request(message).as_bytes()).await;
                return None;
            }
            _ => {
                let caller = Caller { address, port, api: self.api, certificate: None, is_encrypted: false };
                return Some(Opened { stream: Box::new(stream), caller, alpn: Vec::new(), distrust: None });
            }
        };
        let loaded = certificates.current();
        let acceptor = match self.api {
            Api::Http => &loaded.acceptor,
            Api::Etcd => &loaded.http2_acceptor,
            Api::Native => &loaded.native_acceptor,
        };
        // Box the handshake future, so that it does not enlarge the future of a plain connection.
        match Box::pin(acceptor.accept(stream).into_fallible()).await {
            Ok(stream) => {
                let chain = stream.get_ref().1.peer_certificates();
                let distrust = chain.map(|chain| certificates.distrust(chain, loaded.clone()));
                let verified = chain.and_then(<[_]>::first);
                let certificate = verified.and_then(|der| loaded.node.holder_of(der, &certificates.member_addresses()));
                let alpn = stream.get_ref().1.alpn_protocol().unwrap_or_default().to_vec();
                let caller = Caller { address, port, api: self.api, certificate, is_encrypted: true };
                Some(Opened { stream: Box::new(stream), caller, alpn, distrust })
            }
            Err((error, mut stream)) => {
                tracing::debug!(%address, ?error, "TLS handshake failed");
                // The alert was sent already.
                close_with(&mut stream, b"").await;
                None
            }
        }
    }
}

fn bad_request(message: &str) -> String {
    let body = serde_json::json!({ "error": ErrorCode::BadInput, "message": message }).to_string();
    let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close";
    format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Sends `response`, and then discards the client's input for up to a second. Closing with unread data would reset the
/// connection, and the client could miss the response (RFC 9112 §9.6).
pub async fn close_with(stream: &mut dyn Stream, response: &[u8]) {
    let closing = async {
        stream.write_all(response).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = timeout(LINGER, closing).await;
}
