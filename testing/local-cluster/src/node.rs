//! The settings and the process of one node.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Child;

use crate::error::ClusterError;
use crate::ports::free_port;

/// A node of a [`LocalCluster`](crate::LocalCluster). A change of its settings takes effect at its next start.
#[derive(Debug)]
pub struct LocalNode {
    /// The program that the node runs.
    pub program: PathBuf,
    /// The port for peers and for clients over the native protocol.
    pub listen: u16,
    /// The port of the HTTP API.
    pub http: u16,
    /// The port of etcd's API, if the node serves it.
    pub etcd: Option<u16>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Additional environment variables.
    pub environment: Vec<(&'static str, OsString)>,
    /// Flags in addition to the flags of every node.
    pub flags: Vec<String>,
    /// The flags with which the node joins a running cluster. An initial member has `None`, and gets the other initial
    /// members as its peers.
    pub joins: Option<Vec<String>>,
    /// Flags that replace `--engine` with the cluster's first engine.
    pub engine_flags: Option<Vec<&'static str>>,
    pub(crate) process: Option<Child>,
}

impl LocalNode {
    pub(crate) fn new(program: &Path, data_dir: PathBuf) -> Result<LocalNode, ClusterError> {
        Ok(LocalNode {
            program: program.to_owned(),
            listen: free_port()?,
            http: free_port()?,
            etcd: None,
            data_dir,
            environment: Vec::new(),
            flags: Vec::new(),
            joins: None,
            engine_flags: None,
            process: None,
        })
    }

    /// Moves the data directory to a simulated disk, given the disk's root and the environment that activates it.
    ///
    /// The caller owns the disk. The crate `power-loss` replaces `write` and `fsync` in every program that links it, so
    /// this crate, which the benchmarks link, does not depend on it.
    pub fn place_on_disk(&mut self, root: &Path, environment: impl IntoIterator<Item = (&'static str, OsString)>) {
        self.data_dir = root.join("data");
        self.environment.extend(environment);
    }
}
