//! The interfaces of the service, behind the same operations on a key.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use benches::BoxError;
use benches::process_cluster::ProcessCluster;
use bytes::Bytes;
use kv_client::{
    Client, ClientBuilder, ClientError, Compare, HttpClient, HttpError, HttpSession, Operation, ReadOptions, Txn,
    TxnReply, WriteOptions,
};
use linearizability::Outcome;
use tokio::process::Command;

/// The timeout is longer than an election, so that most operations succeed and some time out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const SESSION_TTL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InterfaceKind {
    Rust,
    Http,
    HttpSession,
    CommandLine,
}

impl InterfaceKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            InterfaceKind::Rust => "Rust client",
            InterfaceKind::Http => "HTTP",
            InterfaceKind::HttpSession => "HTTP in a session",
            InterfaceKind::CommandLine => "command line",
        }
    }
}

/// How to reach a cluster. At least one of the nodes that it names must stay a member.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) rust: ClientBuilder,
    http: Vec<String>,
    program: PathBuf,
}

impl Access {
    /// Reaches the cluster through these nodes.
    pub(crate) fn new(cluster: &ProcessCluster, nodes: &[u64], program: &Path) -> Access {
        let http = nodes.iter().map(|id| cluster.http(*id)).collect();
        let rust = cluster.client_builder().request_timeout(REQUEST_TIMEOUT);
        Access { rust, http, program: program.to_owned() }
    }

    /// Returns an HTTP client that starts at a different node for each `number`, so that followers forward most
    /// requests.
    pub(crate) fn http_client(&self, number: u64) -> Result<HttpClient, HttpError> {
        let mut endpoints = self.http.clone();
        endpoints.rotate_left(number as usize % self.http.len().max(1));
        HttpClient::new(endpoints)
    }

    pub(crate) async fn connect(&self, kind: InterfaceKind, number: u64) -> Result<Interface, BoxError> {
        let http = self.http_client(number)?;
        Ok(match kind {
            InterfaceKind::Rust => Interface::Rust(self.rust.clone().connect().await?),
            InterfaceKind::Http => Interface::Http(http),
            InterfaceKind::HttpSession => {
                let session = http.open_session(SESSION_TTL, REQUEST_TIMEOUT).await?;
                Interface::HttpSession(http, Box::new(session))
            }
            InterfaceKind::CommandLine => Interface::CommandLine(self.clone()),
        })
    }

    /// Runs a command to its end. Returns its output, or `None` if it failed.
    async fn command(&self, arguments: &[&str]) -> Option<Vec<u8>> {
        let mut command = Command::new(&self.program);
        command.env("QUORATE_ENDPOINTS", self.http.join(",")).args(arguments);
        command.stdin(Stdio::null()).kill_on_drop(true);
        command.output().await.ok().filter(|output| output.status.success()).map(|output| output.stdout)
    }
}

/// A connected client.
#[derive(Debug)]
pub(crate) enum Interface {
    Rust(Client),
    Http(HttpClient),
    HttpSession(HttpClient, Box<HttpSession>),
    CommandLine(Access),
}

/// A write of one key.
#[derive(Clone, Debug)]
pub(crate) enum Write {
    Put(String),
    Append(String),
    Delete,
    /// Writes `to` if the value is `from`.
    Cas {
        from: Option<String>,
        to: String,
    },
}

impl Interface {
    /// Reads a key, linearizably. The outer `None` means that the read failed.
    pub(crate) async fn read(&self, key: &str) -> Option<Option<String>> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match self {
            Interface::Rust(client) => {
                let found = client.get(key.to_owned()).await.ok()?;
                Some(found.map(|item| text(&item.value)))
            }
            Interface::Http(client) | Interface::HttpSession(client, _) => {
                let options = ReadOptions { timeout: REQUEST_TIMEOUT, ..ReadOptions::default() };
                let found = client.get(key.as_bytes(), options).await.ok()?;
                Some(found.map(|found| text(&found.value)))
            }
            // The command fails for a missing key as well.
            Interface::CommandLine(access) => Some(Some(text(&access.command(&["get", key]).await?))),
        }
    }

    pub(crate) async fn write(&self, key: &str, write: &Write) -> Outcome {
        let (bytes, options) = (key.as_bytes(), WriteOptions { timeout: REQUEST_TIMEOUT, ..WriteOptions::default() });
        let value = |text: &String| Bytes::from(text.clone());
        match (self, write) {
            (Interface::Rust(client), Write::Put(to)) => of_client(client.put(key.to_owned(), value(to)).await),
            (Interface::Rust(client), Write::Append(more)) => {
                of_client(client.append(key.to_owned(), value(more)).await)
            }
            (Interface::Rust(client), Write::Delete) => of_client(client.delete(key.to_owned()).await),
            (Interface::Rust(client), Write::Cas { from, to }) => {
                of_cas(client.txn(cas(key, from, to)).await, of_client)
            }
            (Interface::Http(client), Write::Put(to)) => of_http(client.put(bytes, value(to), options).await),
            (Interface::Http(client), Write::Append(more)) => of_http(client.append(bytes, value(more), options).await),
            (Interface::Http(client), Write::Delete) => of_http(client.delete(bytes, options).await),
            (Interface::Http(client), Write::Cas { from, to }) => {
                of_cas(client.txn(&cas(key, from, to), REQUEST_TIMEOUT).await, of_http)
            }
            (Interface::HttpSession(_, session), Write::Put(to)) => {
                of_http(session.put(bytes, value(to), options).await)
            }
            (Interface::HttpSession(_, session), Write::Append(more)) => {
                of_http(session.append(bytes, value(more), options).await)
            }
            (Interface::HttpSession(_, session), Write::Delete) => of_http(session.delete(bytes, options).await),
            (Interface::HttpSession(_, session), Write::Cas { from, to }) => {
                of_cas(session.txn(&cas(key, from, to), REQUEST_TIMEOUT).await, of_http)
            }
            (Interface::CommandLine(access), write) => {
                let arguments: &[&str] = match write {
                    Write::Put(to) => &["put", key, to],
                    Write::Append(more) => &["append", key, more],
                    Write::Delete => &["delete", key],
                    Write::Cas { from: Some(from), to } => &["cas", key, from, to],
                    Write::Cas { from: None, to } => &["put", key, to, "--if-absent"],
                };
                // The exit status does not say why the command failed.
                if access.command(arguments).await.is_some() { Outcome::Ok } else { Outcome::Unknown }
            }
        }
    }
}

fn cas(key: &str, from: &Option<String>, to: &str) -> Txn {
    let key = key.to_owned();
    let compare = match from {
        Some(from) => Compare::value(key.clone(), from.clone()),
        None => Compare::absent(key.clone()),
    };
    Txn::new().when(compare).then(Operation::put(key, to.to_owned()))
}

fn of_cas<E>(result: Result<TxnReply, E>, outcome_of: impl Fn(Result<TxnReply, E>) -> Outcome) -> Outcome {
    match result {
        Ok(reply) if !reply.succeeded => Outcome::Fail,
        result => outcome_of(result),
    }
}

/// Converts a result of the Rust client. An error means that the write was not applied, unless its outcome is unknown.
fn of_client<T>(result: Result<T, ClientError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Ok,
        Err(ClientError::Unknown { .. }) => Outcome::Unknown,
        Err(_) => Outcome::Fail,
    }
}

/// Converts a result of the HTTP client, in the same way as `of_client`.
fn of_http<T>(result: Result<T, HttpError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Ok,
        Err(HttpError::Unknown { .. } | HttpError::InvalidReply { .. }) => Outcome::Unknown,
        Err(_) => Outcome::Fail,
    }
}
