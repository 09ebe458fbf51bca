#!/usr/bin/env bash
# quinn-proto 0.11.19, with the default `EndpointConfig`.
# Expected: a client that follows a Retry packet starts a new connection, unless 64-bit ids collide.
# Behaviour: the default ids have only 24 random bits, and `Endpoint::retry` does not check that its id is unused. After
# a few thousand clients, one is given the id of an open connection. The endpoint then passes that client's Initial
# packet to the open connection, so the server never sees the new client.
set -euo pipefail

seen='the Initial packet after a Retry was passed to the connection of another client'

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
quinn-proto = { version = "=0.11.19", default-features = false, features = ["rustls"] }
rcgen = { version = "=0.14.12", default-features = false, features = ["ring"] }
END
cat > src/main.rs <<'END'
use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Instant};

use quinn_proto::rustls::{pki_types::PrivatePkcs8KeyDer, RootCertStore};
use quinn_proto::{ClientConfig, Connection, DatagramEvent, Endpoint, ServerConfig};

/// Passes the next datagram of a client's connection to the server.
fn send(connection: &mut Connection, from: SocketAddr, server: &mut Endpoint, now: Instant) -> DatagramEvent {
    let mut datagram = Vec::new();
    assert!(connection.poll_transmit(now, 1, &mut datagram).is_some());
    server.handle(now, from, None, None, datagram.as_slice().into(), &mut Vec::new()).unwrap()
}

fn main() {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let server_config = ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key.into()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let client_config = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();

    let (now, address) = (Instant::now(), SocketAddr::from(([127, 0, 0, 1], 443)));
    let mut server = Endpoint::new(Arc::default(), Some(Arc::new(server_config)), false, None);
    let mut open = HashMap::new();
    // With 24 bits, the chance that no id collides is below one in a billion.
    for port in 10_000..30_000 {
        let from = SocketAddr::from(([127, 0, 0, 1], port));
        let mut client = Endpoint::new(Arc::default(), None, false, None);
        let (_, mut connection) = client.connect(now, client_config.clone(), address, "localhost").unwrap();
        let DatagramEvent::NewConnection(incoming) = send(&mut connection, from, &mut server, now) else { panic!() };
        let mut retry = Vec::new();
        assert!(server.retry(incoming, &mut retry).is_ok());
        let received = client.handle(now, address, None, None, retry.as_slice().into(), &mut Vec::new());
        let Some(DatagramEvent::ConnectionEvent(_, event)) = received else { panic!() };
        connection.handle_event(event);
        match send(&mut connection, from, &mut server, now) {
            DatagramEvent::NewConnection(incoming) => {
                let (handle, accepted) = server.accept(incoming, now, &mut Vec::new(), None).unwrap();
                open.insert(handle, accepted);
            }
            DatagramEvent::ConnectionEvent(handle, _) => {
                assert_ne!(open[&handle].remote_address(), from);
                eprintln!("{} connections are open", open.len());
                return println!("the Initial packet after a Retry was passed to the connection of another client");
            }
            DatagramEvent::Response(_) => panic!("the client was refused"),
        }
    }
    println!("every client has started a connection");
}
END
output=$(cargo run --quiet)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
