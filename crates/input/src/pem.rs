//! Reads certificates and private keys from PEM files (RFC 7468).
//!
//! No section is lost: each `BEGIN` gives a certificate, belongs to a key, or is an error. That holds wherever the line breaks
//! are, and for a bundle that `cat` has joined from files with different encodings.

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const CERTIFICATE: &str = "CERTIFICATE";
/// The end of the label of every kind of private key.
const PRIVATE_KEY: &str = "PRIVATE KEY";
/// The end of the label of a section that OpenSSL writes before some keys.
const PARAMETERS: &str = "PARAMETERS";

/// Why a PEM file cannot be used. No message contains the file's data, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file has no section with this label.
    #[error(
        "it has no line BEGIN {0}, so it is another file, or is in a binary format that 'openssl' can convert to PEM"
    )]
    Missing(&'static str),
    /// The section with this number, counted from 1, is incomplete or is not base64.
    #[error("its PEM section {0} is truncated or damaged")]
    Damaged(usize),
    /// A section has this label, whose format is not supported.
    #[error("it has a section {0}, which is not supported")]
    Unsupported(String),
    /// The private key needs a passphrase.
    #[error("the key is encrypted with a passphrase, which 'openssl pkey -in OLD -out NEW' removes")]
    Encrypted,
}

/// Returns all certificates of a file, at least one. The file may also have a private key.
///
/// # Errors
/// A [`PemError`] if there is no certificate, or if a section is damaged or of another kind.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = text(file);
    let mut sections = sections(&text)?;
    sections.retain(|section| !section.label.ends_with(PRIVATE_KEY) && !section.label.ends_with(PARAMETERS));
    if sections.is_empty() {
        return Err(PemError::Missing(CERTIFICATE));
    }
    sections.iter().map(Section::decode).collect()
}

/// Returns the first private key of a file.
///
/// # Errors
/// A [`PemError`] if there is no such key, if it is encrypted, or if a section is damaged.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = text(file);
    let found = sections(&text)?.into_iter().find(|section| section.label.ends_with(PRIVATE_KEY));
    let key = found.ok_or(PemError::Missing(PRIVATE_KEY))?;
    // PKCS #8 says it in the label, and OpenSSL's older formats in a header.
    if key.label.starts_with("ENCRYPTED") || key.body.contains(",ENCRYPTED") {
        return Err(PemError::Encrypted);
    }
    key.decode()
}

/// Returns the ASCII characters of a file. PEM needs no others, and no single [decoder](crate::text) fits a joined bundle.
pub fn text(file: &[u8]) -> String {
    file.iter().filter(|byte| byte.is_ascii() && **byte != 0).map(|byte| char::from(*byte)).collect()
}

struct Section<'a> {
    number: usize,
    label: &'a str,
    body: &'a str,
}

impl Section<'_> {
    fn decode<T: PemObject>(&self) -> Result<T, PemError> {
        let (label, base64) = (self.label, self.body.split_whitespace().collect::<String>());
        let tidy = format!("{BEGIN}{label}{DASHES}\n{base64}\n{END}{label}{DASHES}\n");
        T::from_pem_slice(tidy.as_bytes()).map_err(|error| match error {
            rustls_pki_types::pem::Error::NoItemsFound => PemError::Unsupported(label.to_owned()),
            _ => PemError::Damaged(self.number),
        })
    }
}

fn sections(text: &str) -> Result<Vec<Section<'_>>, PemError> {
    let mut sections = Vec::new();
    for (number, part) in text.split(BEGIN).enumerate() {
        let mut rest = part;
        if number > 0 {
            let (label, after) = part.split_once(DASHES).ok_or(PemError::Damaged(number))?;
            let (body, after) = after.split_once(&format!("{END}{label}{DASHES}")).ok_or(PemError::Damaged(number))?;
            sections.push(Section { number, label, body });
            rest = after;
        }
        // The next section has lost its beginning.
        if rest.contains(END) {
            return Err(PemError::Damaged(number + 1));
        }
    }
    Ok(sections)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn section(label: &str, base64: &str) -> String {
        format!("{BEGIN}{label}{DASHES}\n{base64}\n{END}{label}{DASHES}\n")
    }

    /// Returns the text as different programs save it.
    fn files(text: &str) -> Vec<Vec<u8>> {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let others = [text.trim_end().to_owned(), text.replace('\n', " \n  "), text.replace('\n', " "), windows];
        others.into_iter().map(Vec::from).chain([utf16, [b"subject=M\xfcnchen\n", text.as_bytes()].concat()]).collect()
    }

    #[test]
    fn a_joined_bundle_has_the_certificates_of_both_files() {
        for first in files(&section(CERTIFICATE, "AQID")) {
            for second in files(&(section("EC PARAMETERS", "AA==") + &section(CERTIFICATE, "BAUG"))) {
                let found = certificates(&[&first[..], &second].concat()).unwrap();
                assert_eq!(found, [CertificateDer::from_slice(&[1, 2, 3]), CertificateDer::from_slice(&[4, 5, 6])]);
            }
        }
    }

    #[test]
    fn a_section_that_gives_no_certificate_is_an_error() {
        let good = section(CERTIFICATE, "AQID");
        for (second, expected) in [
            (good[..35].to_owned() + &good, PemError::Damaged(2)),
            (good[3..].to_owned(), PemError::Damaged(2)),
            (section(CERTIFICATE, "A*ID"), PemError::Damaged(2)),
            (section("TRUSTED CERTIFICATE", "AQID"), PemError::Unsupported("TRUSTED CERTIFICATE".into())),
        ] {
            assert_eq!(certificates((good.clone() + &second).as_bytes()), Err(expected));
        }
        assert_eq!(certificates(b"\x30\x82"), Err(PemError::Missing(CERTIFICATE)));
    }

    #[test]
    fn a_key_is_found_unless_it_is_encrypted() {
        for file in files(&(section(CERTIFICATE, "AQID") + &section("EC PRIVATE KEY", "BAUG"))) {
            assert_eq!(private_key(&file).unwrap().secret_der(), [4, 5, 6]);
        }
        let legacy = section("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAQID");
        for file in [section("ENCRYPTED PRIVATE KEY", "AQID"), legacy] {
            assert_eq!(private_key(file.as_bytes()), Err(PemError::Encrypted));
        }
    }
}
