use crate::protocol::{ErrorCode, ErrorReply};

/// The error of a request over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The list of endpoints is empty, or an endpoint is not `host:port`.
    #[error("\"{endpoint}\" is not an endpoint: {reason}; use host:port, such as 127.0.0.1:8001")]
    Endpoint {
        /// The rejected text. It is empty if the list was empty.
        endpoint: String,
        /// Why the endpoint was rejected.
        reason: String,
    },
    /// The key is empty, so nothing was sent.
    #[error("the key is empty; use a key of at least one byte")]
    EmptyKey,
    /// No connection could be made, so nothing was sent.
    #[error("no endpoint could be reached ({tried}); check the addresses and that the nodes are running")]
    Unreachable {
        /// The failures of the last round of attempts, separated by semicolons.
        tried: String,
    },
    /// A read got no response in time. It is safe to repeat.
    #[error("no response within {waited_ms} ms; retry, or use a longer timeout")]
    Timeout {
        /// The request's timeout, in milliseconds.
        waited_ms: u64,
    },
    /// A write may have been sent and got no definite response: it may have been applied, or may still be. The client
    /// repeats such a write only within a session, where the cluster applies it once.
    #[error("the write may or may not have been applied ({reason}); read the state before you retry")]
    Unknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The cluster responded with an error. If the request was a write of keys, it was not applied: a 504 for such a
    /// write becomes [`HttpError::Unknown`] instead.
    ///
    /// An administrative request may have taken effect in part or in full. For example, a membership change has several
    /// steps, and is retried after a 504 or a lost response. Read the state, or repeat the request if it is idempotent.
    #[error("{message} ({status})")]
    Api {
        /// The HTTP status code.
        status: u16,
        /// The cause, or [`ErrorCode::Other`] if the body is not an [`ErrorReply`].
        code: ErrorCode,
        /// The node's message, or the first 200 bytes of a body that is not an [`ErrorReply`].
        message: String,
        /// The id of the leader, if the node reported it.
        leader: Option<u64>,
    },
    /// A watch starts at a revision whose changes the node no longer has.
    #[error("changes before revision {first_revision} are no longer available; read the keys, then watch from there")]
    Compacted {
        /// The first revision that a watch can start from.
        first_revision: u64,
    },
    /// A download was interrupted. It is safe to repeat.
    #[error(
        "the download from {endpoint} was interrupted ({reason}); the connection failed, or the node found damage in \
         its data, which its log then names; start it again, with another node first among the endpoints"
    )]
    Interrupted {
        /// The node that served the download.
        endpoint: String,
        /// What interrupted the download.
        reason: String,
    },
    /// The endpoint does not speak this protocol. If the request was a write, it was probably applied.
    #[error("{endpoint} sent an invalid response ({reason}); check that it is a node of the same version")]
    InvalidReply {
        /// The endpoint that sent the response.
        endpoint: String,
        /// Why the response could not be parsed.
        reason: String,
    },
}

impl HttpError {
    /// Returns the error code if the cluster responded with an error.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            HttpError::Api { code, .. } => Some(*code),
            HttpError::Compacted { .. } => Some(ErrorCode::Compacted),
            _ => None,
        }
    }

    /// Parses an error response. A body that is not an [`ErrorReply`], for example from a proxy, is quoted in the
    /// message.
    pub(crate) fn from_response(status: u16, body: &[u8]) -> HttpError {
        const QUOTED_BYTES_MAX: usize = 200;
        match serde_json::from_slice::<ErrorReply>(body) {
            Ok(ErrorReply { error: ErrorCode::Compacted, first_revision: Some(first_revision), .. }) => {
                HttpError::Compacted { first_revision }
            }
            Ok(reply) => HttpError::Api { status, code: reply.error, message: reply.message, leader: reply.leader },
            Err(_) => {
                let quoted = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES_MAX)]).into_owned();
                // With these statuses, a proxy says that it has lost the node, perhaps after passing on the request.
                let code = if (502..=504).contains(&status) { ErrorCode::UnknownOutcome } else { ErrorCode::Other };
                HttpError::Api { status, code, message: quoted, leader: None }
            }
        }
    }
}

/// Returns the first part of an error message of the form "what failed; what to do". An error that quotes another error
/// gives its own advice.
pub(crate) fn without_advice(text: &str) -> &str {
    text.split_once("; ").map_or(text, |(cause, _)| cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_download_names_damage_as_a_cause_and_advises_another_node() {
        let message = HttpError::Interrupted { endpoint: "a:1".into(), reason: "EOF".into() }.to_string();
        assert!(message.contains("found damage") && message.contains("another node"), "{message}");
    }
}
