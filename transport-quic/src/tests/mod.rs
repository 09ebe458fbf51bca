//! Tests of transports on loopback, with hostile and misconfigured peers.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod clients;
mod conformance;
mod counters;
mod handshakes;
mod host_certificates;
mod hostile;
mod loss;
mod members;
mod misconfigured;
mod restart;

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{ClusterId, EngineName, Incoming, Lane, Member, Membership, NodeId, StoreId, Transport};
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, VarInt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::{
    Authority, CertificateName, Founder, LinkTiming, NodeTls, QuicTransport, TransportConfig, TransportError,
    TransportLimits,
};

/// The time limit of every step.
const TIMEOUT: Duration = Duration::from_secs(20);
const CLUSTER: ClusterId = ClusterId(7);

/// The certificate authority and the addresses of a test's nodes.
struct TestCluster {
    authority: Authority,
    addresses: BTreeMap<NodeId, String>,
}

impl TestCluster {
    fn new(nodes: u64) -> TestCluster {
        // All bound at the same time, so that the ports differ.
        let sockets: Vec<UdpSocket> =
            (0..nodes).map(|_| UdpSocket::bind("127.0.0.1:0").expect("a free port")).collect();
        let addresses = (1..).map(NodeId).zip(sockets.iter().map(|socket| socket.local_addr().unwrap().to_string()));
        TestCluster { authority: Authority::generate("test", 1).expect("an authority"), addresses: addresses.collect() }
    }

    fn tls(&self, node: u64) -> NodeTls {
        let name = CertificateName::node(NodeId(node), "test").expect("a name");
        self.authority.node_tls(Path::new("memory"), &name, 1).expect("a certificate")
    }

    /// The configuration of a node of the cluster, with bootstrap addresses for all nodes.
    fn config(&self, node: u64) -> TransportConfig {
        TransportConfig {
            node: NodeId(node),
            store: store_of(NodeId(node)),
            restored_from: None,
            write_quorum: Default::default(),
            options: Default::default(),
            cluster: Some(CLUSTER),
            engine: EngineName::new("any"),
            bootstrap_addresses: self.addresses.clone(),
            listen: self.addresses[&NodeId(node)].clone(),
            advertise: None,
            service_address: None,
            tls: self.tls(node),
            limits: TransportLimits::default(),
            timing: LinkTiming::default(),
        }
    }

    /// What a node reports about itself.
    fn founder(&self, node: NodeId, cluster: Option<ClusterId>) -> Founder {
        Founder { store: store_of(node), address: self.addresses[&node].clone(), cluster }
    }

    fn membership(&self) -> Membership {
        Membership::of_voters(self.addresses.iter().map(|(node, address)| (*node, member(*node, address))))
    }

    /// Binds a node with a changed configuration.
    async fn bind(&self, node: u64, change: impl Fn(&mut TransportConfig)) -> QuicTransport {
        bind(|| {
            let mut config = self.config(node);
            change(&mut config);
            config
        })
        .await
    }

    /// Connects to node 1 with this certificate, without exchanging hellos.
    async fn dial(&self, tls: &NodeTls, alpn: &[u8]) -> Result<(Endpoint, Connection), ConnectionError> {
        let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let client = ClientConfig::new(Arc::new(tls.client_config_for(alpn).unwrap()));
        let connecting =
            endpoint.connect_with(client, self.addresses[&NodeId(1)].parse().unwrap(), "node-1.test.quorate");
        let connection = within(connecting.unwrap()).await?;
        Ok((endpoint, connection))
    }

    /// Starts a node of the cluster with its membership.
    async fn start(&self, node: u64) -> QuicTransport {
        let transport = bind(|| self.config(node)).await;
        transport.set_membership(&self.membership());
        transport
    }
}

fn store_of(node: NodeId) -> StoreId {
    StoreId(u128::from(node.0) * 11)
}

fn member(node: NodeId, address: &str) -> Member {
    Member { address: address.to_owned(), store: store_of(node), priority: 0 }
}

/// Binds a transport. Retries while the port is in use, because a closed transport releases it with a delay.
async fn bind(config: impl Fn() -> TransportConfig) -> QuicTransport {
    let bound = async {
        loop {
            match QuicTransport::bind(config()).await {
                Ok(transport) => return transport,
                Err(TransportError::AddressInUse { .. }) => sleep(Duration::from_millis(1)).await,
                Err(error) => panic!("cannot bind: {error}"),
            }
        }
    };
    within(bound).await
}

async fn within<F: Future>(future: F) -> F::Output {
    timeout(TIMEOUT, future).await.expect("timed out")
}

/// The code and the reason with which the peer closes the connection.
async fn closed(connection: &Connection) -> (VarInt, Vec<u8>) {
    match within(connection.closed()).await {
        ConnectionError::ApplicationClosed(close) => (close.error_code, close.reason.to_vec()),
        other => panic!("closed otherwise: {other}"),
    }
}

/// Waits until the watched value satisfies `condition`, and returns it.
async fn until<T: Clone>(mut watched: watch::Receiver<T>, condition: impl Fn(&T) -> bool) -> T {
    within(watched.wait_for(condition)).await.expect("still watched").clone()
}

/// Sends until `receiver` receives a message, and returns that message.
async fn reach(from: &QuicTransport, to: NodeId, receiver: &QuicTransport) -> Incoming {
    within(async {
        let mut batch = Vec::new();
        loop {
            from.send(to, Lane::Control, Bytes::from_static(b"hello"));
            let _ = timeout(Duration::from_millis(10), receiver.receive(&mut batch)).await;
            if !batch.is_empty() {
                return batch.remove(0);
            }
        }
    })
    .await
}
