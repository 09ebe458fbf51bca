//! Errors of the relay and its command line.

use std::io;
use std::net::SocketAddr;

use crate::names::{LinkName, LinkPattern, MalformedLink};

/// An error of the relay or its command line. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error(transparent)]
    MalformedLink(#[from] MalformedLink),
    #[error("'{found}' is not a percentage; write a value between 0% and 100%, for example 5% or 0.1%")]
    MalformedShare { found: String },
    #[error("'{found}' is not a time; write milliseconds with at most three decimals, for example 0.25 or 20")]
    MalformedTime { found: String },
    #[error("'{found}' has no address; write {example}, with an IP address instead of a host name")]
    MalformedAddress { found: String, example: &'static str },
    #[error("there is no link {pattern}; the relay has {known}")]
    NoSuchLink { pattern: LinkPattern, known: String },
    #[error("{setting} is {found}; it must be {range}")]
    OutOfRange { setting: &'static str, found: String, range: &'static str },
    #[error("the route {link} is given twice; give every ordered pair of nodes one route")]
    DuplicateRoute { link: LinkName },
    #[error("--listen names the link {link}, but not both of its nodes are given; add --node ID=HOST:PORT for each")]
    UnknownNode { link: LinkName },
    #[error("there are {found} {what}; give {range}")]
    Count { what: &'static str, found: usize, range: &'static str },
    #[error("cannot listen on {address} for {purpose}: {source}; free that port or choose another")]
    Listen { address: SocketAddr, purpose: String, source: io::Error },
    #[error(
        "the control address {address} is reachable from other machines; use one on loopback, for example 127.0.0.1:7100"
    )]
    NotOnLoopback { address: SocketAddr },
    #[error(
        "no relay responds at {address}: {source}; start one, or give the control address that it prints with --control"
    )]
    NoRelay { address: SocketAddr, source: io::Error },
    #[error("the server at {address} is not a relay ({reason}); give the relay's control address with --control")]
    NotARelay { address: SocketAddr, reason: String },
    #[error("{0}")]
    Rejected(String),
    #[error("{what}: {source}; fix the cause and retry")]
    Io { what: &'static str, source: io::Error },
}

impl RelayError {
    /// Returns the process's exit status: 2 for wrong usage, 1 for other errors.
    pub fn exit_status(&self) -> u8 {
        match self {
            RelayError::Listen { .. }
            | RelayError::NoRelay { .. }
            | RelayError::NotARelay { .. }
            | RelayError::Rejected(_)
            | RelayError::NoSuchLink { .. }
            | RelayError::Io { .. } => 1,
            _ => 2,
        }
    }
}
