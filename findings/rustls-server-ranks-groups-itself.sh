#!/usr/bin/env bash
# rustls 0.23.49, with ring.
# Expected: `CryptoProvider::kx_groups` is documented as a list in the order of preference. So if client and server both
# list X25519 first, they use X25519 and finish in one round trip.
# Behaviour: the server ranks the offered groups by a fixed table of its own, in which P-384 precedes X25519. It picks
# P-384, although that costs a HelloRetryRequest. Only a side that leaves P-384 out gets X25519.
set -euo pipefail

seen='[X25519, secp384r1] on both sides: secp384r1, FullWithHelloRetryRequest
[X25519, secp256r1] on both sides: X25519, Full'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
mkdir src
cat > Cargo.toml <<'END'
[package]
name = "finding"
edition = "2021"

[profile.dev]
debug = false

[dependencies]
rustls = { version = "=0.23.49", default-features = false, features = ["ring", "std"] }
rcgen = { version = "=0.14.12", default-features = false, features = ["ring"] }
END
cat > src/main.rs <<'END'
#![allow(deprecated)]
use std::sync::Arc;

use rustls::crypto::ring::{default_provider, kx_group};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection};

fn transfer(from: &mut Connection, to: &mut Connection) {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut unread = bytes.as_slice();
    while !unread.is_empty() {
        to.read_tls(&mut unread).unwrap();
        to.process_new_packets().unwrap();
    }
}

fn main() {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for second in [kx_group::SECP384R1, kx_group::SECP256R1] {
        let provider = Arc::new(CryptoProvider { kx_groups: vec![kx_group::X25519, second], ..default_provider() });
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let server = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
        let server = server.with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key.into()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let client = client.with_root_certificates(roots).with_no_client_auth();
        let mut client = Connection::from(ClientConnection::new(Arc::new(client), "localhost".try_into().unwrap()).unwrap());
        let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
        while server.is_handshaking() {
            transfer(&mut client, &mut server);
            transfer(&mut server, &mut client);
        }
        let (group, kind) = (server.negotiated_key_exchange_group().unwrap().name(), server.handshake_kind().unwrap());
        println!("[X25519, {:?}] on both sides: {group:?}, {kind:?}", second.name());
    }
}
END
output=$(cargo run --quiet)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
