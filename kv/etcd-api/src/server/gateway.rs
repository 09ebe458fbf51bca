//! The JSON gateway. It turns each request into a gRPC call within this process, whatever its content type.
//!
//! Each response of a stream is one line and one chunk: etcd3gw parses chunks, other clients parse lines.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use kv_api::protocol::BUFFERING_HEADER;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::json;
use tonic::body::Body;
use tonic::{Status, Streaming};

use super::converter::Converter;
use super::json::{self, EncodedMessages};
use super::json_splitter::JsonSplitter;
use super::memory::Memory;
use super::methods::{self, Kind, Method};
use super::monitoring::{Checks, is_monitoring_path};
use super::pieces::AsJson;
use super::responses::{JSON, TEXT, failure, respond, whole};
use super::{HAS_LEADER, Server, field_count};
use crate::{Client, ETCD_VERSION, REQUEST_BYTES_MAX};

/// The maximum size of a JSON request: the largest request in base64, plus the names of its fields.
const JSON_BYTES_MAX: usize = REQUEST_BYTES_MAX * 3 / 2;

impl Server {
    pub(super) async fn call_json(&self, request: Request<Body>, sender: Arc<Client>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let (path, verb) = (head.uri.path(), head.method.as_str());
        let method = Method::at_json_path(path);
        if let (Some(method), "POST") = (method, verb) {
            let format = if method.kind.is_stream() { json::stream_error } else { json::error };
            let outcome = self.transcode(method, Request::from_parts(head, body), sender).await;
            return outcome.unwrap_or_else(|status| failure(status, format));
        }
        // Drain the body, because an unread body would close the connection. Its content does not matter.
        let _ = self.memory.read(body, 0, &sender).await;
        if let (Some(checks), "GET" | "HEAD") = (Checks::at(path), verb) {
            return self.run_checks(checks, head.uri.query().unwrap_or_default()).await;
        }
        match (path, verb) {
            ("/version", "GET" | "HEAD") => version(),
            ("/health", "GET" | "HEAD") => self.health(head.uri.query().unwrap_or_default()).await,
            ("/metrics", "GET" | "HEAD") => self.metrics(&head.headers, &sender),
            ("/version", _) => plain(StatusCode::METHOD_NOT_ALLOWED),
            _ if method.is_some() || is_monitoring_path(path) => plain(StatusCode::METHOD_NOT_ALLOWED),
            _ => match methods::unsupported_at(path) {
                Some(name) => failure(methods::unimplemented(name).into(), json::error),
                None => plain(StatusCode::NOT_FOUND),
            },
        }
    }

    async fn transcode(
        &self,
        method: Method,
        request: Request<Body>,
        sender: Arc<Client>,
    ) -> Result<Response<Body>, Status> {
        let Method { service, name, kind } = method;
        let descriptor = json::describe(method).ok_or_else(|| methods::unimplemented(name))?;
        let mut call = Request::post(format!("/{service}/{name}"));
        if let Some(value) = request.headers().get("grpc-metadata-hasleader") {
            call = call.header(HAS_LEADER, value);
        }
        let (body, _reservation) = if kind == Kind::Bidirectional {
            (request_stream(descriptor.input(), request.into_body()), Default::default())
        } else {
            let (text, reservation) = self.memory.read(request.into_body(), JSON_BYTES_MAX, &sender).await?;
            let (input, bytes) = (descriptor.input(), text.len());
            let message = self.converter.run(&sender, bytes, move || json::to_grpc(&input, &text)).await?;
            field_count::check(method, &message)?;
            (Body::new(Full::new(message)), reservation)
        };
        let as_json = AsJson { method: descriptor.clone(), converter: self.converter.clone() };
        let call = call.extension(as_json).body(body).map_err(json::invalid)?;
        let (head, body) = self.dispatch(method, call, sender.clone()).await?.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        if head.headers.get(CONTENT_TYPE).is_some_and(|content_type| content_type == JSON) {
            // A large range is already JSON.
            return Ok(Response::from_parts(head, body));
        }
        let messages = Streaming::new_response(EncodedMessages, body, head.status, None, Some(usize::MAX));
        let (memory, converter) = (self.memory.clone(), self.converter.clone());
        let mut responses = Responses { messages, descriptor, memory, converter, sender, kind };
        // The first response decides the HTTP status.
        Ok(match responses.next().await? {
            Some(first) if kind.is_stream() => {
                let mut response = respond(StatusCode::OK, JSON, responses.into_lines(first));
                response.headers_mut().insert(BUFFERING_HEADER, HeaderValue::from_static("no"));
                response
            }
            only => respond(StatusCode::OK, JSON, whole(only.unwrap_or_default())),
        })
    }

    async fn health(&self, query: &str) -> Response<Body> {
        let has = |wanted: &str| query.split('&').any(|parameter| parameter == wanted);
        let mut alarms = self.store.service.read().alarms().into_iter().map(|alarm| alarm.kind.name());
        let outcome = match alarms.find(|name| !has(&format!("exclude={name}"))) {
            Some(name) => Err(format!("ALARM {name}")),
            None if has("serializable=true") => Ok(()),
            None => self.health.check(&self.store).await.map_err(|error| error.to_string()),
        };
        let (status, response) = match outcome {
            Ok(()) => (StatusCode::OK, json!({ "health": "true", "reason": "" })),
            Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, json!({ "health": "false", "reason": reason })),
        };
        respond(status, JSON, whole(response.to_string()))
    }
}

/// Converts the JSON values in `body` to gRPC messages, each as soon as it is complete.
fn request_stream(descriptor: MessageDescriptor, body: Body) -> Body {
    let frames = stream::try_unfold((descriptor, body, JsonSplitter::default()), |state| async move {
        let (descriptor, mut body, mut text): (MessageDescriptor, Body, JsonSplitter) = state;
        let Some(request) = next_message(&mut body, &mut text).await? else { return Ok::<_, Status>(None) };
        Ok(Some((Frame::data(json::to_grpc(&descriptor, &request)?), (descriptor, body, text))))
    });
    Body::new(StreamBody::new(frames))
}

/// Returns the text of the next message. `text` holds what was read from `body` and not yet returned.
async fn next_message(body: &mut Body, text: &mut JsonSplitter) -> Result<Option<Bytes>, Status> {
    loop {
        if let Some(message) = text.next_message()? {
            return Ok(Some(message));
        }
        match body.frame().await {
            Some(frame) => text.push(&frame?.into_data().unwrap_or_default()),
            None if text.is_empty() => return Ok(None),
            None => return Err(json::invalid("it ends within a message").into()),
        }
    }
}

/// The responses of a call, as JSON.
struct Responses {
    messages: Streaming<Bytes>,
    descriptor: MethodDescriptor,
    memory: Memory,
    converter: Converter,
    sender: Arc<Client>,
    kind: Kind,
}

impl Responses {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(encoded) = self.messages.message().await? else { return Ok(None) };
        // The message is a copy, which may have to wait for its conversion.
        let encoded = self.memory.hold(encoded, self.kind, &self.sender)?;
        let (descriptor, bytes) = (self.descriptor.clone(), encoded.len());
        let text = self.converter.run(&self.sender, bytes, move || json::to_text(&descriptor, encoded)).await?;
        Ok(Some(self.memory.hold(text, self.kind, &self.sender)?))
    }

    fn into_lines(self, first: Bytes) -> Body {
        let rest = stream::unfold(Some(self), |responses| async {
            let mut responses = responses?;
            match responses.next().await {
                Ok(line) => Some((line?, Some(responses))),
                Err(status) => Some((json::stream_error(&status).into(), None)),
            }
        });
        let lines = stream::iter([first]).chain(rest.fuse());
        Body::new(StreamBody::new(lines.map(|line| Ok::<_, Status>(Frame::data(line)))))
    }
}

fn version() -> Response<Body> {
    let cluster = format!("{}0", ETCD_VERSION.trim_end_matches(char::is_numeric));
    respond(StatusCode::OK, JSON, whole(json!({ "etcdserver": ETCD_VERSION, "etcdcluster": cluster }).to_string()))
}

fn plain(status: StatusCode) -> Response<Body> {
    respond(status, TEXT, whole(format!("{}\n", status.canonical_reason().unwrap_or_default())))
}
