//! Sends a [`LargeRange`] as gRPC or as JSON. A piece is read only when the connection asks for it, so the memory of a
//! response does not grow with its size.
//!
//! If a piece after the first fails, the response ends within its message, so no client can mistake it for complete.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use prost_reflect::MethodDescriptor;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::converter::Converter;
use super::json;
use super::responses::JSON;
use crate::kv::LargeRange;
use crate::{Client, Error};

/// The gateway adds this to the extensions of its calls, to get a large range as JSON.
#[derive(Clone)]
pub(super) struct AsJson {
    pub(super) method: MethodDescriptor,
    pub(super) converter: Converter,
}

/// Builds the response. It reads the first piece beforehand, so that an overloaded node responds with a plain error.
pub(super) async fn respond(
    range: LargeRange,
    as_json: Option<AsJson>,
    sender: Arc<Client>,
) -> Result<Response<Body>, Error> {
    let (content_type, head, tail) = match &as_json {
        None => {
            let head = [&[0_u8][..], &range.message_bytes.to_be_bytes()[..], &range.head[..]].concat();
            (GRPC_CONTENT_TYPE, Bytes::from(head), range.tail.clone())
        }
        Some(AsJson { method, .. }) => {
            let head = replace_ends(&json::to_text(method, range.head.clone())?, ("{", "}"), ("{", ",\"kvs\":["))?;
            let tail = replace_ends(&json::to_text(method, range.tail.clone())?, ("{", "}"), ("],", "}"))?;
            (HeaderValue::from_static(JSON), head, tail)
        }
    };
    let mut parts = Parts { range, as_json, sender, separator: "", tail: Some(tail) };
    let first = parts.next_part().await?.unwrap_or_default();
    let rest = stream::unfold(Some(parts), |parts: Option<Parts>| async move {
        let mut parts = parts?;
        let is_json = parts.as_json.is_some();
        match parts.next_part().await {
            Ok(Some(part)) => Some((Ok(Frame::data(part)), Some(parts))),
            Ok(None) if is_json => None,
            Ok(None) => Some((trailers(&Status::ok("")), None)),
            Err(error) if is_json => Some((Err(Status::from(error)), None)),
            Err(error) => Some((trailers(&Status::from(error)), None)),
        }
    });
    let start: [Result<Frame<Bytes>, Status>; 2] = [Ok(Frame::data(head)), Ok(Frame::data(first))];
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(start).chain(rest.fuse()))));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

/// The parts of a response that follow its head.
struct Parts {
    range: LargeRange,
    as_json: Option<AsJson>,
    sender: Arc<Client>,
    /// The JSON text before the next piece.
    separator: &'static str,
    tail: Option<Bytes>,
}

impl Parts {
    async fn next_part(&mut self) -> Result<Option<Bytes>, Error> {
        let Some((mut piece, _reservation)) = self.range.next_piece(&self.sender).await? else {
            return Ok(self.tail.take());
        };
        if let Some(AsJson { method, converter }) = self.as_json.clone() {
            let (bytes, separator) = (piece.len(), std::mem::replace(&mut self.separator, ","));
            let convert = move || replace_ends(&json::to_text(&method, piece)?, ("{\"kvs\":[", "]}"), (separator, ""));
            piece = converter.run(&self.sender, bytes, convert).await?;
        }
        // Wait for memory instead of failing at once, because the response may have begun.
        let service = &self.sender.store.service;
        let responses = service.memory().responses.for_account(self.sender.account());
        let reservation = responses.reserve(piece.len(), service.settings().request_timeout).await?;
        Ok(Some(reservation.attach(piece)))
    }
}

/// Replaces the beginning and the end of the JSON text of a message, to make it a part of a larger message.
fn replace_ends(text: &[u8], old: (&str, &str), new: (&str, &str)) -> Result<Bytes, Error> {
    let inner = text.strip_prefix(old.0.as_bytes()).and_then(|rest| rest.strip_suffix(old.1.as_bytes()));
    let inner = inner.ok_or_else(|| Error::Unknown("a part of the response has no JSON form".into()))?;
    Ok([new.0.as_bytes(), inner, new.1.as_bytes()].concat().into())
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use etcd_proto::{RangeRequest, RangeResponse};
    use http::{Request, Version};
    use http_body_util::{BodyExt, Full};
    use kv_api::mvcc::{Command, Op, Put};
    use serde_json::{Value, json};

    use super::*;
    use crate::server::{ENCODING, Server, direct};
    use crate::test_node::TestNode;

    fn put(node: &TestNode, key: u8, value: Bytes) {
        let put = Put { key: vec![b'k', key].into(), value: Some(value.into()), ..Put::default() };
        node.apply(Command::Op(Op::Put(put))).unwrap();
    }

    /// Creates a node whose first key has an empty value. The other keys share one value of `value_bytes`.
    fn node_with(keys: u8, value_bytes: usize) -> (TestNode, Server) {
        let (node, value) = (TestNode::new(), Bytes::from(vec![b'x'; value_bytes]));
        (0..keys).for_each(|key| put(&node, key, if key == 0 { Bytes::new() } else { value.clone() }));
        let server = Server::new(node.store.clone());
        (node, server)
    }

    fn grpc_range(request: http::request::Builder, limit: i64) -> Request<Body> {
        let range = RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
        let request = request.method("POST").uri("/etcdserverpb.KV/Range").version(Version::HTTP_2);
        request.header(CONTENT_TYPE, "application/grpc").body(Body::new(Full::new(direct::encode(&range)))).unwrap()
    }

    #[tokio::test]
    async fn a_range_over_64_mib_is_sent_in_pieces_at_one_revision() {
        let (node, server) = node_with(67, 1 << 20);
        let mut body = server.call(grpc_range(Request::builder(), 0), node.client.clone()).await.into_body();
        put(&node, 66, "changed".into());
        let (memory, mut message) = (node.store.service.memory(), Vec::new());
        let trailers = loop {
            let frame = body.frame().await.unwrap().unwrap();
            assert!(memory.responses.reserved_bytes() + memory.results.reserved_bytes() < 3 << 20);
            match frame.into_data() {
                Ok(data) => message.extend_from_slice(&data),
                Err(frame) => break frame.into_trailers().unwrap(),
            }
        };
        let response: RangeResponse = direct::decode(&message.into()).unwrap();
        assert_eq!(trailers["grpc-status"], "0");
        assert_eq!((response.kvs.len(), response.count, response.more), (67, 67, false));
        assert_eq!((response.kvs[66].value.len(), response.header.unwrap().revision), (1 << 20, 68));
    }

    #[tokio::test]
    async fn a_large_page_has_the_same_items_through_the_generated_server_and_as_json() {
        let (node, server) = node_with(9, 300_000);
        let call = async |request: Request<Body>| {
            server.call(request, node.client.clone()).await.into_body().collect().await.unwrap().to_bytes()
        };
        let message = call(grpc_range(Request::builder().header(ENCODING, "identity"), 8)).await;
        let response: RangeResponse = direct::decode(&message).unwrap();
        assert_eq!((response.kvs.len(), response.count, response.more), (8, 9, true));
        let range = json!({ "key": "aw==", "range_end": "bA==", "limit": 8 }).to_string();
        let text = call(Request::post("/v3/kv/range").body(Body::new(range)).unwrap()).await;
        let page: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((&page["count"], &page["more"]), (&json!("9"), &json!(true)));
        assert_eq!(page["header"]["revision"], "10");
        assert_eq!(page["kvs"].as_array().unwrap().len(), 8);
        assert!(page["kvs"][7]["value"] == "eHh4".repeat(100_000));
    }
}
