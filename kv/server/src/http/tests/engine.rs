//! Showing and switching the engine.

use consensus_api::{EngineName, WriteQuorum};
use serde_json::json;

use super::*;

const TO_PAXOS: &str = r#"{"engine":"paxos"}"#;

#[tokio::test]
async fn a_switch_shows_in_engine_status_and_metrics() {
    let node = HttpFixture::new();
    let reply = node.post("/v1/engine", TO_PAXOS).await.ok().json();
    let members = json!([{"id": 1, "reachable": true, "caught_up": true}]);
    assert_eq!(reply, json!({"engine": "paxos", "era": 1, "switched": true, "members": members}));
    let expected = json!({
        "engine": "paxos",
        "era": 1,
        "first_engine": "raft",
        "can_switch_to": "raft",
        "switch_targets": ["raft", "quepaxa"],
        "protocol_version": transport_quic::PROTOCOL_VERSION,
    });
    assert_eq!(node.get("/v1/engine").await.ok().json(), expected);
    let status = node.get("/v1/status").await.ok().json();
    assert_eq!(json!([status["engine"], status["era"], status["ballot"]["round"]]), json!(["paxos", 1, 4]));
    let metrics = String::from_utf8(node.get("/metrics").await.ok().body.to_vec()).unwrap();
    assert!(metrics.contains("\nquorate_era 1\n") && metrics.contains("quorate_engine_info{engine=\"paxos\"} 1"));
}

#[tokio::test]
async fn members_that_are_not_ready_prevent_a_switch_unless_it_is_forced() {
    let member = |id: u64| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
    let log = FakeLog::new(Membership::of_voters([1, 2, 3].map(member)));
    let node = HttpFixture::over(log, |parts| parts.settings.request_timeout = Duration::from_millis(50));
    node.put("/v1/kv/k", "v").await.ok();
    node.change_status(|status| status.engine.progress = [2, 3].map(|id| (NodeId(id), LogIndex::ZERO)).into());

    let error = node.post("/v1/engine", TO_PAXOS).await.is_error(409, ErrorCode::MemberNotReady);
    assert!(error.message.contains("node 2 has not caught up, node 3 is not reachable;"), "{error:?}");
    let dry = node.post("/v1/engine", r#"{"engine":"paxos","dry_run":true,"force":true}"#).await.ok().json();
    assert_eq!(dry["members"][1], json!({"id": 2, "reachable": true, "caught_up": false}));
    assert_eq!(node.get("/v1/engine").await.json()["era"], 0);

    node.change_status(|status| (status.engine.leader, status.engine.progress) = (Some(NodeId(3)), [].into()));
    let error = node.post("/v1/engine", TO_PAXOS).await.is_error(409, ErrorCode::MemberNotReady);
    assert!(error.message.contains("ask the leader"), "{error:?}");
    assert_eq!(node.post("/v1/engine", r#"{"engine":"paxos","force":true}"#).await.ok().json()["era"], 1);
}

#[tokio::test]
async fn an_invalid_switch_does_not_reach_the_log() {
    let node = HttpFixture::new();
    for (body, expected) in [
        ("", "send a body such as"),
        ("{}", "missing field `engine`"),
        (r#"{"engine":"paxos","dryrun":true}"#, "dryrun"),
        (r#"{"engine":""}"#, "raft, paxos, quepaxa"),
        (r#"{"engine":"a name\nof more than eight bytes"}"#, "raft, paxos, quepaxa"),
    ] {
        let error = node.post("/v1/engine", body).await.is_error(400, ErrorCode::BadInput);
        assert!(error.message.contains(expected), "{body}: {error:?}");
    }
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_failed_switch_says_whether_its_outcome_is_known() {
    let node = HttpFixture::new();
    node.next_fails_at_the_change(Rejection::ChangePending);
    node.post("/v1/engine", TO_PAXOS).await.is_error(409, ErrorCode::ChangePending);
    node.next_fails_at_the_change(RequestError::Unknown { waited_ms: 1 });
    node.post("/v1/engine", TO_PAXOS).await.is_error(504, ErrorCode::UnknownOutcome);
}

#[tokio::test]
async fn an_added_engine_cannot_be_switched() {
    let node =
        HttpFixture::over(FakeLog::alone(), |parts| parts.settings.identity.first_engine = EngineName::new("fixed"));
    let error = node.post("/v1/engine", TO_PAXOS).await.is_error(501, ErrorCode::Unsupported);
    assert!(error.message.contains("engine fixed") && error.message.contains("backup"), "{error:?}");
}

#[tokio::test]
async fn a_fixed_write_quorum_excludes_an_engine_that_supports_only_majorities() {
    let write_quorum = WriteQuorum::from_size(Some(1));
    let node = HttpFixture::over(FakeLog::alone(), |parts| parts.settings.initial.write_quorum = write_quorum);
    assert_eq!(node.get("/v1/engine").await.ok().json()["switch_targets"], json!(["paxos"]));
    for body in [r#"{"engine":"quepaxa","force":true}"#, r#"{"engine":"quepaxa","dry_run":true}"#] {
        let error = node.post("/v1/engine", body).await.is_error(501, ErrorCode::Unsupported);
        assert!(error.message.contains("only majorities, but the cluster's write quorum is 1"), "{error:?}");
    }
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 0);
    assert_eq!(node.post("/v1/engine", TO_PAXOS).await.ok().json()["engine"], "paxos");
}
