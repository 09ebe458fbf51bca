use crate::protocol::{ErrorCode, ErrorReply};

/// Why a request over HTTP failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The list of endpoints is empty, or one of them is not `host:port`.
    #[error("\"{endpoint}\" is not an endpoint: {reason}; use host:port, such as 127.0.0.1:8001")]
    Endpoint { endpoint: String, reason: String },
    #[error("the key is empty; use a key of at least one byte")]
    EmptyKey,
    /// No connection could be made, so nothing was sent.
    #[error("no endpoint could be reached ({tried}); check the addresses and that the nodes are running")]
    Unreachable { tried: String },
    /// A read got no answer in time. It is safe to repeat.
    #[error("no answer within {waited_ms} ms; retry, or use a longer timeout")]
    Timeout { waited_ms: u64 },
    /// A write may have been sent and got no definite answer: it may have been applied, or may still be. The client
    /// repeats such a write only within a session, where the cluster applies it once.
    #[error("the write may or may not have been applied ({reason}); read the state before you retry")]
    Unknown { reason: String },
    /// The cluster answered with an error. The request was not applied. (A write's 504 is [`HttpError::Unknown`].)
    #[error("{message} ({status})")]
    Api { status: u16, code: ErrorCode, message: String, leader: Option<u64> },
    /// A watch starts at a revision whose changes the node no longer has.
    #[error("changes before revision {first_revision} are no longer available; read the keys, then watch from there")]
    Compacted { first_revision: u64 },
    /// A download began and broke off. It is safe to repeat.
    #[error("the download from {endpoint} broke off ({reason}); start it again")]
    Interrupted { endpoint: String, reason: String },
    /// The endpoint does not speak this protocol. If the request was a write, it was probably applied.
    #[error("{endpoint} sent an invalid answer ({reason}); check that it is a node of the same version")]
    InvalidReply { endpoint: String, reason: String },
}

impl HttpError {
    /// The error code, if the cluster answered.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            HttpError::Api { code, .. } => Some(*code),
            HttpError::Compacted { .. } => Some(ErrorCode::Compacted),
            _ => None,
        }
    }

    /// Reads an error answer. A body that is not an [`ErrorReply`], for example a proxy's, is quoted.
    pub(crate) fn from_answer(status: u16, body: &[u8]) -> HttpError {
        const QUOTED_BYTES_MAX: usize = 200;
        match serde_json::from_slice::<ErrorReply>(body) {
            Ok(ErrorReply { error: ErrorCode::Compacted, first_revision: Some(first_revision), .. }) => {
                HttpError::Compacted { first_revision }
            }
            Ok(reply) => HttpError::Api { status, code: reply.error, message: reply.message, leader: reply.leader },
            Err(_) => {
                let quoted = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES_MAX)]).into_owned();
                HttpError::Api { status, code: ErrorCode::Other, message: quoted, leader: None }
            }
        }
    }
}

/// The first part of an error text of the form "what failed; what to do". An error that quotes another one gives its
/// own advice.
pub(crate) fn without_advice(text: &str) -> &str {
    text.split_once("; ").map_or(text, |(cause, _)| cause)
}
