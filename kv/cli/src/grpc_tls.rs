//! The TLS configuration of a client of etcd's API.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use input::pem::{self, PemError};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::error::CliError;

/// Unlike the client of a Quorate cluster, this connector checks the server's host name, as etcd's clients do.
pub(crate) fn connector(cacert: &Path, identity: Option<(&Path, &Path)>) -> Result<TlsConnector, CliError> {
    let mut roots = RootCertStore::empty();
    for certificate in read(cacert, pem::certificates)? {
        roots.add(certificate).map_err(|error| unusable(cacert, error))?;
    }
    #[allow(deprecated, reason = "the alternative to ring adds minutes to the first build")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(cacert, error))?
        .with_root_certificates(roots);
    let mut config = match identity {
        Some((cert, key)) => {
            let private_key = read(key, pem::private_key)?;
            builder
                .with_client_auth_cert(read(cert, pem::certificates)?, private_key)
                .map_err(|error| unusable(cert, error))?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

fn read<T>(file: &Path, parse: fn(&[u8]) -> Result<T, PemError>) -> Result<T, CliError> {
    parse(&std::fs::read(file).map_err(|error| unusable(file, error))?).map_err(|error| unusable(file, error))
}

fn unusable(file: &Path, reason: impl Display) -> CliError {
    CliError::Failed(format!("cannot use {}: {reason}; name the PEM files that etcdctl uses", file.display()))
}
