//! Misconfigured nodes and invalid configurations.

use consensus_api::{EngineName, NodeId, StoreId};

use super::{TestCluster, reach, until};
use crate::{Authority, HandshakeRejection, NodeTls, QuicTransport, RejectionCause, TransportError};

#[tokio::test]
async fn both_nodes_report_the_rejection_of_another_engine() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let two = cluster.bind(2, |config| config.engine = EngineName::new("other")).await;
    for (transport, peer) in [(&one, NodeId(2)), (&two, NodeId(1))] {
        let rejections = until(transport.rejections(), |all| all.contains_key(&peer)).await;
        let cause = rejections[&peer].cause.to_string();
        assert!(
            matches!(rejections[&peer].cause, RejectionCause::Hello(HandshakeRejection::OtherEngine { .. })),
            "{cause}"
        );
        assert!(cause.contains("engine other") || cause.contains("engine any"), "{cause}");
    }
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_rejected() {
    let cluster = TestCluster::new(2);
    let mut other_authority = TestCluster::new(0);
    other_authority.addresses = cluster.addresses.clone();
    let one = cluster.start(1).await;
    let two = other_authority.start(2).await;
    let rejections = until(one.rejections(), |all| all.contains_key(&NodeId(2))).await;
    assert!(matches!(rejections[&NodeId(2)].cause, RejectionCause::Tls(_)), "{}", rejections[&NodeId(2)]);
    until(two.rejections(), |all| all.contains_key(&NodeId(1))).await;
    assert!(one.founders().borrow().is_empty());
}

#[tokio::test]
async fn a_rejection_is_cleared_once_the_peer_is_accepted() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let wrong = cluster.bind(2, |config| config.store = StoreId(99)).await;
    until(one.rejections(), |all| all.contains_key(&NodeId(2))).await;
    drop(wrong);
    let right = cluster.start(2).await;
    until(one.rejections(), |all| all.is_empty()).await;
    assert_eq!(reach(&one, NodeId(2), &right).await.from, NodeId(1));
}

#[tokio::test]
async fn a_certificate_of_another_node_is_rejected_at_the_start() {
    let cluster = TestCluster::new(2);
    let mut config = cluster.config(1);
    config.tls = cluster.tls(2);
    let error = QuicTransport::bind(config).await.expect_err("the certificate is node 2's");
    assert!(matches!(error, TransportError::WrongCertificate { node: NodeId(1), .. }), "{error}");
}

#[tokio::test]
async fn the_error_names_a_port_in_use() {
    let cluster = TestCluster::new(2);
    let _one = cluster.start(1).await;
    let mut config = cluster.config(2);
    config.listen = cluster.addresses[&NodeId(1)].clone();
    let error = QuicTransport::bind(config).await.expect_err("the port is taken");
    assert!(matches!(error, TransportError::AddressInUse { .. }), "{error}");
    assert!(error.to_string().contains(&cluster.addresses[&NodeId(1)]), "{error}");
}

#[tokio::test]
async fn an_invalid_address_is_rejected() {
    let cluster = TestCluster::new(1);
    for listen in ["7001", "127.0.0.1", "127.0.0.1:70000", ""] {
        let mut config = cluster.config(1);
        config.listen = listen.to_owned();
        let error = QuicTransport::bind(config).await.expect_err("not an address");
        assert!(matches!(error, TransportError::Address { .. }), "{listen}: {error}");
    }
}

#[test]
fn the_error_names_a_missing_or_damaged_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let name = "node-1.test.quorate".parse().expect("a name");
    let authority = Authority::generate("test", 1).expect("an authority");
    for file in ["ca.pem", "node.pem", "node.key"] {
        authority.write_node(dir.path(), &name, 1).expect("written");
        assert_eq!(NodeTls::from_dir(dir.path()).expect("complete").name(), Some(&name));
        std::fs::write(dir.path().join(file), "rubbish").expect("written");
        let damaged = NodeTls::from_dir(dir.path()).expect_err("damaged").to_string();
        assert!(damaged.contains(file), "{damaged}");
        std::fs::remove_file(dir.path().join(file)).expect("removed");
        let missing = NodeTls::from_dir(dir.path()).expect_err("missing");
        assert!(matches!(missing, TransportError::File { .. }) && missing.to_string().contains(file), "{missing}");
    }
}

#[test]
fn a_file_without_permission_is_not_reported_as_missing() {
    let source = std::io::ErrorKind::PermissionDenied.into();
    let denied = TransportError::File { action: "cannot read", path: "ca.pem".into(), source }.to_string();
    assert!(denied.contains("give this user access"), "{denied}");
}

#[test]
fn an_authority_can_be_loaded_and_is_never_replaced() {
    let dir = tempfile::tempdir().expect("a directory");
    Authority::generate("test", 1).expect("an authority").save(dir.path()).expect("saved");
    let loaded = Authority::load(dir.path()).expect("loaded");
    let name = "node-1.test.quorate".parse().expect("a name");
    loaded.write_node(dir.path(), &name, 1).expect("signed");
    assert!(NodeTls::from_dir(dir.path()).is_ok());
    assert!(matches!(loaded.save(dir.path()), Err(TransportError::Exists { .. })));
}
