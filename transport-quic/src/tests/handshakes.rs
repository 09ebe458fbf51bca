//! The TLS versions, the expired certificates and the number of handshakes that a node accepts, and its Retry packets.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use consensus_api::NodeId;
use quinn::{ConnectionError, Endpoint};
use quinn_proto::DatagramEvent;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, RootCertStore, ServerConnection};
use rustls_pki_types::ServerName;

use super::{TIMEOUT, TestCluster, reach, within};
use crate::endpoint::{configs, endpoint_config};
use crate::{LinkTiming, TransportConfig, TransportLimits};

#[test]
fn a_client_without_tls_1_3_is_rejected() {
    let acceptor = Arc::new(TestCluster::new(1).tls(1).acceptor_config(&[]).unwrap());
    for (version, is_accepted) in [(&TLS12, false), (&TLS13, true)] {
        let builder = rustls::ClientConfig::builder_with_provider(crate::tls::provider());
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut client = ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap();
        let mut hello: Vec<u8> = Vec::new();
        client.write_tls(&mut hello).unwrap();
        let mut server = ServerConnection::new(acceptor.clone()).unwrap();
        server.read_tls(&mut hello.as_slice()).unwrap();
        assert_eq!(server.process_new_packets().is_ok(), is_accepted, "{version:?}");
    }
}

/// rcgen's default is P-384, with which thousands of clients take many seconds to connect.
#[test]
fn generated_keys_are_on_the_curve_p_256() {
    // A signature has about 72 bytes with P-256, and 104 with P-384.
    assert!(TestCluster::new(1).tls(1).sign(b"claim").unwrap().bytes.len() < 90);
}

#[test]
fn an_expired_certificate_is_not_loaded_and_its_signatures_are_rejected() {
    let cluster = TestCluster::new(1);
    let valid = cluster.tls(1);
    let expired = cluster.authority.node_tls(Path::new("memory"), valid.name().unwrap(), 0).unwrap();
    while SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() <= expired.expires_unix_s() {
        std::thread::sleep(Duration::from_millis(20));
    }
    for (tls, is_accepted) in [(cluster.tls(1), true), (expired, false)] {
        assert_eq!(tls.clone().replacing(&valid).is_ok(), is_accepted);
        assert_eq!(valid.is_signed_by_a_node(b"claim", &tls.sign(b"claim").unwrap(), &[]), is_accepted);
    }
}

#[tokio::test]
async fn a_node_has_at_most_1024_unfinished_handshakes_and_256_of_one_address() {
    let cluster = TestCluster::new(1);
    let without_timeouts = |config: &mut TransportConfig| {
        config.timing.handshake_timeout = 10 * TIMEOUT;
        config.timing.idle_timeout = 10 * TIMEOUT;
        config.timing.keep_alive_interval = TIMEOUT / 4;
    };
    let _one = cluster.bind(1, without_timeouts).await;
    let address: SocketAddr = cluster.addresses[&NodeId(1)].parse().unwrap();
    let client = quinn::ClientConfig::new(Arc::new(cluster.tls(2).client_config().unwrap()));
    // These connections never send a hello.
    let mut connections = Vec::new();
    // Only Linux has further loopback addresses by default.
    let hosts = [(1, 256), (2, 256), (3, 256), (4, 256), (5, 0)];
    for (host, accepted) in hosts.into_iter().take(if cfg!(target_os = "linux") { 5 } else { 1 }) {
        let endpoint = Endpoint::client(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        let dial = || within(endpoint.connect_with(client.clone(), address, "node-1.test.quorate").unwrap());
        for _ in 0..accepted {
            connections.push(dial().await.unwrap());
        }
        let refused = dial().await;
        assert!(matches!(refused, Err(ConnectionError::ConnectionClosed(_))), "{host}: {refused:?}");
    }
    drop(connections);
}

/// A dialer that is given the id of another connection gets no response. With 24 random bits, about 12 of these ids
/// would repeat.
#[test]
fn retry_packets_do_not_repeat_a_connection_id() {
    let tls = TestCluster::new(1).tls(1);
    let (server, client) = configs(NodeId(1), &tls, &TransportLimits::default(), &LinkTiming::default()).unwrap();
    let mut endpoint = quinn_proto::Endpoint::new(Arc::new(endpoint_config()), Some(Arc::new(server)), false, None);
    let (now, address) = (Instant::now(), "127.0.0.1:1".parse().unwrap());
    let (_, mut dialer) = endpoint.connect(now, client, address, "node-1.test.quorate").unwrap();
    let mut initial = Vec::new();
    assert!(dialer.poll_transmit(now, 1, &mut initial).is_some());
    let mut ids = HashSet::new();
    for count in 0..20_000 {
        let mut retry = Vec::new();
        let event = endpoint.handle(now, address, None, None, initial.as_slice().into(), &mut retry);
        let Some(DatagramEvent::NewConnection(incoming)) = event else { panic!("the packet starts no connection") };
        assert!(endpoint.retry(incoming, &mut retry).is_ok());
        // After five bytes come the dialer's id and the new id, each preceded by its length (RFC 9000 §17.2.5).
        let rest = &retry[6 + usize::from(retry[5])..];
        assert!(ids.insert(rest[1..=usize::from(rest[0])].to_vec()), "an id repeats after {count} packets");
    }
}

#[tokio::test]
async fn connections_end_when_their_authority_is_no_longer_trusted() {
    let cluster = TestCluster::new(2);
    let (one, two) = (cluster.start(1).await, cluster.start(2).await);
    reach(&one, NodeId(2), &two).await;
    reach(&two, NodeId(1), &one).await;
    one.set_tls(&TestCluster::new(1).tls(1)).unwrap();
    within(async {
        while one.peers()[&NodeId(2)].sending || two.peers()[&NodeId(1)].sending {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}
