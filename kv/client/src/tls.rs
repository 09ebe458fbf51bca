//! The client's certificate, and the verification of nodes.
//!
//! ```text
//!   ca.pem      the cluster's CA   ──┐
//!   client.pem  the certificate    ──┼──▶ ClientTls ──▶ TLS 1.3, accepts any node of the same cluster
//!   client.key  its private key    ──┘
//! ```
//!
//! A certificate names its holder in one DNS name, such as `node-3.orders.quorate` or `client-ada.orders.quorate`. The
//! client does not know which node it will reach at an address, so it accepts any node of the cluster that its own
//! certificate names. A client without a certificate accepts any node that the CA has signed, and so does a client
//! whose certificate has no such name. A node's certificate without such a name must be valid for the host that the
//! client has dialed. rustls does all other checks.
//!
//! Session resumption and early data are disabled, because early data can be replayed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;

/// The suffix after the cluster's name.
const SUFFIX: &str = ".quorate";
/// The reason for rejecting a node whose certificate is for other hosts.
pub(crate) const OTHER_HOST: &str =
    "the node's certificate is not valid for this host; use a host that is among its subject alternative names";
/// The reason for leaving a server whose TLS is older.
pub(crate) const OLD_TLS: &str = "it does not offer TLS 1.3, which is required: enable that version in the proxy";

/// Returns whether a handshake has failed because the server has no TLS 1.3.
pub(crate) fn lacks_tls13(error: &rustls::Error) -> bool {
    use rustls::PeerIncompatible::{ServerDoesNotSupportTls12Or13, ServerTlsVersionIsDisabledByOurConfig};
    matches!(
        error,
        rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion)
            | rustls::Error::PeerIncompatible(ServerDoesNotSupportTls12Or13 | ServerTlsVersionIsDisabledByOurConfig)
    )
}

/// Paths of the certificate files. `kv-service cert client` creates all three. If neither `cert` nor `key` exists, the
/// client has no certificate, and needs a password or a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of the CA.
    pub ca: PathBuf,
    /// The client's certificate.
    pub cert: PathBuf,
    /// The private key of `cert`.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Returns the paths of `ca.pem`, `client.pem` and `client.key` in `dir`. If `dir` has `tls.crt` instead, as a
    /// mounted Secret of Kubernetes does, returns the paths of `ca.crt`, `tls.crt` and `tls.key`. Blocks on the disk.
    pub fn in_dir(dir: impl AsRef<Path>) -> TlsFiles {
        let dir = dir.as_ref();
        let files =
            |[ca, cert, key]: [&str; 3]| TlsFiles { ca: dir.join(ca), cert: dir.join(cert), key: dir.join(key) };
        let (own, secret) = (files(["ca.pem", "client.pem", "client.key"]), files(["ca.crt", "tls.crt", "tls.key"]));
        if !own.cert.exists() && secret.cert.exists() { secret } else { own }
    }

    /// Returns the paths of the files that this user's development nodes create on their first start. They are in
    /// `$XDG_STATE_HOME/quorate`, or else in `~/.local/state/quorate`.
    ///
    /// # Errors
    /// [`TlsError::NoStateDirectory`] if neither directory is known.
    pub fn development() -> Result<TlsFiles, TlsError> {
        // The XDG base directory specification says to ignore a relative path.
        let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
        Ok(TlsFiles::in_dir(state.ok_or(TlsError::NoStateDirectory)?.join("quorate")))
    }
}

/// The reason why the certificates cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error(
        "cannot read {}: {reason}; start a development node, which creates it, or run 'kv-service cert client'",
        .path.display()
    )]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// A file does not contain the expected certificate or key.
    #[error("{} contains no valid {expected}: {reason}; correct it, or create a new one with 'kv-service cert client'", .path.display())]
    Content {
        /// The path of the file.
        path: PathBuf,
        /// What the file should contain, such as "private key".
        expected: &'static str,
        /// What is wrong with the contents.
        reason: String,
    },
    /// The files were parsed, but rustls cannot build a configuration from them.
    #[error("the certificates cannot be used: {reason}; create new ones with 'kv-service cert client'")]
    Unusable {
        /// The error message of rustls.
        reason: String,
    },
    /// Neither `XDG_STATE_HOME` nor `HOME` is set to an absolute path.
    #[error("no directory for development certificates; set HOME or XDG_STATE_HOME, or name the files")]
    NoStateDirectory,
}

/// A client's certificates. It is cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    /// The files to reload, or `None` if the certificates do not come from files.
    files: Option<TlsFiles>,
    has_certificate: bool,
    /// The configuration built from the last usable files.
    config: Arc<Mutex<ClientConfig>>,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Do not print the key.
        f.debug_struct("ClientTls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Loads the files, and reloads them for each new connection. If a reload fails, for example because a file is half
    /// written, the last usable certificates stay in use.
    ///
    /// # Errors
    /// Fails if the files cannot be read or used now.
    pub fn load(files: TlsFiles) -> Result<ClientTls, TlsError> {
        let has_certificate = [&files.cert, &files.key].iter().any(|path| path.try_exists().unwrap_or(true));
        let config = Arc::new(Mutex::new(read_config(&files, has_certificate)?));
        Ok(ClientTls { files: Some(files), has_certificate, config })
    }

    /// Creates a configuration from the PEM contents of the three [`TlsFiles`].
    ///
    /// # Errors
    /// [`TlsError::Content`] or [`TlsError::Unusable`] if the contents cannot be used.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<ClientTls, TlsError> {
        let files = TlsFiles::in_dir("");
        let config = config(&files.ca, ca, Some(Identity::parse(&files, cert, key)?))?;
        Ok(ClientTls { files: None, has_certificate: true, config: Arc::new(Mutex::new(config)) })
    }

    /// Reloads the files and returns the configuration for a new connection with this ALPN protocol.
    pub(crate) async fn config(&self, alpn: &[u8]) -> ClientConfig {
        let last = || self.config.lock();
        if let Some(files) = self.files.clone() {
            let has_certificate = self.has_certificate;
            match runtime::task::spawn_blocking(move || read_config(&files, has_certificate)).await {
                Ok(Ok(config)) => *last() = config,
                Ok(Err(error)) => tracing::debug!(%error, "certificates not reloaded"),
                // The runtime is shutting down.
                Err(_) => {}
            }
        }
        let mut config = last().clone();
        config.alpn_protocols = vec![alpn.to_vec()];
        config
    }
}

/// A client's certificate with its key.
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// The cluster that the certificate names, if any.
    cluster: Option<String>,
}

impl Identity {
    fn parse(files: &TlsFiles, cert: &[u8], key: &[u8]) -> Result<Identity, TlsError> {
        let chain = certificates(&files.cert, cert)?;
        let name = name_of(&chain[0]).map_err(|reason| invalid(&files.cert, "client certificate", &reason))?;
        let key = input::pem::private_key(key).map_err(|error| invalid(&files.key, "private key", &error))?;
        Ok(Identity { chain, key, cluster: name.map(|(_, cluster)| cluster) })
    }
}

fn read_config(files: &TlsFiles, has_certificate: bool) -> Result<ClientConfig, TlsError> {
    let ca = read(&files.ca)?;
    let identity = has_certificate.then(|| Identity::parse(files, &read(&files.cert)?, &read(&files.key)?));
    config(&files.ca, &ca, identity.transpose()?)
}

fn config(ca_path: &Path, ca: &[u8], identity: Option<Identity>) -> Result<ClientConfig, TlsError> {
    let unusable = |error: &dyn fmt::Display| TlsError::Unusable { reason: error.to_string() };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca_path, ca)? {
        roots.add(certificate).map_err(|error| invalid(ca_path, "CA certificate", &error))?;
    }
    // Do not use the process-wide default provider, which another crate may have chosen.
    #[allow(deprecated, reason = "the alternative to ring adds minutes to the first build")]
    let mut provider: CryptoProvider = rustls::crypto::ring::default_provider();
    // A rustls server picks P-384 if it is offered at all, whatever the order. That key exchange takes milliseconds,
    // and after a failover all clients connect at once. Every node supports X25519.
    provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    let provider = Arc::new(provider);
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|error| unusable(&error))?;
    let cluster = identity.as_ref().and_then(|identity| identity.cluster.clone());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ClusterVerifier { inner, cluster }));
    let mut config = match identity {
        Some(Identity { chain, key, .. }) => {
            builder.with_client_auth_cert(chain, key).map_err(|error| unusable(&error))?
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts the certificate of any node of one cluster, and a certificate for the dialed host that names no node or client.
#[derive(Debug)]
struct ClusterVerifier {
    inner: Arc<WebPkiServerVerifier>,
    /// The cluster that the node must belong to. `None` accepts any cluster of the CA.
    cluster: Option<String>,
}

impl ServerCertVerifier for ClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let other = |reason: String| {
            rustls::Error::InvalidCertificate(CertificateError::Other(rustls::OtherError(Arc::new(io::Error::other(
                reason,
            )))))
        };
        let Some((holder, cluster)) = name_of(end_entity).map_err(other)? else {
            return self.inner.verify_server_cert(end_entity, intermediates, host, ocsp_response, now);
        };
        if !holder.starts_with("node-") || self.cluster.as_ref().is_some_and(|ours| *ours != cluster) {
            return Err(other(format!("{holder}.{cluster}{SUFFIX} is not a node of this client's cluster")));
        }
        let name =
            ServerName::try_from(format!("{holder}.{cluster}{SUFFIX}")).map_err(|error| other(error.to_string()))?;
        self.inner.verify_server_cert(end_entity, intermediates, &name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Returns the holder and the cluster from a certificate's name of the form `<holder>.<cluster>.quorate`, if it has such
/// a name. Fails if it has several.
fn name_of(certificate: &CertificateDer<'_>) -> Result<Option<(String, String)>, String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
    let names = certificate.subject_alternative_name().map_err(|error| error.to_string())?;
    // The short name of a pod can end in the suffix too, if its service or its namespace is called `quorate`.
    let is_holder = |(holder, cluster): &(&str, &str)| {
        let is_node = holder.strip_prefix("node-").is_some_and(|id| id.parse::<u64>().is_ok());
        (is_node || holder.starts_with("client-")) && !cluster.contains('.')
    };
    let mut ours = names.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) => name.strip_suffix(SUFFIX)?.split_once('.').filter(is_holder),
        _ => None,
    });
    match (ours.next(), ours.next()) {
        (Some((holder, cluster)), None) => Ok(Some((holder.to_owned(), cluster.to_owned()))),
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(format!("it has several names of the form <holder>.<cluster>{SUFFIX}")),
    }
}

/// Parses all certificates of a PEM file. Fails if there are none.
fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    input::pem::certificates(pem).map_err(|error| invalid(path, "certificate", &error))
}

fn invalid(path: &Path, expected: &'static str, reason: &dyn fmt::Display) -> TlsError {
    TlsError::Content { path: path.to_owned(), expected, reason: reason.to_string() }
}

fn read(path: &PathBuf) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::File { path: path.clone(), reason: error.to_string() })
}
