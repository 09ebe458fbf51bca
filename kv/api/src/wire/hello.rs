//! The first message in each direction. Its prefix never changes, so each side can tell another version from garbage.

use std::fmt::Display;

use consensus_api::{ClusterId, EngineName, NodeId, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Failure, PROTOCOL_VERSION};
use crate::credentials::Credentials;

const MAGIC: [u8; 2] = *b"Qc";
/// The size of the prefix of a hello, which has the version and the length of the body.
pub const PREFIX_BYTES: usize = 6;
const BODY_BYTES_MAX: usize = 4096;
/// The maximum number of member addresses in a [`Welcome`]. This many addresses of up to 300 bytes fit in a hello.
pub const WELCOME_MEMBERS_MAX: usize = 10;

/// The first message that a client sends on a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientHello {
    /// The cluster that the client uses; `None` until its first connection.
    pub cluster: Option<ClusterId>,
    /// The client's credentials, if it has any.
    pub credentials: Option<Credentials>,
    /// What the client sends after the hello.
    pub purpose: Purpose,
}

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The connection carries [`Requests`](super::Requests).
    Requests,
    /// The connection carries [watches](super::shared_watches).
    Watch,
}

/// The leader as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// The leader's id, if it is known.
    pub node: Option<NodeId>,
    /// The leader's peer address, which clients use as well.
    pub address: Option<String>,
}

/// The hello of a node that accepts the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's cluster.
    pub cluster: ClusterId,
    /// The name of the node's engine.
    pub engine: EngineName,
    /// The current leader, as the node knows it.
    pub leader: Leader,
    /// The addresses of members, at most [`WELCOME_MEMBERS_MAX`].
    pub members: Vec<String>,
    /// The maximum number of outstanding requests that the node accepts on this connection.
    pub window: u32,
}

/// The reason why a node rejects a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HelloRejection {
    /// The node is not a member of the cluster that the client connected to before.
    #[error("the node belongs to cluster {node}, but the client uses cluster {client}; give endpoints of one cluster")]
    OtherCluster {
        /// The node's cluster.
        node: ClusterId,
        /// The cluster that the client named in its hello.
        client: ClusterId,
    },
    /// The credentials are wrong or missing, or the certificate belongs to no user.
    #[error("{message}")]
    Unauthenticated {
        /// The node's explanation.
        message: String,
    },
}

/// A node's response to a [`ClientHello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerHello {
    /// The node accepts the client.
    Welcome(Welcome),
    /// The node rejects the client.
    Rejected(HelloRejection),
    /// The node cannot accept the client now. Another node may, or this node later.
    Unavailable(Failure),
}

/// The reason why the exchange of hellos failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The other side uses a different [`PROTOCOL_VERSION`].
    #[error(
        "the other side uses version {found} of the client protocol, this side version {PROTOCOL_VERSION}; run the same version on both sides"
    )]
    Version {
        /// The version of the other side.
        found: u8,
    },
    /// The hello is too long, belongs to another protocol, or cannot be encoded or decoded.
    #[error("invalid hello: {reason}; check that the endpoint is a node")]
    Malformed {
        /// What is wrong with the hello.
        reason: String,
    },
    /// The node rejected the client, or belongs to another cluster.
    #[error(transparent)]
    Rejected(HelloRejection),
    /// The connection ended during the exchange.
    #[error("the connection was lost during the hello: {reason}")]
    Lost {
        /// The transport's error message.
        reason: String,
    },
}

impl HelloError {
    /// Wraps the error of a stream.
    pub fn lost(error: impl Display) -> HelloError {
        HelloError::Lost { reason: error.to_string() }
    }

    fn malformed(reason: impl Display) -> HelloError {
        HelloError::Malformed { reason: reason.to_string() }
    }
}

/// Encodes a hello, with its prefix.
///
/// # Errors
/// [`HelloError::Malformed`] if the hello cannot be encoded, or its body exceeds 4,096 bytes.
pub fn encode<T: Serialize>(hello: &T) -> Result<Vec<u8>, HelloError> {
    let mut out = vec![MAGIC[0], MAGIC[1], PROTOCOL_VERSION, 0, 0, 0];
    codec::encode_into(hello, &mut out).map_err(HelloError::malformed)?;
    // The cast is exact after the check.
    let length = check_length(out.len() - PREFIX_BYTES)? as u16;
    out[4..6].copy_from_slice(&length.to_le_bytes());
    Ok(out)
}

/// Returns the number of bytes that follow this prefix of a hello.
///
/// # Errors
/// * [`HelloError::Version`]: the other side uses another protocol version.
/// * [`HelloError::Malformed`]: the prefix is invalid, or the body exceeds 4,096 bytes.
pub fn body_bytes(prefix: [u8; PREFIX_BYTES]) -> Result<usize, HelloError> {
    if prefix[..2] != MAGIC {
        return Err(HelloError::malformed("another protocol"));
    }
    if prefix[2] != PROTOCOL_VERSION {
        return Err(HelloError::Version { found: prefix[2] });
    }
    check_length(u16::from_le_bytes([prefix[4], prefix[5]]).into())
}

/// Decodes the bytes that follow the prefix.
///
/// # Errors
/// [`HelloError::Malformed`].
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, HelloError> {
    codec::decode(body).map_err(HelloError::malformed)
}

fn check_length(bytes: usize) -> Result<usize, HelloError> {
    if bytes > BODY_BYTES_MAX {
        return Err(HelloError::malformed(format!("{bytes} bytes, over the limit of {BODY_BYTES_MAX}")));
    }
    Ok(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_survives_the_round_trip() {
        let plain = ClientHello { cluster: Some(ClusterId(7)), credentials: None, purpose: Purpose::Watch };
        for hello in [ClientHello { credentials: Some(Credentials::token("t")), ..plain.clone() }, plain] {
            assert_eq!(codec::decode(&codec::encode(&hello).unwrap()), Ok(hello));
        }
    }

    #[test]
    fn a_hello_that_the_other_side_would_reject_is_not_encoded() {
        let hello = |bytes| ClientHello {
            cluster: None,
            credentials: Some(Credentials::token("t".repeat(bytes))),
            purpose: Purpose::Requests,
        };
        let encoded = encode(&hello(100)).unwrap();
        let (prefix, body) = encoded.split_first_chunk().unwrap();
        assert_eq!((body_bytes(*prefix), decode(body)), (Ok(body.len()), Ok(hello(100))));
        assert!(matches!(encode(&hello(BODY_BYTES_MAX)), Err(HelloError::Malformed { .. })));
    }
}
