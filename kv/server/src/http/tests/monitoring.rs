//! The metrics, the web page and its data.

use consensus_api::{Ballot, EngineName, Era};
use kv_core::metrics::Counts;
use replica::{Holes, LogSummary, ReportedLog, SummaryRange};
use serde_json::json;

use super::*;

impl HttpFixture {
    async fn assert_metrics(&self, lines: impl IntoIterator<Item = impl AsRef<str>>) {
        let text = String::from_utf8(self.get("/metrics").await.ok().body.to_vec()).unwrap();
        for line in lines {
            assert!(text.lines().any(|found| found == line.as_ref()), "{} is not in\n{text}", line.as_ref());
        }
    }

    pub(super) fn add_to_history(&self) {
        self.service.add_to_history();
    }
}

fn count((operation, outcome, count): (&str, &str, u64)) -> String {
    let labels = format!(r#"interface="http",operation="{operation}",outcome="{outcome}""#);
    format!("quorate_request_duration_seconds_count{{{labels}}} {count}")
}

#[tokio::test]
async fn requests_are_counted_by_operation_and_outcome() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    node.put("/v1/kv/k?expect_version=9", "v").await;
    node.get("/v1/kv/k").await.ok();
    node.get("/v1/kv/absent").await;
    node.next_fails(Rejection::NoLeader);
    node.get("/v1/kv").await;
    node.next_fails(Rejection::Busy);
    node.delete("/v1/kv/k").await;
    node.next_fails(RequestError::Unknown { waited_ms: 1 });
    node.post("/v1/kv/k/append", "v").await;
    sessions::open(&node, "").await;
    for path in ["/v1/status", "/v1/overview", "/health/live", "/"] {
        node.get(path).await.ok();
    }
    let counts = [
        ("put", "ok", 1),
        ("put", "rejected", 1),
        ("get", "ok", 2),
        ("scan", "unavailable", 1),
        ("delete", "limited", 1),
        ("append", "unknown", 1),
        ("session", "ok", 1),
        ("other", "ok", 1),
    ];
    node.assert_metrics(counts.map(count)).await;
    node.assert_metrics(["quorate_keys 1", "quorate_sessions 1", "quorate_is_leader 1"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_client_leaves_is_counted() {
    let node = HttpFixture::new();
    let _closed = node.log.gate.lock().await;
    runtime::time::timeout(Duration::from_millis(1), node.put("/v1/kv/k", "v")).await.unwrap_err();
    node.assert_metrics([("put", "cancelled", 1), ("put", "ok", 0)].map(count)).await;
}

#[tokio::test]
async fn lag_holes_and_a_full_disk_are_in_metrics_and_overview() {
    let member = |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
    let log = FakeLog::new(Membership::of_voters([1, 2].map(member)));
    let mut counts = Counts::default();
    counts.replica.holes = Holes { ranges: vec![(LogIndex(11), LogIndex(13))], entries: 3 };
    let node = HttpFixture::over(log, |parts| parts.counts = Box::new(move || counts.clone()));
    node.service.fill_disk();
    node.change_status(|status| {
        (status.engine.commit_index, status.engine.last_index) = (LogIndex(10), LogIndex(14));
        status.engine.progress = [(NodeId(2), LogIndex(3))].into();
    });
    node.assert_metrics([
        "quorate_peer_lag_entries{peer=\"2\"} 7",
        "quorate_peer_connected{peer=\"2\"} 0",
        "quorate_queue_length{queue=\"commit\"} 4",
        "quorate_queue_length{queue=\"apply\"} 10",
        "quorate_log_missing_entries 3",
        "quorate_no_space 1",
        "quorate_memory_limit_bytes{share=\"store\"} 33554432",
        "quorate_memory_reserved_bytes{share=\"requests\"} 0",
    ])
    .await;
    let overview = node.get("/v1/overview").await.ok().json();
    assert_eq!(json!([overview["members"][1]["lag_entries"], overview["log"]["holes"]]), json!([7, [[11, 13]]]));
    assert!(overview["warnings"][0].as_str().unwrap().contains("disk is full"));
}

/// Returns node 1 of two. It knows only the log of node 2, which has a switch of the engine and a hole.
pub(super) fn node_with_a_reported_log() -> HttpFixture {
    let member = |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
    let range = |first: u64, last: u64, round: u64, engine: &str| SummaryRange {
        first: LogIndex(first),
        last: LogIndex(last),
        ballot: Ballot::new(round, NodeId(2)),
        engine: EngineName::new(engine),
    };
    let ranges = vec![range(5, 7, 3, "raft"), range(10, 11, Era::FIRST.next(1).first_ballot().round + 1, "paxos")];
    let summary = LogSummary { base_index: LogIndex(4), listed_from: LogIndex(5), commit_index: LogIndex(7), ranges };
    let mut counts = Counts::default();
    counts.replica.logs.insert(NodeId(2), ReportedLog { summary, age: Duration::from_secs(9) });
    let log = FakeLog::new(Membership::of_voters([1, 2].map(member)));
    HttpFixture::over(log, |parts| parts.counts = Box::new(move || counts.clone()))
}

#[tokio::test]
async fn the_overview_has_the_last_log_of_an_unreachable_member_in_the_words_of_its_engines() {
    let overview = node_with_a_reported_log().get("/v1/overview").await.ok().json();
    let ranges = json!([
        {"first": 5, "last": 7, "ballot_word": "term", "ballot": "3"},
        {"first": 10, "last": 11, "ballot_word": "ballot", "ballot": "e1:1.2"},
    ]);
    let log = json!({"age_ms": 9000, "trimmed_index": 4, "listed_from": 5, "commit_index": 7, "ranges": ranges});
    let members = &overview["members"];
    assert_eq!(json!([members[0]["log"], members[1]["connected"], members[1]["log"]]), json!([null, false, log]));
}

#[tokio::test]
async fn the_overview_and_its_events_use_the_word_of_the_running_engine() {
    let node = HttpFixture::new();
    node.add_to_history();
    let cases = [("raft", 5, "term", "5"), ("paxos", Era::FIRST.next(1).first_ballot().round + 2, "ballot", "e1:2.1")];
    for (engine, round, word, label) in cases {
        node.change_status(|status| {
            status.engine_name = EngineName::new(engine);
            status.engine.ballot.round = round;
        });
        node.add_to_history();
        let overview = node.get("/v1/overview").await.ok().json();
        assert_eq!(json!([overview["ballot_word"], overview["ballot"]]), json!([word, label]));
        let event = overview["history"]["events"].as_array().unwrap().last().unwrap();
        assert_eq!(event["text"], format!("Node 1 leads in {word} {label}"));
    }
}

#[tokio::test]
async fn the_history_keeps_only_the_newest_samples_and_events() {
    let node = HttpFixture::new();
    for index in 1..=310 {
        node.put("/v1/kv/secret", "secret").await.ok();
        node.change_status(|status| status.snapshot_index = LogIndex(index));
        node.add_to_history();
    }
    let overview = node.get("/v1/overview").await.ok().json();
    let [samples, events] = ["samples", "events"].map(|list| overview["history"][list].as_array().unwrap());
    assert_eq!((samples.len(), events.len()), (300, 100));
    assert!(samples.iter().all(|sample| sample["writes"]["count"] == 1 && sample["reads"]["p99_us"].is_null()));
    assert_eq!(events[99]["text"], "A snapshot covers the log up to 310");
    assert!(!overview.to_string().contains("secret"));
}

#[tokio::test]
async fn a_link_from_another_site_opens_the_page_and_nothing_else() {
    let node = HttpFixture::new();
    let link = [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")];
    let page = node.ask_with(Method::GET, "/", &link, "").await.ok();
    let policy = page.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
    assert_ne!(policy, node.get("/").await.header("content-security-policy"), "a nonce is used once");
    node.ask_with(Method::GET, "/v1/overview", &link, "").await.is_error(403, ErrorCode::Forbidden);
    let rebound = [link[0], link[1], ("host", "evil.example")];
    node.ask_with(Method::GET, "/", &rebound, "").await.is_error(403, ErrorCode::Forbidden);
}
