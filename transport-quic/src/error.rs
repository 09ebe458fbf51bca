//! Errors from starting a transport or creating certificates. A peer's failure is not an error: see
//! [`Rejection`](crate::Rejection).

use std::io;
use std::path::PathBuf;

use consensus_api::NodeId;

/// The reason why a transport could not be started or a certificate could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The listening address is malformed or does not resolve.
    #[error("cannot listen on '{address}': {reason}; write host:port, for example 127.0.0.1:7001")]
    Address {
        /// The configured address.
        address: String,
        /// Why it could not be resolved.
        reason: String,
    },
    /// Another socket is bound to the listening address.
    #[error("{address} is in use; stop the process that listens there, or listen on another port")]
    AddressInUse {
        /// The configured address.
        address: String,
    },
    /// The service address is too long for a hello.
    #[error("the service address has {found} bytes, over the limit of {limit}; use a shorter host name")]
    ServiceAddressTooLong {
        /// Its length in bytes.
        found: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The UDP socket or the QUIC endpoint could not be opened for another reason.
    #[error("cannot listen on {address}: {source}; choose another address or port")]
    Bind {
        /// The configured address.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// An operation on a certificate file or directory failed.
    #[error("{action} {path}: {source}; {}", file_remedy(source))]
    File {
        /// What failed, such as "cannot read".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A certificate or key file has invalid content.
    #[error(
        "{path} contains no valid {expected}: {reason}; correct it, or get a new one from your authority or 'kv-service cert'"
    )]
    Content {
        /// The invalid file.
        path: PathBuf,
        /// What the file should contain, such as "private key".
        expected: &'static str,
        /// Why the content was rejected.
        reason: String,
    },
    /// An authority's file already exists, and is never overwritten.
    #[error("{path} exists and may be in use; delete it first if you want to replace it")]
    Exists {
        /// The existing file.
        path: PathBuf,
    },
    /// A name or a host cannot be used in a certificate.
    #[error("'{name}' is not a valid certificate name: {reason}")]
    Name {
        /// The rejected name, or the rejected part of it.
        name: String,
        /// The rule that it breaks.
        reason: &'static str,
    },
    /// The certificate belongs to another node or to a client.
    #[error("the certificate is for {found}, but this is node {node}; use the certificate of node {node}")]
    WrongCertificate {
        /// The name in the certificate.
        found: String,
        /// This node's id.
        node: NodeId,
    },
    /// The node's host certificate is not valid for the host that the node advertises.
    #[error(
        "the certificate is for {}, but this node advertises {host}; add that host to the certificate's subject \
         alternative names, or advertise one of them",
        .found.join(", ")
    )]
    OtherHost {
        /// The host of the advertised address.
        host: String,
        /// The hosts in the certificate.
        found: Vec<String>,
    },
    /// The node's certificate is not valid now, or was not signed by a trusted authority.
    #[error(
        "the node's certificate cannot be verified: {0}; copy it together with its key and its authority's certificate"
    )]
    Untrusted(rustls::Error),
    /// A replacement certificate has a different name than the certificate in use.
    #[error("the new certificate is for {found}, but this node is {expected}; keep the name, or restart the node")]
    NameChanged {
        /// The name in the certificate in use.
        expected: String,
        /// The name in the replacement.
        found: String,
    },
    /// The TLS library failed, for example because the key does not match the certificate.
    #[error("the certificates cannot be used: {0}; create new ones with 'kv-service cert'")]
    Tls(#[from] rustls::Error),
    /// A key could not be generated, or a certificate could not be signed.
    #[error("cannot create a certificate: {0}")]
    Signing(#[from] rcgen::Error),
    /// Neither `XDG_STATE_HOME` nor `HOME` is an absolute path.
    #[error(
        "no directory for development certificates; set HOME or XDG_STATE_HOME, or pass certificates with --tls-dir"
    )]
    NoStateDirectory,
}

fn file_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "give this user access to it and to its directory",
        _ => "create the certificate files with 'kv-service cert'",
    }
}
