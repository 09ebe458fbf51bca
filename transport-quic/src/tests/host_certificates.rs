//! Nodes whose certificates name hosts instead of node ids.

use std::fs;
use std::path::Path;

use consensus_api::{Membership, NodeId, Transport, codec};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};

use super::hostile::hello_of;
use super::{TestCluster, closed, member, reach, until, within};
use crate::hello::Hello;
use crate::tls::PEER_ALPN;
use crate::{
    CertificateHolder, HandshakeRejection, HostCertificateError, NodeFiles, NodePem, NodeTls, QuicTransport,
    RejectionCause, TransportError, dev_certs, handshake,
};

const BOTH: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];
const WILDCARD: &str = "*.nodes.test";

/// The address that a node advertises. It does not resolve, so the nodes dial their bootstrap addresses.
fn address(node: u64) -> String {
    format!("n{node}.nodes.test:7000")
}

impl TestCluster {
    fn pem(&self, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> NodePem {
        let signed = self.authority.sign_names(hosts.iter().map(|host| (*host).into()).collect(), usages, 1).unwrap();
        NodePem {
            ca: self.tls(1).pem().ca.clone(),
            certificate: signed.certificate_pem.into(),
            key: signed.key_pem.into(),
        }
    }

    /// Returns any certificate, also one that a node would refuse to load.
    fn unchecked_tls(&self, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> NodeTls {
        use rustls_pki_types::pem::PemObject;
        let (mut tls, pem) = (self.tls(1), self.pem(hosts, usages));
        tls.chain = crate::tls::certificates(&pem.certificate).unwrap();
        tls.key = rustls_pki_types::PrivateKeyDer::from_pem_slice(&pem.key).unwrap().into();
        tls
    }

    fn host_tls(&self, host: &str) -> NodeTls {
        self.authority.host_tls(&[host, "localhost"], 1).unwrap()
    }

    async fn start_with(&self, node: u64, tls: &NodeTls) -> QuicTransport {
        let transport =
            self.bind(node, |config| (config.tls, config.advertise) = (tls.clone(), Some(address(node)))).await;
        let members = self.addresses.keys().map(|node| (*node, member(*node, &address(node.0))));
        transport.set_membership(&Membership::of_voters(members));
        transport
    }

    /// Returns how node 1 responds to node 9, which is not a member.
    async fn greet(&self, tls: &NodeTls, address: &str) -> Result<(), HandshakeRejection> {
        let (_endpoint, connection) = self.dial(tls, PEER_ALPN).await.unwrap();
        match within(handshake::exchange(&connection, &Hello { address: address.into(), ..hello_of(9) })).await {
            Ok(_) => Ok(()),
            Err(_) => Err(codec::decode(&closed(&connection).await.1).unwrap()),
        }
    }
}

#[tokio::test]
async fn nodes_with_every_kind_of_certificate_form_one_cluster() {
    let cluster = TestCluster::new(5);
    let shared = cluster.host_tls(WILDCARD);
    let without_usages = NodeTls::from_pem(Path::new(""), cluster.pem(&["n4.nodes.test"], &[])).unwrap();
    let mut nodes = Vec::new();
    for (node, tls) in
        (1..).zip([&shared, &shared, &cluster.host_tls("n3.nodes.test"), &without_usages, &cluster.tls(5)])
    {
        nodes.push((NodeId(node), cluster.start_with(node, tls).await));
    }
    for (_, transport) in &nodes {
        until(transport.founders(), |seen| seen.len() == 4).await;
    }
    assert_eq!(reach(&nodes[0].1, nodes[1].0, &nodes[1].1).await.from, NodeId(1));
}

#[tokio::test]
async fn only_a_certificate_for_servers_and_the_advertised_host_makes_a_peer() {
    let cluster = TestCluster::new(1);
    let _one = cluster.start_with(1, &cluster.host_tls(WILDCARD)).await;
    for (hosts, usages, error) in [
        (&[][..], &[ClientAuth][..], HostCertificateError::Usage),
        (&[WILDCARD], &[ClientAuth], HostCertificateError::Usage),
        (&[], BOTH, HostCertificateError::NoHosts),
        (&["n1.nodes.test"], BOTH, HostCertificateError::OtherHost),
    ] {
        let outcome = cluster.greet(&cluster.unchecked_tls(hosts, usages), &address(9)).await;
        assert_eq!(outcome, Err(HandshakeRejection::NoHostCertificate(error)), "{hosts:?}");
    }
    assert_eq!(cluster.greet(&cluster.host_tls(WILDCARD), &address(9)).await, Ok(()));
}

#[tokio::test]
async fn an_unknown_host_is_a_peer_only_of_a_node_with_its_own_host_certificate_and_only_from_that_host() {
    let cluster = TestCluster::new(2);
    let unknown = Err(HandshakeRejection::UnknownHost);
    for (own, from_its_host) in [
        (cluster.tls(1), unknown.clone()),
        (cluster.host_tls(WILDCARD), unknown.clone()),
        (cluster.host_tls("n1.nodes.test"), Ok(())),
    ] {
        let one = cluster.start_with(1, &own).await;
        assert_eq!(cluster.greet(&cluster.host_tls("127.0.0.9"), "127.0.0.9:1").await, unknown);
        assert!(!one.rejections().borrow().contains_key(&NodeId(9)), "the id is not proven");
        assert_eq!(cluster.greet(&cluster.host_tls("127.0.0.1"), "127.0.0.1:1").await, from_its_host);
    }
}

#[tokio::test]
async fn a_dialer_rejects_a_certificate_for_another_host_than_the_members() {
    let cluster = TestCluster::new(2);
    let one = cluster.start_with(1, &cluster.host_tls(WILDCARD)).await;
    let _impostor = cluster
        .bind(2, |config| {
            (config.tls, config.advertise) = (cluster.host_tls("other.test"), Some("other.test:1".into()));
            config.bootstrap_addresses.clear();
        })
        .await;
    let rejection = &until(one.rejections(), |all| all.contains_key(&NodeId(2))).await[&NodeId(2)];
    let expected = HandshakeRejection::NoHostCertificate(HostCertificateError::OtherHost);
    assert_eq!((rejection.by_peer, &rejection.cause), (false, &RejectionCause::Hello(expected)));
}

#[tokio::test]
async fn another_node_with_the_same_certificate_refuses_the_handshake() {
    let mut cluster = TestCluster::new(3);
    let shared = cluster.host_tls(WILDCARD);
    let three = cluster.start_with(3, &shared).await;
    cluster.addresses.insert(NodeId(2), three.local_addr().to_string());
    let one = cluster.start_with(1, &shared).await;
    let rejection = &until(one.rejections(), |all| all.contains_key(&NodeId(2))).await[&NodeId(2)];
    assert!(rejection.to_string().contains("another node listens"), "{rejection}");
}

#[test]
fn a_client_is_a_node_only_with_a_host_certificate_for_a_host_of_the_cluster() {
    let cluster = TestCluster::new(0);
    let own = cluster.host_tls("n1.nodes.test").advertising(&address(1)).unwrap();
    let members = [address(2), "[fe80::3%1]:7000".to_owned(), "localhost:1".to_owned()];
    for (hosts, usages, is_node) in [
        (&["n1.nodes.test"][..], BOTH, true),
        (&["N2.nodes.test"], BOTH, true),
        (&["fe80::3"], BOTH, true),
        (&["*.quorate", WILDCARD], BOTH, true),
        (&["n3.nodes.test", "localhost"], BOTH, false),
        (&[WILDCARD], &[ClientAuth], false),
    ] {
        let (tls, first) = (cluster.unchecked_tls(hosts, usages), hosts[0].to_owned());
        let expected = if is_node { CertificateHolder::Host(first) } else { CertificateHolder::Other(Some(first)) };
        assert_eq!(own.holder_of(&tls.chain[0], &members), Some(expected));
        assert_eq!(own.is_signed_by_a_node(b"claim", &tls.sign(b"claim").unwrap(), &members), is_node, "{hosts:?}");
    }
}

#[test]
fn under_the_insecure_authority_every_host_is_a_node() {
    let [own, new] = ["pod-0.quorate", "[fd00::1]"].map(|host| dev_certs::insecure_host_tls(host).unwrap());
    let (own, new) = (own.advertising("pod-0.quorate:1").unwrap(), new.advertising("[fd00::1]:1").unwrap());
    assert!(own.is_signed_by_a_node(b"claim", &new.sign(b"claim").unwrap(), &[]));
}

#[tokio::test]
async fn a_node_neither_starts_with_nor_changes_to_a_certificate_for_another_host() {
    let cluster = TestCluster::new(1);
    let mut config = cluster.config(1);
    config.tls = cluster.host_tls(WILDCARD);
    let error = QuicTransport::bind(config).await.unwrap_err().to_string();
    assert!(error.contains("is for *.nodes.test, localhost, but this node advertises 127.0.0.1"), "{error}");

    let current = cluster.host_tls(WILDCARD).advertising(&address(1)).unwrap();
    let renewed = cluster.host_tls("n1.nodes.test").replacing(&current).unwrap();
    assert!(matches!(cluster.host_tls("n2.nodes.test").replacing(&renewed), Err(TransportError::OtherHost { .. })));
    assert!(matches!(cluster.tls(1).replacing(&renewed), Err(TransportError::NameChanged { .. })));
}

#[test]
fn every_layout_is_read_and_errors_name_its_files() {
    let cluster = TestCluster::new(0);
    for name in ["tls", "peer"] {
        let dir = tempfile::tempdir().unwrap();
        let load = |pem: NodePem| {
            for (file, content) in
                [("ca.crt".into(), pem.ca), (format!("{name}.crt"), pem.certificate), (format!("{name}.key"), pem.key)]
            {
                fs::write(dir.path().join::<String>(file), content).unwrap();
            }
            NodeTls::from_dir(dir.path())
        };
        assert_eq!(load(cluster.pem(&[WILDCARD], BOTH)).unwrap().hosts(), [WILDCARD]);
        let error = load(cluster.pem(&[WILDCARD], &[ClientAuth])).unwrap_err().to_string();
        assert!(error.contains(&format!("{name}.crt")) && error.contains("serverAuth"), "{error}");
        fs::remove_file(dir.path().join(format!("{name}.crt"))).unwrap();
        assert_eq!(NodeFiles::in_dir(dir.path()).ca, dir.path().join("ca.crt"));
    }
}
