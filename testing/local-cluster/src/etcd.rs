//! Connections and requests for etcd's gRPC API, without TLS.

use std::net::SocketAddr;

use etcd_proto::compare::{Operand, Target};
use etcd_proto::request_op::Request;
use etcd_proto::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use hyper::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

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
