//! Hosts that are no peers, and connect to the peers' port.

use std::path::Path;
use std::sync::Arc;

use consensus_api::NodeId;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::{TestCluster, closed, within};
use crate::handshake_rejection::HandshakeRejection;
use crate::link::CLOSE_REJECTED;
use crate::{CertificateName, NodeTls};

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

#[tokio::test]
async fn a_client_cannot_connect_as_a_peer() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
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
    assert!(!one.peers()[&NodeId(2)].receiving);
}

#[tokio::test]
async fn a_host_without_a_certificate_is_no_peer() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let peer = cluster.dial_without_certificate("127.0.0.1:0", crate::tls::PEER_ALPN).await;
    assert!(within(crate::handshake::exchange(&peer, &super::hostile::hello_of(2))).await.is_err());
    assert_eq!(closed(&peer).await.1, b"a peer needs a node certificate");
    assert!(!one.peers()[&NodeId(2)].receiving && one.founders().borrow().is_empty());
}

#[tokio::test]
async fn an_unknown_protocol_is_rejected() {
    let cluster = TestCluster::new(1);
    let _one = cluster.start(1).await;
    assert!(cluster.dial(&cluster.client("ada", "test"), b"client/1").await.is_err());
}
