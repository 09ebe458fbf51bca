//! Clients on the peers' port.

use std::path::Path;
use std::sync::Arc;

use consensus_api::NodeId;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, VarInt};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::{TestCluster, closed, reach, within};
use crate::handshake_rejection::HandshakeRejection;
use crate::link::CLOSE_REJECTED;
use crate::{Authority, CertificateName, CertificateRole, ClientCloseCode, NodeTls};

impl TestCluster {
    async fn dial_without_certificate(&self, from: &str, alpn: &[u8]) -> Connection {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&self.tls(1).pem().ca).unwrap()).unwrap();
        let builder = rustls::ClientConfig::builder_with_provider(crate::tls::provider());
        let mut tls =
            builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![alpn.to_vec()];
        let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let endpoint = Endpoint::client(from.parse().unwrap()).unwrap();
        let address = self.addresses[&NodeId(1)].parse().unwrap();
        within(endpoint.connect_with(config, address, "node-1.test.quorate").unwrap()).await.unwrap()
    }

    fn client(&self, name: &str, cluster: &str) -> NodeTls {
        let name = CertificateName::client(name, cluster).expect("a name");
        self.authority.node_tls(Path::new("memory"), &name, 1).expect("a certificate")
    }
}

/// Waits until node 1 closes the connection with this code.
async fn assert_closed_with(connection: &Connection, reason: ClientCloseCode) {
    assert_eq!(closed(connection).await.0, VarInt::from_u32(reason as u32));
}

#[tokio::test]
async fn the_service_receives_clients_and_their_streams() {
    let cluster = TestCluster::new(1);
    let one = cluster.start(1).await;
    let mut clients = one.clients();
    let (_endpoint, connection) =
        cluster.dial(&cluster.client("ada", "test"), b"client/1").await.expect("TLS is in order");
    let client = within(clients.next()).await.expect("a client");
    assert_eq!(*client.name().unwrap().role(), CertificateRole::Client("ada".into()));
    let (mut send, mut receive) = within(connection.open_bi()).await.expect("a stream");
    send.write_all(b"hello").await.expect("written");
    let (mut response, mut question) = within(client.accept_stream()).await.expect("a stream");
    let mut heard = [0; 5];
    within(question.read_exact(&mut heard)).await.expect("read");
    response.write_all(&heard).await.expect("written");
    within(receive.read_exact(&mut heard)).await.expect("read");
    assert_eq!(&heard, b"hello");
    client.close(7, "enough");
    assert_eq!(closed(&connection).await.0, VarInt::from_u32(7));
}

#[tokio::test]
async fn a_node_may_connect_as_a_client() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let mut clients = one.clients();
    let _kept = cluster.dial(&cluster.tls(2), b"client/1").await.expect("TLS is in order");
    let client = within(clients.next()).await.expect("a client");
    assert_eq!(*client.name().unwrap().role(), CertificateRole::Node(NodeId(2)));
}

#[tokio::test]
async fn a_client_cannot_connect_as_a_peer() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let mut clients = one.clients();
    let (_endpoint, connection) =
        cluster.dial(&cluster.client("ada", "test"), crate::tls::PEER_ALPN).await.expect("TLS");
    let hello = super::hostile::hello_of(2);
    // Fails whether the response or the close arrives first.
    let refused = within(crate::handshake::exchange(&connection, &hello)).await;
    assert!(refused.is_err());
    assert_eq!(closed(&connection).await.0, CLOSE_REJECTED);
    let close = connection.close_reason();
    let Some(ConnectionError::ApplicationClosed(close)) = close else { panic!("unexpected close: {close:?}") };
    let reason: HandshakeRejection = consensus_api::codec::decode(&close.reason).expect("a reason");
    assert!(matches!(reason, HandshakeRejection::WrongCertificate { .. }), "{reason}");
    assert!(is_pending(clients.next()).await);
}

#[tokio::test]
async fn a_host_without_a_certificate_can_be_a_client_but_no_peer() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let mut clients = one.clients();
    let peer = cluster.dial_without_certificate("127.0.0.1:0", crate::tls::PEER_ALPN).await;
    assert!(within(crate::handshake::exchange(&peer, &super::hostile::hello_of(2))).await.is_err());
    assert_eq!(closed(&peer).await.1, b"a peer needs a node certificate");
    assert!(!one.peers()[&NodeId(2)].receiving && one.peer_starts().borrow().is_empty());
    let _kept = cluster.dial_without_certificate("127.0.0.1:0", b"client/1").await;
    assert_eq!(within(clients.next()).await.expect("a client").name(), None);
}

#[tokio::test]
async fn an_unknown_protocol_is_rejected() {
    let cluster = TestCluster::new(1);
    let one = cluster.start(1).await;
    let _clients = one.clients();
    assert!(cluster.dial(&cluster.client("ada", "test"), b"client/2").await.is_err());
}

#[tokio::test]
async fn a_client_of_another_cluster_is_rejected() {
    let cluster = TestCluster::new(1);
    let one = cluster.start(1).await;
    let _clients = one.clients();
    // Signed by the same authority, so TLS accepts it.
    let (_endpoint, connection) =
        cluster.dial(&cluster.client("ada", "other"), b"client/1").await.expect("TLS is in order");
    assert_closed_with(&connection, ClientCloseCode::OtherCluster).await;
}

#[tokio::test]
async fn a_client_of_another_authority_is_rejected() {
    let cluster = TestCluster::new(1);
    let one = cluster.start(1).await;
    let mut clients = one.clients();
    let other_authority = Authority::generate("test", 1).expect("an authority");
    let name = CertificateName::client("ada", "test").expect("a name");
    let tls = other_authority.node_tls(Path::new("memory"), &name, 1).expect("a certificate");
    assert!(cluster.dial(&tls, b"client/1").await.is_err(), "the client does not trust the node either");
    assert!(is_pending(clients.next()).await);
}

#[tokio::test]
async fn a_client_is_rejected_if_there_is_no_service() {
    let cluster = TestCluster::new(1);
    let _one = cluster.start(1).await;
    let (_endpoint, connection) =
        cluster.dial(&cluster.client("ada", "test"), b"client/1").await.expect("TLS is in order");
    assert_closed_with(&connection, ClientCloseCode::NotServing).await;
}

#[tokio::test]
async fn the_number_of_clients_is_limited_independently_of_peers() {
    let cluster = TestCluster::new(2);
    let one = cluster.bind(1, |config| config.limits.clients_max = 2).await;
    consensus_api::Transport::set_membership(&one, &cluster.membership());
    let mut clients = one.clients();
    let tls = cluster.client("ada", "test");
    let mut taken = Vec::new();
    for _ in 0..2 {
        let dialed = cluster.dial(&tls, b"client/1").await.expect("TLS is in order");
        taken.push((dialed, within(clients.next()).await.expect("a client")));
    }
    let (_endpoint, refused) = cluster.dial(&tls, b"client/1").await.expect("TLS is in order");
    assert_closed_with(&refused, ClientCloseCode::Full).await;
    let two = cluster.start(2).await;
    assert_eq!(reach(&two, NodeId(1), &one).await.from, NodeId(2));
    drop(taken.pop());
    let _kept = cluster.dial(&tls, b"client/1").await.expect("TLS is in order");
    within(clients.next()).await.expect("accepted again");
}

// Other systems have only one IPv4 loopback address.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_client_without_a_certificate_evicts_no_other() {
    let cluster = TestCluster::new(1);
    let one = cluster.bind(1, |config| config.limits.clients_max = 2).await;
    let (mut clients, mut taken) = (one.clients(), Vec::new());
    for _ in 0..2 {
        let dialed = cluster.dial(&cluster.client("ada", "test"), b"client/1").await.expect("TLS is in order");
        taken.push((dialed, within(clients.next()).await.expect("a client")));
    }
    let refused = cluster.dial_without_certificate("127.0.0.2:0", b"client/1").await;
    assert_closed_with(&refused, ClientCloseCode::Full).await;
    for (_, client) in &taken {
        assert!(is_pending(client.closed()).await);
    }
}

/// Whether the future is still pending.
async fn is_pending<F: Future>(future: F) -> bool {
    tokio::select! {
        biased;
        _ = future => false,
        () = std::future::ready(()) => true,
    }
}
