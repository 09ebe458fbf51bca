//! The certificates of a simulated cluster, as files. Their keys are Ed25519, because the length of an ECDSA signature is
//! random, and would change the run of a seed.

use std::fs;
use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ED25519};
use tempfile::TempDir;

use crate::BoxError;

pub(crate) struct Authority {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

fn parameters(name: &str) -> Result<CertificateParams, BoxError> {
    let mut parameters = CertificateParams::new([format!("{name}.simulated.quorate")])?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.serial_number = Some(1.into());
    Ok(parameters)
}

impl Authority {
    pub(crate) fn generate() -> Result<Authority, BoxError> {
        let mut parameters = parameters("ca")?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate_for(&PKCS_ED25519)?)?;
        Ok(Authority { directory: TempDir::new()?, issuer })
    }

    /// Returns the value of `--tls-dir` for a holder whose `kind` is `node` or `client`.
    pub(crate) fn directory_of(&self, kind: &str, name: &str) -> Result<PathBuf, BoxError> {
        let holder = format!("{kind}-{name}");
        let directory = self.directory.path().join(&holder);
        if !directory.exists() {
            let key = KeyPair::generate_for(&PKCS_ED25519)?;
            fs::create_dir(&directory)?;
            fs::write(directory.join("ca.pem"), self.issuer.pem())?;
            fs::write(
                directory.join(format!("{kind}.pem")),
                parameters(&holder)?.signed_by(&key, &self.issuer)?.pem(),
            )?;
            fs::write(directory.join(format!("{kind}.key")), key.serialize_pem())?;
        }
        Ok(directory)
    }
}
