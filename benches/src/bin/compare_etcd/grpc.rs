//! A client for the gRPC calls of etcd's API that the comparison needs.
//!
//! It uses `h2` directly, because it shares the CPUs with the nodes: a call has no task and no timer. Callers limit
//! the time.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::Duration;

use benches::BoxError;
use bytes::{Buf, BufMut, Bytes};
use etcd_proto::socket::{COALESCED_BYTES_MAX, CoalescingSocket};
use etcd_proto::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse, WatchCreateRequest,
    WatchRequest, WatchResponse, watch_request,
};
use h2::client::{self, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes that a member may send ahead, per connection and per request.
const WINDOW_BYTES: u32 = 1 << 20;
/// The size of each message's prefix, which holds whether the message is compressed and its length.
const PREFIX_BYTES: usize = 5;

/// A connection to one member, with the headers of each call. Clones share the connection.
#[derive(Clone)]
pub(crate) struct EtcdClient {
    requests: SendRequest<Bytes>,
    put: Request<()>,
    range: Request<()>,
    watch: Request<()>,
    status: Request<()>,
}

impl EtcdClient {
    /// Opens the kind of connection that takes the fewest system calls to put values of this size.
    pub(crate) async fn connect(member: SocketAddr, value_bytes: u64) -> Result<EtcdClient, BoxError> {
        let stream = TcpStream::connect(member).await?;
        stream.set_nodelay(true)?;
        let requests = match value_bytes < COALESCED_BYTES_MAX {
            true => handshake(CoalescingSocket(stream)).await?,
            false => handshake(stream).await?,
        };
        let head = |method: &str| {
            Request::post(format!("http://{member}/etcdserverpb.{method}"))
                .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
                .header(TE, HeaderValue::from_static("trailers"))
                .body(())
        };
        Ok(EtcdClient {
            requests,
            put: head("KV/Put")?,
            range: head("KV/Range")?,
            watch: head("Watch/Watch")?,
            status: head("Maintenance/Status")?,
        })
    }

    /// Returns the revision of the put.
    pub(crate) async fn put(&mut self, key: Bytes, value: Bytes) -> Result<i64, BoxError> {
        let request = encode(&PutRequest { key, value, ..PutRequest::default() })?;
        let response = PutResponse::decode(self.unary(self.put.clone(), request).await?)?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Reads one key linearizably.
    pub(crate) async fn range(&mut self, key: Bytes) -> Result<RangeResponse, BoxError> {
        let request = encode(&RangeRequest { key, ..RangeRequest::default() })?;
        Ok(RangeResponse::decode(self.unary(self.range.clone(), request).await?)?)
    }

    /// Opens a stream with one watch, and waits until that is created. Its further messages are `WatchResponse`s.
    pub(crate) async fn watch(&mut self, key: Bytes) -> Result<Call, BoxError> {
        let create = watch_request::Request::CreateRequest(WatchCreateRequest { key, ..WatchCreateRequest::default() });
        let request = encode(&WatchRequest { request: Some(create) })?;
        let mut call = self.start(self.watch.clone(), request, false).await?;
        match WatchResponse::decode(call.message().await?)? {
            WatchResponse { created: true, canceled: false, .. } => Ok(call),
            other => Err(format!("the watch was not created: {other:?}").into()),
        }
    }

    /// Returns whether this member leads.
    pub(crate) async fn is_leader(&mut self) -> Result<bool, BoxError> {
        let status = StatusResponse::decode(self.unary(self.status.clone(), encode(&StatusRequest {})?).await?)?;
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }

    async fn unary(&mut self, head: Request<()>, request: Bytes) -> Result<Bytes, BoxError> {
        let mut call = self.start(head, request, true).await?;
        let response = call.message().await?;
        while call.receive().await? {}
        if call.received.is_empty() { Ok(response) } else { Err("the answer has more than one message".into()) }
    }

    async fn start(&mut self, head: Request<()>, request: Bytes, is_last: bool) -> Result<Call, BoxError> {
        poll_fn(|context| self.requests.poll_ready(context)).await?;
        let (response, mut requests) = self.requests.send_request(head, false)?;
        requests.send_data(request, is_last)?;
        let (head, body) = response.await?.into_parts();
        Ok(Call { _requests: requests, headers: head.headers, body, received: Bytes::new() })
    }
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>, BoxError> {
    let mut settings = client::Builder::new();
    settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (requests, connection) = settings.handshake(socket).await?;
    // The task ends when the last clone and the last call are dropped. If the connection fails, the next request says
    // why.
    tokio::spawn(connection);
    Ok(requests)
}

/// Runs the calls, and fails after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(calls: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    tokio::time::timeout(TIMEOUT, calls).await.map_err(|_| format!("no answer within {TIMEOUT:?}"))?
}

/// A call whose response has begun. Dropping it cancels the call.
pub(crate) struct Call {
    _requests: SendStream<Bytes>,
    headers: HeaderMap,
    body: RecvStream,
    received: Bytes,
}

impl Call {
    /// Returns the next message. Fails if the response ends first.
    pub(crate) async fn message(&mut self) -> Result<Bytes, BoxError> {
        loop {
            if let Some(message) = take_message(&mut self.received) {
                return Ok(message);
            }
            if !self.receive().await? {
                return Err("the answer has ended before a message".into());
            }
        }
    }

    /// Waits for more bytes. Returns false if the call has ended with success.
    async fn receive(&mut self) -> Result<bool, BoxError> {
        let Some(part) = self.body.data().await.transpose()? else {
            // A failure without a message has its status in the head.
            check_status(self.body.trailers().await?.as_ref().unwrap_or(&self.headers))?;
            return Ok(false);
        };
        self.body.flow_control().release_capacity(part.len())?;
        self.received = if self.received.is_empty() { part } else { [&self.received[..], &part[..]].concat().into() };
        Ok(true)
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), BoxError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(()),
        status => Err(format!("gRPC status {status}: {}", text("grpc-message")).into()),
    }
}

/// Encodes a message with its prefix.
fn encode(message: &impl Message) -> Result<Bytes, BoxError> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length.try_into()?);
    message.encode(&mut bytes)?;
    Ok(bytes.into())
}

/// Removes the first message if it is complete, and returns it without its prefix.
fn take_message(received: &mut Bytes) -> Option<Bytes> {
    let length = received.get(1..PREFIX_BYTES)?.get_u32() as usize;
    (received.len() >= PREFIX_BYTES + length).then(|| {
        received.advance(PREFIX_BYTES);
        received.split_to(length)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_request_has_its_length_and_its_fields() {
        let put = PutRequest { key: "k".into(), value: "vw".into(), ..PutRequest::default() };
        assert_eq!(encode(&put).unwrap()[..], *b"\0\0\0\0\x07\x0a\x01k\x12\x02vw");
    }

    #[test]
    fn only_complete_messages_are_taken() {
        let mut received = Bytes::from_static(b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x02c");
        assert_eq!(take_message(&mut received.slice(..4)), None);
        assert_eq!(take_message(&mut received).unwrap(), "ab");
        assert_eq!(take_message(&mut received).unwrap(), "");
        assert_eq!((take_message(&mut received), received.len()), (None, 6));
    }

    #[test]
    fn a_failure_has_its_status_and_reason() {
        let headers = |status: &'static str| {
            let headers = [("grpc-status", status), ("grpc-message", "etcdserver: no leader")];
            headers.into_iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
        };
        check_status(&headers("0")).unwrap();
        assert_eq!(check_status(&headers("14")).unwrap_err().to_string(), "gRPC status 14: etcdserver: no leader");
    }
}
