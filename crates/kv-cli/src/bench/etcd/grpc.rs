//! gRPC calls on one HTTP/2 connection, without TLS.
//!
//! The code uses `h2` directly, because the generator often shares its CPUs with the nodes: a call has no task of its
//! own, and requests that are ready together leave in one write.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use etcd_proto::socket::{COALESCED_BYTES_MAX, CoalescingSocket};
use h2::client::{self, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The number of bytes that a server may send ahead, per connection and per request.
const WINDOW_BYTES: u32 = 1 << 20;
/// The size of each message's prefix, which holds whether the message is compressed and its length.
const PREFIX_BYTES: usize = 5;

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::bench) enum GrpcError {
    /// Nothing was sent.
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("the connection failed: {0}")]
    Broken(#[from] h2::Error),
    #[error("no response in time")]
    Timeout,
    #[error("the response is not valid gRPC")]
    Malformed,
    #[error("gRPC status {code}: {message}")]
    Status { code: u32, message: String },
}

#[derive(Clone, Copy)]
pub(super) enum Method {
    Put,
    Range,
    DeleteRange,
    Txn,
    Watch,
    Status,
}

/// The path of each [`Method`], in the same order.
const PATHS: [&str; 6] = ["KV/Put", "KV/Range", "KV/DeleteRange", "KV/Txn", "Watch/Watch", "Maintenance/Status"];

/// A connection to one server, with the headers of each method.
pub(super) struct Channel {
    requests: SendRequest<Bytes>,
    heads: Vec<Request<()>>,
}

impl Channel {
    /// Opens the kind of connection that takes the fewest system calls to put values of this size.
    pub(super) async fn connect(endpoint: &str, value_bytes: u64) -> Result<Channel, GrpcError> {
        let address = endpoint.strip_prefix("http://").unwrap_or(endpoint);
        let head = |path: &&str| {
            Request::post(format!("http://{address}/etcdserverpb.{path}"))
                .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
                .header(TE, HeaderValue::from_static("trailers"))
                .body(())
                .map_err(|error| GrpcError::Connect(io::Error::other(error)))
        };
        let heads = PATHS.iter().map(head).collect::<Result<_, _>>()?;
        let stream = TcpStream::connect(address).await.map_err(GrpcError::Connect)?;
        stream.set_nodelay(true).map_err(GrpcError::Connect)?;
        let requests = match value_bytes < COALESCED_BYTES_MAX {
            true => handshake(CoalescingSocket(stream)).await?,
            false => handshake(stream).await?,
        };
        Ok(Channel { requests, heads })
    }

    /// Sends one message, and returns the only message of the response.
    pub(super) async fn unary<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, GrpcError> {
        let mut call = self.start(method, request, true).await?;
        let response = call.message().await?;
        while call.receive().await? {}
        if call.received.is_empty() { Ok(response) } else { Err(GrpcError::Malformed) }
    }

    /// Sends the first message of a call, and waits until the response begins.
    pub(super) async fn start(&self, method: Method, request: &impl Message, is_last: bool) -> Result<Call, GrpcError> {
        let mut sender = self.requests.clone().ready().await?;
        let (response, mut requests) = sender.send_request(self.heads[method as usize].clone(), false)?;
        requests.send_data(encode(request), is_last)?;
        let (head, body) = response.await?.into_parts();
        Ok(Call { _requests: requests, headers: head.headers, body, received: Bytes::new() })
    }
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>, GrpcError> {
    let mut settings = client::Builder::new();
    settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (requests, connection) = settings.handshake(socket).await?;
    // The task ends when the channel and its last call are dropped. If the connection fails, the next request says why.
    tokio::spawn(connection);
    Ok(requests)
}

/// A call whose response has begun. Dropping it cancels the call.
pub(super) struct Call {
    _requests: SendStream<Bytes>,
    headers: HeaderMap,
    body: RecvStream,
    received: Bytes,
}

impl Call {
    /// Returns the next message. Fails if the response ends first.
    pub(super) async fn message<R: Message + Default>(&mut self) -> Result<R, GrpcError> {
        loop {
            if let Some(message) = take_message(&mut self.received) {
                return R::decode(message).map_err(|_| GrpcError::Malformed);
            }
            if !self.receive().await? {
                return Err(GrpcError::Malformed);
            }
        }
    }

    /// Waits for more bytes. Returns false if the call has ended with success.
    async fn receive(&mut self) -> Result<bool, GrpcError> {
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

fn check_status(headers: &HeaderMap) -> Result<(), GrpcError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status").parse() {
        Ok(0) => Ok(()),
        Ok(code) => Err(GrpcError::Status { code, message: text("grpc-message").to_owned() }),
        Err(_) => Err(GrpcError::Malformed),
    }
}

/// Encodes a message with its prefix. No request is much larger than a value, so its length fits in the prefix.
fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    // Encoding fails only if the buffer cannot grow.
    let _ = message.encode(&mut bytes);
    bytes.into()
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

    use etcd_proto::PutRequest;

    use super::*;

    #[test]
    fn a_request_has_its_length_and_its_fields() {
        let put = PutRequest { key: "k".into(), value: "vw".into(), ..PutRequest::default() };
        assert_eq!(encode(&put)[..], *b"\0\0\0\0\x07\x0a\x01k\x12\x02vw");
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
