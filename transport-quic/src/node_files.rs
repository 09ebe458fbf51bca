//! The names that the files of a node's certificate may have in a directory.

use std::path::{Path, PathBuf};

use crate::tls::{CA_FILE, KEY_FILE, NODE_FILE};

/// The names of the authorities' file, the certificate and the key, in the order of preference.
const LAYOUTS: [[&str; 3]; 3] = [
    [CA_FILE, NODE_FILE, KEY_FILE],
    // A mounted Secret of Kubernetes.
    ["ca.crt", "tls.crt", "tls.key"],
    // kubeadm's directory for etcd.
    ["ca.crt", "peer.crt", "peer.key"],
];

/// The paths of a node's certificate files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFiles {
    /// The trusted authorities.
    pub ca: PathBuf,
    /// The node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl NodeFiles {
    /// Finds the files in `dir`: `ca.pem`, `node.pem` and `node.key`, or `ca.crt` with either `tls.crt` and `tls.key`
    /// or `peer.crt` and `peer.key`. The first of these certificates that exists decides. Without any, the authorities'
    /// file decides. Blocks on the disk.
    pub fn in_dir(dir: &Path) -> NodeFiles {
        let with_file = |position: usize| LAYOUTS.into_iter().find(|names| dir.join(names[position]).exists());
        let names = with_file(1).or_else(|| with_file(0)).unwrap_or(LAYOUTS[0]);
        let [ca, certificate, key] = names.map(|name| dir.join(name));
        NodeFiles { ca, certificate, key }
    }
}
