//! Requests about members and leadership.

use std::time::Duration;

use kv_client::protocol::{ErrorCode, MemberRequest};
use kv_client::{HttpClient, HttpError, Removal};
use serde_json::{Value, json};

use super::node::{Action, ClosedPort, FakeHttpNode};

/// Longer than any of this takes.
const LONG: Duration = Duration::from_secs(10);

fn client_of(nodes: &[&FakeHttpNode]) -> HttpClient {
    HttpClient::new(nodes.iter().map(|node| node.endpoint())).unwrap()
}

fn members(version: u64, behind: Option<u64>) -> Value {
    json!({
        "version": version, "changing": false, "leader_id": 2, "cluster_id": "0c", "members": [{
            "id": 2, "address": "127.0.0.1:7002", "store": "0b", "voter": true, "outgoing": false,
            "matched_index": behind.map(|_| 9), "behind": behind,
        }],
    })
}

fn added(version: u64) -> Value {
    let mut body = members(version, Some(0));
    body["founders"] = json!([{"id": 2, "address": "127.0.0.1:7002", "store": "0b"}]);
    body["restored_from"] = Value::Null;
    body
}

fn fourth() -> MemberRequest {
    MemberRequest {
        id: 4,
        address: Some("127.0.0.1:7004".into()),
        store: Some("0d".into()),
        ..MemberRequest::default()
    }
}

#[tokio::test]
async fn the_members_are_read_from_the_leader() {
    let leader = FakeHttpNode::start([Action::ok(members(3, Some(7)))]).await;
    let location = format!("http://{}/v1/members?redirect=1", leader.endpoint());
    let follower = FakeHttpNode::start([Action::Redirect(location)]).await;
    let reply = client_of(&[&follower]).members(LONG).await.unwrap();
    assert_eq!((reply.version, reply.members[0].behind), (3, Some(7)));
    assert_eq!(follower.seen()[0].line, "GET /v1/members?redirect=1");
    assert_eq!(leader.seen()[0].line, "GET /v1/members?redirect=1");
}

#[tokio::test]
async fn the_members_are_read_from_any_node_if_the_leader_is_unreachable() {
    let gone = ClosedPort::new();
    for first in [Action::error(503, "no_leader"), Action::Redirect(format!("http://{}/v1/members", gone.endpoint()))] {
        let node = FakeHttpNode::start([first, Action::ok(members(3, None))]).await;
        let reply = client_of(&[&node]).members(LONG).await.unwrap();
        assert_eq!(reply.members[0].behind, None);
        assert_eq!(node.seen()[1].line, "GET /v1/members");
    }
}

#[tokio::test]
async fn a_second_redirect_is_not_followed() {
    let closed = ClosedPort::new();
    let second = FakeHttpNode::start([Action::Redirect(format!("http://{}/", closed.endpoint()))]).await;
    let there = Action::Redirect(format!("http://{}/v1/members?redirect=1", second.endpoint()));
    let first = FakeHttpNode::start([there, Action::ok(members(3, None))]).await;
    assert_eq!(client_of(&[&first]).members(LONG).await.unwrap().members[0].behind, None);
    assert_eq!((first.seen().len(), second.seen().len()), (2, 1));
}

#[tokio::test]
async fn a_repeated_member_request_is_identical() {
    let (disconnecting, healthy) =
        (FakeHttpNode::start([Action::Disconnect]).await, FakeHttpNode::start([Action::ok(added(4))]).await);
    let reply = client_of(&[&disconnecting, &healthy]).add_member(&fourth(), LONG).await.unwrap();
    assert_eq!((reply.members.version, reply.founders.len()), (4, 1));
    let (first, second) = (&disconnecting.seen()[0], &healthy.seen()[0]);
    assert_eq!(first.line, "POST /v1/members");
    assert_eq!((&first.line, &first.body), (&second.line, &second.body));
    let body: Value = serde_json::from_slice(&first.body).unwrap();
    assert_eq!(body, json!({"id": 4, "address": "127.0.0.1:7004", "store": "0d", "learner": false}));
}

#[tokio::test]
async fn a_rejected_change_is_final_and_has_its_code() {
    for (status, code) in [
        (409, ErrorCode::LearnerLags),
        (409, ErrorCode::ChangePending),
        (409, ErrorCode::IdInUse),
        (409, ErrorCode::NoLiveMajority),
        (412, ErrorCode::MembersChanged),
        (400, ErrorCode::BadInput),
    ] {
        let name = serde_json::to_value(code).unwrap();
        let node = FakeHttpNode::start([Action::error(status, name.as_str().unwrap()), Action::ok(added(4))]).await;
        let error = client_of(&[&node]).add_member(&fourth(), LONG).await.unwrap_err();
        assert_eq!((error.code(), node.seen().len()), (Some(code), 1), "{error}");
    }
}

#[tokio::test]
async fn removing_a_missing_member_is_not_an_error() {
    let node = FakeHttpNode::start([Action::ok(members(5, None)), Action::error(404, "not_found")]).await;
    let client = client_of(&[&node]);
    let Removal::Done(left) = client.remove_member(4, LONG).await.unwrap() else { panic!("not removed") };
    assert_eq!(left.version, 5);
    assert_eq!(client.remove_member(4, LONG).await, Ok(Removal::NoMember));
    assert_eq!(node.seen()[1].line, "DELETE /v1/members/4");
}

#[tokio::test]
async fn leadership_is_transferred_to_a_named_voter_or_to_any() {
    let done = || Action::ok(json!({"leader_id": 3}));
    let node = FakeHttpNode::start([done(), done()]).await;
    let client = client_of(&[&node]);
    assert_eq!(client.transfer(Some(3), LONG).await.unwrap().leader_id, Some(3));
    assert_eq!(client.transfer(None, LONG).await.unwrap().leader_id, Some(3));
    let lines: Vec<String> = node.seen().into_iter().map(|seen| seen.line).collect();
    assert_eq!(lines, ["POST /v1/leader/transfer?to=3", "POST /v1/leader/transfer"]);
}

#[tokio::test]
async fn a_failed_transfer_is_not_retried() {
    let (node, other) =
        (FakeHttpNode::start([Action::error(503, "transfer_failed")]).await, FakeHttpNode::start([]).await);
    let error = client_of(&[&node, &other]).transfer(Some(3), LONG).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::TransferFailed));
    assert_eq!((node.seen().len(), other.seen().len()), (1, 0));
}

#[tokio::test]
async fn a_transfer_with_a_lost_response_is_repeated_only_if_it_names_a_node() {
    let (disconnecting, healthy) = (
        FakeHttpNode::start([Action::Disconnect]).await,
        FakeHttpNode::start([Action::ok(json!({"leader_id": 3}))]).await,
    );
    let error = client_of(&[&disconnecting, &healthy]).transfer(None, LONG).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }), "{error}");
    assert_eq!(healthy.seen().len(), 0);
    let disconnecting = FakeHttpNode::start([Action::Disconnect]).await;
    assert_eq!(client_of(&[&disconnecting, &healthy]).transfer(Some(3), LONG).await.unwrap().leader_id, Some(3));
}
