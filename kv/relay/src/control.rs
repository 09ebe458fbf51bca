//! The control protocol of a relay: JSON lines over TCP on loopback, one response per request. An invalid
//! request ends the connection.
//!
//! ```text
//!   {"do":"change","links":["1:2"],"change":{"delay_us":250,"loss":"5%"}}
//!   {"do":"clear","links":["all"]}                                        ──▶ {"links":[{"link":"1:2",…},…]}
//!   {"do":"show","links":["1:all"]}                                       ──▶ {"error":"there is no link …"}
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use runtime::time::{sleep, timeout};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::error::RelayError;
use crate::faults::Change;
use crate::links::Links;
use crate::names::LinkPattern;
use crate::report::LinkReport;

const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// The maximum response size, which is enough for all links of the largest relay.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of control connections. Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 16;
/// Idle connections are closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request to a running relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase", deny_unknown_fields)]
pub enum Request {
    /// Changes some faults of the selected links, and keeps their other faults.
    Change {
        /// The patterns that select the links. Each pattern must match at least one link.
        links: Vec<LinkPattern>,
        /// The faults to set.
        change: Change,
    },
    /// Removes all faults of the selected links.
    Clear {
        /// The patterns that select the links. Each pattern must match at least one link.
        links: Vec<LinkPattern>,
    },
    /// Reports the faults and counters of the selected links.
    Show {
        /// The patterns that select the links. Each pattern must match at least one link.
        links: Vec<LinkPattern>,
    },
}

/// A relay's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Response {
    /// The new state of the selected links.
    Links(Vec<LinkReport>),
    /// The reason why nothing was changed.
    Error(String),
}

/// Accepts control connections forever.
pub(crate) async fn serve(listener: TcpListener, links: Links) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        // The semaphore is never closed.
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let links = links.clone();
                connections.spawn(async move {
                    if let Err(error) = serve_connection(stream, &links).await {
                        tracing::debug!(%error, "control connection");
                    }
                    drop(permit);
                });
            }
            // The process may be out of file descriptors, so pause before the next attempt.
            Err(error) => {
                tracing::warn!(%error, "cannot accept");
                sleep(Duration::from_millis(100)).await;
            }
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn serve_connection(stream: TcpStream, links: &Links) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let line = match timeout(IDLE_TIMEOUT, read_line(&mut stream, REQUEST_BYTES_MAX)).await {
            Ok(Ok(Some(line))) => line,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                let response = Response::Error(format!("{error}; send one JSON object per line"));
                return write_line(stream.get_mut(), &response).await;
            }
            Ok(Err(error)) => return Err(error),
            Ok(Ok(None)) | Err(_) => return Ok(()),
        };
        match serde_json::from_str(&line) {
            Ok(request) => write_line(stream.get_mut(), &execute(request, links)).await?,
            // Close the connection. Otherwise a web page could hide a request in the body of an HTTP request.
            Err(error) => {
                let response = Response::Error(format!("invalid request: {error}; see 'kv-relay --help'"));
                return write_line(stream.get_mut(), &response).await;
            }
        }
    }
}

fn execute(request: Request, links: &Links) -> Response {
    let outcome = match request {
        Request::Change { links: selected, change } => links.change(&selected, &change),
        Request::Clear { links: selected } => links.clear(&selected),
        Request::Show { links: selected } => links.show(&selected),
    };
    outcome.map_or_else(|error| Response::Error(error.to_string()), Response::Links)
}

/// Reads a line without its line break; `None` at the end of the stream.
async fn read_line(stream: &mut (impl AsyncBufRead + Unpin), bytes_max: u64) -> io::Result<Option<String>> {
    let mut line = String::new();
    let count = stream.take(bytes_max).read_line(&mut line).await?;
    match line.pop() {
        None => Ok(None),
        Some('\n') => Ok(Some(line)),
        Some(_) if count as u64 == bytes_max => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("a line is longer than {bytes_max} bytes")))
        }
        Some(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the last line is incomplete")),
    }
}

async fn write_line(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

/// Sends a request to the relay with this control address, and returns the state of the selected links. It waits up to
/// 5 s for the response.
///
/// # Errors
/// [`RelayError::NoRelay`] or [`RelayError::NotARelay`] if no relay responds, [`RelayError::Rejected`] if it rejects
/// the request.
pub async fn send(address: SocketAddr, request: &Request) -> Result<Vec<LinkReport>, RelayError> {
    let exchange = async {
        let mut stream = BufReader::new(TcpStream::connect(address).await?);
        write_line(stream.get_mut(), request).await?;
        read_line(&mut stream, RESPONSE_BYTES_MAX).await
    };
    let line = timeout(TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|source| RelayError::NoRelay { address, source })?;
    let not_a_relay = |reason: String| RelayError::NotARelay { address, reason };
    let line = line.ok_or_else(|| not_a_relay("it closed the connection".to_owned()))?;
    match serde_json::from_str(&line).map_err(|error| not_a_relay(error.to_string()))? {
        Response::Links(reports) => Ok(reports),
        Response::Error(reason) => Err(RelayError::Rejected(reason)),
    }
}
