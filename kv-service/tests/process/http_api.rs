//! The HTTP API at every node, while nodes are killed, and for wrong requests.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::harness::{Cluster, QUICK_ELECTIONS, wait_for};
use crate::raw_http::{Response, ask, send};

const SESSION: &str = "000102030405060708090a0b0c0d0e0f";

/// Sends a write with this request number in the session.
fn write(node: &str, session: &str, number: u64, method: &str, path: &str, body: &str) -> Response {
    ask(node, method, path, &[("Quorate-Session", session), ("Quorate-Request", &number.to_string())], body)
}

/// Opens a session, and returns its id.
fn open_session(node: &str, ttl_ms: u64) -> String {
    let response = ask(node, "POST", "/v1/sessions", &[], &json!({"ttl_ms": ttl_ms}).to_string());
    assert_eq!(response.status, 201);
    response.json()["session"].as_str().unwrap().to_owned()
}

/// Repeats a request until its outcome is known.
async fn retry(mut request: impl FnMut() -> Response) -> Response {
    wait_for("a known outcome", async || Some(request()).filter(|response| !matches!(response.status, 503 | 504))).await
}

async fn counters_sessions_and_redirects_work_at_every_node(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    counters_count_writes_and_messages(&cluster).await;
    followers_name_the_leader(&cluster).await;
    a_repeated_write_is_applied_once(&mut cluster).await;
    followers_name_the_leader(&cluster).await;
}

/// The node's counters, without the times. Their names include the labels.
fn counters(cluster: &Cluster, id: u64) -> BTreeMap<String, u64> {
    let response = ask(&cluster.http(id), "GET", "/metrics", &[], "");
    assert_eq!(response.status, 200);
    let text = response.body();
    let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let samples = samples.filter(|(name, _)| !name.contains("_seconds"));
    samples.map(|(name, value)| (name.into(), value.parse().unwrap())).collect()
}

async fn counters_count_writes_and_messages(cluster: &Cluster) {
    const PUTS: u64 = 20;
    let leader = cluster.leader().await;
    // In QuePaxa each node may have claimed the first leadership in a slot of its own. These puts overwrite the void claims.
    for _ in cluster.running() {
        cluster.http_client(&[leader]).put("first", "value").await.unwrap();
    }
    let before = counters(cluster, leader);
    assert!(before["quorate_leaderships_total"] >= 1);
    // A QuePaxa leader proposes its successor, so only the first leader was a candidate.
    let candidates = if cluster.engine == "quepaxa" { cluster.running() } else { vec![leader] };
    assert!(candidates.into_iter().any(|id| counters(cluster, id)["quorate_elections_started_total"] >= 1));
    for number in 0..PUTS {
        cluster.http_client(&[leader]).put(&format!("k{number}"), "some value").await.unwrap();
    }
    let after = counters(cluster, leader);
    let grown = |name: &str| after[name] - before[name];
    for counted_per_put in [
        "quorate_log_syncs_total",
        "quorate_log_writes_total",
        "quorate_log_entries_total",
        "quorate_applied_entries_total",
        "quorate_sent_messages_total{lane=\"replication\"}",
        "quorate_received_messages_total{lane=\"replication\"}",
        "quorate_wire_sent_datagrams_total",
    ] {
        assert!(grown(counted_per_put) >= PUTS, "{counted_per_put} of {after:?}");
    }
    assert!(grown("quorate_tables_writes_total") < PUTS, "small changes are written together");
    let payload = PUTS * "some value".len() as u64;
    assert!(grown("quorate_log_bytes_total") > payload);
    assert!(grown("quorate_sent_bytes_total{lane=\"replication\"}") > payload);
    assert!(grown("quorate_wire_sent_bytes_total") > grown("quorate_sent_bytes_total{lane=\"replication\"}"));
    assert_eq!(grown("quorate_log_rewritten_entries_total"), 0, "there is no conflict");
    assert_eq!(grown("quorate_dropped_messages_total{lane=\"replication\"}"), 0);
}

async fn followers_name_the_leader(cluster: &Cluster) {
    let leader = cluster.leader().await;
    for id in cluster.others(leader) {
        let path = "/v1/kv/a%2Fb?redirect=1";
        let response = retry(|| ask(&cluster.http(id), "PUT", path, &[], "v")).await;
        let location = response.header("location").to_owned();
        assert_eq!(response.into_error(307, "not_leader")["leader"], leader);
        assert_eq!(location, format!("http://{}{path}", cluster.http(leader)));
        assert_eq!(ask(&cluster.http(leader), "PUT", path, &[], "v").status, 200);
    }
}

/// At every node, after a leader failure, and after a restart of the cluster.
async fn a_repeated_write_is_applied_once(cluster: &mut Cluster) {
    let nodes: Vec<String> = (1..=3).map(|id| cluster.http(id)).collect();
    let session = open_session(&nodes[0], 600_000);
    let append = async |node: &str| retry(|| write(node, &session, 1, "POST", "/v1/kv/k/append", "x")).await.json();
    let first = append(&nodes[1]).await;
    for node in &nodes {
        assert_eq!(append(node).await, first);
    }
    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert_eq!(append(&cluster.http(cluster.running()[0])).await, first, "under the next leader");
    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!(append(&nodes[0]).await, first, "after a restart");
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("x"));
}

/// The events of a watch.
struct Events(Response);

impl Events {
    fn open(node: &str, query: &str, last_id: &str) -> Events {
        let response = ask(node, "GET", &format!("/v1/watch{query}"), &[("Last-Event-ID", last_id)], "");
        assert_eq!(response.status, 200);
        Events(response)
    }

    /// The next change: its id, revision and value in base64. `None` at the end of the watch.
    fn next(&mut self) -> Option<(String, u64, Value)> {
        let (mut name, mut id) = (String::new(), String::new());
        loop {
            let line = self.0.line()?;
            if let Some(found) = line.strip_prefix("event: ") {
                name = found.to_owned();
            } else if let Some(found) = line.strip_prefix("id: ") {
                id = found.to_owned();
            } else if let Some(data) = line.strip_prefix("data: ")
                && (name == "put" || name == "delete")
            {
                let data: Value = serde_json::from_str(data).unwrap();
                return Some((id, data["revision"].as_u64().unwrap(), data["value"].clone()));
            }
        }
    }
}

async fn a_watch_resumed_at_other_nodes_has_each_change_once_and_in_order(engine: &'static str) {
    let flags = [&QUICK_ELECTIONS[..], &["--request-timeout-ms", "500"]].concat();
    let mut cluster = Cluster::start_with(engine, 3, &flags).await;
    let (mut last_id, mut seen) = (String::new(), Vec::new());
    for round in 0..3_u64 {
        let at = 1 + round % 3;
        let mut events = Events::open(&cluster.http(at), "?prefix=k&from_revision=1", &last_id);
        let client = cluster.http_client(&cluster.others(at));
        for n in 0..5 {
            let value = format!("{round}.{n}");
            client.put("k", &value).await.unwrap();
            client.put("elsewhere", &value).await.unwrap();
        }
        // Read all but the last one before the node is killed.
        for _ in 0..4 + u64::from(round > 0) {
            let (id, revision, value) = events.next().expect("the watch has ended");
            last_id = id;
            seen.push((revision, value));
        }
        cluster.kill(at);
        while events.next().is_some() {}
        cluster.run(at);
        cluster.wait_until_up(at).await;
        cluster.leader().await;
    }
    let (_, revision, value) = Events::open(&cluster.http(1), "?prefix=k", &last_id).next().unwrap();
    seen.push((revision, value));
    // Every second revision belongs to the other key.
    let revisions: Vec<u64> = seen.iter().map(|(revision, _)| *revision).collect();
    assert_eq!(revisions, (0..15).map(|n| 1 + 2 * n).collect::<Vec<_>>(), "{seen:?}");
    without_a_quorum_only_stale_reads_succeed(&mut cluster).await;
}

async fn without_a_quorum_only_stale_reads_succeed(cluster: &mut Cluster) {
    let last = cluster.others(cluster.leader().await)[0];
    let node = cluster.http(last);
    // A linearizable read, so that the stale read below has the same value.
    let value = cluster.http_client(&[last]).get("k").await.unwrap().unwrap();
    for id in cluster.others(last) {
        cluster.kill(id);
    }
    let is_known = |code: &Value| code == "no_leader" || code == "no_quorum";
    // Until the node notices that the leader is gone, the outcome is unknown.
    wait_for("a rejection", async || {
        let response = ask(&node, "PUT", "/v1/kv/k", &[], "w");
        let (status, code) = (response.status, response.json()["error"].clone());
        assert!(status == 503 && is_known(&code) || (status, &code) == (504, &json!("unknown_outcome")), "{code}");
        (status == 503).then_some(())
    })
    .await;
    for path in ["/v1/kv/k", "/v1/kv", "/v1/watch", "/v1/kv/k?consistency=lease"] {
        let response = ask(&node, "GET", path, &[], "");
        assert_eq!(response.status, 503, "{path}");
        assert!(is_known(&response.json()["error"]), "{path}");
    }
    ask(&node, "PUT", "/v1/kv/k?redirect=1", &[], "w").into_error(503, "no_leader");
    assert_eq!(ask(&node, "GET", "/v1/kv/k?consistency=stale", &[], "").body(), value);
    assert_eq!(ask(&node, "GET", "/v1/kv?consistency=stale", &[], "").status, 200);
    let error = ask(&node, "GET", "/v1/watch?from_revision=1", &[], "");
    assert!(error.status == 503 && is_known(&error.json()["error"]), "a watch would miss changes");
    assert_eq!(ask(&node, "GET", "/v1/status", &[], "").status, 200);
}

async fn wrong_requests_get_an_error_and_change_nothing(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 1, &["--value-bytes-max", "100"]).await;
    let node = cluster.http(1);
    each_wrong_request_gets_its_error_code(&node);
    malformed_oversized_and_slow_requests_get_a_response(&node);
    assert_eq!(ask(&node, "GET", "/v1/kv", &[], "").json()["revision"], 0);
    assert_eq!(ask(&node, "GET", "/v1/members", &[], "").json()["version"], 0);
    an_expired_session_is_rejected_and_its_keys_are_deleted(&cluster).await;

    // A shutdown does not wait for watches.
    let mut events = Events::open(&node, "", "");
    cluster.signal(1, "TERM");
    assert_eq!(events.next(), None);
    assert!(cluster.wait_for_exit(1).await.success());
    assert!(!cluster.log_of(1).contains("connections closed with requests"));
}

/// The status and code of the error; the method, path, headers and body of the request.
type WrongRequest<'a> = (u16, &'a str, &'a str, &'a str, &'a [(&'a str, &'a str)], &'a str);

fn each_wrong_request_gets_its_error_code(node: &str) {
    let session = ("Quorate-Session", SESSION);
    let long = "x".repeat(101);
    let long_key = format!("/v1/kv/{}", "k".repeat(4097));
    let zero = ("Quorate-Request", "0");
    let over = ("Quorate-Request", "18446744073709551616");
    let one = ("Quorate-Request", "1");
    #[rustfmt::skip]
    let requests: &[WrongRequest<'_>] = &[
        (400, "bad_input", "PUT", "/v1/kv/", &[], "v"),
        (400, "bad_input", "PUT", "/v1/kv/%zz", &[], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k?expect=1", &[], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[session], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[one], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[session, zero], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[session, over], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[session, one, one], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[("Quorate-Session", "\u{e9}"), one], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k?ephemeral=1", &[], "v"),
        (400, "bad_input", "PUT", "/v1/kv/k", &[("If-Match", "7")], "v"),
        (400, "bad_input", "POST", "/v1/txn", &[], "{"),
        (400, "bad_input", "POST", "/v1/sessions", &[], "{\"session\":\"1\"}"),
        (400, "bad_input", "GET", "/v1/kv?limit=0", &[], ""),
        (400, "bad_input", "GET", "/v1/watch", &[("Last-Event-ID", "yesterday")], ""),
        (403, "forbidden", "PUT", "/v1/kv/k", &[("Origin", "http://evil.example"), ("Content-Type", "text/plain")], "v"),
        (403, "forbidden", "POST", "/v1/members", &[("Sec-Fetch-Site", "cross-site")], "{\"id\":1}"),
        (404, "not_found", "GET", "/v1/kv/absent", &[], ""),
        (404, "not_found", "GET", "/v3", &[], ""),
        (405, "bad_input", "PATCH", "/v1/kv/k", &[], ""),
        (409, "session_expired", "PUT", "/v1/kv/k", &[session, one], "v"),
        (412, "version_mismatch", "PUT", "/v1/kv/k?expect_version=1", &[], "v"),
        (412, "version_mismatch", "PUT", "/v1/kv/k", &[("If-Match", "\"1\"")], "v"),
        (412, "version_mismatch", "DELETE", "/v1/kv/k", &[("If-Match", "*")], ""),
        (413, "too_large", "PUT", "/v1/kv/k", &[], &long),
        (413, "too_large", "PUT", &long_key, &[], "v"),
        (400, "bad_input", "POST", "/v1/members", &[], "{\"id\":2,\"engine\":\"zab\"}"),
        (400, "bad_input", "POST", "/v1/members", &[], "{\"id\":2}"),
        (400, "bad_input", "POST", "/v1/members", &[], "{\"id\":1,\"learner\":true}"),
        (400, "bad_input", "DELETE", "/v1/members/1", &[], ""),
        (400, "bad_input", "POST", "/v1/leader/transfer?to=2", &[], ""),
        (404, "not_found", "DELETE", "/v1/members/2", &[], ""),
        (409, "id_in_use", "POST", "/v1/members", &[], "{\"id\":1,\"store\":\"1\"}"),
        (412, "members_changed", "POST", "/v1/members", &[], "{\"id\":1,\"address\":\"127.0.0.1:9\",\"expect_version\":7}"),
        (503, "transfer_failed", "POST", "/v1/leader/transfer", &[], ""),
    ];
    for (status, code, method, path, headers, body) in requests {
        let response = ask(node, method, path, headers, body);
        assert!(!response.header("x-request-id").is_empty());
        let (found, body) = (response.status, response.json());
        assert_eq!((found, &body["error"]), (*status, &json!(code)), "{method} {path} {headers:?}: {body}");
    }
}

fn malformed_oversized_and_slow_requests_get_a_response(node: &str) {
    for garbage in ["PUT\r\n\r\n", "GARBAGE nonsense\r\n\r\n", "GET / HTTP/9.9\r\n\r\n"] {
        assert_eq!(send(node, garbage.as_bytes()).status, 400, "{garbage:?}");
    }
    let long = format!("GET /v1/kv/k HTTP/1.1\r\nX-Long: {}\r\n\r\n", "x".repeat(200_000));
    assert_eq!(send(node, long.as_bytes()).status, 431);
    let many = format!("GET /v1/kv/k HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(200));
    assert_eq!(send(node, many.as_bytes()).status, 431);
    let far = format!("GET /v1/kv/{} HTTP/1.0\r\n\r\n", "k".repeat(65_534));
    assert!(matches!(send(node, far.as_bytes()).status, 414 | 431));
    let rebound = b"PUT /v1/kv/k HTTP/1.0\r\nHost: evil.example:8001\r\nContent-Length: 1\r\n\r\nv";
    send(node, rebound).into_error(403, "forbidden");
    let response = send(node, b"PUT /v1/kv/k HTTP/1.0\r\nQuorate-Timeout-Ms: 300\r\nContent-Length: 10\r\n\r\nslow");
    let error = response.into_error(400, "bad_input");
    assert!(error["message"].as_str().unwrap().contains("in time"), "{error}");
}

async fn an_expired_session_is_rejected_and_its_keys_are_deleted(cluster: &Cluster) {
    let node = cluster.http(1);
    let session = open_session(&node, 1_000);
    assert_eq!(write(&node, &session, 1, "PUT", "/v1/kv/lock?ephemeral=1", "mine").status, 200);
    assert_eq!(ask(&node, "GET", "/v1/kv/lock", &[], "").header("quorate-ephemeral"), session);
    wait_for("the session expires", async || {
        // Sessions expire by the time in the log, which needs entries.
        cluster.http_client(&[1]).put("clock", "tick").await.unwrap();
        (ask(&node, "GET", "/v1/kv/lock", &[], "").status != 200).then_some(())
    })
    .await;
    for number in [1, 2] {
        write(&node, &session, number, "PUT", "/v1/kv/k", "v").into_error(409, "session_expired");
    }
    ask(&node, "POST", &format!("/v1/sessions/{session}/keep-alive"), &[], "").into_error(409, "session_expired");
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap(), None);
    assert_eq!(ask(&node, "DELETE", &format!("/v1/sessions/{session}"), &[], "").json()["ended"], false);
}

tests!(
    each_engine: [
        counters_sessions_and_redirects_work_at_every_node,
        a_watch_resumed_at_other_nodes_has_each_change_once_and_in_order,
    ],
    paxos: [wrong_requests_get_an_error_and_change_nothing],
);
