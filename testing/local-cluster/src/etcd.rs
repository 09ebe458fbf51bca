//! Connections and requests for etcd's gRPC API, without TLS.

use std::net::SocketAddr;

use bytes::Bytes;
use etcd_proto::compare::{Operand, Target};
use etcd_proto::request_op::Request;
use etcd_proto::watch_client::WatchClient;
use etcd_proto::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    watch_request,
};
use futures_util::{StreamExt, stream};
use hyper::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tonic::Status;

/// One HTTP/2 connection. It opens with the first call, and again after it broke.
pub type Channel = Client<HttpConnector, tonic::body::Body>;

/// Returns a new channel to a node, and the origin that a generated client needs with it.
pub fn channel(address: SocketAddr) -> (Channel, Uri) {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let origin = format!("http://{address}").parse().unwrap_or_else(|error| unreachable!("{address}: {error}"));
    (Client::builder(TokioExecutor::new()).http2_only(true).build(connector), origin)
}

/// Returns the request that sets a key's value.
pub fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

/// Returns the request that reads a key linearizably.
pub fn range_request(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

/// Returns the request that deletes a key.
pub fn delete_request(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() }
}

/// Returns the transaction that writes `to` if the key's value is `from`, and otherwise reads the key. `None` stands for
/// a key that does not exist.
pub fn compare_and_swap(key: &str, from: Option<String>, to: &str) -> TxnRequest {
    let (target, operand) = match from {
        Some(value) => (Target::Value, Operand::Value(value.into())),
        None => (Target::Version, Operand::Version(0)),
    };
    let (target, operand) = (target.into(), Some(operand));
    TxnRequest {
        compare: vec![Compare { key: key.to_owned().into(), target, operand, ..Compare::default() }],
        success: vec![RequestOp { request: Some(Request::RequestPut(put_request(key, to))) }],
        failure: vec![RequestOp { request: Some(Request::RequestRange(range_request(key))) }],
    }
}

/// Opens a connection with one watch for each key, from a revision on. Returns once each watch has received `events` events,
/// and then disconnects. The wait has no time limit.
///
/// # Errors
/// The status of the call, or `Aborted` if the node ends a watch or sends it the event of another key.
pub async fn resume_watches(address: SocketAddr, keys: &[Bytes], revision: i64, events: usize) -> Result<(), Status> {
    let create = |(watch_id, key): (i64, &Bytes)| {
        let watch = WatchCreateRequest { key: key.clone(), start_revision: revision, watch_id, ..Default::default() };
        WatchRequest { request: Some(watch_request::Request::CreateRequest(watch)) }
    };
    let requests: Vec<_> = (1..).zip(keys).map(create).collect();
    let (channel, origin) = channel(address);
    let mut client = WatchClient::with_origin(channel, origin);
    let mut responses = client.watch(stream::iter(requests).chain(stream::pending())).await?.into_inner();
    let mut missing = vec![events; keys.len()];
    while missing.iter().any(|count| *count > 0) {
        let response = responses.message().await?.filter(|response| !response.canceled);
        let response = response.ok_or_else(|| Status::aborted("the node has ended a watch"))?;
        for event in response.events {
            let at = usize::try_from(response.watch_id - 1).ok();
            let at = at.filter(|at| keys.get(*at) == event.kv.as_ref().map(|found| &found.key));
            let left = at.and_then(|at| missing.get_mut(at));
            let left = left.ok_or_else(|| Status::aborted("a watch has received the event of another key"))?;
            *left = left.saturating_sub(1);
        }
    }
    Ok(())
}
