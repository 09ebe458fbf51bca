//! Reloads the certificates when their files change.
//!
//! Polling the contents works however the files are replaced: in place, by a rename, or through a symbolic link as in
//! Kubernetes. The three files cannot change atomically, so new contents are used only if two consecutive polls agree
//! and the files match each other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runtime::task::spawn_blocking;
use transport_quic::{NodePem, NodeTls, TransportError};

use super::{Certificates, Loaded};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls the files in `directory` and loads new certificates. Runs until the future is dropped.
pub(super) async fn watch(certificates: &Certificates, directory: PathBuf) {
    let (mut last_read, mut is_logged) = (None, false);
    loop {
        runtime::time::sleep(POLL_INTERVAL).await;
        let path = directory.clone();
        // An error means that the runtime is shutting down.
        let Ok(read) = spawn_blocking(move || NodePem::read(&path)).await else { return };
        if read.as_ref().ok() != last_read.as_ref() {
            (last_read, is_logged) = (read.ok(), false);
            continue;
        }
        // Rejected files are tried again, because a certificate may not be valid yet.
        let outcome = read.and_then(|pem| replace(certificates, &directory, pem));
        if let Err(error) = outcome
            && !std::mem::replace(&mut is_logged, true)
        {
            log_rejection(&error);
        }
    }
}

/// Reads the files in `directory` once, and loads them if they are new.
pub(super) async fn at_once(certificates: &Certificates, directory: PathBuf) {
    let path = directory.clone();
    // An error means that the runtime is shutting down.
    let Ok(read) = spawn_blocking(move || NodePem::read(&path)).await else { return };
    if read.as_ref().ok() == Some(certificates.current().node.pem()) {
        tracing::info!("the certificates are unchanged");
    } else if let Err(error) = read.and_then(|pem| replace(certificates, &directory, pem)) {
        log_rejection(&error);
    }
}

fn log_rejection(error: &TransportError) {
    tracing::warn!(%error, "certificates not reloaded; the earlier ones stay in use");
}

fn replace(certificates: &Certificates, directory: &Path, pem: NodePem) -> Result<(), TransportError> {
    let current = certificates.current();
    if pem != *current.node.pem() {
        let new = NodeTls::from_pem(directory, pem)?.replacing(&current.node)?;
        certificates.versions.send_replace(Loaded::new(new)?);
        tracing::info!(expires_unix_s = certificates.expires_unix_s(), "certificates reloaded");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use transport_quic::Authority;

    use super::*;

    /// Returns a certificate that a newly generated CA has signed.
    fn signed(name: &str) -> NodeTls {
        Authority::generate("test", 9).unwrap().node_tls(Path::new(""), &name.parse().unwrap(), 90).unwrap()
    }

    #[test]
    fn only_complete_files_that_fit_together_and_name_this_node_are_loaded() {
        let certificates = Certificates::new(signed("node-1.test.quorate")).unwrap();
        let (old, new) = (certificates.current().node.pem().clone(), signed("node-1.test.quorate").pem().clone());
        let mut wrong = ["node-2.test.quorate", "node-1.other.quorate"].map(|name| signed(name).pem().clone()).to_vec();
        let files: [fn(&mut NodePem) -> &mut Vec<u8>; 3] =
            [|pem| &mut pem.ca, |pem| &mut pem.certificate, |pem| &mut pem.key];
        for file in files {
            let (mut one_new, mut one_old) = (old.clone(), new.clone());
            std::mem::swap(file(&mut one_new), file(&mut one_old));
            wrong.extend([one_new, one_old]);
            let mut cut = new.clone();
            // The last line break is optional.
            file(&mut cut).pop();
            while file(&mut cut).pop().is_some() {
                wrong.push(cut.clone());
            }
        }
        for (case, pem) in wrong.into_iter().enumerate() {
            assert!(replace(&certificates, Path::new(""), pem).is_err(), "case {case}");
            assert!(*certificates.current().node.pem() == old, "case {case}");
        }
        replace(&certificates, Path::new(""), new.clone()).unwrap();
        assert!(*certificates.current().node.pem() == new);
    }

    #[test]
    fn a_ca_that_expires_first_decides_the_expiry() {
        let left = kv_api::protocol::DaysLeft::until(signed("node-1.test.quorate").expires_unix_s());
        assert!((8..=9).contains(&left.0), "{left:?}");
    }
}
