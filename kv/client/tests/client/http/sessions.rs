//! Writes in a session are sent again under the same number if a response is lost.

use std::time::Duration;

use kv_client::protocol::ErrorCode;
use kv_client::{HttpClient, HttpError, HttpSession, Txn, WriteOptions};
use serde_json::json;

use super::node::{Action, FakeHttpNode, Seen};

const TIMEOUT: Duration = Duration::from_secs(10);
const ID: &str = "000102030405060708090a0b0c0d0e0f";

fn written() -> Action {
    Action::ok(json!({"version": 1, "revision": 1}))
}

/// The response of a node that has opened or renewed the session.
fn alive(ttl_ms: u64, next_request: u64) -> Action {
    Action::ok(json!({"session": ID, "ttl_ms": ttl_ms, "next_request": next_request}))
}

/// A node that renews the session, and then does this.
async fn first_node(actions: impl IntoIterator<Item = Action>) -> FakeHttpNode {
    FakeHttpNode::start([alive(60_000, 1)].into_iter().chain(actions)).await
}

/// A session that was opened elsewhere. The first node renews it.
async fn session(nodes: &[&FakeHttpNode]) -> HttpSession {
    let client = HttpClient::new(nodes.iter().map(|node| node.endpoint())).unwrap();
    client.resume_session(ID.parse().unwrap(), None, TIMEOUT).await.unwrap()
}

async fn put(session: &HttpSession, timeout: Duration) -> Result<u64, HttpError> {
    let options = WriteOptions { timeout, ..WriteOptions::default() };
    session.put(b"k", "v".into(), options).await.map(|reply| reply.version)
}

fn tag(seen: &Seen) -> [&str; 3] {
    ["quorate-session", "quorate-request", "quorate-acked-below"].map(|name| seen.headers[name].to_str().unwrap())
}

#[tokio::test]
async fn a_write_with_a_lost_response_is_repeated_elsewhere_under_its_number() {
    for failure in [Action::Disconnect, Action::error(504, "unknown_outcome")] {
        let (failing, healthy) = (first_node([failure]).await, FakeHttpNode::start([written(), written()]).await);
        let session = session(&[&failing, &healthy]).await;
        assert_eq!(put(&session, TIMEOUT).await, Ok(1));
        assert_eq!(put(&session, TIMEOUT).await, Ok(1));
        assert_eq!(tag(&failing.seen()[1]), [ID, "1", "1"]);
        assert_eq!(tag(&healthy.seen()[0]), [ID, "1", "1"]);
        assert_eq!(tag(&healthy.seen()[1]), [ID, "2", "2"]);
    }
}

#[tokio::test]
async fn a_write_does_not_wait_for_a_hanging_node_until_its_timeout() {
    let (hung, healthy) = (first_node([Action::Hang]).await, FakeHttpNode::start([written()]).await);
    assert_eq!(put(&session(&[&hung, &healthy]).await, Duration::from_secs(3)).await, Ok(1));
}

#[tokio::test]
async fn a_write_succeeds_if_every_node_needs_more_than_a_third_of_its_timeout() {
    let slow = || [Action::Delay { after: Duration::from_millis(2200), action: Box::new(written()) }];
    let nodes = [first_node(slow()).await, FakeHttpNode::start(slow()).await, FakeHttpNode::start(slow()).await];
    assert_eq!(put(&session(&nodes.each_ref()).await, Duration::from_secs(6)).await, Ok(1));
}

#[tokio::test]
async fn the_next_write_begins_behind_the_nodes_that_have_used_up_the_timeout() {
    let (first, second) = (first_node([Action::Hang, Action::Hang]).await, FakeHttpNode::start([Action::Hang]).await);
    let healthy = FakeHttpNode::start([written()]).await;
    let session = session(&[&first, &second, &healthy]).await;
    assert!(matches!(put(&session, Duration::from_secs(2)).await, Err(HttpError::Unknown { .. })));
    assert_eq!(put(&session, TIMEOUT).await, Ok(1));
    assert_eq!([&first, &second].map(|node| node.seen().len()), [2, 1], "a hanging node was asked again");
}

#[tokio::test]
async fn an_unknown_outcome_stays_unknown_after_later_rejections() {
    let rejected = vec![Action::error(503, "no_leader"); 100];
    let node = first_node([Action::Disconnect].into_iter().chain(rejected)).await;
    let error = put(&session(&[&node]).await, Duration::from_millis(100)).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }), "{error}");
}

#[tokio::test]
async fn an_ended_session_leaves_the_outcome_of_an_earlier_copy_unknown() {
    for code in ["session_expired", "request_forgotten"] {
        let node = first_node([Action::Disconnect, Action::error(409, code)]).await;
        let error = put(&session(&[&node]).await, TIMEOUT).await.unwrap_err();
        assert!(matches!(&error, HttpError::Unknown { reason } if reason.contains(code)), "{error}");
        // The first copy's answer is definite.
        let node = first_node([Action::error(409, code)]).await;
        assert!(matches!(put(&session(&[&node]).await, TIMEOUT).await, Err(HttpError::Api { status: 409, .. })));
    }
}

#[tokio::test]
async fn a_version_mismatch_on_a_retry_is_the_first_copys_result() {
    let node = first_node([Action::Disconnect, Action::error(412, "version_mismatch")]).await;
    let error = put(&session(&[&node]).await, TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::VersionMismatch));
}

#[tokio::test]
async fn a_rejection_by_another_node_leaves_the_outcome_of_an_earlier_copy_unknown() {
    let compacted = json!({"error": "compacted", "message": "m", "leader": null, "first_revision": 9}).to_string();
    let rejections = [
        ("bad_input", Action::error(400, "bad_input")),
        ("too_large", Action::error(413, "too_large")),
        ("unsupported", Action::error(501, "unsupported")),
        ("not_found", Action::error(404, "not_found")),
        ("revision 9", Action::Response { status: 410, headers: vec![], body: compacted }),
    ];
    for (word, rejection) in rejections {
        let (failing, other) = (first_node([Action::Disconnect]).await, FakeHttpNode::start([rejection.clone()]).await);
        let error = put(&session(&[&failing, &other]).await, TIMEOUT).await.unwrap_err();
        assert!(matches!(&error, HttpError::Unknown { reason } if reason.contains(word)), "{word}: {error}");
        // The first copy's answer is definite.
        let node = first_node([rejection]).await;
        let error = put(&session(&[&node]).await, TIMEOUT).await.unwrap_err();
        assert!(error.code().is_some(), "{word}: {error}");
    }
}

#[tokio::test]
async fn a_write_whose_proxy_has_lost_the_node_may_have_been_applied() {
    for status in 502..=504 {
        let lost = Action::Response { status, headers: vec![], body: "<html>Bad Gateway</html>".into() };
        let node = first_node([lost.clone(), written(), lost]).await;
        assert_eq!(put(&session(&[&node]).await, TIMEOUT).await, Ok(1));
        let client = HttpClient::new([node.endpoint()]).unwrap();
        let outcome = client.put(b"k", "v".into(), WriteOptions::default()).await;
        assert!(matches!(outcome, Err(HttpError::Unknown { .. })), "{status}: {outcome:?}");
    }
}

#[tokio::test]
async fn a_timed_out_write_is_acknowledged_so_it_cannot_be_applied_later() {
    let node = first_node([Action::Hang, written()]).await;
    let session = session(&[&node]).await;
    assert!(put(&session, Duration::from_millis(100)).await.is_err());
    assert_eq!(put(&session, TIMEOUT).await, Ok(1));
    assert_eq!(tag(&node.seen()[2]), [ID, "2", "2"]);
}

#[tokio::test]
async fn a_transaction_has_a_session_number() {
    let reply = Action::ok(json!({"succeeded": true, "revision": 4, "results": []}));
    let node = first_node([Action::Disconnect, reply]).await;
    assert!(session(&[&node]).await.txn(&Txn::default(), TIMEOUT).await.unwrap().succeeded);
    assert_eq!(tag(&node.seen()[2]), [ID, "1", "1"]);
}

#[tokio::test]
async fn a_session_is_opened_renewed_and_closed_under_the_clusters_id() {
    let ended = Action::ok(json!({"ended": true, "revision": 7}));
    let node = FakeHttpNode::start([Action::Disconnect, alive(1000, 1), alive(1000, 9), ended]).await;
    let client = HttpClient::new([node.endpoint()]).unwrap();
    let session = client.open_session(Duration::from_millis(10), TIMEOUT).await.unwrap();
    assert_eq!((session.id().to_string(), session.ttl()), (ID.to_owned(), Duration::from_secs(1)));
    session.keep_alive(TIMEOUT).await.unwrap();
    assert!(session.close(TIMEOUT).await.unwrap().ended);
    let lines: Vec<String> = node.seen().into_iter().map(|seen| seen.line).collect();
    let path = format!("/v1/sessions/{ID}");
    let expected =
        ["POST /v1/sessions", "POST /v1/sessions", &format!("POST {path}/keep-alive"), &format!("DELETE {path}")];
    assert_eq!(lines, expected);
    assert_eq!(node.seen()[0].body, json!({"ttl_ms": 10}).to_string());
}

#[tokio::test]
async fn a_resumed_session_goes_on_with_the_numbers_that_the_cluster_names() {
    let node = FakeHttpNode::start([alive(60_000, 4096), written()]).await;
    put(&session(&[&node]).await, TIMEOUT).await.unwrap();
    assert_eq!(tag(&node.seen()[1]), [ID, "4096", "4096"]);
}

#[tokio::test]
async fn an_ephemeral_put_sends_its_parameter() {
    let node = first_node([written()]).await;
    let options = WriteOptions { ephemeral: true, ..WriteOptions::default() };
    let session = session(&[&node]).await;
    assert!(!session.has_ephemeral_keys());
    session.put(b"k", "v".into(), options).await.unwrap();
    assert!(session.has_ephemeral_keys());
    assert_eq!(node.seen()[1].line, "PUT /v1/kv/k?ephemeral=1");
}

#[tokio::test]
async fn keep_returns_when_the_session_has_expired() {
    let node = FakeHttpNode::start([alive(900, 1), alive(900, 1), Action::error(409, "session_expired")]).await;
    let error = session(&[&node]).await.keep().await;
    assert_eq!((error.code(), node.seen().len()), (Some(ErrorCode::SessionExpired), 3));
}

#[tokio::test]
async fn keep_tries_again_until_the_earliest_expiry() {
    let rejection = Action::error(500, "internal");
    let node =
        FakeHttpNode::start([alive(3000, 1), rejection.clone(), rejection, Action::error(409, "session_expired")])
            .await;
    let session = session(&[&node]).await;
    assert!(session.time_left() < Duration::from_millis(2971), "a node's clock may run 1 % faster");
    assert_eq!(session.keep().await.code(), Some(ErrorCode::SessionExpired));
}

#[tokio::test]
async fn a_session_is_confirmed_from_when_the_renewal_was_sent() {
    let delay = Duration::from_millis(50);
    let node = FakeHttpNode::start([Action::Delay { after: delay, action: Box::new(alive(900, 1)) }]).await;
    let client = HttpClient::new([node.endpoint()]).unwrap();
    let session = client.open_session(Duration::from_millis(900), TIMEOUT).await.unwrap();
    assert!(session.confirmed().elapsed() >= delay);
}
