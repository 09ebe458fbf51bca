//! Types shared by dialers and acceptors: an authenticated connection, its errors, and its close codes.

use std::net::SocketAddr;

use consensus_api::codec;
use quinn::{ApplicationClose, Connection, ConnectionError, TransportErrorCode, VarInt};

use crate::frame::FrameError;
use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;
use crate::rejections::{Rejection, RejectionCause};

/// This side stops or no longer uses the connection.
pub(crate) const CLOSE_DONE: VarInt = VarInt::from_u32(0);
/// The hello was rejected; the reason is an encoded [`HandshakeRejection`].
pub(crate) const CLOSE_REJECTED: VarInt = VarInt::from_u32(1);
/// A frame was invalid; the reason is an encoded [`FrameError`].
pub(crate) const CLOSE_BAD_FRAME: VarInt = VarInt::from_u32(2);
/// The authority of the other side's certificate is no longer trusted.
pub(crate) const CLOSE_UNTRUSTED: VarInt = VarInt::from_u32(3);

#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) connection: Connection,
    pub(crate) hello: Hello,
}

impl Link {
    pub(crate) fn is_same(&self, other: &Link) -> bool {
        self.connection.stable_id() == other.connection.stable_id()
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("cannot resolve '{address}': {reason}")]
    Address { address: String, reason: String },
    #[error("cannot dial {address}: {reason}")]
    Dial { address: SocketAddr, reason: String },
    #[error("{}", describe(.0))]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    Rejected(#[from] HandshakeRejection),
    #[error("timed out")]
    TimedOut,
    #[error("the peer has restarted or reconnected")]
    PeerReconnected,
}

impl LinkError {
    /// Returns the rejection to report to the operator, or `None` if the peer is just unreachable.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        match self {
            LinkError::Rejected(reason) => {
                Some(Rejection { by_peer: false, cause: RejectionCause::Hello(reason.clone()) })
            }
            LinkError::Connection(error) => rejection_of(error),
            _ => None,
        }
    }
}

/// Closes the connection with the reason why the peer's hello is rejected.
pub(crate) fn close_rejected(connection: &Connection, reason: &HandshakeRejection) {
    // If encoding fails, the close code still tells that it was a rejection.
    let encoded = codec::encode(reason).unwrap_or_default();
    connection.close(CLOSE_REJECTED, &encoded);
}

/// Returns the rejection that closed a connection, if a rejection closed it.
pub(crate) fn rejection_of(error: &ConnectionError) -> Option<Rejection> {
    match error {
        ConnectionError::ApplicationClosed(close) => rejection_by_peer(close),
        ConnectionError::TransportError(error) => {
            Some(Rejection { by_peer: false, cause: RejectionCause::Tls(tls_alert(error.code)?) })
        }
        ConnectionError::ConnectionClosed(close) => {
            Some(Rejection { by_peer: true, cause: RejectionCause::Tls(tls_alert(close.error_code)?) })
        }
        _ => None,
    }
}

/// Describes why a connection closed. It omits the peer's text, because any host can send text with line breaks.
fn describe(error: &ConnectionError) -> String {
    match error {
        ConnectionError::TransportError(error) => error.code.to_string(),
        ConnectionError::ConnectionClosed(close) => format!("closed by the peer: {}", close.error_code),
        ConnectionError::ApplicationClosed(close) => format!("closed by the peer with code {}", close.error_code),
        other => other.to_string(),
    }
}

fn rejection_by_peer(close: &ApplicationClose) -> Option<Rejection> {
    let cause = match close.error_code {
        CLOSE_REJECTED => RejectionCause::Hello(codec::decode(&close.reason).unwrap_or(HandshakeRejection::Malformed)),
        CLOSE_BAD_FRAME => {
            RejectionCause::Frame(codec::decode(&close.reason).unwrap_or(FrameError::NotAFrame).to_string())
        }
        _ => return None,
    };
    Some(Rejection { by_peer: true, cause })
}

/// Returns the TLS alert that a QUIC error code carries, if any (RFC 9001 §4.8).
fn tls_alert(code: TransportErrorCode) -> Option<u8> {
    u8::try_from(u64::from(code).checked_sub(0x100)?).ok()
}
