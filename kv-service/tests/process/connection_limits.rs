//! One address that takes all the connections it may have.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use kv_client::{Client, TlsFiles};

use crate::cli::run;
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::raw_http::ask;

async fn health_and_metrics_respond_when_all_connections_are_taken(engine: &'static str) {
    with_all_connections_taken(engine, |node, path| assert_eq!(ask(node, "GET", path, &[], "").status, 200, "{path}"))
        .await;
}

async fn health_and_metrics_respond_over_https_when_all_connections_are_taken(engine: &'static str) {
    with_all_connections_taken(engine, |node, path| {
        let flags = ["--insecure", "--fail", "--noproxy", "*", "--output", "/dev/null"];
        run(Command::new("curl").args(flags).arg(format!("https://{node}{path}"))).ok();
    })
    .await;
}

/// Takes all connections of an address, and calls `assert_responds` with the node and each path that must still be served.
async fn with_all_connections_taken(engine: &'static str, assert_responds: fn(&str, &str)) {
    let cluster = Cluster::start_with(engine, 1, &["--connections-per-address", "8"]).await;
    let node = cluster.http(1);
    let mut watches: Vec<_> = (0..6).map(|_| ask(&node, "GET", "/v1/watch", &[], "")).collect();
    assert!(watches.iter().all(|watch| watch.status == 200));
    let begin_request = |number: usize| {
        let mut stream = TcpStream::connect(&node).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // The beginning of a head, or of a TLS handshake.
        stream.write_all([&b"GET /v1/"[..], &[22, 3, 1]][number % 2]).unwrap();
        stream
    };
    let mut slow: Vec<_> = (0..50).map(begin_request).collect();
    for stream in &mut slow[..48] {
        let read = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "not evicted: {read:?}");
    }
    ask(&node, "GET", "/v1/kv/a", &[], "").into_error(429, "too_busy");
    for path in ["/health/live", "/health/ready", "/metrics"] {
        assert_responds(&node, path);
    }
    cluster.client(&[1]).await.put("a", "1").await.unwrap();
    for watch in &mut watches {
        while watch.line().expect("a watch is never evicted") != "event: put" {}
    }
}

tests!(raft: [health_and_metrics_respond_when_all_connections_are_taken]);
with_prerequisites!(needs_curl, paxos: [health_and_metrics_respond_over_https_when_all_connections_are_taken]);

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_a_limited_number_of_rust_clients() {
    let cluster = Cluster::start_with("raft", 1, &["--connections-per-address", "4"]).await;
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(cluster.client(&[1]).await);
    }
    let fifth = Client::builder()
        .endpoints([format!("127.0.0.1:{}", cluster.nodes[&1].listen)])
        .tls(TlsFiles::in_dir(cluster.directory.path().join("state/quorate")))
        .request_timeout(Duration::from_secs(1));
    assert!(fifth.clone().connect().await.is_err());
    for client in clients {
        client.put("a", "1").await.unwrap();
    }
    wait_for("a client connects after the others have left", async || fifth.clone().connect().await.ok()).await;
}

mod long {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "make test-long runs it"]
    async fn an_http_client_that_reads_nothing_for_30_seconds_is_disconnected() {
        let cluster = Cluster::start("raft", 1).await;
        cluster.http_client(&[1]).put("k", &"v".repeat(1 << 20)).await.unwrap();
        let (mut stream, since) = (TcpStream::connect(cluster.http(1)).unwrap(), std::time::Instant::now());
        // The responses are more than the buffers of both sockets hold.
        stream.write_all("GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(64).as_bytes()).unwrap();
        // The client learns nothing until it sends again, so look for the node's end in the kernel's table.
        let ends = format!(":{:04X} 0100007F:{:04X} ", cluster.nodes[&1].http, stream.local_addr().unwrap().port());
        let is_closed = async || (!std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&ends)).then_some(());
        // The table can omit a socket while other sockets change.
        let stays_closed = async || is_closed().await.and(is_closed().await).and(is_closed().await);
        crate::harness::poll_every(Duration::from_millis(500), "the node closes the connection", stays_closed).await;
        assert!(since.elapsed() >= Duration::from_secs(30), "{:?}", since.elapsed());
    }
}
