//! Connects clients of any API to the nodes of a cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_client::{Client, ClientBuilder, Credentials, HttpClient, HttpError};

use crate::cluster::LocalCluster;
use crate::program::certificates;

/// The time to live of the sessions and leases that clients open explicitly.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(60);

/// A way in which a client talks to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The Rust client uses the native protocol.
    Native,
    /// The HTTP client has no session, so it never repeats a write that it may have sent.
    Http,
    /// The HTTP client writes in a session.
    HttpSession,
    /// The client uses etcd's gRPC API, which the nodes must serve.
    Etcd,
    /// The client runs the program once for each request.
    CommandLine,
}

impl Api {
    /// Every API.
    pub const ALL: [Api; 5] = [Api::Native, Api::Http, Api::HttpSession, Api::Etcd, Api::CommandLine];

    /// Returns the name for reports.
    pub fn name(self) -> &'static str {
        match self {
            Api::Native => "Rust client",
            Api::Http => "HTTP",
            Api::HttpSession => "HTTP in a session",
            Api::Etcd => "etcd's API",
            Api::CommandLine => "command line",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Addresses {
    native: String,
    pub(super) http: String,
    pub(super) etcd: Option<SocketAddr>,
}

/// Everything that a client needs to reach a cluster. It does not borrow the cluster, so tasks can keep it while nodes
/// are killed.
#[derive(Clone, Debug)]
pub struct Access {
    /// The nodes, in the order in which clients try them.
    pub(super) nodes: Vec<Addresses>,
    pub(super) timeout: Duration,
    pub(super) token: Option<String>,
    pub(super) program: PathBuf,
    pub(super) directory: PathBuf,
}

impl Access {
    /// Reaches the cluster through these nodes, of which there must be at least one. `timeout` limits each request.
    pub fn new(cluster: &LocalCluster, ids: &[u64], timeout: Duration) -> Access {
        assert!(!ids.is_empty(), "a client needs a node");
        let addresses = |id: &u64| Addresses {
            native: cluster.address(*id),
            http: cluster.http(*id),
            etcd: cluster.etcd_address(*id),
        };
        let (program, directory) = (cluster.program.clone(), cluster.directory.clone());
        Access { nodes: ids.iter().map(addresses).collect(), timeout, token: None, program, directory }
    }

    /// Returns an access whose clients authenticate with this token.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Access {
        Access { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns an access whose [command line](Api::CommandLine) is this program.
    #[must_use]
    pub fn with_program(&self, program: &Path) -> Access {
        Access { program: program.to_owned(), ..self.clone() }
    }

    /// Returns an access that starts at another node for each client `number`, so that followers forward most requests.
    #[must_use]
    pub fn rotated(&self, number: u64) -> Access {
        let mut access = self.clone();
        access.nodes.rotate_left(number as usize % self.nodes.len());
        access
    }

    /// Returns the settings of the Rust client, for requests that [`ApiClient`](super::ApiClient) lacks.
    pub fn native(&self) -> ClientBuilder {
        Client::builder()
            .endpoints(self.nodes.iter().map(|node| node.native.clone()))
            .tls(certificates(&self.directory))
            .credentials(self.credentials())
            .request_timeout(self.timeout)
    }

    /// Returns the HTTP client, for requests that [`ApiClient`](super::ApiClient) lacks.
    ///
    /// # Errors
    /// Fails like [`HttpClient::new`].
    pub fn http(&self) -> Result<HttpClient, HttpError> {
        Ok(HttpClient::new(self.nodes.iter().map(|node| &node.http))?.with_credentials(self.credentials()))
    }

    fn credentials(&self) -> Option<Credentials> {
        self.token.as_ref().map(Credentials::token)
    }
}
