//! The handshake: the nodes exchange hellos on the connection's first bidirectional stream.
//!
//! ```text
//!   dialer                                          acceptor
//!     │ Hello{engine, cluster, node, store, …} ─────▶ │ checks certificate and policy
//!     │ ◀───────────── Hello, or a HandshakeRejection │
//!     │ checks it, or sends a HandshakeRejection ───▶ │
//!     │ ═══ one stream per lane ════════════════════▶ │
//! ```
//!
//! A rejection is sent as the connection's close reason, so that both nodes can report it. It contains numbers and
//! validated names, but no free text, with which the sender could forge lines in the receiver's log.

use std::fmt::Display;

use bincode::{Decode, Encode};
use bytes::{BufMut, BytesMut};
use consensus_api::identity::StoreStart;
use consensus_api::store::REPLACE_NODE;
use consensus_api::{AgreedOptions, ClusterId, EngineName, NodeId, SnapshotId, StoreId, WriteQuorum, codec};
use quinn::{Connection, RecvStream, SendStream};
use tracing::debug;

use crate::cert_name::CertificateName;
use crate::feature_levels::FeatureLevels;
use crate::frame::{MAGIC, PROTOCOL_VERSION};
use crate::link::LinkError;

/// The maximum size of an encoded hello. Only its two addresses and its options have a variable size.
const HELLO_BYTES_MAX: usize = 1536;
/// The maximum length of a service address, in bytes.
pub const SERVICE_ADDRESS_BYTES_MAX: usize = 300;
/// The size of a hello's prefix: magic, version, feature levels and length.
const PREFIX_BYTES: usize = 6;

/// A node's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Hello {
    pub(crate) engine: EngineName,
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
    /// The store's boot count, including this start.
    pub(crate) boots: u64,
    /// A random number that changes with each start of the process. A new number shows that the peer has restarted, and
    /// that the connections to its earlier incarnation are dead.
    pub(crate) incarnation: u64,
    /// Its advertised address for peers.
    pub(crate) address: String,
    /// Its address for clients, if any. Not used here.
    pub(crate) service_address: Option<String>,
    /// The snapshot that its data directory was restored from, if any.
    pub(crate) restored_from: Option<SnapshotId>,
    /// Compared only among founders. Later the cluster id covers it.
    pub(crate) write_quorum: WriteQuorum,
    /// Compared only among founders.
    pub(crate) options: AgreedOptions,
    /// `None` until the node belongs to a cluster.
    pub(crate) cluster: Option<ClusterId>,
    /// The latest membership version that it knows. The node with the higher version is right about members, their
    /// addresses and stores.
    pub(crate) members_version: u64,
    pub(crate) levels: FeatureLevels,
}

impl Hello {
    pub(crate) fn start(&self) -> StoreStart {
        StoreStart { store: self.store, boots: self.boots, incarnation: self.incarnation }
    }

    /// Returns whether the hello's addresses are safe to log.
    fn is_printable(&self) -> bool {
        let texts = [Some(&self.address), self.service_address.as_ref()];
        !texts.into_iter().flatten().any(|text| text.contains(|c: char| c.is_control() || c.is_whitespace()))
    }
}

/// The reason why a node rejects another node. Both nodes report it, so the messages use the third person.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum HandshakeRejection {
    /// The protocol versions differ, or a node lacks a required feature level; each level adds 100 to the versions.
    /// This variant must stay first, so that every build can decode it.
    #[error("protocol version {found}, but version {expected} is required; {}", version_remedy(*.expected, *.found))]
    OtherProtocol {
        /// The version that is required.
        expected: u8,
        /// The version that was found instead.
        found: u8,
    },
    /// The nodes run different engines.
    #[error("engine {found}, but {expected} is required; start every node with the same engine")]
    OtherEngine {
        /// The rejecting node's engine.
        expected: EngineName,
        /// The rejected node's engine.
        found: EngineName,
    },
    /// The nodes belong to different clusters.
    #[error("cluster {found}, but {expected} is required; check the peers' addresses and the data directory")]
    OtherCluster {
        /// The rejecting node's cluster.
        expected: ClusterId,
        /// The rejected node's cluster.
        found: ClusterId,
    },
    /// Two founders would start from different tables.
    #[error(
        "it starts with {}, but {} is required; restore the data directories of all founders from the same snapshot, or \
         none",
        initial_tables(.found),
        initial_tables(.expected)
    )]
    OtherSnapshot {
        /// The snapshot that the rejecting node was restored from, if any.
        expected: Option<SnapshotId>,
        /// The snapshot that the rejected node was restored from, if any.
        found: Option<SnapshotId>,
    },
    /// Two founders want different write quorums.
    #[error("its write quorum is {found}, but {expected} is required; start all founders with the same write quorum")]
    OtherWriteQuorum {
        /// The rejecting node's write quorum.
        expected: WriteQuorum,
        /// The rejected node's write quorum.
        found: WriteQuorum,
    },
    /// The certificate is not for the node in the hello, or not for this cluster.
    #[error(
        "it claims to be node {claimed}, but its certificate is for {}; use the certificate of node {claimed}",
        certified(.certificate)
    )]
    WrongCertificate {
        /// The node id in the hello.
        claimed: NodeId,
        /// The name in the certificate, or `None` if it contains no valid name.
        certificate: Option<CertificateName>,
    },
    /// Both ends of the connection have the same node id.
    #[error("both sides are node {node}; give every node its own id")]
    SameNode {
        /// The duplicate id.
        node: NodeId,
    },
    /// The node is not a member, and is not accepted as an unlisted peer either.
    #[error(
        "node {node} is not a member of the cluster; start it with --join and an empty data directory, or, to start a \
         new cluster, list it as a peer on every node"
    )]
    UnknownNode {
        /// The rejected node.
        node: NodeId,
    },
    /// A member has a different store than the membership lists, so it may have lost its votes.
    #[error(
        "node {node} had store {known} and now has store {found}: its disk was replaced, so it may have lost its votes; \
         remove it ('kv-service members remove {node}') and join under an id that was never used, with --join and an \
         empty data directory"
    )]
    DiskReplaced {
        /// The rejected node.
        node: NodeId,
        /// The store in the membership.
        known: StoreId,
        /// The store in the hello.
        found: StoreId,
    },
    /// The node's data directory is an old copy, or was restored from a backup.
    #[error(
        "the store of node {node} went back in time: it reports start {found}, but start {known} was seen before, so it \
         lacks recent promises; {}",
        REPLACE_NODE
    )]
    StoreWentBack {
        /// The rejected node.
        node: NodeId,
        /// The latest boot count that the rejecting node has seen.
        known: u64,
        /// The boot count in the hello.
        found: u64,
    },
    /// A hello or a rejection could not be encoded, decoded or validated.
    #[error("a message of the handshake is invalid; run the same build on every node")]
    Malformed,
    /// Two founders want different engine options.
    #[error(
        "its engine options are [{found}], but [{expected}] are required; start all founders with the same values of \
         these options"
    )]
    OtherOptions {
        /// The rejecting node's options.
        expected: AgreedOptions,
        /// The rejected node's options.
        found: AgreedOptions,
    },
}

/// Returns the advice for a version mismatch. The hundreds digit of a version is a [feature
/// level](FeatureLevels::check), which upgrading a single node can raise.
fn version_remedy(expected: u8, found: u8) -> &'static str {
    if expected % 100 == found % 100 {
        return "run the same build on every node";
    }
    "run the same build on every node; to move a cluster to another version, save a backup with the old build and restore \
     it with the new one"
}

fn certified(certificate: &Option<CertificateName>) -> String {
    certificate.as_ref().map_or_else(|| "no node".to_owned(), CertificateName::to_string)
}

fn initial_tables(restored_from: &Option<SnapshotId>) -> String {
    restored_from.map_or_else(|| "empty tables".to_owned(), |id| format!("the tables of snapshot {:032x}", id.0))
}

/// The dialer's part: sends a hello and receives the peer's.
pub(crate) async fn exchange(connection: &Connection, hello: &Hello) -> Result<Hello, LinkError> {
    let (mut send, mut receive) = connection.open_bi().await?;
    write(connection, &mut send, hello).await?;
    read(connection, &mut receive).await
}

/// The acceptor's first part: receives the peer's hello. The returned stream is for [`reply`].
pub(crate) async fn receive(connection: &Connection) -> Result<(Hello, SendStream), LinkError> {
    let (send, mut receive) = connection.accept_bi().await?;
    Ok((read(connection, &mut receive).await?, send))
}

/// The acceptor's second part: sends its hello.
pub(crate) async fn reply(connection: &Connection, mut send: SendStream, hello: &Hello) -> Result<(), LinkError> {
    write(connection, &mut send, hello).await
}

async fn write(connection: &Connection, send: &mut SendStream, hello: &Hello) -> Result<(), LinkError> {
    let body = codec::encode(hello).map_err(|error| malformed(&error))?;
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + body.len());
    out.put_slice(&MAGIC);
    out.put_u8(PROTOCOL_VERSION);
    out.put_u8(hello.levels.to_byte());
    out.put_u16_le(u16::try_from(body.len()).map_err(|error| malformed(&error))?);
    out.put_slice(&body);
    let sent = send.write_all(&out).await;
    sent.map_err(|error| stream_error(connection, &error))?;
    // Fails only if the connection is closed, which the next step reports.
    let _ = send.finish();
    Ok(())
}

/// Reads a hello. The format of its prefix never changes, so that a node of any version learns the required version.
async fn read(connection: &Connection, receive: &mut RecvStream) -> Result<Hello, LinkError> {
    let mut prefix = [0; PREFIX_BYTES];
    receive.read_exact(&mut prefix).await.map_err(|error| stream_error(connection, &error))?;
    if prefix[..2] != MAGIC {
        return Err(malformed(&"another protocol"));
    }
    if prefix[2] != PROTOCOL_VERSION {
        return Err(HandshakeRejection::OtherProtocol { expected: PROTOCOL_VERSION, found: prefix[2] }.into());
    }
    let length = usize::from(u16::from_le_bytes([prefix[4], prefix[5]]));
    if length > HELLO_BYTES_MAX {
        return Err(malformed(&format_args!("{length} bytes, over the limit of {HELLO_BYTES_MAX}")));
    }
    let mut body = vec![0; length];
    receive.read_exact(&mut body).await.map_err(|error| stream_error(connection, &error))?;
    let hello: Hello = codec::decode(&body).map_err(|error| malformed(&error))?;
    let hello = Hello { levels: FeatureLevels::from_byte(prefix[3]), ..hello };
    if hello.is_printable() { Ok(hello) } else { Err(malformed(&"an address with spaces or control characters")) }
}

fn malformed(what: &dyn Display) -> LinkError {
    debug!(%what, "invalid hello");
    HandshakeRejection::Malformed.into()
}

/// Returns the cause of a stream error: the connection failed, or the peer finished the stream early.
fn stream_error(connection: &Connection, what: &dyn Display) -> LinkError {
    connection.close_reason().map_or_else(|| malformed(what), LinkError::Connection)
}
