//! The flags that say how to reach a cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args};
use kv_client::{ClientTls, HttpClient, HttpError, TlsFiles};
use transport_quic::NodeFiles;

use super::credentials::CredentialArgs;
use super::flags::millis;
use crate::error::CliError;

/// The default value of `--endpoints`: the default HTTP addresses of nodes 1 to 3 on this machine.
pub const DEFAULT_ENDPOINTS: &str = "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003";

// This struct has no doc comment, because clap would use it to describe each command that has these flags.
#[derive(Args, Clone, Debug)]
pub struct Connection {
    /// HTTP addresses of nodes (by default port 8000 + id; not the peer ports 7000 + id)
    #[arg(
        long,
        global = true,
        env = "QUORATE_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINTS
    )]
    pub endpoints: Vec<String>,
    /// Use HTTPS: the directory with ca.pem or ca.crt and, optionally, the certificate and key of a client or node
    #[arg(long, global = true, env = "QUORATE_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    // The default is longer than a node's own timeout, so that the node's more precise error arrives first.
    /// How long to wait for a response, in milliseconds or with a unit
    #[arg(id = "timeout_ms", long = "timeout-ms", global = true, value_name = "TIME", default_value = "10000", value_parser = millis(1..=3_600_000))]
    pub timeout: Duration,
}

// These are the flags of a command whose request may take minutes. A doc comment would describe that command.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("timeout_ms", with_long_timeout))]
pub struct SlowConnection {
    #[command(flatten)]
    pub connection: Connection,
}

fn with_long_timeout(timeout: Arg) -> Arg {
    timeout.default_value("600000").value_parser(millis(1..=86_400_000))
}

impl Connection {
    /// Returns the files in `--tls-dir`. On a node's machine, the node's certificate serves as the client certificate.
    pub(crate) fn tls_files(&self) -> Option<TlsFiles> {
        let dir = self.tls_dir.as_ref()?;
        let client = TlsFiles::in_dir(dir);
        let NodeFiles { ca, certificate: cert, key } = NodeFiles::in_dir(dir);
        if !client.cert.exists() && cert.exists() {
            return Some(TlsFiles { ca, cert, key });
        }
        Some(if client.ca.exists() { client } else { TlsFiles { ca, ..client } })
    }

    /// Creates a client for these endpoints. A malformed endpoint is a usage error.
    pub(crate) fn client_of<S: AsRef<str>>(&self, endpoints: &[S]) -> Result<HttpClient, CliError> {
        let client = match self.tls_files() {
            Some(files) => HttpClient::with_tls(endpoints, ClientTls::load(files)?),
            None => HttpClient::new(endpoints),
        };
        let credentials = self.credentials.read()?;
        client.map(|client| client.with_credentials(credentials)).map_err(|error| match error {
            HttpError::Endpoint { .. } => CliError::Usage(error.to_string()),
            other => other.into(),
        })
    }
}
