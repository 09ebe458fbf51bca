//! The first message in each direction. Its prefix never changes, so each side can tell another version from garbage.

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use consensus_api::{ClusterId, EngineName, NodeId, codec};

use super::PROTOCOL_VERSION;
use crate::credentials::Credentials;

const MAGIC: [u8; 2] = *b"Qc";
const PREFIX_BYTES: usize = 6;
const BODY_BYTES_MAX: usize = 4096;
/// How many members' addresses fit into a hello, each of up to 300 bytes.
pub const WELCOME_MEMBERS_MAX: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// The cluster that the client uses; `None` until its first connection.
    pub cluster: Option<ClusterId>,
    /// Encoded only if present, so that builds without users read and write the same hello.
    pub credentials: Option<Credentials>,
}

impl Encode for ClientHello {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.cluster.encode(encoder)?;
        self.credentials.iter().try_for_each(|credentials| credentials.encode(encoder))
    }
}

impl<C> Decode<C> for ClientHello {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<ClientHello, DecodeError> {
        let cluster = Decode::decode(decoder)?;
        // Lowers the decoder's limit: a length in the hello must not make a node allocate megabytes.
        decoder.claim_bytes_read(codec::VALUE_BYTES_MAX - BODY_BYTES_MAX)?;
        let has_more = decoder.reader().peek_read(1).is_some();
        Ok(ClientHello { cluster, credentials: has_more.then(|| Decode::decode(decoder)).transpose()? })
    }
}

/// The leader as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Leader {
    pub node: Option<NodeId>,
    /// The address for peers, which clients use as well.
    pub address: Option<String>,
}

/// A node's answer to a client that it serves.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Welcome {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub engine: EngineName,
    pub leader: Leader,
    /// The addresses of members, at most [`WELCOME_MEMBERS_MAX`].
    pub members: Vec<String>,
    /// The most unanswered requests that the node accepts on this connection.
    pub window: u32,
}

/// Why a node does not serve a client.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum HelloRejection {
    #[error("the node belongs to cluster {}, but the client uses cluster {}; give endpoints of one cluster", .node.0, .client.0)]
    OtherCluster { node: ClusterId, client: ClusterId },
    /// The credentials are wrong, or the client has neither credentials nor a certificate.
    #[error("{message}")]
    Unauthenticated { message: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ServerHello {
    Welcome(Welcome),
    Rejected(HelloRejection),
}

/// Why the exchange of hellos failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    #[error(
        "the other side uses version {found} of the client protocol, this side version {PROTOCOL_VERSION}; run the same version on both sides"
    )]
    Version { found: u8 },
    #[error("invalid hello: {reason}; check that the endpoint is a node")]
    Malformed { reason: String },
    #[error(transparent)]
    Rejected(HelloRejection),
    #[error("the connection was lost during the hello: {reason}")]
    Lost { reason: String },
}

/// Encodes a hello.
///
/// # Errors
/// [`HelloError::Malformed`] if it is too long.
pub fn encode<T: Encode>(hello: &T) -> Result<Vec<u8>, HelloError> {
    let malformed = |reason: String| HelloError::Malformed { reason };
    let mut out = vec![MAGIC[0], MAGIC[1], PROTOCOL_VERSION, 0, 0, 0];
    codec::encode_into(hello, &mut out).map_err(|error| malformed(error.to_string()))?;
    let length = u16::try_from(out.len() - PREFIX_BYTES).map_err(|_| malformed("it is too long".to_owned()))?;
    out[4..6].copy_from_slice(&length.to_le_bytes());
    Ok(out)
}

pub async fn read<T: Decode<()>>(stream: &mut quinn::RecvStream) -> Result<T, HelloError> {
    let mut prefix = [0; PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.map_err(|error| HelloError::Lost { reason: error.to_string() })?;
    if prefix[..2] != MAGIC {
        return Err(HelloError::Malformed { reason: "another protocol".to_owned() });
    }
    if prefix[2] != PROTOCOL_VERSION {
        return Err(HelloError::Version { found: prefix[2] });
    }
    let length = usize::from(u16::from_le_bytes([prefix[4], prefix[5]]));
    if length > BODY_BYTES_MAX {
        let reason = format!("{length} bytes, over the limit of {BODY_BYTES_MAX}");
        return Err(HelloError::Malformed { reason });
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.map_err(|error| HelloError::Lost { reason: error.to_string() })?;
    codec::decode(&body).map_err(|error| HelloError::Malformed { reason: error.to_string() })
}

pub async fn write<T: Encode>(stream: &mut quinn::SendStream, hello: &T) -> Result<(), HelloError> {
    let bytes = encode(hello)?;
    stream.write_all(&bytes).await.map_err(|error| HelloError::Lost { reason: error.to_string() })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_without_credentials_is_that_of_a_build_without_users() {
        let plain = ClientHello { cluster: Some(ClusterId(7)), credentials: None };
        assert_eq!(codec::encode(&plain), codec::encode(&plain.cluster));
        for hello in [ClientHello { credentials: Some(Credentials::token("t")), ..plain.clone() }, plain] {
            assert_eq!(codec::decode(&codec::encode(&hello).unwrap()), Ok(hello));
        }
    }
}
