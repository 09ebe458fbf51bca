//! Peers with a valid certificate that violate the protocol. Each time the connection is closed with a reason, and
//! another peer is still served.

use std::path::Path;

use bytes::BytesMut;
use consensus_api::{ClusterId, EngineName, Lane, NodeId, codec};
use quinn::{ApplicationClose, ConnectionClose, ConnectionError, TransportErrorCode};

use super::{CLUSTER, TestCluster, closed, reach, store_of, within};
use crate::QuicTransport;
use crate::frame::{self, FrameError, Scope};
use crate::handshake;
use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;
use crate::link::{CLOSE_BAD_FRAME, CLOSE_REJECTED, LinkError};
use crate::tls::PEER_ALPN;

pub(super) fn hello_of(node: u64) -> Hello {
    Hello {
        engine: EngineName::new("any"),
        node: NodeId(node),
        store: store_of(NodeId(node)),
        incarnation: 1,
        address: String::new(),
        service_address: None,
        restored_from: None,
        write_quorum: Default::default(),
        options: Default::default(),
        cluster: Some(CLUSTER),
        members_version: 0,
        versions: crate::cluster_version::ClusterVersions::OF_THIS_BUILD,
        users_version: 0,
    }
}

async fn assert_serves_node_three(cluster: &TestCluster, one: &QuicTransport) {
    let three = cluster.start(3).await;
    assert_eq!(reach(&three, NodeId(1), one).await.from, NodeId(3));
    assert_eq!(reach(one, NodeId(3), &three).await.from, NodeId(1));
}

/// Completes the handshake as node 2, sends these bytes on a stream, and returns the reason of the close.
async fn close_reason_after(bytes: &[u8]) -> String {
    let cluster = TestCluster::new(3);
    let one = cluster.start(1).await;
    let (_endpoint, connection) = cluster.dial(&cluster.tls(2), PEER_ALPN).await.expect("TLS is in order");
    within(handshake::exchange(&connection, &hello_of(2))).await.expect("accepted");
    let mut stream = connection.open_uni().await.expect("a stream");
    stream.write_all(bytes).await.expect("written");
    let (code, reason) = closed(&connection).await;
    assert_eq!(code, CLOSE_BAD_FRAME);
    assert_serves_node_three(&cluster, &one).await;
    codec::decode::<FrameError>(&reason).expect("a reason").to_string()
}

fn frame_of(scope: Scope, payload: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    frame::encode(&scope, Lane::Control, payload, &mut out);
    out.to_vec()
}

fn scope() -> Scope {
    Scope { engine: EngineName::new("any"), cluster: CLUSTER }
}

#[tokio::test]
async fn garbage_closes_the_connection_and_nothing_else() {
    let reason = close_reason_after(&[0xa5; 4096]).await;
    assert!(reason.contains("not a frame"), "{reason}");
}

#[tokio::test]
async fn a_frame_over_the_limit_is_rejected_by_its_header() {
    let mut header = frame_of(scope(), b"");
    header.truncate(frame::HEADER_BYTES - 4);
    header.extend_from_slice(&u32::MAX.to_le_bytes());
    let reason = close_reason_after(&header).await;
    assert!(reason.contains("over the limit"), "{reason}");
}

#[tokio::test]
async fn a_frame_of_another_cluster_closes_the_connection() {
    let reason = close_reason_after(&frame_of(Scope { cluster: ClusterId(8), ..scope() }, b"x")).await;
    assert!(reason.contains("cluster"), "{reason}");
}

/// Sends this hello with this certificate, and returns the rejection.
async fn rejection(certificate: &str, hello: &Hello) -> HandshakeRejection {
    let cluster = TestCluster::new(3);
    let one = cluster.start(1).await;
    let name = certificate.parse().expect("a name");
    let tls = cluster.authority.node_tls(Path::new("memory"), &name, 1).expect("a certificate");
    let (_endpoint, connection) = cluster.dial(&tls, PEER_ALPN).await.expect("TLS is in order");
    let _ = within(handshake::exchange(&connection, hello)).await;
    let (code, reason) = closed(&connection).await;
    assert_eq!(code, CLOSE_REJECTED);
    assert_serves_node_three(&cluster, &one).await;
    codec::decode(&reason).expect("a reason")
}

#[tokio::test]
async fn a_hello_must_match_the_certificate() {
    for (certificate, node) in [("node-2.test.quorate", 3), ("node-2.other.quorate", 2), ("client-ada.test.quorate", 2)]
    {
        let reason = rejection(certificate, &hello_of(node)).await;
        let certificate = certificate.parse().ok();
        assert_eq!(reason, HandshakeRejection::WrongCertificate { claimed: NodeId(node), certificate });
    }
}

/// A node acts on the rejections that are recorded under the id of a member.
#[tokio::test]
async fn a_node_of_another_cluster_name_is_not_recorded_as_a_peer() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let name = "node-2.other.quorate".parse().expect("a name");
    let tls = cluster.authority.node_tls(Path::new("memory"), &name, 1).expect("a certificate");
    let (_endpoint, connection) = cluster.dial(&tls, PEER_ALPN).await.expect("TLS is in order");
    let _ = within(handshake::exchange(&connection, &hello_of(2))).await;
    assert_eq!(closed(&connection).await.0, CLOSE_REJECTED);
    assert_eq!(one.rejections().borrow().get(&NodeId(2)), None);
}

/// The address would appear in the log and in the responses to clients.
#[tokio::test]
async fn an_address_with_line_breaks_is_rejected() {
    let reason = rejection("node-2.test.quorate", &Hello { address: "a:1\nforged".into(), ..hello_of(2) }).await;
    assert_eq!(reason, HandshakeRejection::Malformed);
}

/// A host without a certificate can close the connection with any text.
#[test]
fn text_of_the_peer_is_not_logged() {
    let forged = "\n2026-01-01T00:00:00Z ERROR forged";
    let close = ConnectionClose { error_code: TransportErrorCode::crypto(48), frame_type: None, reason: forged.into() };
    let error = LinkError::from(ConnectionError::ConnectionClosed(close));
    let rejection = error.rejection().expect("a rejection by TLS");
    assert!(!error.to_string().contains("forged") && !rejection.to_string().contains("forged"), "{rejection}");
    assert!(
        rejection.to_string().contains("TLS alert 48: a certificate was not issued by the expected authority"),
        "{rejection}"
    );
    for code in [CLOSE_REJECTED, CLOSE_BAD_FRAME] {
        let close = ApplicationClose { error_code: code, reason: forged.into() };
        let error = LinkError::from(ConnectionError::ApplicationClosed(close));
        let rejection = error.rejection().expect("a rejection");
        assert!(!error.to_string().contains("forged") && !rejection.to_string().contains("forged"), "{rejection}");
    }
}

#[tokio::test]
async fn a_peer_with_the_same_node_id_is_rejected() {
    let reason = rejection("node-1.test.quorate", &hello_of(1)).await;
    assert_eq!(reason, HandshakeRejection::SameNode { node: NodeId(1) });
}

#[tokio::test]
async fn the_rejection_of_an_older_or_later_version_names_the_expected_one() {
    let cluster = TestCluster::new(3);
    let one = cluster.start(1).await;
    for found in [7, 255] {
        let (_endpoint, connection) = cluster.dial(&cluster.tls(2), PEER_ALPN).await.expect("TLS is in order");
        let (mut stream, _response) = connection.open_bi().await.expect("a stream");
        stream.write_all(&[b'Q', b'r', found, 0, 0, 0]).await.expect("written");
        let (code, reason) = closed(&connection).await;
        assert_eq!(code, CLOSE_REJECTED);
        // This is how builds of every version decode it: the first variant, and two numbers.
        assert_eq!(codec::decode::<(u32, u8, u8)>(&reason).ok(), Some((0, frame::PROTOCOL_VERSION, found)));
        let reason: HandshakeRejection = codec::decode(&reason).expect("a reason");
        assert_eq!(reason, HandshakeRejection::OtherProtocol { expected: frame::PROTOCOL_VERSION, found });
        assert!(reason.to_string().contains("kv-service import"), "{reason}");
    }
    assert_serves_node_three(&cluster, &one).await;
}
