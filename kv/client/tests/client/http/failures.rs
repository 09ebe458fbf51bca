//! Which endpoint the client tries next, and when it must not send a request again.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kv_client::protocol::ErrorCode;
use kv_client::{HttpClient, HttpError, ReadOptions, WriteOptions};
use serde_json::json;
use tokio::time::timeout;

use super::node::{Action, ClosedPort, FakeHttpNode};

/// Long enough to send a request over loopback, short enough to wait for.
const SHORT: Duration = Duration::from_millis(100);

/// More than the client tries in a test.
const ROUNDS: usize = 100;

fn written() -> Action {
    Action::ok(json!({"version": 1, "revision": 1}))
}

fn found() -> Action {
    let headers = vec![("etag", "\"1\""), ("quorate-version", "1"), ("quorate-revision", "1")];
    Action::Response { status: 200, headers, body: "v".into() }
}

async fn put(client: &HttpClient) -> Result<u64, HttpError> {
    client.put(b"k", "v".into(), WriteOptions::default()).await.map(|reply| reply.version)
}

async fn get(client: &HttpClient) -> Result<Option<u64>, HttpError> {
    client.get(b"k", ReadOptions::default()).await.map(|value| value.map(|value| value.version))
}

fn client_of(nodes: &[&FakeHttpNode]) -> HttpClient {
    HttpClient::new(nodes.iter().map(|node| node.endpoint())).unwrap()
}

#[tokio::test]
async fn a_write_goes_to_the_next_node_if_the_first_is_unreachable() {
    let node = FakeHttpNode::start([written(), written()]).await;
    let closed = ClosedPort::new();
    let client = HttpClient::new([closed.endpoint(), node.endpoint()]).unwrap();
    assert_eq!(put(&client).await, Ok(1));
    assert_eq!(put(&client).await, Ok(1));
    assert_eq!(node.seen().len(), 2);
}

#[tokio::test]
async fn a_write_goes_to_the_next_node_if_the_first_has_no_leader() {
    let (cut_off, healthy) =
        (FakeHttpNode::start([Action::error(503, "no_leader")]).await, FakeHttpNode::start([written()]).await);
    assert_eq!(put(&client_of(&[&cut_off, &healthy])).await, Ok(1));
    assert_eq!((cut_off.seen().len(), healthy.seen().len()), (1, 1));
}

#[tokio::test]
async fn a_write_that_may_have_arrived_is_never_sent_again() {
    let (disconnecting, healthy) =
        (FakeHttpNode::start([Action::Disconnect]).await, FakeHttpNode::start([written()]).await);
    let error = put(&client_of(&[&disconnecting, &healthy])).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }), "{error}");
    assert_eq!((disconnecting.seen().len(), healthy.seen().len()), (1, 0));
}

#[tokio::test]
async fn a_write_is_not_sent_again_if_its_kept_connection_dies() {
    let node = FakeHttpNode::start([written(), Action::Disconnect, written()]).await;
    let client = client_of(&[&node]);
    assert_eq!(put(&client).await, Ok(1));
    let error = put(&client).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }), "{error}");
    assert_eq!((node.seen().len(), node.connections()), (2, 1));
}

#[tokio::test]
async fn a_write_without_a_response_in_time_has_an_unknown_outcome() {
    let node = FakeHttpNode::start([Action::Hang]).await;
    let options = WriteOptions { timeout: SHORT, ..WriteOptions::default() };
    let error = client_of(&[&node]).put(b"k", "v".into(), options).await.unwrap_err();
    assert_eq!(error, HttpError::Unknown { reason: "no response within 100 ms".into() });
}

#[tokio::test]
async fn a_write_that_gets_504_has_an_unknown_outcome_and_is_not_sent_again() {
    let (slow, healthy) =
        (FakeHttpNode::start([Action::error(504, "unknown_outcome")]).await, FakeHttpNode::start([written()]).await);
    let error = put(&client_of(&[&slow, &healthy])).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }), "{error}");
    assert_eq!(healthy.seen().len(), 0);
}

#[tokio::test]
async fn a_read_goes_to_the_next_node_after_any_failure() {
    for failure in [Action::Disconnect, Action::error(503, "no_quorum"), Action::error(504, "unknown_outcome")] {
        let (failing, healthy) = (FakeHttpNode::start([failure]).await, FakeHttpNode::start([found()]).await);
        assert_eq!(get(&client_of(&[&failing, &healthy])).await, Ok(Some(1)));
    }
}

#[tokio::test]
async fn a_read_that_timed_out_may_be_repeated() {
    let node = FakeHttpNode::start([Action::Hang]).await;
    let client = client_of(&[&node]);
    let options = ReadOptions { timeout: SHORT, ..ReadOptions::default() };
    assert_eq!(client.get(b"k", options).await, Err(HttpError::Timeout { waited_ms: 100 }));
    // On a busy machine, the first request reaches the node only now, or never.
    node.set_actions([found(), found()]);
    assert_eq!(get(&client).await, Ok(Some(1)));
}

#[tokio::test]
async fn a_rejection_is_final_and_has_a_status_code_message_and_leader() {
    let (first, second) =
        (FakeHttpNode::start([Action::error(412, "version_mismatch")]).await, FakeHttpNode::start([written()]).await);
    let error = put(&client_of(&[&first, &second])).await.unwrap_err();
    let message = "about version_mismatch".to_owned();
    assert_eq!(error, HttpError::Api { status: 412, code: ErrorCode::VersionMismatch, message, leader: Some(2) });
    assert_eq!(second.seen().len(), 0);
}

#[tokio::test]
async fn an_error_response_is_reported_rather_than_an_unreachable_node() {
    let node = FakeHttpNode::start(vec![Action::error(503, "no_quorum"); ROUNDS]).await;
    let closed = ClosedPort::new();
    let client = HttpClient::new([node.endpoint(), closed.endpoint()]).unwrap();
    assert_eq!(put(&client).await.unwrap_err().code(), Some(ErrorCode::NoQuorum));
}

#[tokio::test]
async fn the_client_retries_in_rounds_until_a_node_succeeds() {
    for rejection in [Action::error(503, "no_leader"), Action::error(429, "too_busy")] {
        let electing = FakeHttpNode::start([rejection.clone(), rejection.clone(), rejection, written()]).await;
        assert_eq!(put(&client_of(&[&electing])).await, Ok(1));
        assert_eq!(electing.seen().len(), 4);
    }
}

#[tokio::test]
async fn a_slow_rejection_is_not_requested_again_if_the_time_is_too_short() {
    let slow = Action::Delay { after: Duration::from_millis(300), action: Box::new(Action::error(503, "no_quorum")) };
    let node = FakeHttpNode::start(vec![slow; ROUNDS]).await;
    let options = WriteOptions { timeout: Duration::from_millis(500), ..WriteOptions::default() };
    let error = client_of(&[&node]).put(b"k", "v".into(), options).await.unwrap_err();
    // A second attempt would be cut off in flight, and its outcome would be unknown.
    assert_eq!((error.code(), node.seen().len()), (Some(ErrorCode::NoQuorum), 1));
}

#[tokio::test]
async fn a_node_that_has_waited_for_a_leader_is_asked_again_if_less_time_is_left() {
    let waited = Action::Delay { after: Duration::from_secs(1), action: Box::new(Action::error(503, "no_leader")) };
    let node = FakeHttpNode::start([waited, written()]).await;
    let options = WriteOptions { timeout: Duration::from_millis(2200), ..WriteOptions::default() };
    let reply = client_of(&[&node]).put(b"k", "v".into(), options).await.unwrap();
    assert_eq!((reply.version, node.seen().len()), (1, 2));
}

#[tokio::test]
async fn a_read_waits_for_a_hanging_node_only_part_of_its_time() {
    let (hung, healthy) = (FakeHttpNode::start([Action::Hang]).await, FakeHttpNode::start([found()]).await);
    let options = ReadOptions { timeout: Duration::from_secs(3), ..ReadOptions::default() };
    assert!(client_of(&[&hung, &healthy]).get(b"k", options).await.unwrap().is_some());
}

#[tokio::test]
async fn a_read_does_not_wait_for_a_paused_node() {
    let (paused, healthy) = (FakeHttpNode::paused().await, FakeHttpNode::start([found()]).await);
    let options = ReadOptions { timeout: Duration::from_secs(3600), ..ReadOptions::default() };
    let client = client_of(&[&paused, &healthy]);
    assert!(timeout(Duration::from_secs(10), client.get(b"k", options)).await.unwrap().unwrap().is_some());
}

#[tokio::test]
async fn a_write_without_a_session_stays_at_a_paused_node_and_the_next_write_goes_elsewhere() {
    let (paused, healthy) = (FakeHttpNode::paused().await, FakeHttpNode::start([written()]).await);
    let client = client_of(&[&paused, &healthy]);
    let options = WriteOptions { timeout: Duration::from_secs(2), ..WriteOptions::default() };
    let error = client.put(b"k", "v".into(), options).await.unwrap_err();
    assert!(matches!(error, HttpError::Unknown { .. }) && healthy.seen().is_empty(), "{error}");
    assert_eq!(put(&client).await, Ok(1));
}

#[tokio::test]
async fn a_slow_node_keeps_its_requests_and_they_share_their_probes() {
    const READS: usize = 32;
    let late = Action::Delay { after: Duration::from_millis(600), action: Box::new(found()) };
    let (slow, other) = (FakeHttpNode::start(vec![late; READS]).await, FakeHttpNode::start([]).await);
    let client = client_of(&[&slow, &other]);
    assert_eq!(join_all((0..READS).map(|_| get(&client))).await, vec![Ok(Some(1)); READS]);
    assert!(other.seen().is_empty() && slow.probes() < READS / 2, "{} probes", slow.probes());
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_with_each_endpoints_error() {
    let closed = [ClosedPort::new(), ClosedPort::new()];
    let [first, second] = closed.each_ref().map(ClosedPort::endpoint);
    let client = HttpClient::new([&first, &second]).unwrap();
    let error = put(&client).await.unwrap_err();
    let HttpError::Unreachable { tried } = &error else { panic!("{error}") };
    assert!(tried.contains(&first) && tried.contains(&second) && tried.contains("refused"), "{tried}");
}

#[tokio::test]
async fn without_a_quorum_the_client_gives_up_long_before_its_timeout() {
    let slow = Action::Delay { after: Duration::from_millis(300), action: Box::new(Action::error(503, "no_quorum")) };
    let (node, closed) = (FakeHttpNode::start(vec![slow; ROUNDS]).await, ClosedPort::new());
    let since = Instant::now();
    let error = put(&HttpClient::new([node.endpoint(), closed.endpoint()]).unwrap()).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NoQuorum));
    assert!(since.elapsed() < WriteOptions::default().timeout / 2, "{:?}", since.elapsed());
}

#[tokio::test]
async fn each_request_says_how_long_the_client_waits_for_this_node() {
    let timeout_ms =
        |node: &FakeHttpNode| node.seen()[0].headers["quorate-timeout-ms"].to_str().unwrap().parse::<u64>().unwrap();
    let (first, second) =
        (FakeHttpNode::start([Action::error(503, "no_leader")]).await, FakeHttpNode::start([found()]).await);
    get(&client_of(&[&first, &second])).await.unwrap();
    // A read leaves time for other nodes; the response to a write that cannot be repeated may take nearly all of it.
    assert!((2_000..3_334).contains(&timeout_ms(&first)) && (2_000..3_334).contains(&timeout_ms(&second)));
    let node = FakeHttpNode::start([written()]).await;
    put(&client_of(&[&node])).await.unwrap();
    assert!((8_000..10_000).contains(&timeout_ms(&node)), "{}", timeout_ms(&node));
}

#[tokio::test]
async fn the_client_stays_with_the_node_that_responded_last() {
    let (cut_off, healthy) = (
        FakeHttpNode::start([Action::error(503, "no_leader")]).await,
        FakeHttpNode::start([written(), written(), found()]).await,
    );
    let client = client_of(&[&cut_off, &healthy]);
    assert_eq!((put(&client).await, put(&client).await, get(&client).await), (Ok(1), Ok(1), Ok(Some(1))));
    assert_eq!((cut_off.seen().len(), healthy.seen().len()), (1, 3));
}
