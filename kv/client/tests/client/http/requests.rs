//! The requests that each method sends, and how it reads the responses.

use std::time::Duration;

use kv_client::protocol::{BallotReply, Consistency, RoleReply};
use kv_client::{
    Compare, Deleted, Expect, HttpClient, HttpError, Operation, OperationResult, ReadOptions, ScanRequest, Txn, Value,
    WriteOptions, Written,
};
use serde_json::json;

use super::node::{Action, FakeHttpNode};

fn client(node: &FakeHttpNode) -> HttpClient {
    HttpClient::new([node.endpoint()]).unwrap()
}

fn written() -> Action {
    Action::ok(json!({"version": 2, "revision": 7}))
}

fn expecting(expect: Expect) -> WriteOptions {
    WriteOptions { expect, ..WriteOptions::default() }
}

#[tokio::test]
async fn a_put_sends_the_raw_value_and_the_encoded_key() {
    let node = FakeHttpNode::start([written()]).await;
    let reply = client(&node).put(b"a/b \xff", "value".into(), WriteOptions::default()).await.unwrap();
    assert_eq!(reply, Written { version: 2, revision: 7 });
    let seen = &node.seen()[0];
    assert_eq!((seen.line.as_str(), &seen.body[..]), ("PUT /v1/kv/a%2Fb%20%FF", &b"value"[..]));
}

#[tokio::test]
async fn each_condition_has_its_own_parameter_or_header() {
    let node = FakeHttpNode::start([written(), written(), written()]).await;
    let client = client(&node);
    client.put(b"k", "v".into(), expecting(Expect::Version(0))).await.unwrap();
    client.append(b"k", "v".into(), expecting(Expect::ModRevision(9))).await.unwrap();
    client.put(b"k", "v".into(), expecting(Expect::ModRevision(0))).await.unwrap();
    let seen = node.seen();
    assert_eq!(seen[0].line, "PUT /v1/kv/k?expect_version=0");
    assert_eq!(
        (seen[1].line.as_str(), &seen[1].headers["if-match"]),
        ("POST /v1/kv/k/append", &"\"9\"".parse().unwrap())
    );
    assert_eq!((seen[2].line.as_str(), &seen[2].headers["if-none-match"]), ("PUT /v1/kv/k", &"*".parse().unwrap()));
}

#[tokio::test]
async fn a_get_returns_the_value_and_the_numbers_in_the_headers() {
    let headers = vec![("etag", "\"5\""), ("quorate-version", "3"), ("quorate-revision", "11")];
    let node = FakeHttpNode::start([Action::Response { status: 200, headers, body: "value".into() }]).await;
    let options = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let value = client(&node).get(b"k", options).await.unwrap();
    assert_eq!(value, Some(Value { value: "value".into(), version: 3, mod_revision: 5, revision: 11 }));
    assert_eq!(node.seen()[0].line, "GET /v1/kv/k?consistency=stale");
}

#[tokio::test]
async fn a_missing_key_is_none_and_a_missing_path_is_an_error() {
    let no_path = Action::Response { status: 404, headers: vec![], body: "no such page".into() };
    let node = FakeHttpNode::start([Action::error(404, "not_found"), no_path]).await;
    assert_eq!(client(&node).get(b"k", ReadOptions::default()).await, Ok(None));
    let error = client(&node).get(b"k", ReadOptions::default()).await.unwrap_err();
    assert!(matches!(error, HttpError::Api { status: 404, ref message, .. } if message == "no such page"), "{error}");
}

#[tokio::test]
async fn a_response_without_the_expected_headers_is_invalid() {
    let node = FakeHttpNode::start([Action::Response { status: 200, headers: vec![], body: "value".into() }]).await;
    let error = client(&node).get(b"k", ReadOptions::default()).await.unwrap_err();
    assert!(matches!(error, HttpError::InvalidReply { .. }), "{error}");
}

#[tokio::test]
async fn a_delete_says_whether_the_key_existed() {
    let node = FakeHttpNode::start([Action::ok(json!({"deleted": false, "revision": 7}))]).await;
    let reply = client(&node).delete(b"k", WriteOptions::default()).await.unwrap();
    assert_eq!(reply, Deleted { deleted: false, revision: 7 });
    assert_eq!(node.seen()[0].line, "DELETE /v1/kv/k");
}

#[tokio::test]
async fn a_scan_sends_its_range_and_limit() {
    let item = json!({"key": "YQ==", "value": "MQ==", "version": 1, "create_revision": 1, "mod_revision": 1});
    let node = FakeHttpNode::start([Action::ok(json!({"items": [item], "more": true, "revision": 9}))]).await;
    let request =
        ScanRequest { start: Some("a&b".into()), end: Some("c".into()), limit: Some(1), ..ScanRequest::default() };
    let reply = client(&node).scan(&request, ReadOptions::default()).await.unwrap();
    assert_eq!((reply.items[0].key.clone(), reply.more, reply.revision), ("a".into(), true, 9));
    assert_eq!(node.seen()[0].line, "GET /v1/kv?start=a%26b&end=c&limit=1&consistency=linearizable");
}

#[tokio::test]
async fn a_transaction_is_sent_as_json() {
    let body = json!({"succeeded": false, "revision": 4, "results": [{"op": "get", "item": null}]});
    let node = FakeHttpNode::start([Action::ok(body)]).await;
    let request = Txn::new().when(Compare::version("k", 1)).otherwise(Operation::get("k"));
    let reply = client(&node).txn(&request, Duration::from_secs(5)).await.unwrap();
    assert_eq!((reply.succeeded, reply.results), (false, vec![OperationResult::Got { item: None }]));
    let seen = &node.seen()[0];
    assert_eq!(serde_json::from_slice::<Txn>(&seen.body).unwrap(), request);
    assert_eq!(seen.headers["content-type"], "application/json");
}

#[tokio::test]
async fn a_status_is_read_with_every_field() {
    let body = json!({
        "engine": "raft", "node_id": 1, "cluster_id": "00ff", "role": "leader", "leader_id": 1,
        "ballot": {"round": 3, "node": 1}, "commit_index": 9, "applied_index": 8, "last_index": 10,
        "quorums": {"write": {"size": 1, "failures_tolerated": 0}, "election": {"size": 1, "failures_tolerated": 0}},
        "snapshot_index": 0, "members_version": 2, "members_changing": false, "members": [{
            "id": 1, "address": "127.0.0.1:7001", "store": "0a", "voter": true, "outgoing": false,
            "matched_index": 10, "behind": 0,
        }],
        "placement": {"round_trips_us": {}, "put_latencies_us": {}},
        "something_newer": 1,
    });
    let node = FakeHttpNode::start([Action::ok(body)]).await;
    let status = client(&node).status(Duration::from_secs(5)).await.unwrap();
    assert_eq!((status.role, status.ballot), (RoleReply::Leader, BallotReply { round: 3, node: 1 }));
    assert_eq!((status.leader_id, status.members.len()), (Some(1), 1));
}

#[tokio::test]
async fn connections_are_reused() {
    let node = FakeHttpNode::start([written(), written(), written()]).await;
    let client = client(&node);
    for _ in 0..3 {
        client.put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
    }
    assert_eq!(node.connections(), 1);
}

#[tokio::test]
async fn an_empty_key_is_rejected_without_a_request() {
    let node = FakeHttpNode::start([]).await;
    assert_eq!(client(&node).get(b"", ReadOptions::default()).await, Err(HttpError::EmptyKey));
    assert_eq!(node.connections(), 0);
}
