//! Tests how fast a connection recovers from a lost packet.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use consensus_api::NodeId;
use tokio::net::UdpSocket;

use super::{TestCluster, within};
use crate::{LinkTiming, TransportLimits, endpoint};

/// The size of a message. Acknowledgements are smaller, and probes of the path's MTU are larger than 1,200 bytes.
const MESSAGE_BYTES: usize = 700;

/// Relays the datagrams between a node and one client. Drops the node's next message whenever `drop_next` is set.
async fn relay(socket: UdpSocket, node: SocketAddr, drop_next: Arc<AtomicBool>) {
    let (mut buffer, mut client) = (vec![0; 1 << 16], None);
    while let Ok((bytes, from)) = socket.recv_from(&mut buffer).await {
        if from != node {
            client = Some(from);
        } else if (MESSAGE_BYTES..1200).contains(&bytes) && drop_next.swap(false, Ordering::Relaxed) {
            continue;
        }
        let to = if from == node { client.unwrap() } else { node };
        socket.send_to(&buffer[..bytes], to).await.unwrap();
    }
}

#[tokio::test]
async fn a_lost_last_packet_is_sent_again_sooner_than_the_default_ack_delay() {
    let mut cluster = TestCluster::new(1);
    let (limits, timing) = (TransportLimits::default(), LinkTiming::default());
    let (one, ..) = endpoint::open("127.0.0.1:0", NodeId(1), &cluster.tls(1), &limits, &timing).await.unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    cluster.addresses.insert(NodeId(1), socket.local_addr().unwrap().to_string());
    let drop_next = Arc::new(AtomicBool::new(false));
    tokio::spawn(relay(socket, one.local_addr().unwrap(), Arc::clone(&drop_next)));
    let tls = cluster.tls(2);
    let accepting = async { one.accept().await.unwrap().await.unwrap() };
    let (dialed, accepted) = tokio::join!(cluster.dial(&tls, crate::tls::PEER_ALPN), within(accepting));
    let (_endpoint, connection) = dialed.unwrap();
    let (mut request, mut responses) = within(connection.open_bi()).await.unwrap();
    request.write_all(b"open").await.unwrap();
    let (mut response, _requests) = within(accepted.accept_bi()).await.unwrap();

    // A busy machine delays some rounds, and another packet may reveal a loss early. Neither lasts for many rounds.
    let mut fast_rounds = 0;
    within(async {
        while fast_rounds < 5 {
            drop_next.store(true, Ordering::Relaxed);
            let began = Instant::now();
            response.write_all(&[7; MESSAGE_BYTES]).await.unwrap();
            responses.read_exact(&mut [0; MESSAGE_BYTES]).await.unwrap();
            let is_fast = began.elapsed() < Duration::from_millis(25) && !drop_next.load(Ordering::Relaxed);
            fast_rounds = if is_fast { fast_rounds + 1 } else { 0 };
        }
    })
    .await;
}
