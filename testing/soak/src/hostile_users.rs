//! Hostile clients of etcd's port while authentication is enabled: anonymous clients, users with few rights, and a
//! removed user. They write raw bytes, because a client library would read its responses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::SeededRandom;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::hostile::{HostileClients, connect};

/// The clients connect at random times within this period.
const START_PERIOD: Duration = Duration::from_secs(1);
/// The pause between two pieces of a request.
const PIECE_INTERVAL: Duration = Duration::from_millis(5);
/// [`LARGE_KEY`](crate::hostile::LARGE_KEY) as a request of the JSON gateway.
const LARGE_KEY_JSON: &str = r#"{"key":"bGFyZ2U="}"#;
/// The preface of HTTP/2, and settings with a stream window of zero, so that no response body can be sent.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0";
/// A HEADERS frame with `GET /version` on stream 1.
const HTTP2_REQUEST: &[u8] = b"\0\0\x17\x01\x05\0\0\0\x01\x82\x86\x04\x08/version\x01\x09localhost";

/// A client that sends the same bytes on one connection after the other.
#[derive(Clone)]
pub(crate) struct HostileUser {
    request: Bytes,
    /// The request is sent in pieces of this size.
    piece_bytes: usize,
    /// Whether the client reads until the node closes the connection. Otherwise it leaves after `pause`.
    reads: bool,
    /// The average pause before the next connection.
    pause: Duration,
}

impl HostileUser {
    fn new(request: impl Into<Bytes>, pause: Duration) -> HostileUser {
        HostileUser { request: request.into(), piece_bytes: usize::MAX, reads: true, pause }
    }

    async fn repeat(self, number: usize, target: SocketAddr) {
        let mut random = SeededRandom::new(number as u64);
        sleep(START_PERIOD * random.below(1000) as u32 / 1000).await;
        loop {
            if let Ok(stream) = connect(number, target).await {
                // An error means that the node has closed the connection.
                let _ = self.send(stream).await;
            }
            sleep(self.pause * random.below(2000) as u32 / 1000).await;
        }
    }

    async fn send(&self, mut stream: TcpStream) -> io::Result<()> {
        for piece in self.request.chunks(self.piece_bytes) {
            stream.write_all(piece).await?;
            sleep(PIECE_INTERVAL).await;
        }
        if self.reads {
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        } else {
            sleep(self.pause).await;
        }
        Ok(())
    }
}

/// Starts the clients, and returns once each of them is due to have connected.
pub(crate) async fn start(users: Vec<HostileUser>, target: SocketAddr) -> io::Result<HostileClients> {
    let clients: Vec<_> = users.into_iter().enumerate().map(|(number, user)| user.repeat(number, target)).collect();
    let running = HostileClients::run(clients)?;
    sleep(START_PERIOD).await;
    Ok(running)
}

/// Returns a request for the JSON gateway, after whose response the node closes the connection.
pub(crate) fn json_request(path: &str, token: &str, body: &str) -> String {
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nToken: {token}");
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Returns a request that watches the large key.
pub(crate) fn watch_request(token: &str) -> String {
    json_request("watch", token, &format!("{{\"create_request\":{LARGE_KEY_JSON}}}"))
}

/// Returns anonymous HTTP/2 clients that never accept the body of their small response.
pub(crate) fn unread_responses(count: usize) -> Vec<HostileUser> {
    vec![HostileUser::new([HTTP2_PREFACE, HTTP2_REQUEST].concat(), Duration::from_secs(5)); count]
}

/// Returns anonymous clients that send a JSON message of 16 kB in chunks of one byte.
pub(crate) fn small_chunks() -> Vec<HostileUser> {
    let head = "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nTransfer-Encoding: chunked";
    let message = format!("{{\"unknown\":[{}0]}}", "0,".repeat(8000));
    let mut request = format!("{head}\r\n\r\n").into_bytes();
    request.extend(message.bytes().flat_map(|byte| [b'1', b'\r', b'\n', byte, b'\r', b'\n']));
    vec![HostileUser { piece_bytes: 600, ..HostileUser::new(request, Duration::from_secs(1)) }; 4]
}

/// Returns clients of a reader that send transactions with many large ranges. Half of the transactions exceed the
/// maximum size of a result, and the responses to the others are not read.
pub(crate) fn large_ranges(token: &str) -> Vec<HostileUser> {
    let txn = |ranges: usize| {
        let operations = vec![format!("{{\"request_range\":{LARGE_KEY_JSON}}}"); ranges].join(",");
        let request = json_request("kv/txn", token, &format!("{{\"success\":[{operations}]}}"));
        HostileUser { reads: false, ..HostileUser::new(request, Duration::from_secs(2)) }
    };
    [vec![txn(100); 6], vec![txn(6); 6]].concat()
}

/// Returns clients that repeat requests for which the token has no permission.
pub(crate) fn denied_requests(token: &str) -> Vec<HostileUser> {
    let requests = [
        json_request("kv/put", token, LARGE_KEY_JSON),
        json_request("kv/range", token, LARGE_KEY_JSON),
        json_request("kv/compaction", token, r#"{"revision":1}"#),
        json_request("lease/grant", token, r#"{"TTL":600}"#),
        watch_request(token),
    ];
    requests.into_iter().flat_map(|request| vec![HostileUser::new(request, Duration::from_millis(500)); 40]).collect()
}
