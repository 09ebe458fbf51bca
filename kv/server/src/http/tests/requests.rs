//! Consistency of reads, and requests over a real connection.

use std::net::SocketAddr;

use kv_client::{Expect, HttpClient, HttpError, ReadOptions, WriteOptions};
use kv_core::listener::{Listener, ListenerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use super::*;

#[tokio::test]
async fn every_read_except_stale_ones_needs_a_barrier() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    node.get("/v1/kv/k?consistency=stale").await.ok();
    node.get("/v1/kv?consistency=stale").await.ok();
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 0);
    for path in ["/v1/kv/k", "/v1/kv/k?consistency=linearizable", "/v1/kv", "/v1/kv/absent"] {
        node.get(path).await;
    }
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 4);
}

#[tokio::test]
async fn a_read_uses_the_requested_consistency() {
    let node = HttpFixture::new();
    for path in ["/v1/kv/k", "/v1/kv"] {
        for (consistency, mode) in [("linearizable", ReadMode::Index), ("lease", ReadMode::Lease)] {
            node.get(&format!("{path}?consistency={consistency}")).await;
            assert_eq!(node.log.modes.lock().pop(), Some(mode), "{path} {consistency}");
        }
    }
}

#[tokio::test]
async fn a_stale_read_works_without_a_quorum() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    node.next_fails(Rejection::NoLeader);
    assert_eq!(node.get("/v1/kv/k?consistency=stale").await.ok().body, "v");
}

#[tokio::test]
async fn a_request_takes_no_longer_than_its_client_waits() {
    let node = HttpFixture::new();
    let patient = node.service.settings().request_timeout;
    for (header, timeout_max) in [("60000", patient), ("40", Duration::from_millis(40))] {
        for method in [Method::PUT, Method::GET] {
            node.ask_if(method, "/v1/kv/k", ("quorate-timeout-ms", header), "v").await.ok();
            let timeout = node.log.timeouts.lock().pop().unwrap();
            assert!(timeout <= timeout_max && timeout > timeout_max / 4, "{timeout:?}");
        }
    }
}

/// Serves the node on a real port until the sender is dropped.
async fn served(node: &HttpFixture) -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<()>) {
    let config = ListenerConfig { address: "127.0.0.1:0".parse().unwrap(), files_max: 100, per_address_max: None };
    let server = Listener::bind(config).await.unwrap();
    let address = server.local_addr();
    let (stop, stopped) = oneshot::channel::<()>();
    let router = node.router.clone();
    let serving = tokio::spawn(async move { serve(&server, router, Box::pin(async { drop(stopped.await) })).await });
    (address, stop, serving)
}

#[tokio::test]
async fn the_client_library_works_with_the_server() {
    let node = HttpFixture::new();
    let (address, _stop, _serving) = served(&node).await;
    let client = HttpClient::new([address.to_string()]).unwrap();
    let key = b"any/key \xff+%";
    let once = WriteOptions { expect: Expect::Version(0), ..WriteOptions::default() };
    let put = client.put(key, "value".into(), once).await.unwrap();
    assert_eq!((put.version, put.revision), (1, 1));
    let rejected = client.put(key, "again".into(), once).await.unwrap_err();
    assert_eq!(rejected.code(), Some(ErrorCode::VersionMismatch));
    let revised = WriteOptions { expect: Expect::ModRevision(1), ..WriteOptions::default() };
    client.append(key, "!".into(), revised).await.unwrap();
    let found = client.get(key, ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!((&found.value[..], found.version, found.mod_revision, found.revision), (&b"value!"[..], 2, 2, 2));
    let page = client.scan(&Default::default(), ReadOptions::default()).await.unwrap();
    assert_eq!(page.items[0].key.0, &key[..]);
    assert_eq!(client.status(Duration::from_secs(5)).await.unwrap().leader_id, Some(1));
    assert!(client.delete(key, WriteOptions::default()).await.unwrap().deleted);
    assert_eq!(client.get(key, ReadOptions::default()).await.unwrap(), None);
    node.next_fails(RequestError::Unknown { waited_ms: 1 });
    let unknown = client.put(key, "x".into(), WriteOptions::default()).await.unwrap_err();
    assert!(matches!(unknown, HttpError::Unknown { .. }), "{unknown:?}");
}

#[tokio::test]
async fn a_stopping_server_closes_idle_connections() {
    let node = HttpFixture::new();
    let (address, stop, serving) = served(&node).await;
    let client = HttpClient::new([address.to_string()]).unwrap();
    client.put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
    drop(stop);
    runtime::time::timeout(Duration::from_secs(4), serving).await.expect("the server did not stop").unwrap();
    let rejected = client.put(b"k", "v".into(), WriteOptions::default()).await;
    assert!(matches!(rejected, Err(HttpError::Unreachable { .. } | HttpError::Unknown { .. })), "{rejected:?}");
}

#[tokio::test]
async fn a_connection_is_closed_two_minutes_after_its_last_request() {
    let node = HttpFixture::new();
    let (address, _stop, _serving) = served(&node).await;
    let mut idle = tokio::net::TcpStream::connect(address).await.unwrap();
    idle.write_all(b"GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    idle.read_u8().await.unwrap();
    tokio::time::pause();
    let mut rest = Vec::new();
    assert!(runtime::time::timeout(Duration::from_secs(100), idle.read_to_end(&mut rest)).await.is_err());
    assert!(runtime::time::timeout(Duration::from_secs(30), idle.read_to_end(&mut rest)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_body_that_takes_longer_than_the_request_timeout_is_rejected() {
    let node = HttpFixture::new();
    let (since, limit) = (runtime::time::Instant::now(), node.service.settings().request_timeout);
    let body = Body::from_stream(futures_util::stream::pending::<Result<Bytes, std::convert::Infallible>>());
    node.put("/v1/kv/k", body).await.is_error(400, ErrorCode::BadInput);
    assert!((limit..2 * limit).contains(&since.elapsed()), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_sends_nothing_is_soon_closed() {
    let node = HttpFixture::new();
    let (address, _stop, _serving) = served(&node).await;
    let since = runtime::time::Instant::now();
    let mut silent = tokio::net::TcpStream::connect(address).await.unwrap();
    assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
    assert!(since.elapsed() < Duration::from_secs(30), "{:?}", since.elapsed());
}

#[tokio::test]
async fn an_array_is_not_taken_for_an_object() {
    for (path, body) in
        [("/v1/txn", "[]"), ("/v1/sessions", " [5000]"), ("/v1/members", "[1]"), ("/v1/engine", r#"["paxos"]"#)]
    {
        HttpFixture::new().post(path, body).await.is_error(400, ErrorCode::BadInput);
    }
}

#[tokio::test]
async fn a_comparison_with_two_targets_is_rejected() {
    let txn = r#"{"compare": [{"key": "aw==", "version": 0, "value": "dg==", "relation": "="}]}"#;
    HttpFixture::new().post("/v1/txn", txn).await.is_error(400, ErrorCode::BadInput);
}
