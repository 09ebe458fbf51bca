//! Gives the fuzz targets access to the JSON gateway, without a connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use runtime::time::{Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;

use crate::server::Server;
use crate::test_node::TestNode;

/// The maximum number of chunks that are read from a response, because a stream may never end.
const CHUNKS_MAX: usize = 256;

/// The JSON gateway of a node whose log is in memory.
pub struct Gateway {
    node: TestNode,
    server: Server,
}

/// The part of a response that arrived in time.
#[derive(Debug)]
pub struct GatewayResponse {
    /// The HTTP status.
    pub status: u16,
    /// Whether the content type is JSON.
    pub is_json: bool,
    /// The first chunks of the body.
    pub body: Vec<u8>,
}

impl Gateway {
    /// Starts a node without keys or users on the current runtime.
    pub fn start() -> Gateway {
        let node = TestNode::new();
        Gateway { server: Server::new(node.store.clone()), node }
    }

    /// Sends a POST request whose body arrives in chunks of `chunk_bytes`, which must not be zero, and cancels the call
    /// after `timeout`. Returns `None` if the path is not a valid URI, or if the response has not begun by then.
    pub async fn post(
        &self,
        path: &[u8],
        body: &[u8],
        chunk_bytes: usize,
        timeout: Duration,
    ) -> Option<GatewayResponse> {
        let frames: Vec<Result<Frame<Bytes>, Status>> =
            body.chunks(chunk_bytes).map(Bytes::copy_from_slice).map(Frame::data).map(Ok).collect();
        let request = Request::post(path).body(Body::new(StreamBody::new(stream::iter(frames)))).ok()?;
        let deadline = Instant::now() + timeout;
        let response = timeout_at(deadline, self.server.call(request, self.node.client.clone())).await.ok()?;
        let (head, mut chunks) = response.into_parts();
        let mut body = Vec::new();
        for _ in 0..CHUNKS_MAX {
            let Ok(Some(Ok(frame))) = timeout_at(deadline, chunks.frame()).await else { break };
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        let is_json = head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
        Some(GatewayResponse { status: head.status.as_u16(), is_json, body })
    }
}
