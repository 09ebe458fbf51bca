//! Errors of the relay and its command line.

use std::io;
use std::net::SocketAddr;

use crate::names::{LinkName, LinkPattern, MalformedLink};

/// An error of the relay or its command line. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    /// A text is not a link or a pattern of links.
    #[error(transparent)]
    MalformedLink(#[from] MalformedLink),
    /// A text is not a percentage between 0% and 100% with at most one decimal.
    #[error("'{found}' is not a percentage; write a value between 0% and 100%, for example 5% or 0.1%")]
    MalformedShare {
        /// The rejected text.
        found: String,
    },
    /// The unit of a duration has two meanings.
    #[error(transparent)]
    AmbiguousUnit(#[from] crate::duration::AmbiguousUnit),
    /// A text is not a duration of whole microseconds.
    #[error("'{found}' is not a time; write milliseconds with up to three decimals or a unit, for example 0.25 or 1s")]
    MalformedTime {
        /// The rejected text.
        found: String,
    },
    /// A value of `--node` or `--listen` is not a name followed by `=`, an IP address and a port.
    #[error("'{found}' has no address; write {example}, with an IP address instead of a host name")]
    MalformedAddress {
        /// The rejected text.
        found: String,
        /// The expected form, with an example.
        example: &'static str,
    },
    /// A pattern matches none of the relay's links.
    #[error("there is no link {pattern}; the relay has {known}")]
    NoSuchLink {
        /// The rejected pattern.
        pattern: LinkPattern,
        /// The relay's links, separated by commas.
        known: String,
    },
    /// The value of a fault is out of bounds.
    #[error("{setting} is {found}; it must be {range}")]
    OutOfRange {
        /// The name of the fault's flag, without the leading dashes.
        setting: &'static str,
        /// The rejected value, in the flag's unit.
        found: String,
        /// A description of the allowed values.
        range: &'static str,
    },
    /// The configuration has two routes for the same link.
    #[error("the route {link} is given twice; give every ordered pair of nodes one route")]
    DuplicateRoute {
        /// The link that is given twice.
        link: LinkName,
    },
    /// `--listen` names a link with a node that no `--node` declares.
    #[error("--listen names the link {link}, but not both of its nodes are given; add --node ID=HOST:PORT for each")]
    UnknownNode {
        /// The link that `--listen` names.
        link: LinkName,
    },
    /// The number of nodes or routes is invalid, or a node is given twice.
    #[error("there are {found} {what}; give {range}")]
    Count {
        /// What was counted, for example "routes".
        what: &'static str,
        /// The number that was given.
        found: usize,
        /// A description of the allowed numbers.
        range: &'static str,
    },
    /// A port cannot be bound.
    #[error("cannot listen on {address} for {purpose}: {source}; free that port or choose another")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// What the port is for: "control", or a link.
        purpose: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The control address is not on loopback. The control protocol has no authentication.
    #[error(
        "the control address {address} is reachable from other machines; use one on loopback, for example 127.0.0.1:7100"
    )]
    NotOnLoopback {
        /// The rejected address.
        address: SocketAddr,
    },
    /// The connection to a control address failed or timed out.
    #[error(
        "no relay responds at {address}: {source}; start one, or give the control address that it prints with --control"
    )]
    NoRelay {
        /// The control address.
        address: SocketAddr,
        /// The error of the connection.
        source: io::Error,
    },
    /// The server at a control address did not send a valid response.
    #[error("the server at {address} is not a relay ({reason}); give the relay's control address with --control")]
    NotARelay {
        /// The control address.
        address: SocketAddr,
        /// What was wrong with the response.
        reason: String,
    },
    /// The relay rejected a request. The text is the relay's error message.
    #[error("{0}")]
    Rejected(String),
    /// Another I/O operation failed.
    #[error("{what}: {source}; fix the cause and retry")]
    Io {
        /// What failed, for example "cannot write the result".
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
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
