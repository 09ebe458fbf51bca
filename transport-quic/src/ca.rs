//! A certificate authority that is stored in two files, and the certificates that it signs.
//!
//! ```text
//!   ca.key + ca.pem  ── sign(node-1.orders.quorate) ──▶  node.key + node.pem, next to a copy of ca.pem
//! ```

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::{CertificateDer, ServerName};

use crate::cert_info::{CertificateInfo, expires_unix_s};
use crate::cert_name::{CertificateName, CertificateRole};
use crate::error::TransportError;
use crate::tls::{CA_FILE, CLIENT_FILE, CLIENT_KEY_FILE, KEY_FILE, NODE_FILE, NodePem, NodeTls, certificates, read};

pub(crate) const CA_KEY_FILE: &str = "ca.key";
/// The default validity of a certificate authority: about ten years.
pub const CA_VALID_DAYS: u32 = 3650;
/// A node both dials and accepts.
const NODE_USAGES: [ExtendedKeyUsagePurpose; 2] =
    [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

/// A certificate authority with its private key, which signs the certificates of nodes and clients.
#[derive(Debug)]
pub struct Authority {
    certificate: CertificateDer<'static>,
    /// The contents of `ca.pem`, which may have further certificates.
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

pub(crate) struct SignedCertificate {
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: String,
}

impl Authority {
    /// Creates a self-signed authority with a new key, in memory.
    ///
    /// # Errors
    /// Fails if the key cannot be generated or cannot sign.
    pub fn generate(cluster: &str, valid_days: u32) -> Result<Authority, TransportError> {
        Authority::with_key(generate_key()?, cluster, valid_days)
    }

    pub(crate) fn with_key(key: KeyPair, cluster: &str, valid_days: u32) -> Result<Authority, TransportError> {
        let mut params = parameters(&format!("Quorate CA of {cluster}"), Vec::new(), valid_days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let signed = params.self_signed(&key)?;
        Ok(Authority {
            certificate: signed.der().clone(),
            certificate_pem: signed.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Reads `ca.pem` and `ca.key` from `dir`.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid.
    pub fn load(dir: &Path) -> Result<Authority, TransportError> {
        let (ca, key) = (read(&dir.join(CA_FILE))?, read(&dir.join(CA_KEY_FILE))?);
        let unusable = |file, expected, reason| TransportError::Content { path: dir.join(file), expected, reason };
        let bad_key = |reason| unusable(CA_KEY_FILE, "private key", reason);
        let bad_ca = |reason| unusable(CA_FILE, "CA certificate", reason);
        let key = input::pem::private_key(&key).map_err(|error| bad_key(error.to_string()))?;
        let key = KeyPair::try_from(&key).map_err(|error| bad_key(error.to_string()))?;
        // A bundle may have other authorities before this one.
        let has_key = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, parsed)| *parsed.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let certificate = certificates(&ca).map_err(bad_ca)?.into_iter().find(has_key);
        let certificate =
            certificate.ok_or_else(|| bad_ca(format!("none of its certificates belongs to {CA_KEY_FILE}")))?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(|error| bad_ca(error.to_string()))?;
        Ok(Authority { certificate, certificate_pem: input::pem::text(&ca), issuer })
    }

    /// Returns the last second of the authority's validity, as Unix time.
    pub fn expires_unix_s(&self) -> u64 {
        expires_unix_s(&self.certificate)
    }

    /// Writes `ca.key` and `ca.pem` to `dir`, which is created if necessary.
    ///
    /// # Errors
    /// Returns [`TransportError::Exists`] rather than overwrite an authority, and fails if a file cannot be written.
    pub fn save(&self, dir: &Path) -> Result<(), TransportError> {
        create_dir(dir)?;
        for file in [CA_FILE, CA_KEY_FILE] {
            if dir.join(file).exists() {
                return Err(TransportError::Exists { path: dir.join(file) });
            }
        }
        // The key first, so that a certificate always has its key.
        write_private(&dir.join(CA_KEY_FILE), &self.issuer.key().serialize_pem())?;
        write_private(&dir.join(CA_FILE), &self.certificate_pem)
    }

    /// Signs a new certificate for this name, and writes `node.key`, `node.pem` and `ca.pem` to `dir`. Creates the
    /// directory, and replaces an earlier certificate.
    pub fn write_node(&self, dir: &Path, name: &CertificateName, valid_days: u32) -> Result<(), TransportError> {
        self.write_trust(dir)?;
        self.issue(dir, &CertificateInfo { name: name.clone(), hosts: Vec::new() }, valid_days)
    }

    /// Works like [`Authority::write_node`] for a client: writes `client.key` and `client.pem`, but not `ca.pem`.
    pub fn write_client(&self, dir: &Path, name: &CertificateName, valid_days: u32) -> Result<(), TransportError> {
        self.issue(dir, &CertificateInfo { name: name.clone(), hosts: Vec::new() }, valid_days)
    }

    /// Writes a new key and its certificate to `dir`, under the file names of a node or of a client. Leaves `ca.pem`
    /// unchanged.
    pub fn issue(&self, dir: &Path, info: &CertificateInfo, valid_days: u32) -> Result<(), TransportError> {
        let (key_file, certificate_file) = match info.name.role() {
            CertificateRole::Node(_) => (KEY_FILE, NODE_FILE),
            CertificateRole::Client(_) => (CLIENT_KEY_FILE, CLIENT_FILE),
        };
        let signed = self.sign(&info.name, &info.hosts, valid_days)?;
        create_dir(dir)?;
        // The key first, so that a certificate always has its key.
        write_private(&dir.join(key_file), &signed.key_pem)?;
        write_private(&dir.join(certificate_file), &signed.certificate_pem)
    }

    /// Writes `ca.pem`, the trusted certificate, to `dir`. An existing file stays: it may hold a second authority.
    ///
    /// # Errors
    /// Returns [`TransportError::Exists`] if the existing file does not contain this authority.
    pub fn write_trust(&self, dir: &Path) -> Result<(), TransportError> {
        create_dir(dir)?;
        let path = dir.join(CA_FILE);
        if !path.exists() {
            return write_private(&path, &self.certificate_pem);
        }
        match certificates(&read(&path)?) {
            Ok(trusted) if trusted.contains(&self.certificate) => Ok(()),
            Ok(_) => Err(TransportError::Exists { path }),
            Err(reason) => Err(TransportError::Content { path, expected: "certificate", reason }),
        }
    }

    /// Signs a new certificate for this name in memory. `dir` is only used in error messages.
    pub fn node_tls(&self, dir: &Path, name: &CertificateName, valid_days: u32) -> Result<NodeTls, TransportError> {
        self.load_signed(dir, self.sign(name, &[], valid_days)?)
    }

    /// Signs a new host certificate for these hosts in memory. The first host is its common name.
    pub(crate) fn host_tls(&self, hosts: &[&str], valid_days: u32) -> Result<NodeTls, TransportError> {
        let names = hosts.iter().map(|host| (*host).to_owned()).collect();
        self.load_signed(Path::new(""), self.sign_names(names, &NODE_USAGES, valid_days)?)
    }

    fn load_signed(&self, dir: &Path, signed: SignedCertificate) -> Result<NodeTls, TransportError> {
        let SignedCertificate { certificate_pem, key_pem } = signed;
        let ca = self.certificate_pem.clone().into();
        NodeTls::from_pem(dir, NodePem { ca, certificate: certificate_pem.into(), key: key_pem.into() })
    }

    /// Checks that a certificate can name this host: a DNS name or an IP address, but no [`CertificateName`].
    pub fn check_host(host: &str) -> Result<(), TransportError> {
        if ServerName::try_from(host).is_ok() && !host.to_ascii_lowercase().ends_with(".quorate") {
            return Ok(());
        }
        let reason = "write a host name or an IP address, without a port and not ending in .quorate";
        Err(TransportError::Name { name: host.to_owned(), reason })
    }

    fn sign(
        &self,
        name: &CertificateName,
        hosts: &[String],
        valid_days: u32,
    ) -> Result<SignedCertificate, TransportError> {
        hosts.iter().try_for_each(|host| Authority::check_host(host))?;
        let names = [name.to_string()].into_iter().chain(hosts.iter().cloned()).collect();
        match name.role() {
            CertificateRole::Node(_) => self.sign_names(names, &NODE_USAGES, valid_days),
            CertificateRole::Client(_) => self.sign_names(names, &[ExtendedKeyUsagePurpose::ClientAuth], valid_days),
        }
    }

    /// Signs a certificate with these subject alternative names. The first name is also its common name.
    pub(crate) fn sign_names(
        &self,
        names: Vec<String>,
        usages: &[ExtendedKeyUsagePurpose],
        valid_days: u32,
    ) -> Result<SignedCertificate, TransportError> {
        let key = generate_key()?;
        let mut params = parameters(&names.first().cloned().unwrap_or_default(), names, valid_days)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        params.use_authority_key_identifier_extension = true;
        let certificate_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(SignedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }
}

/// Generates a P-256 key. rcgen's default is P-384, whose signatures make a handshake several times as expensive.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn parameters(subject: &str, names: Vec<String>, valid_days: u32) -> Result<CertificateParams, TransportError> {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let mut params = CertificateParams::new(names)?;
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, subject);
    params.distinguished_name = distinguished_name;
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = rcgen::date_time_ymd(1970, 1, 1) + since_1970;
    // Valid from yesterday on, because clocks differ.
    params.not_before = now - DAY;
    params.not_after = now + DAY * valid_days;
    Ok(params)
}

/// Creates a directory that only its owner can access. An existing directory is not changed.
pub(crate) fn create_dir(dir: &Path) -> Result<(), TransportError> {
    use std::os::unix::fs::DirBuilderExt;
    let missing = Vec::from_iter(dir.ancestors().take_while(|path| path.file_name().is_some() && !path.exists()));
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.and_then(|()| missing.into_iter().try_for_each(sync_name)).map_err(|source| TransportError::File {
        action: "cannot create the directory",
        path: dir.to_owned(),
        source,
    })
}

/// Atomically and durably writes a file that only its owner can access.
pub(crate) fn write_private(path: &Path, content: &str) -> Result<(), TransportError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}", std::process::id()));
    let temporary = Path::new(&temporary);
    let write = || {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(temporary)?;
        // If root renews a node's key, the node must still be able to read it.
        if let Ok(replaced) = fs::metadata(path) {
            fchown(&file, Some(replaced.uid()), None)?;
        }
        file.write_all(content.as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        sync_name(path)
    };
    write().map_err(|source| TransportError::File { action: "cannot write", path: path.to_owned(), source })
}

/// Makes the name of a file or a directory durable.
fn sync_name(path: &Path) -> std::io::Result<()> {
    std::path::absolute(path)?.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())
}
