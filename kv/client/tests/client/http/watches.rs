//! Watches that are interrupted resume without losing or repeating a change.

use std::time::Duration;

use kv_client::http::{Watch, WatchRequest};
use kv_client::protocol::{ErrorCode, WatchEvent};
use kv_client::{Change, HttpClient, HttpError, Item, WatchPosition};

use super::node::{Action, ClosedPort, FakeHttpNode, Seen};

fn delete(revision: u64, key: &'static str) -> WatchEvent {
    WatchEvent::Change(Change { revision, key: key.into(), item: None })
}

fn put(revision: u64, key: &'static str) -> WatchEvent {
    let item = Item { value: "v".into(), version: 1, create_revision: 1, mod_revision: revision, session: None };
    WatchEvent::Change(Change { revision, key: key.into(), item: Some(item) })
}

fn progress(revision: u64) -> WatchEvent {
    WatchEvent::Progress { revision }
}

/// The events, each with the position after it, as the node of one cluster sends them.
fn text(events: &[WatchEvent]) -> String {
    let mut text = String::new();
    for (at, event) in events.iter().enumerate() {
        let is_in =
            |other: &WatchEvent, wanted| matches!(other, WatchEvent::Change(change) if change.revision == wanted);
        let id = match event {
            WatchEvent::Progress { revision } => format!("{revision}@3f2a9c01"),
            WatchEvent::Change(Change { revision, .. }) => {
                let before = events[..at].iter().filter(|event| is_in(event, *revision)).count();
                let is_last = !events[at + 1..].iter().any(|event| is_in(event, *revision));
                if is_last { format!("{revision}@3f2a9c01") } else { format!("{revision}.{before}@3f2a9c01") }
            }
            WatchEvent::Compacted { .. } | WatchEvent::Ended { .. } => String::new(),
        };
        let id = if id.is_empty() { id } else { format!("id: {id}\n") };
        text += &format!("event: {}\n{id}data: {}\n\n", event.name(), event.data().unwrap());
    }
    text
}

/// A stream that ends after these events.
fn stream(events: &[WatchEvent]) -> Action {
    Action::Response { status: 200, headers: vec![("content-type", "text/event-stream")], body: text(events) }
}

async fn watch(node: &FakeHttpNode, from_revision: Option<u64>) -> Result<Watch, HttpError> {
    let client = HttpClient::new([node.endpoint()]).unwrap();
    let timeout = Duration::from_secs(10);
    client.watch(WatchRequest { prefix: "a".into(), from: from_revision.map(WatchPosition::before), timeout }).await
}

async fn next(watch: &mut Watch) -> (u64, String) {
    let change = watch.next().await.unwrap();
    (change.revision, String::from_utf8(change.key.to_vec()).unwrap())
}

/// The position from which each request resumed.
fn positions(node: &FakeHttpNode) -> Vec<String> {
    let position = |seen: Seen| {
        assert_eq!(seen.line, "GET /v1/watch?prefix=a");
        seen.headers.get("last-event-id").map_or("now", |id| id.to_str().unwrap()).to_owned()
    };
    node.seen().into_iter().map(position).collect()
}

#[tokio::test]
async fn a_watch_resumes_within_a_revision() {
    let whole = text(&[progress(4), put(5, "a1"), put(7, "a2"), delete(7, "a3"), put(7, "a4")]);
    let (first, _) = whole.rsplit_once("event: ").unwrap();
    let first = Action::Response { status: 200, headers: vec![], body: first.to_owned() };
    let node = FakeHttpNode::start([first, stream(&[put(7, "a4"), put(8, "a1")])]).await;
    let mut watch = watch(&node, Some(5)).await.unwrap();
    let mut seen = Vec::new();
    for _ in 0..5 {
        seen.push(next(&mut watch).await);
    }
    let expected = [(5, "a1"), (7, "a2"), (7, "a3"), (7, "a4"), (8, "a1")];
    assert_eq!(seen, expected.map(|(revision, key)| (revision, key.to_owned())));
    assert_eq!(positions(&node), ["4", "7.1@3f2a9c01"]);
}

#[tokio::test]
async fn a_stream_that_ends_within_an_event_loses_nothing() {
    let whole = text(&[put(5, "a1"), put(6, "a2")]);
    for cut in [1, "event: put\nid: 5@3f".len(), whole.len() / 3, whole.len() - 1] {
        let first = Action::Response { status: 200, headers: vec![], body: whole[..cut].to_owned() };
        let has_first = cut > text(&[put(5, "a1")]).len();
        let rest = if has_first { stream(&[put(6, "a2")]) } else { stream(&[put(5, "a1"), put(6, "a2")]) };
        let node = FakeHttpNode::start([first, rest]).await;
        let mut watch = watch(&node, Some(5)).await.unwrap();
        assert_eq!([next(&mut watch).await.0, next(&mut watch).await.0], [5, 6], "cut at {cut}");
        assert_eq!(positions(&node)[1], if has_first { "5@3f2a9c01" } else { "4" });
    }
}

#[tokio::test]
async fn a_watch_without_a_revision_keeps_its_start_when_it_reconnects() {
    let node = FakeHttpNode::start([stream(&[progress(9)]), stream(&[progress(9), put(12, "a")])]).await;
    let mut watch = watch(&node, None).await.unwrap();
    assert_eq!(watch.position().unwrap().to_string(), "9@3f2a9c01");
    assert_eq!(next(&mut watch).await, (12, "a".to_owned()));
    assert_eq!(positions(&node), ["now", "9@3f2a9c01"]);
}

#[tokio::test]
async fn progress_events_advance_the_resume_point() {
    let node = FakeHttpNode::start([stream(&[put(5, "a"), progress(90)]), stream(&[put(91, "a")])]).await;
    let mut watch = watch(&node, Some(5)).await.unwrap();
    assert_eq!([next(&mut watch).await.0, next(&mut watch).await.0], [5, 91]);
    assert_eq!(positions(&node), ["4", "90@3f2a9c01"]);
}

#[tokio::test]
async fn a_compacted_revision_is_reported_with_the_first_available_one() {
    let body = r#"{"error":"compacted","message":"m","first_revision":40}"#.to_owned();
    let node = FakeHttpNode::start([Action::Response { status: 410, headers: vec![], body }]).await;
    assert_eq!(watch(&node, Some(5)).await.unwrap_err(), HttpError::Compacted { first_revision: 40 });
    let fallen_behind = WatchEvent::Compacted { first_revision: 40 };
    let node = FakeHttpNode::start([stream(&[put(5, "a"), fallen_behind])]).await;
    let mut watch = watch(&node, Some(5)).await.unwrap();
    assert_eq!(next(&mut watch).await.0, 5);
    assert_eq!(watch.next().await, Err(HttpError::Compacted { first_revision: 40 }));
}

#[tokio::test]
async fn unknown_events_and_comments_are_skipped() {
    let body = format!("event: lunch\r\ndata: {{}}\r\n\r\n: still here\n\n{}", text(&[put(5, "a")]));
    let node = FakeHttpNode::start([Action::Response { status: 200, headers: vec![], body }]).await;
    let mut watch = watch(&node, Some(5)).await.unwrap();
    assert_eq!(next(&mut watch).await, (5, "a".to_owned()));
}

#[tokio::test]
async fn a_watch_resumes_at_another_node() {
    let first = FakeHttpNode::start([stream(&[put(5, "a")])]).await;
    let second = FakeHttpNode::start([stream(&[put(6, "a")])]).await;
    let closed = ClosedPort::new();
    let endpoints = [first.endpoint(), closed.endpoint(), second.endpoint()];
    let client = HttpClient::new(endpoints).unwrap();
    let timeout = Duration::from_secs(10);
    let request = WatchRequest { prefix: "a".into(), from: Some(WatchPosition::before(5)), timeout };
    let mut watch = client.watch(request).await.unwrap();
    assert_eq!([next(&mut watch).await.0, next(&mut watch).await.0], [5, 6]);
}

#[tokio::test]
async fn revision_zero_means_the_first_change() {
    let node = FakeHttpNode::start([stream(&[progress(0), delete(1, "a")])]).await;
    let mut watch = watch(&node, Some(0)).await.unwrap();
    assert_eq!(next(&mut watch).await, (1, "a".into()));
    assert_eq!(positions(&node), ["0"]);
}

#[tokio::test]
async fn a_watch_moves_on_when_its_node_is_cut_off() {
    let ended = WatchEvent::Ended { error: ErrorCode::NoLeader, message: "m".into() };
    let first = FakeHttpNode::start([stream(&[put(5, "a"), ended]), Action::error(503, "no_leader")]).await;
    let second = FakeHttpNode::start([stream(&[put(6, "a")])]).await;
    let client = HttpClient::new([first.endpoint(), second.endpoint()]).unwrap();
    let request =
        WatchRequest { prefix: "a".into(), from: Some(WatchPosition::before(5)), timeout: Duration::from_secs(10) };
    let mut watch = client.watch(request).await.unwrap();
    assert_eq!([next(&mut watch).await.0, next(&mut watch).await.0], [5, 6]);
    assert_eq!(positions(&second), ["5@3f2a9c01"]);
}

#[tokio::test]
async fn a_position_of_another_cluster_is_an_error() {
    let node = FakeHttpNode::start([stream(&[put(5, "a")]), Action::error(410, "other_cluster")]).await;
    let mut watch = watch(&node, Some(5)).await.unwrap();
    assert_eq!(next(&mut watch).await.0, 5);
    assert_eq!(watch.next().await.unwrap_err().code(), Some(ErrorCode::OtherCluster));
}
