//! How nodes authenticate each other.

use std::path::PathBuf;

use consensus_api::NodeId;
use transport_quic::{NodeTls, dev_certs};

use crate::node::error::StartError;

/// The source of a node's certificate. Nodes always connect with mutual TLS, and all must trust the same authority.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Security {
    /// Reads `ca.pem`, `node.pem` and `node.key` from this directory at the start. `kv-service cert` and
    /// [`Authority`](transport_quic::Authority) create these files. A certificate of another authority must be valid for
    /// the node's advertised host; its files may also be `ca.crt`, `tls.crt` and `tls.key`.
    Certificates(PathBuf),
    /// Uses certificates that the program has loaded itself.
    Loaded(Box<NodeTls>),
    /// Trusts all processes of this user on this machine, through an authority in the user's
    /// [state directory](dev_certs::default_dir). The node must listen on a loopback address.
    Development,
    /// Trusts every host that can reach the node: any of them can read and change the replicated state.
    Insecure,
}

impl Security {
    /// Returns the certificates of a node that listens on `listen`.
    pub(in crate::node) fn load(&self, node: NodeId, listen: &str) -> Result<NodeTls, StartError> {
        Ok(match self {
            Security::Certificates(directory) => NodeTls::from_dir(directory)?,
            Security::Loaded(tls) => NodeTls::clone(tls),
            Security::Development if dev_certs::is_loopback(listen) => dev_certs::node_tls(node, None)?,
            Security::Development => return Err(StartError::NotLoopback { address: listen.to_owned() }),
            Security::Insecure => {
                tracing::warn!("peers are not authenticated: every host that reaches this node can act as a peer");
                dev_certs::insecure_node_tls(node)?
            }
        })
    }
}
