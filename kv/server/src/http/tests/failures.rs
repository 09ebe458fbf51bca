//! Tests the error responses.

use axum::response::IntoResponse;
use kv_api::{Replies, Reply};

use super::super::context::{read_response, write_response};
use super::super::errors::ApiError;
use super::*;

#[tokio::test]
async fn without_a_leader_a_write_is_not_applied() {
    let node = HttpFixture::new();
    node.next_fails(Rejection::NoLeader);
    node.put("/v1/kv/k", "v").await.is_error(503, ErrorCode::NoLeader);
    node.get("/v1/kv/k").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn an_error_without_a_leader_names_the_cause_that_the_node_sees() {
    let member = |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
    let members = Membership::of_voters((1..=5).map(member));
    // The fake log is connected only to node 2.
    let node = HttpFixture::among(KvLimits::default(), members.clone());
    node.next_fails(Rejection::NoLeader);
    let error = node.put("/v1/kv/k", "v").await.is_error(503, ErrorCode::NoQuorum);
    assert!(error.message.starts_with("2 of 5 voters answer, 3 are needed; start node 3 (h:3)"), "{error:?}");

    let node = HttpFixture::among(KvLimits::default(), members);
    node.log.is_removed.store(true, Ordering::Relaxed);
    node.change_status(|status| status.engine.leader = None);
    node.next_fails(Rejection::NoLeader);
    let error = node.get("/v1/kv/k").await.is_error(503, ErrorCode::NoLeader);
    assert!(error.message.contains("node 1 was removed"), "{error:?}");
}

#[tokio::test]
async fn an_error_names_the_leader_or_when_to_retry() {
    let node = HttpFixture::new();
    node.next_fails(Rejection::NotLeader { leader: Some(NodeId(3)) });
    assert_eq!(node.put("/v1/kv/k", "v").await.is_error(503, ErrorCode::NoLeader).leader, Some(3));
    node.next_fails(Rejection::Busy);
    let busy = node.put("/v1/kv/k", "v").await;
    assert_eq!(busy.is_error(429, ErrorCode::TooBusy).leader, Some(1));
    assert_eq!(busy.header("retry-after"), "1");
}

#[tokio::test]
async fn a_write_without_a_response_is_a_504() {
    let node = HttpFixture::new();
    for error in [RequestError::Unknown { waited_ms: 5000 }, RequestError::Stopped { reason: "disk".into() }] {
        for (method, path) in [
            (Method::PUT, "/v1/kv/k"),
            (Method::POST, "/v1/kv/k/append"),
            (Method::DELETE, "/v1/kv/k"),
            (Method::POST, "/v1/txn"),
        ] {
            node.next_fails(error.clone());
            node.ask(method, path, "{}").await.is_error(504, ErrorCode::UnknownOutcome);
        }
    }
}

#[tokio::test]
async fn a_write_with_an_invalid_reply_has_an_unknown_outcome() {
    let writes = [
        (Method::PUT, "/v1/kv/k", "v"),
        (Method::POST, "/v1/kv/k/append", "v"),
        (Method::DELETE, "/v1/kv/k", ""),
        (Method::POST, "/v1/txn", "{}"),
        (Method::POST, "/v1/sessions", ""),
        (Method::DELETE, "/v1/sessions/000102030405060708090a0b0c0d0e0f", ""),
    ];
    let garbage = Bytes::from_static(b"\xff\xffgarbage");
    let none = Replies { replies: vec![] }.encode().unwrap();
    let mismatched = Reply::SessionClosed { existed: true, revision: 1 };
    let other = Replies { replies: vec![mismatched] }.encode().unwrap();
    for (method, path, body) in writes {
        let node = HttpFixture::new();
        for reply in [&garbage, &none, &other] {
            if (reply == &other) && path.starts_with("/v1/sessions/") {
                continue;
            }
            let before = node.log.status().applied_index;
            node.next_gets_response(reply.clone());
            node.ask(method.clone(), path, body).await.is_error(504, ErrorCode::UnknownOutcome);
            assert_eq!(node.log.status().applied_index, before.next(), "the write was applied");
        }
    }
}

#[test]
fn a_write_whose_response_cannot_be_encoded_has_an_unknown_outcome() {
    struct Unwritable;
    impl serde::Serialize for Unwritable {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("no"))
        }
    }
    let status = |response: Result<_, ApiError>| response.unwrap_err().into_response().status();
    assert_eq!(status(write_response(&Unwritable)), StatusCode::GATEWAY_TIMEOUT);
    assert_eq!(status(read_response(&Unwritable)), StatusCode::INTERNAL_SERVER_ERROR);
}

#[tokio::test]
async fn a_read_has_no_unknown_outcome() {
    let node = HttpFixture::new();
    for path in ["/v1/kv/k", "/v1/kv"] {
        node.next_fails(RequestError::Unknown { waited_ms: 5000 });
        node.get(path).await.is_error(503, ErrorCode::NoQuorum);
        node.next_fails(RequestError::Stopped { reason: "disk".into() });
        node.get(path).await.is_error(503, ErrorCode::Stopping);
        node.next_fails(Rejection::NoQuorum { waited_ms: 5000 });
        node.get(path).await.is_error(503, ErrorCode::NoQuorum);
    }
}

#[tokio::test]
async fn missing_features_are_unsupported() {
    let node = HttpFixture::new();
    node.post("/v1/leader/campaign", "").await.is_error(501, ErrorCode::Unsupported);
    node.post("/v1/snapshot", "").await.is_error(501, ErrorCode::Unsupported);
    node.next_fails(Rejection::Unsupported { what: "a transfer of leadership".into() });
    node.post("/v1/leader/transfer", "").await.is_error(501, ErrorCode::Unsupported);
}

#[tokio::test]
async fn oversized_keys_and_values_are_rejected() {
    let node = HttpFixture::with(KvLimits { key_bytes_max: 8, value_bytes_max: 16, txn_operations_max: 2 });
    node.put("/v1/kv/k", vec![b'v'; 16]).await.ok();
    node.put("/v1/kv/k", vec![b'w'; 17]).await.is_error(413, ErrorCode::TooLarge);
    node.post("/v1/kv/k/append", vec![b'w'; 17]).await.is_error(413, ErrorCode::TooLarge);
    node.put("/v1/kv/123456789", "v").await.is_error(413, ErrorCode::TooLarge);
    assert_eq!(node.get("/v1/kv/k").await.ok().body, vec![b'v'; 16]);
    node.next_fails(Rejection::TooLarge { bytes: 9, limit: 8 });
    node.put("/v1/kv/k", "v").await.is_error(413, ErrorCode::TooLarge);
    // The size after an append is checked by the state machine.
    let node = HttpFixture::new();
    node.put("/v1/kv/k", vec![b'v'; KvLimits::APPLIED.value_bytes_max]).await.ok();
    node.post("/v1/kv/k/append", "x").await.is_error(413, ErrorCode::TooLarge);
}

#[tokio::test]
async fn a_node_with_a_full_disk_stays_ready_and_rejects_only_puts() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    node.service.fill_disk();
    node.put("/v1/kv/k", "v").await.is_error(507, ErrorCode::NoSpace);
    for (method, path, body) in [
        (Method::GET, "/health/ready", ""),
        (Method::GET, "/v1/kv/k", ""),
        (Method::DELETE, "/v1/kv/k", ""),
        (Method::POST, "/v1/sessions", ""),
        (Method::POST, "/v1/members", r#"{"id":4,"address":"127.0.0.1:7004","store":"2c"}"#),
    ] {
        let response = node.ask(method, path, body).await;
        assert!(response.status.is_success(), "{path}: {response:?}");
    }
}

#[tokio::test]
async fn a_body_without_a_length_is_limited_too() {
    let node = HttpFixture::with(KvLimits { value_bytes_max: 16, ..KvLimits::default() });
    let chunks = std::iter::repeat_n(Ok::<_, std::convert::Infallible>(Bytes::from_static(b"12345678")), 3);
    let body = Body::from_stream(futures_util::stream::iter(chunks));
    node.put("/v1/kv/k", body).await.is_error(413, ErrorCode::TooLarge);
}

#[tokio::test]
async fn invalid_requests_are_rejected_before_they_are_proposed() {
    let node = HttpFixture::new();
    let bad = [
        (Method::PUT, "/v1/kv/"),
        (Method::GET, "/v1/kv/"),
        (Method::PUT, "/v1/kv/%"),
        (Method::PUT, "/v1/kv/a%2"),
        (Method::PUT, "/v1/kv/a%zz"),
        (Method::POST, "/v1/kv//append"),
        (Method::PUT, "/v1/kv/k?expect_version=one"),
        (Method::PUT, "/v1/kv/k?expect_version=-1"),
        (Method::PUT, "/v1/kv/k?expect_version="),
        (Method::PUT, "/v1/kv/k?expect_version=1&expect_version=2"),
        (Method::PUT, "/v1/kv/k?expect_verison=1"),
        (Method::GET, "/v1/kv/k?consistency=dirty"),
        (Method::GET, "/v1/kv/k?consistency=stale&redirect=1"),
        (Method::GET, "/v1/kv/k?redirect=yes"),
        (Method::GET, "/v1/kv?limit=0"),
        (Method::GET, "/v1/kv?limit=many"),
        (Method::GET, "/v1/kv?limit=+5"),
        (Method::GET, "/v1/kv?limit=18446744073709551616"),
        (Method::GET, "/v1/kv?perfix=a"),
        (Method::GET, "/v1/kv?start=%f"),
        (Method::PUT, "/v1/kv/k?expect_version=18446744073709551616"),
        (Method::PUT, "/v1/kv/k?ephemeral=yes"),
        (Method::PUT, "/v1/kv/k?ephemeral=1"),
        (Method::POST, "/v1/kv/k/append?ephemeral=1"),
        (Method::GET, "/v1/watch?from_revision=now"),
        (Method::GET, "/v1/watch?start=a"),
        (Method::GET, "/v1/status?verbose=1"),
        (Method::POST, "/v1/txn"),
        (Method::POST, "/v1/sessions"),
        (Method::POST, "/v1/sessions?ttl_ms=5"),
        (Method::DELETE, "/v1/sessions/1"),
        (Method::POST, "/v1/leader/transfer?to=0"),
        (Method::POST, "/v1/members"),
        (Method::POST, "/v1/members?timeout_ms=0"),
        (Method::POST, "/v1/members?timeout_ms=soon"),
        (Method::GET, "/v1/members?timeout_ms=5"),
        (Method::DELETE, "/v1/members/none"),
        (Method::DELETE, "/v1/members/2?timeout_ms=-1"),
    ];
    for (method, path) in bad {
        let response = node.ask(method.clone(), path, "{").await;
        assert_eq!(response.status, StatusCode::BAD_REQUEST, "{method} {path}: {response:?}");
        response.is_error(400, ErrorCode::BadInput);
    }
    assert_eq!(node.log.status().applied_index, LogIndex::ZERO);
}

#[tokio::test]
async fn an_invalid_transaction_is_rejected_with_the_reason() {
    let node = HttpFixture::new();
    let put = r#"{"op":"put","key":"aw==","value":"dg=="}"#;
    for (body, hint) in [
        ("", "invalid transaction"),
        (r#"{"els":[]}"#, "els"),
        (r#"{"then":[{"op":"put","key":"?","value":""}]}"#, "base64"),
        (r#"{"then":[{"op":"put","key":"","value":""}]}"#, "empty"),
        (&format!(r#"{{"then":[{put},{put}]}}"#), "twice"),
    ] {
        let error = node.post("/v1/txn", body.to_owned()).await.is_error(400, ErrorCode::BadInput);
        assert!(error.message.contains(hint), "{body}: {error:?}");
    }
}

#[tokio::test]
async fn unknown_paths_and_methods_are_json_errors() {
    let node = HttpFixture::new();
    node.get("/v2/kv/k").await.is_error(404, ErrorCode::NotFound);
    let response = node.ask(Method::PATCH, "/v1/kv/k", "").await;
    response.is_error(405, ErrorCode::BadInput);
    assert!(response.header("allow").contains("PUT"));
}

/// The table is the doc comment of `errors.rs`.
#[tokio::test]
async fn the_table_of_errors_has_every_code_with_its_status() {
    let table = include_str!("../errors.rs");
    for code in ErrorCode::ALL {
        let name = serde_json::to_value(code).unwrap();
        let name = format!("`{}`", name.as_str().unwrap());
        let row = table.lines().find(|line| line.starts_with("//! |") && line.contains(&name));
        let row = row.unwrap_or_else(|| panic!("no row for {name}"));
        assert!(row.starts_with(&format!("//! | {} |", code.status())), "{row}");
    }
}

#[tokio::test]
async fn every_response_has_a_request_id() {
    let node = HttpFixture::new();
    let named = node.ask_if(Method::GET, "/v1/kv/absent", ("x-request-id", "mine-7"), "").await;
    named.is_error(404, ErrorCode::NotFound);
    assert_eq!(named.header("x-request-id"), "mine-7");
    let mut seen = std::collections::BTreeSet::new();
    let long = "x".repeat(129);
    for (method, path, given) in [
        (Method::PUT, "/v1/kv/k", ""),
        (Method::GET, "/v1/nowhere", ""),
        (Method::PATCH, "/v1/kv/k", ""),
        (Method::GET, "/health/live", "with a space"),
        (Method::GET, "/v1/status", &long),
    ] {
        let response = node.ask_with(method, path, &[("x-request-id", given)], "").await;
        assert_ne!(response.header("x-request-id"), given, "an id that cannot be logged is replaced");
        assert!(seen.insert(response.header("x-request-id").to_owned()), "the id is not unique");
    }
}

#[tokio::test]
async fn a_node_without_a_cluster_says_what_it_waits_for() {
    let (saying, waiting_for) = tokio::sync::watch::channel("waiting for node 2".to_owned());
    let router = waiting_router(waiting_for, tokio::sync::watch::channel(None).1);
    for word in ["waiting for node 2", "waiting for node 3"] {
        saying.send_replace(word.to_owned());
        let response =
            router.clone().oneshot(Request::get("/health/ready").body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(response.headers().contains_key("x-request-id"));
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let error: ErrorReply = serde_json::from_slice(&body).unwrap();
        assert_eq!((error.error, error.message.as_str()), (ErrorCode::NoLeader, word));
    }
}
