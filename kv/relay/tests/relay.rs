//! Tests of a relay between real sockets, and of its control port.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_relay::control::{self, Request};
use kv_relay::{Change, LinkName, LinkPattern, LinkReport, Relay, RelayConfig, RelayError, RouteConfig, Share};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The time limit for every packet.
const TIMEOUT: Duration = Duration::from_secs(10);
const FREE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// Two nodes that are connected through a relay.
struct Pair {
    nodes: [UdpSocket; 2],
    relay: Relay,
}

impl Pair {
    async fn start() -> Pair {
        let nodes = [UdpSocket::bind(FREE).await.unwrap(), UdpSocket::bind(FREE).await.unwrap()];
        let targets = [nodes[1].local_addr().unwrap(), nodes[0].local_addr().unwrap()];
        let links = [LinkName::new(1, 2), LinkName::new(2, 1)];
        let routes = links.into_iter().zip(targets);
        let routes = routes.map(|(link, target)| RouteConfig { link, listen: FREE.into(), target }).collect();
        let relay = Relay::start(RelayConfig { seed: 1, control: FREE.into(), routes }).await.unwrap();
        Pair { nodes, relay }
    }

    /// The port at which `from` reaches the other node.
    fn port(&self, from: u64) -> SocketAddr {
        self.relay.port(LinkName::new(from, 3 - from)).unwrap()
    }

    fn change(&self, link: &str, change: &Change) {
        self.relay.links().change(&[link.parse().unwrap()], change).unwrap();
    }

    fn report(&self, link: &str) -> LinkReport {
        self.relay.links().show(&[link.parse().unwrap()]).unwrap().remove(0)
    }

    /// Waits until a link has dropped `count` packets.
    async fn dropped(&self, link: &str, count: u64) {
        let wait = async {
            while self.report(link).counters.dropped() < count {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap();
    }
}

async fn receive(socket: &UdpSocket) -> (String, SocketAddr) {
    let mut packet = [0; 2000];
    let (len, from) = timeout(TIMEOUT, socket.recv_from(&mut packet)).await.expect("a packet arrives").unwrap();
    (String::from_utf8(packet[..len].to_vec()).unwrap(), from)
}

#[tokio::test]
async fn responses_come_from_the_dialed_port_over_the_opposite_link() {
    let pair = Pair::start().await;
    pair.nodes[0].send_to(b"ping", pair.port(1)).await.unwrap();
    let (ping, relayed) = receive(&pair.nodes[1]).await;
    assert_eq!(ping, "ping");
    assert_ne!(relayed, pair.nodes[0].local_addr().unwrap(), "the nodes do not see each other's address");
    pair.nodes[1].send_to(b"answer", relayed).await.unwrap();
    assert_eq!(receive(&pair.nodes[0]).await, ("answer".to_owned(), pair.port(1)));
    let [out, back] = ["1:2", "2:1"].map(|link| pair.report(link).counters);
    assert_eq!((out.packets, out.bytes, back.packets, back.bytes), (1, 4, 1, 6));
}

#[tokio::test]
async fn both_routes_between_two_nodes_share_the_links() {
    let pair = Pair::start().await;
    // Answers to node 2's packets also use link 1:2.
    pair.nodes[1].send_to(b"ping", pair.port(2)).await.unwrap();
    let (_, relayed) = receive(&pair.nodes[0]).await;
    pair.change("1:2", &Change::cut(true));
    pair.nodes[0].send_to(b"answer", relayed).await.unwrap();
    pair.nodes[0].send_to(b"dialed", pair.port(1)).await.unwrap();
    pair.dropped("1:2", 2).await;
    pair.nodes[1].send_to(b"the other way", pair.port(2)).await.unwrap();
    assert_eq!(receive(&pair.nodes[0]).await.0, "the other way");
    pair.change("1:2", &Change::cut(false));
    pair.nodes[0].send_to(b"healed", relayed).await.unwrap();
    assert_eq!(receive(&pair.nodes[1]).await, ("healed".to_owned(), pair.port(2)));
}

#[tokio::test]
async fn a_blocked_route_lets_responses_on_the_opposite_route_pass() {
    let pair = Pair::start().await;
    pair.relay.block_routes(LinkPattern::into(1));
    pair.nodes[1].send_to(b"dialed", pair.port(2)).await.unwrap();
    pair.nodes[0].send_to(b"ping", pair.port(1)).await.unwrap();
    let (_, relayed) = receive(&pair.nodes[1]).await;
    pair.nodes[1].send_to(b"answer", relayed).await.unwrap();
    assert_eq!(receive(&pair.nodes[0]).await.0, "answer");
    assert_eq!(pair.report("2:1").counters.packets, 1);
}

#[tokio::test]
async fn every_client_receives_its_own_responses() {
    let pair = Pair::start().await;
    let target = Arc::new(pair.nodes);
    // More than a route keeps: the oldest clients are removed, and added again later.
    let mut clients = Vec::new();
    for number in 0..100 {
        let client = UdpSocket::bind(FREE).await.unwrap();
        clients.push((number, client));
    }
    for round in 0..2 {
        for (number, client) in &clients {
            let text = format!("client {number} round {round}");
            client.send_to(text.as_bytes(), pair.relay.port(LinkName::new(1, 2)).unwrap()).await.unwrap();
            let (heard, from) = receive(&target[1]).await;
            assert_eq!(heard, text);
            target[1].send_to(heard.as_bytes(), from).await.unwrap();
            assert_eq!(receive(client).await.0, text);
        }
    }
}

#[tokio::test]
async fn a_delayed_packet_arrives_when_it_is_due() {
    let pair = Pair::start().await;
    pair.change("1:2", &Change { delay_us: Some(50_000), ..Change::default() });
    let mut late = Vec::new();
    for _ in 0..5 {
        let since = Instant::now();
        pair.nodes[0].send_to(b"x", pair.port(1)).await.unwrap();
        receive(&pair.nodes[1]).await;
        assert!(since.elapsed() >= Duration::from_millis(50));
        late.push(since.elapsed() - Duration::from_millis(50));
    }
    // Allows for a busy machine. On an idle one it is a fraction of a millisecond.
    assert!(late.iter().min().unwrap() < &Duration::from_millis(20), "{late:?}");
}

#[tokio::test]
async fn a_duplicated_packet_arrives_twice_and_a_cut_drops_packets_in_transit() {
    let pair = Pair::start().await;
    pair.change("1:2", &Change { duplicate: Some(Share::from_permille(1000)), ..Change::default() });
    pair.nodes[0].send_to(b"twice", pair.port(1)).await.unwrap();
    assert_eq!(receive(&pair.nodes[1]).await.0, receive(&pair.nodes[1]).await.0);

    pair.change("1:2", &Change { delay_us: Some(100_000), ..Change::default() });
    pair.nodes[0].send_to(b"late", pair.port(1)).await.unwrap();
    while pair.report("1:2").waiting_packets < 2 {
        tokio::task::yield_now().await;
    }
    pair.change("1:2", &Change::cut(true));
    pair.dropped("1:2", 2).await;
    let report = pair.report("1:2");
    assert_eq!((report.counters.delivered, report.waiting_packets, report.waiting_bytes), (2, 0, 0));
}

#[tokio::test]
async fn a_target_may_start_after_its_clients() {
    let target = UdpSocket::bind(FREE).await.unwrap();
    let address = target.local_addr().unwrap();
    drop(target);
    let link = LinkName::new(1, 2);
    let routes = vec![RouteConfig { link, listen: FREE.into(), target: address }];
    let relay = Relay::start(RelayConfig { seed: 1, control: FREE.into(), routes }).await.unwrap();
    let client = UdpSocket::bind(FREE).await.unwrap();
    for _ in 0..10 {
        client.send_to(b"lost", relay.port(link).unwrap()).await.unwrap();
    }
    while relay.links().show(&[link.into()]).unwrap()[0].counters.packets < 10 {
        tokio::task::yield_now().await;
    }
    let target = UdpSocket::bind(address).await.unwrap();
    client.send_to(b"received", relay.port(link).unwrap()).await.unwrap();
    assert_eq!(receive(&target).await.0, "received");
}

#[tokio::test]
async fn requests_change_show_and_clear_the_selected_links() {
    let pair = Pair::start().await;
    let address = pair.relay.control();
    let one = vec!["1:2".parse().unwrap()];
    let change = Change { delay_us: Some(20_000), loss: Some("5%".parse().unwrap()), ..Change::default() };
    let changed = control::send(address, &Request::Change { links: one.clone(), change }).await.unwrap();
    assert_eq!(changed.len(), 1);
    assert_eq!(changed[0].faults.to_string(), "delay 20 ms, loss 5%");
    let all = control::send(address, &Request::Show { links: vec![LinkPattern::ALL] }).await.unwrap();
    assert_eq!(
        all.iter().map(|report| report.faults.to_string()).collect::<Vec<_>>(),
        ["delay 20 ms, loss 5%", "no faults"]
    );
    assert_eq!(all[0], pair.report("1:2"));
    let cleared = control::send(address, &Request::Clear { links: one }).await.unwrap();
    assert_eq!(cleared[0].faults.to_string(), "no faults");
}

#[tokio::test]
async fn an_invalid_request_changes_nothing() {
    let pair = Pair::start().await;
    let address = pair.relay.control();
    let rejection = |links: &str, change: Change| {
        let links = links.split(',').map(|link| link.parse().unwrap()).collect();
        async move {
            match control::send(address, &Request::Change { links, change }).await {
                Err(RelayError::Rejected(reason)) => reason,
                other => panic!("{other:?}"),
            }
        }
    };
    assert!(rejection("1:2,1:3", Change::cut(true)).await.contains("the relay has 1:2, 2:1"));
    assert!(
        rejection("all", Change { rate_bytes_per_s: Some(1), ..Change::default() }).await.contains("at least 1000")
    );
    assert_eq!(pair.report("1:2").faults.to_string(), "no faults");
}

#[tokio::test]
async fn malformed_requests_get_an_error() {
    let pair = Pair::start().await;
    let long = "x".repeat(20_000);
    for (garbage, said) in [
        ("hello", "invalid request"),
        (r#"{"do":"explode"}"#, "explode"),
        (r#"{"do":"show","links":["1-2"]}"#, "FROM:TO"),
        (r#"{"do":"change","links":["all"],"change":{"los":"5%"}}"#, "los"),
        (&long, "longer than"),
    ] {
        let mut stream = BufReader::new(TcpStream::connect(pair.relay.control()).await.unwrap());
        stream.write_all(format!("{garbage}\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(TIMEOUT, stream.read_line(&mut response)).await.unwrap().unwrap();
        assert!(response.starts_with(r#"{"error":"#) && response.contains(said), "{garbage}: {response}");
    }
    assert_eq!(pair.relay.links().show(&[LinkPattern::ALL]).unwrap().len(), 2, "the relay still works");
}

#[tokio::test]
async fn a_request_in_the_body_of_an_http_request_is_not_executed() {
    let pair = Pair::start().await;
    let request = Request::Change { links: vec![LinkPattern::ALL], change: Change::cut(true) };
    let page = format!("POST / HTTP/1.1\r\nHost: x\r\n\r\n{}\n", serde_json::to_string(&request).unwrap());
    let mut stream = TcpStream::connect(pair.relay.control()).await.unwrap();
    stream.write_all(page.as_bytes()).await.unwrap();
    // The end may be a reset, since the relay has not read everything.
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(pair.report("1:2").faults.to_string(), "no faults");
}

#[tokio::test]
async fn an_invalid_configuration_is_rejected() {
    let taken = UdpSocket::bind(FREE).await.unwrap().local_addr().unwrap();
    let held = UdpSocket::bind(taken).await.unwrap();
    let route = RouteConfig { link: LinkName::new(1, 2), listen: held.local_addr().unwrap(), target: taken };
    let free = RouteConfig { listen: FREE.into(), ..route };
    let rejection = |control: SocketAddr, routes: Vec<RouteConfig>| async move {
        Relay::start(RelayConfig { seed: 1, control, routes }).await.unwrap_err().to_string()
    };
    assert!(rejection(FREE.into(), vec![route]).await.contains("choose another"));
    assert!(rejection(FREE.into(), vec![]).await.contains("0 routes"));
    assert!(rejection(FREE.into(), vec![free, free]).await.contains("given twice"));
    assert!(rejection((Ipv4Addr::UNSPECIFIED, 0).into(), vec![free]).await.contains("loopback"));
}

#[tokio::test]
async fn the_error_without_a_relay_mentions_the_control_flag() {
    let address = Pair::start().await.relay.control();
    let error = control::send(address, &Request::Show { links: vec![LinkPattern::ALL] }).await.unwrap_err();
    assert!(error.to_string().contains("--control"), "{error}");
    assert_eq!(error.exit_status(), 1);
}
