//! Watches deliver every change once and in order, also after a reconnect.

use http_body_util::BodyExt;
use kv_api::protocol::WatchEvent;
use kv_api::{Change, Item};

use super::*;

/// The events of a watch.
struct Events {
    body: Body,
    text: String,
}

/// An event with its id.
type Event = (Option<String>, WatchEvent);

impl Events {
    /// Returns the next event, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let (event, rest) = (parse(event), rest.to_owned());
                self.text = rest;
                return Some(event);
            }
            let frame =
                runtime::time::timeout(Duration::from_secs(10), self.body.frame()).await.expect("no event came");
            let data = frame?.unwrap().into_data().unwrap();
            self.text.push_str(std::str::from_utf8(&data).unwrap());
        }
    }

    async fn take(&mut self, count: usize) -> Vec<Event> {
        let mut events = Vec::new();
        for _ in 0..count {
            events.push(self.next().await.expect("the watch has ended"));
        }
        events
    }

    /// Reads the first event. Returns the revision after which the watch starts.
    async fn starts_after(&mut self) -> u64 {
        match self.next().await {
            Some((_, WatchEvent::Progress { revision })) => revision,
            other => panic!("{other:?} is not a start"),
        }
    }
}

fn parse(event: &str) -> Event {
    let line = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let parsed = WatchEvent::parse(&line("event: ").unwrap(), &line("data: ").unwrap()).unwrap();
    (line("id: "), parsed.unwrap())
}

/// Summarizes each event as its id without the cluster, its key and its value.
fn summary(events: &[Event]) -> Vec<String> {
    let line = |(id, event): &Event| {
        let id = id.as_deref().map_or("-", |id| id.strip_suffix("@00000000").expect("the id names the cluster"));
        match event {
            WatchEvent::Change(Change { key, item: Some(item), .. }) => {
                format!("{id} {}={}", key.escape_ascii(), item.value.escape_ascii())
            }
            WatchEvent::Change(Change { key, item: None, .. }) => format!("{id} {}", key.escape_ascii()),
            WatchEvent::Progress { revision } => format!("{id} at {revision}"),
            WatchEvent::Compacted { first_revision } => format!("{id} from {first_revision}"),
            WatchEvent::Ended { error, .. } => format!("{id} {error:?}"),
        }
    };
    events.iter().map(line).collect()
}

impl HttpFixture {
    async fn watch(&self, query: &str, last: Option<&str>) -> Events {
        let request = Request::get(format!("/v1/watch{query}"));
        let request = last.into_iter().fold(request, |request, id| request.header("last-event-id", id));
        let response = self.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Events { body: response.into_body(), text: String::new() }
    }

    /// Returns a node with four revisions: put `a/1`, put three keys in a transaction, put `b`, delete `a/1`.
    async fn with_history() -> HttpFixture {
        let node = HttpFixture::new();
        node.put("/v1/kv/a/1", "one").await.ok();
        // The operations are deliberately not in key order.
        let txn = r#"{"then":[
            {"op":"put","key":"YS8z","value":"Mw=="},
            {"op":"put","key":"Yg==","value":"Mg=="},
            {"op":"put","key":"YS8y","value":"Mg=="}]}"#;
        node.post("/v1/txn", txn).await.ok();
        node.put("/v1/kv/b", "again").await.ok();
        node.delete("/v1/kv/a/1").await.ok();
        node
    }
}

#[tokio::test]
async fn a_watch_without_a_revision_starts_now() {
    let node = HttpFixture::with_history().await;
    let mut events = node.watch("", None).await;
    assert_eq!(events.starts_after().await, 4);
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 1, "uses a linearizable read");
    node.put("/v1/kv/c", "v").await.ok();
    let item = Item { value: "v".into(), version: 1, create_revision: 5, mod_revision: 5, session: None };
    let put = Change { revision: 5, key: "c".into(), item: Some(item) };
    assert_eq!(events.next().await, Some((Some("5@00000000".into()), WatchEvent::Change(put))));
    node.delete("/v1/kv/absent").await.ok();
    node.delete("/v1/kv/c").await.ok();
    assert_eq!(summary(&events.take(1).await), ["6 c"], "deleting a missing key is not a change");
}

#[tokio::test]
async fn a_watch_from_a_revision_delivers_every_change_since() {
    let node = HttpFixture::with_history().await;
    let mut events = node.watch("?from_revision=1", None).await;
    assert_eq!(events.starts_after().await, 0);
    let all = summary(&events.take(6).await);
    assert_eq!(all[0], "1 a/1=one");
    assert_eq!(all[4..], ["3 b=again", "4 a/1"]);
    let ids: Vec<&str> = all[1..4].iter().map(|event| event.split_once(' ').unwrap().0).collect();
    assert_eq!(ids, ["2.0", "2.1", "2"]);
    node.put("/v1/kv/z", "live").await.ok();
    assert_eq!(summary(&events.take(1).await), ["5 z=live"]);
    let mut to_come = node.watch("?from_revision=7", None).await;
    for key in ["x", "y"] {
        node.put(&format!("/v1/kv/{key}"), "v").await.ok();
    }
    assert_eq!(to_come.starts_after().await, 6);
    assert_eq!(summary(&to_come.take(1).await), ["7 y=v"]);
}

#[tokio::test]
async fn a_watch_delivers_only_keys_with_its_prefix() {
    let node = HttpFixture::with_history().await;
    let mut events = node.watch("?from_revision=1&prefix=a/", None).await;
    events.starts_after().await;
    let all = summary(&events.take(4).await);
    assert_eq!((&all[0][..], &all[3][..]), ("1 a/1=one", "4 a/1"));
    assert!(all[1].starts_with("2.0 a/") && all[2].starts_with("2 a/"), "{all:?}");
    node.put("/v1/kv/b", "elsewhere").await.ok();
    node.put("/v1/kv/a/9", "here").await.ok();
    assert_eq!(summary(&events.take(1).await), ["6 a/9=here"]);
}

#[tokio::test]
async fn a_watch_resumes_after_any_event() {
    let node = HttpFixture::with_history().await;
    for (query, count) in [("?from_revision=1", 6), ("?from_revision=1&prefix=a/", 4)] {
        let mut events = node.watch(query, None).await;
        events.starts_after().await;
        let all = events.take(count).await;
        for (at, (id, _)) in all.iter().enumerate().take(count - 1) {
            // A reconnecting client repeats its URL. Last-Event-ID takes precedence over from_revision.
            let mut resumed = node.watch(query, id.as_deref()).await;
            resumed.starts_after().await;
            assert_eq!(summary(&resumed.take(count - at - 1).await), summary(&all[at + 1..]), "behind {id:?}");
        }
    }
}

#[tokio::test]
async fn the_end_of_a_session_deletes_its_keys_at_one_revision() {
    let node = HttpFixture::new();
    let session = sessions::open(&node, "").await;
    for (number, key) in [("1", "x"), ("2", "y")] {
        let headers = [("quorate-session", &*session), ("quorate-request", number)];
        node.ask_with(Method::PUT, &format!("/v1/kv/{key}?ephemeral=1"), &headers, "v").await.ok();
    }
    let mut events = node.watch("?from_revision=2", None).await;
    events.starts_after().await;
    match events.next().await.unwrap().1 {
        WatchEvent::Change(Change { item: Some(item), .. }) => assert_eq!(item.session, session.parse().ok()),
        other => panic!("{other:?}"),
    }
    node.delete(&format!("/v1/sessions/{session}")).await.ok();
    assert_eq!(summary(&events.take(2).await), ["3.0 x", "3 y"]);
}

#[tokio::test]
async fn a_compacted_revision_is_rejected() {
    let node = HttpFixture::new();
    node.log.machine.lock().limit_change_log(1);
    for value in ["1", "2", "3"] {
        node.put("/v1/kv/k", value).await.ok();
    }
    let response = node.get("/v1/watch?from_revision=1").await;
    assert_eq!(response.is_error(410, ErrorCode::Compacted).first_revision, Some(3));
    let response = node.ask_if(Method::GET, "/v1/watch", ("last-event-id", "1"), "").await;
    response.is_error(410, ErrorCode::Compacted);
    let mut events = node.watch("?from_revision=3", None).await;
    events.starts_after().await;
    assert_eq!(summary(&events.take(1).await), ["3 k=3"]);
}

#[tokio::test]
async fn a_watch_that_falls_behind_ends_with_an_event() {
    let node = HttpFixture::new();
    node.log.machine.lock().limit_change_log(1);
    let mut events = node.watch("", None).await;
    assert_eq!(events.starts_after().await, 0);
    // Only the last of these changes is kept.
    for value in ["1", "2", "3"] {
        node.put("/v1/kv/k", value).await.ok();
    }
    assert_eq!(summary(&events.take(1).await), ["- from 3"]);
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn invalid_event_ids_are_rejected() {
    let node = HttpFixture::new();
    for id in ["x", "7@3f", "1.", ".1", "1.2.3", "-1", "+1", "18446744073709551615", "1.18446744073709551615"] {
        let response = node.ask_if(Method::GET, "/v1/watch", ("last-event-id", id), "").await;
        assert_eq!(response.status, StatusCode::BAD_REQUEST, "{id}");
    }
    let twice = [("last-event-id", "1"), ("last-event-id", "2")];
    node.ask_with(Method::GET, "/v1/watch", &twice, "").await.is_error(400, ErrorCode::BadInput);
    node.watch("?from_revision=1", Some("")).await;
}

#[tokio::test]
async fn the_number_of_watches_is_limited() {
    let node = HttpFixture::new();
    let mut watches = Vec::new();
    for _ in 0..kv_core::watch::WATCH_CONNECTIONS_MAX {
        watches.push(node.watch("?from_revision=1", None).await);
    }
    let response = node.get("/v1/watch?from_revision=1").await;
    response.is_error(429, ErrorCode::TooBusy);
    assert_eq!(response.header("retry-after"), "1");
    watches.pop();
    node.watch("?from_revision=1", None).await;
}

#[tokio::test]
async fn a_stopping_node_ends_its_watches() {
    let node = HttpFixture::new();
    let mut events = node.watch("", None).await;
    events.starts_after().await;
    node.service.watch().stop();
    assert_eq!(summary(&events.take(1).await), ["- Stopping"]);
    assert_eq!(events.next().await, None);
    let mut late = node.watch("?from_revision=1", None).await;
    late.starts_after().await;
    assert_eq!(summary(&late.take(1).await), ["- Stopping"]);
}

#[tokio::test]
async fn a_node_without_a_leader_starts_no_watch() {
    let node = HttpFixture::new();
    for path in ["/v1/watch", "/v1/watch?from_revision=1"] {
        node.next_fails(Rejection::NoLeader);
        node.get(path).await.is_error(503, ErrorCode::NoLeader);
    }
}

/// A cluster that was restored from a backup has different changes at the same revisions.
#[tokio::test]
async fn an_event_id_of_another_cluster_is_rejected() {
    let node = HttpFixture::with_history().await;
    let response = node.ask_if(Method::GET, "/v1/watch", ("last-event-id", "102@3f2a9c01"), "").await;
    let error = response.is_error(410, ErrorCode::OtherCluster);
    assert!(error.message.contains("another cluster") && error.message.contains("read the keys"), "{error:?}");
}

#[tokio::test]
async fn a_quiet_watch_can_resume_after_its_changes_were_removed() {
    let node = HttpFixture::new();
    node.log.machine.lock().limit_change_log(8 << 20);
    let mut events = node.watch("?prefix=quiet&from_revision=1", None).await;
    let mut last = events.next().await.unwrap();
    // Write more than four times as much as the change log keeps.
    for _ in 0..8 {
        for _ in 0..5 {
            node.put("/v1/kv/elsewhere", vec![b'x'; 1000 << 10]).await.ok();
        }
        last = events.next().await.unwrap();
        assert!(matches!(last.1, WatchEvent::Progress { .. }), "{last:?}");
    }
    node.get("/v1/watch?prefix=quiet&from_revision=1").await.is_error(410, ErrorCode::Compacted);
    let mut resumed = node.watch("?prefix=quiet&from_revision=1", last.0.as_deref()).await;
    resumed.starts_after().await;
    node.put("/v1/kv/quiet", "v").await.ok();
    assert!(summary(&resumed.take(1).await)[0].ends_with("quiet=v"));
}
