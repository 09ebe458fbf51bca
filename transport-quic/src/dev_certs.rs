//! Development certificates: one certificate authority per user, created once, and a new node certificate in memory at
//! each start. So local nodes trust each other without any setup.
//!
//! ```text
//!   start ──▶ lock DIR/lock ──▶ is DIR/ca.pem there? ──yes──▶ load ──┬──▶ unlock ──▶ sign node-<id>.dev.quorate
//!                                       └──no──▶ create, save ───────┘
//! ```
//!
//! The same directory contains a certificate for the user's clients, `client.pem` and `client.key`, which is created
//! once.
//!
//! These certificates only prove that a process belongs to this user, so they are for loopback only ([`is_loopback`]).
//! The cluster id in every frame tells the clusters apart.

use std::fs::{self, File, OpenOptions, Permissions};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use consensus_api::NodeId;

use crate::ca::{Authority, CA_VALID_DAYS, create_dir};
use crate::cert_name::CertificateName;
use crate::error::TransportError;
use crate::tls::{CA_FILE, CLIENT_FILE, NodeTls};

/// The cluster name in every development certificate.
pub const DEV_CLUSTER: &str = "dev";
/// The cluster name in certificates of the [`insecure_authority`].
pub const INSECURE_CLUSTER: &str = "insecure";
/// The client's name in its development certificate.
const DEV_CLIENT: &str = "local";
/// Locked while the authority is loaded or created.
const LOCK_FILE: &str = "lock";

/// Signs a development certificate for a node with the authority in `dir`, by default [`default_dir`]. Creates the
/// authority if there is none; several processes may do so at the same time.
pub fn node_tls(node: NodeId, dir: Option<&Path>) -> Result<NodeTls, TransportError> {
    let dir = match dir {
        Some(dir) => dir.to_owned(),
        None => default_dir()?,
    };
    // Valid as long as the authority, so that a node can still reconnect after years.
    authority(&dir)?.node_tls(&dir, &CertificateName::node(node, DEV_CLUSTER)?, CA_VALID_DAYS)
}

/// Returns an authority whose key is public and the same on every machine, so its certificates prove nothing. QUIC
/// cannot run without certificates; with this authority, nodes in a trusted network need no setup.
pub fn insecure_authority() -> Result<Authority, TransportError> {
    // An Ed25519 key in PKCS #8 (RFC 8410 §7): this prefix, and 32 bytes.
    const PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    let key = rcgen::KeyPair::try_from([&PREFIX[..], &[0; 32]].concat())?;
    Authority::with_key(key, INSECURE_CLUSTER, CA_VALID_DAYS)
}

/// Signs a node's certificate with the [`insecure_authority`].
pub fn insecure_node_tls(node: NodeId) -> Result<NodeTls, TransportError> {
    let name = CertificateName::node(node, INSECURE_CLUSTER)?;
    insecure_authority()?.node_tls(Path::new(""), &name, CA_VALID_DAYS).map(trusting_every_host)
}

/// Signs a host certificate for `host` and loopback with the [`insecure_authority`], for a node that does not know its
/// id yet. `host` is a DNS name or an IP address, without a port.
///
/// # Errors
/// Fails if a certificate cannot name `host`.
pub fn insecure_host_tls(host: &str) -> Result<NodeTls, TransportError> {
    let hosts = [host.trim_matches(['[', ']']), "localhost", "127.0.0.1", "::1"];
    insecure_authority()?.host_tls(&hosts, CA_VALID_DAYS).map(trusting_every_host)
}

/// Lets a new host join the cluster. Checking its name would protect nothing, because anyone can sign any name.
fn trusting_every_host(mut tls: NodeTls) -> NodeTls {
    tls.trusts_every_host = true;
    tls
}

/// Returns `$XDG_STATE_HOME/quorate`, or else `~/.local/state/quorate`.
///
/// # Errors
/// Fails if neither `XDG_STATE_HOME` nor `HOME` is an absolute path.
pub fn default_dir() -> Result<PathBuf, TransportError> {
    // The XDG base directory specification requires relative paths to be ignored.
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    Ok(state.ok_or(TransportError::NoStateDirectory)?.join("quorate"))
}

/// Returns whether `host:port` is only reachable from this machine. Host names other than `localhost` are not resolved
/// and count as reachable from outside.
pub fn is_loopback(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().is_loopback();
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn authority(dir: &Path) -> Result<Authority, TransportError> {
    create_dir(dir)?;
    let failed = |action, path: PathBuf| move |source| TransportError::File { action, path, source };
    fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(failed("cannot protect", dir.to_owned()))?;
    let path = dir.join(LOCK_FILE);
    let lock: File = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(failed("cannot open", path.clone()))?;
    lock.lock().map_err(failed("cannot lock", path))?;
    // The lock lasts until `lock` is dropped at the end of this function.
    if dir.join(CA_FILE).exists() {
        let loaded = Authority::load(dir)?;
        if !dir.join(CLIENT_FILE).exists() {
            write_client(&loaded, dir)?;
        }
        return Ok(loaded);
    }
    // A key without a certificate is left from an interrupted attempt. No node trusts it yet.
    let leftover = dir.join(crate::ca::CA_KEY_FILE);
    if leftover.exists() {
        fs::remove_file(&leftover).map_err(failed("cannot remove", leftover))?;
    }
    let created = Authority::generate(DEV_CLUSTER, CA_VALID_DAYS)?;
    // Write the client's certificate first: a certificate from an earlier authority must be replaced before the new
    // authority takes effect.
    write_client(&created, dir)?;
    created.save(dir)?;
    Ok(created)
}

/// Writes the client's certificate. It is valid as long as the authority, because it is never renewed.
fn write_client(authority: &Authority, dir: &Path) -> Result<(), TransportError> {
    authority.write_client(dir, &CertificateName::client(DEV_CLIENT, DEV_CLUSTER)?, CA_VALID_DAYS)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn concurrent_starts_create_one_authority() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("state/quorate");
        let authorities: Vec<String> = std::thread::scope(|scope| {
            let starters: Vec<_> = (1..=8)
                .map(|id| {
                    let dir = &dir;
                    scope.spawn(move || {
                        node_tls(NodeId(id), Some(dir)).expect("a certificate");
                        fs::read_to_string(dir.join(CA_FILE)).expect("the authority is there")
                    })
                })
                .collect();
            starters.into_iter().map(|starter| starter.join().expect("no panic")).collect()
        });
        assert!(authorities.windows(2).all(|pair| pair[0] == pair[1]), "two processes saw different authorities");
    }

    #[test]
    fn only_the_owner_can_read_the_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("quorate");
        node_tls(NodeId(1), Some(&dir)).expect("a certificate");
        let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!(mode(&dir), 0o700);
        for file in ["ca.key", "ca.pem", "client.key", "client.pem"] {
            assert_eq!(mode(&dir.join(file)), 0o600, "{file}");
        }
    }

    #[test]
    fn the_client_certificate_is_created_once_per_authority() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = || {
            node_tls(NodeId(1), Some(dir.path())).expect("a certificate");
            fs::read_to_string(dir.path().join("client.pem")).expect("the client's")
        };
        let first = start();
        assert_eq!(start(), first);
        for file in ["ca.pem", "ca.key"] {
            fs::remove_file(dir.path().join(file)).expect("removed");
        }
        assert_ne!(start(), first, "the certificate belongs to the old authority");
        fs::remove_file(dir.path().join("client.pem")).expect("removed");
        start();
    }

    #[test]
    fn a_damaged_authority_is_reported_and_not_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        node_tls(NodeId(1), Some(dir.path())).expect("a certificate");
        fs::write(dir.path().join("ca.key"), "rubbish").expect("written");
        let error = node_tls(NodeId(2), Some(dir.path())).expect_err("the key is damaged");
        assert!(error.to_string().contains("ca.key"), "{error}");
    }

    #[test]
    fn only_loopback_addresses_are_local() {
        for address in ["127.0.0.1:7001", "[::1]:7001", "localhost:7001", "127.3.2.1:1"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["0.0.0.0:7001", "10.0.0.1:7001", "[::]:7001", "localhost.example.org:7001", "example:1"] {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
