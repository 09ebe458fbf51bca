//! The two messages with which a node joins a running cluster.
//!
//! ```text
//!   new node, blank store ── JoinRequest: id, address, store ──▶ any member adds it as a learner
//!   stores the founders   ◀─ JoinTicket: the founders ──────────┘
//!          └─▶ starts with the founders as its members ─▶ the leader connects, and sends the log or a snapshot
//! ```
//!
//! The program carries both messages, because nodes exchange no messages before they belong to the same cluster. It
//! also decides who may ask. After a crash the node repeats its request, until it has stored the founders.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use consensus_api::{AgreedOptions, EngineName, InitialCluster, NodeId, StoreId, StoreIdent, WriteQuorum, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::StartError;
use super::settings::Settings;

/// A new node's request to be added to a cluster. A member passes it to
/// [`Node::add_learner`](crate::Node::add_learner), and sends the resulting [`JoinTicket`] back.
///
/// `to_string` and `parse` convert both messages to and from one line of text. Neither contains a secret: the new node
/// still needs a certificate for its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The new node's id.
    pub node: NodeId,
    /// The address at which peers reach the new node, as `host:port`.
    pub address: String,
    /// The id of the new node's store.
    pub store: StoreId,
    /// The new node's engine, which must be the cluster's first engine.
    pub engine: EngineName,
    /// The new node's write quorum. A fixed size must equal the cluster's size.
    pub write_quorum: WriteQuorum,
    /// The engine options that the new node sets explicitly, and that must equal the cluster's values.
    pub options: AgreedOptions,
}

impl JoinRequest {
    /// Returns the request of a node that belongs to no cluster. Fails if its store was restored from a backup.
    pub(super) fn new(settings: &Settings, ident: &StoreIdent, address: String) -> Result<JoinRequest, StartError> {
        if let Some(snapshot) = ident.initial.restored_from {
            return Err(StartError::RestoredStore { snapshot });
        }
        Ok(JoinRequest {
            node: ident.owner.node,
            address,
            store: ident.store,
            engine: ident.owner.engine,
            write_quorum: settings.write_quorum,
            options: AgreedOptions::given(&settings.engine.engines().options(), &settings.given_options()?),
        })
    }
}

/// A member's confirmation that it has added a node. It tells the node which cluster it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTicket {
    store: StoreId,
    cluster: InitialCluster,
}

impl JoinTicket {
    /// Creates the ticket for a node that `cluster` has added. Only a program that changes the members without
    /// [`Node::add_learner`](crate::Node::add_learner) needs this.
    pub fn new(request: &JoinRequest, cluster: InitialCluster) -> JoinTicket {
        JoinTicket { store: request.store, cluster }
    }

    /// Returns the cluster, if the ticket is for this store. The cluster has not checked any other store.
    pub(super) fn into_cluster(self, store: StoreId) -> Result<InitialCluster, StartError> {
        if self.store != store {
            return Err(StartError::OtherTicket { expected: store, found: self.store });
        }
        Ok(self.cluster)
    }
}

/// The error for text that is not a complete [`JoinRequest`] or [`JoinTicket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is not a valid join {kind}; pass the whole text unchanged, and run the same build on both nodes")]
pub struct ParseJoinError {
    kind: &'static str,
}

fn write_text(f: &mut fmt::Formatter<'_>, kind: &str, message: &impl Serialize) -> fmt::Result {
    // Encoding only fails for a message of many megabytes.
    let bytes = codec::encode(message).map_err(|_| fmt::Error)?;
    write!(f, "{kind}-{}", URL_SAFE_NO_PAD.encode(bytes))
}

fn parse_text<T: DeserializeOwned>(kind: &'static str, text: &str) -> Result<T, ParseJoinError> {
    let encoded = text.trim().strip_prefix(kind).and_then(|rest| rest.strip_prefix('-'));
    let bytes = encoded.and_then(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok());
    bytes.and_then(|bytes| codec::decode(&bytes).ok()).ok_or(ParseJoinError { kind })
}

impl fmt::Display for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_text(f, "request", self)
    }
}

impl FromStr for JoinRequest {
    type Err = ParseJoinError;

    fn from_str(text: &str) -> Result<JoinRequest, ParseJoinError> {
        parse_text("request", text)
    }
}

impl fmt::Display for JoinTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_text(f, "ticket", self)
    }
}

impl FromStr for JoinTicket {
    type Err = ParseJoinError;

    fn from_str(text: &str) -> Result<JoinTicket, ParseJoinError> {
        parse_text("ticket", text)
    }
}
