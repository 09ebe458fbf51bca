//! Exactly-once writes and ephemeral keys.

use kv_machine::{Batch, Command, SESSION_REPLIES_MAX, SESSIONS_PER_CLIENT_MAX, SessionTag};
use serde_json::json;

use super::*;

/// A node, and a session that is open there.
struct InSession {
    node: HttpFixture,
    session: String,
}

impl std::ops::Deref for InSession {
    type Target = HttpFixture;

    fn deref(&self) -> &HttpFixture {
        &self.node
    }
}

async fn node() -> InSession {
    let node = HttpFixture::new();
    let session = open(&node, "").await;
    InSession { node, session }
}

/// Opens a session, and returns its id.
pub(super) async fn open(node: &HttpFixture, body: &'static str) -> String {
    let response = node.post("/v1/sessions", body).await;
    assert_eq!(response.status, StatusCode::CREATED, "{response:?}");
    response.json()["session"].as_str().unwrap().to_owned()
}

impl InSession {
    /// Sends a write with this number in the session.
    async fn write(&self, number: &str, method: Method, path: &str, body: impl Into<Body>) -> Response {
        let headers = [("quorate-session", &*self.session), ("quorate-request", number)];
        self.ask_with(method, path, &headers, body).await
    }
}

#[tokio::test]
async fn a_repeated_write_is_applied_once_and_gets_the_same_response() {
    let node = node().await;
    let txn = r#"{"then":[{"op":"append","key":"aw==","suffix":"IQ=="}]}"#;
    let writes = [
        ("1", Method::PUT, "/v1/kv/k?expect_version=0", "v"),
        ("2", Method::POST, "/v1/kv/k/append", "w"),
        ("3", Method::POST, "/v1/txn", txn),
    ];
    for (number, method, path, body) in writes {
        let first = node.write(number, method.clone(), path, body).await.ok();
        for _ in 0..3 {
            let again = node.write(number, method.clone(), path, body).await.ok();
            assert_eq!((&again.body, again.headers.get("etag")), (&first.body, first.headers.get("etag")));
        }
    }
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "vw!");
    let first = node.write("4", Method::DELETE, "/v1/kv/k", "").await.ok();
    assert_eq!(node.write("4", Method::DELETE, "/v1/kv/k", "").await.ok().body, first.body);
    assert_eq!(first.json()["deleted"], true);
}

#[tokio::test]
async fn a_repeated_write_does_not_check_its_conditions_again() {
    let node = node().await;
    node.put("/v1/kv/k", "v").await.ok();
    for (number, name, tags) in
        [("1", "if-match", "*"), ("2", "if-match", "\"1\", \"2\""), ("3", "if-none-match", "\"1\"")]
    {
        let headers = [("quorate-session", &*node.session), ("quorate-request", number), (name, tags)];
        let first = node.ask_with(Method::POST, "/v1/kv/k/append", &headers, "+").await.ok();
        let again = node.ask_with(Method::POST, "/v1/kv/k/append", &headers, "+").await.ok();
        assert_eq!(again.body, first.body, "{name}: {tags}");
    }
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "v+++");
}

#[tokio::test]
async fn invalid_session_headers_are_rejected() {
    let node = node().await;
    let session = &*node.session;
    let cases: [&[(&str, &str)]; 19] = [
        &[("quorate-session", session)],
        &[("quorate-request", "1")],
        &[("quorate-acked-below", "1")],
        &[("quorate-session", session), ("quorate-acked-below", "1")],
        &[("quorate-request", "1"), ("quorate-acked-below", "1")],
        &[("quorate-session", "1"), ("quorate-request", "1")],
        &[("quorate-session", "+00102030405060708090a0b0c0d0e0f"), ("quorate-request", "1")],
        &[("quorate-session", "g00102030405060708090a0b0c0d0e0f"), ("quorate-request", "1")],
        &[("quorate-session", ""), ("quorate-request", "1")],
        &[("quorate-session", "\u{e9}"), ("quorate-request", "1")],
        &[("quorate-session", session), ("quorate-request", "0")],
        &[("quorate-session", session), ("quorate-request", "+1")],
        &[("quorate-session", session), ("quorate-request", "one")],
        &[("quorate-session", session), ("quorate-request", "18446744073709551616")],
        &[("quorate-session", session), ("quorate-request", "1"), ("quorate-acked-below", "0")],
        &[("quorate-session", session), ("quorate-request", "1"), ("quorate-acked-below", "2")],
        &[("quorate-session", session), ("quorate-request", "1"), ("quorate-request", "2")],
        &[("quorate-session", session), ("quorate-session", session), ("quorate-request", "1")],
        &[
            ("quorate-session", session),
            ("quorate-request", "1"),
            ("quorate-acked-below", "1"),
            ("quorate-acked-below", "1"),
        ],
    ];
    for headers in cases {
        for (method, path) in [(Method::PUT, "/v1/kv/k"), (Method::POST, "/v1/kv/k/append"), (Method::POST, "/v1/txn")]
        {
            let response = node.ask_with(method, path, headers, "{}").await;
            assert_eq!(response.status, StatusCode::BAD_REQUEST, "{headers:?}");
        }
    }
    node.get("/v1/kv/k").await.is_error(404, ErrorCode::NotFound);
    for path in ["/v1/kv/k", "/v1/kv", "/v1/watch"] {
        let response = node.ask_if(Method::GET, path, ("quorate-session", session), "").await;
        let error = response.is_error(400, ErrorCode::BadInput);
        assert!(error.message.contains("leave it out"), "a read has no session: {error:?}");
    }
}

#[tokio::test]
async fn writes_in_a_missing_or_ended_session_are_not_applied() {
    let node = node().await;
    let other = InSession { node: HttpFixture::new(), session: node.session.clone() };
    other.write("1", Method::PUT, "/v1/kv/k", "v").await.is_error(409, ErrorCode::SessionExpired);
    node.write("1", Method::PUT, "/v1/kv/k", "v").await.ok();
    let path = format!("/v1/sessions/{}", node.session);
    assert_eq!(node.delete(&path).await.ok().json(), json!({"ended": true, "revision": 1}));
    assert_eq!(node.delete(&path).await.ok().json(), json!({"ended": false, "revision": 1}));
    for number in ["1", "2"] {
        node.write(number, Method::PUT, "/v1/kv/k", "w").await.is_error(409, ErrorCode::SessionExpired);
    }
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "v");
}

#[tokio::test]
async fn a_keep_alive_renews_a_session_and_never_opens_one() {
    let node = node().await;
    let path = format!("/v1/sessions/{}/keep-alive", node.session);
    let renewed = node.post(&path, r#"{"ttl_ms":5000}"#).await.ok().json();
    assert_eq!((&renewed["session"], &renewed["ttl_ms"]), (&json!(node.session), &json!(5000)));
    assert_eq!(node.post(&path, "").await.ok().json()["ttl_ms"], 5000, "it stays as it was");
    // Another process continues the session with numbers that were never used.
    let next = renewed["next_request"].to_string();
    node.write("1", Method::POST, "/v1/kv/k/append", "a").await.ok();
    node.write(&next, Method::POST, "/v1/kv/k/append", "b").await.ok();
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "ab");
    node.delete(&format!("/v1/sessions/{}", node.session)).await.ok();
    let error = node.post(&path, "").await.is_error(409, ErrorCode::SessionExpired);
    assert!(error.message.contains(&format!("session {} does not exist", node.session)), "{error:?}");
}

#[tokio::test]
async fn the_open_sessions_are_listed_with_their_clients() {
    let node = node().await;
    let second = open(&node, r#"{"ttl_ms":5000}"#).await;
    node.write("1", Method::PUT, "/v1/kv/k?ephemeral=1", "v").await.ok();
    let all = node.get("/v1/sessions").await.ok().json();
    let first = json!({"session": node.session, "client": "0.0.0.0", "ttl_ms": 60_000, "idle_ms": 0, "keys": 1});
    assert_eq!((&all["sessions"][0], &all["sessions"][1]["session"]), (&first, &json!(second)));
    assert_eq!(all["more"], false);
    assert_eq!(node.get("/v1/sessions?limit=1").await.ok().json(), json!({"sessions": [first], "more": true}));
    let rest = node.get(&format!("/v1/sessions?limit=1&after={}", node.session)).await.ok().json();
    assert_eq!((&rest["sessions"][0]["session"], &rest["more"]), (&json!(second), &json!(false)));
    for bad in ["limit=0", "after=1"] {
        node.get(&format!("/v1/sessions?{bad}")).await.is_error(400, ErrorCode::BadInput);
    }
}

#[tokio::test]
async fn a_client_with_too_many_sessions_learns_the_reason_and_the_remedy() {
    let node = HttpFixture::new();
    for _ in 0..SESSIONS_PER_CLIENT_MAX / Batch::REQUESTS_MAX {
        let requests = vec![Command::open_session(60_000).into(); Batch::REQUESTS_MAX];
        node.log.apply_command(node.log.kv.auth().encode_batch(&Batch { requests }).unwrap());
    }
    let error = node.post("/v1/sessions", "").await.is_error(429, ErrorCode::TooBusy);
    assert!(error.message.contains("16384 sessions of this client's address are open"), "{error:?}");
    assert!(error.message.contains("end unused ones"), "{error:?}");
}

#[tokio::test]
async fn an_acknowledged_write_is_not_applied_again() {
    let node = node().await;
    node.write("1", Method::POST, "/v1/kv/k/append", "a").await.ok();
    node.write("2", Method::POST, "/v1/kv/k/append", "b").await.ok();
    node.write("1", Method::POST, "/v1/kv/k/append", "a").await.is_error(409, ErrorCode::RequestForgotten);
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "ab");
}

#[tokio::test]
async fn writes_of_a_session_may_arrive_in_any_order() {
    let node = node().await;
    let write = async |number: &str, acked: &str| {
        let headers =
            [("quorate-session", &*node.session), ("quorate-request", number), ("quorate-acked-below", acked)];
        node.ask_with(Method::POST, "/v1/kv/k/append", &headers, number.to_owned()).await.status.as_u16()
    };
    for (number, acked, status) in
        [("3", "1", 200), ("1", "1", 200), ("3", "1", 200), ("2", "1", 200), ("4", "4", 200), ("3", "3", 409)]
    {
        assert_eq!(write(number, acked).await, status, "{number} {acked}");
    }
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "3124");
}

#[tokio::test]
async fn a_full_session_rejects_writes_until_responses_are_acknowledged() {
    let node = node().await;
    // Fill the session with unacknowledged replies.
    let session: kv_api::SessionId = node.session.parse().unwrap();
    let delete = Command::Delete { key: "absent".into(), expect: Default::default() };
    let request = |number| {
        let tag = SessionTag { session, number, acked_below: 1 };
        kv_api::Request { session: Some(tag), command: delete.clone() }
    };
    let requests = (1..=SESSION_REPLIES_MAX as u64).map(request).collect();
    node.log.apply_command(node.log.kv.auth().encode_batch(&Batch { requests }).unwrap());
    let headers = [("quorate-session", &*node.session), ("quorate-request", "5000"), ("quorate-acked-below", "1")];
    let response = node.ask_with(Method::PUT, "/v1/kv/k", &headers, "v").await;
    response.is_error(429, ErrorCode::TooBusy);
    assert_eq!(response.header("retry-after"), "1");
    node.get("/v1/kv/k").await.is_error(404, ErrorCode::NotFound);
    // This write acknowledges the stored replies.
    node.write("5000", Method::PUT, "/v1/kv/k", "v").await.ok();
}

#[tokio::test]
async fn a_number_used_for_two_requests_is_an_error() {
    let node = node().await;
    node.write("1", Method::PUT, "/v1/kv/k", "v").await.ok();
    let error = node.write("1", Method::DELETE, "/v1/kv/k", "").await.is_error(400, ErrorCode::BadInput);
    assert!(error.message.contains("never use a number twice"), "{error:?}");
    assert_eq!(node.get("/v1/kv/k").await.ok().body, "v");
}

#[tokio::test]
async fn each_opening_makes_another_session() {
    let node = HttpFixture::new();
    let mut opened = Vec::new();
    for body in ["", "{}", r#"{"ttl_ms":5000}"#] {
        let response = node.post("/v1/sessions", body).await;
        assert_eq!(response.status, StatusCode::CREATED, "{response:?}");
        let session = response.json()["session"].as_str().unwrap().to_owned();
        assert_eq!(response.header("location"), format!("/v1/sessions/{session}"));
        opened.push(session);
    }
    assert!(opened.is_sorted_by(|one, next| one < next), "ids grow with time: {opened:?}");
    for (asked, given) in [("1", 1_000), ("18446744073709551615", 86_400_000)] {
        let response = node.post("/v1/sessions", format!(r#"{{"ttl_ms":{asked}}}"#)).await;
        assert_eq!(response.json()["ttl_ms"], given);
    }
    let own_id = r#"{"session":"000102030405060708090a0b0c0d0e0f"}"#;
    for bad in [own_id, r#"{"ttl_ms":0}"#, r#"{"ttl_ms":-1}"#, r#"{"ttl":1}"#, "x"] {
        node.post("/v1/sessions", bad).await.is_error(400, ErrorCode::BadInput);
    }
    node.post("/v1/sessions", vec![b' '; 5000]).await.is_error(413, ErrorCode::TooLarge);
}

#[tokio::test]
async fn an_ephemeral_key_is_deleted_with_its_session() {
    let node = node().await;
    node.put("/v1/kv/stays", "v").await.ok();
    node.write("1", Method::PUT, "/v1/kv/lock?ephemeral=1&expect_version=0", "mine").await.ok();
    let headers = [("quorate-session", &*node.session), ("quorate-request", "2"), ("if-match", "*")];
    node.ask_with(Method::PUT, "/v1/kv/lock?ephemeral=1", &headers, "still mine").await.ok();
    let txn = r#"{"then":[{"op":"put_ephemeral","key":"aw==","value":"dg=="}]}"#;
    node.write("3", Method::POST, "/v1/txn", txn).await.ok();
    for key in ["lock", "k"] {
        assert_eq!(node.get(&format!("/v1/kv/{key}")).await.ok().header("quorate-ephemeral"), node.session);
    }
    assert!(!node.get("/v1/kv/stays").await.ok().headers.contains_key("quorate-ephemeral"));
    let items = node.get("/v1/kv").await.ok().json()["items"].clone();
    let sessions: Vec<Option<&str>> = (0..3).map(|at| items[at].get("session").and_then(Value::as_str)).collect();
    assert_eq!(sessions, [Some(&*node.session), Some(&*node.session), None]);
    let ended = node.delete(&format!("/v1/sessions/{}", node.session)).await.ok().json();
    assert_eq!(ended, json!({"ended": true, "revision": 5}));
    for key in ["lock", "k"] {
        node.get(&format!("/v1/kv/{key}")).await.is_error(404, ErrorCode::NotFound);
    }
    node.get("/v1/kv/stays").await.ok();
}

#[tokio::test]
async fn an_ephemeral_write_needs_a_session() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k?ephemeral=1", "v").await.is_error(400, ErrorCode::BadInput);
    let txn = r#"{"then":[{"op":"put_ephemeral","key":"aw==","value":"dg=="}]}"#;
    node.post("/v1/txn", txn).await.is_error(400, ErrorCode::BadInput);
    node.get("/v1/kv/k").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn opening_a_session_can_have_an_unknown_outcome() {
    let node = HttpFixture::new();
    node.next_fails(RequestError::Unknown { waited_ms: 1 });
    node.post("/v1/sessions", "").await.is_error(504, ErrorCode::UnknownOutcome);
    node.next_fails(Rejection::NoLeader);
    node.delete("/v1/sessions/000102030405060708090a0b0c0d0e0f").await.is_error(503, ErrorCode::NoLeader);
}
