//! Status, health and leadership.

use consensus_api::{EngineInfo, EngineOption, EngineSet, OptionKind};
use serde_json::json;

use super::*;

#[tokio::test]
async fn the_status_has_every_field() {
    const fn option(name: &'static str, must_agree: bool) -> EngineOption {
        EngineOption { name, help: "", kind: OptionKind::Number { default: 4096, min: 1, max: 8192 }, must_agree }
    }
    const ENGINES: &[EngineInfo] = &[
        EngineInfo { options: &[option("uncommitted-entries-max", false)], ..EngineInfo::new("raft") },
        EngineInfo { options: &[option("reconfiguration-window", true)], ..EngineInfo::new("paxos") },
    ];
    let node = HttpFixture::over(FakeLog::alone(), |parts| parts.settings.engines.0[0] = EngineSet::new(ENGINES));
    node.put("/v1/kv/k", "v").await.ok();
    let mut status = node.get("/v1/status").await.ok().json();
    let options = status.as_object_mut().unwrap().remove("engine_options").unwrap();
    for (name, value, is_shared) in [("uncommitted-entries-max", 4096, true), ("reconfiguration-window", 4096, false)] {
        let expected =
            json!({"name": name, "value": value, "default": value, "in_use": is_shared, "must_agree": !is_shared});
        assert!(options.as_array().unwrap().contains(&expected), "{options}");
    }
    let expected = json!({
        "engine": "raft",
        "era": 0,
        "cluster_version": transport_quic::CLUSTER_VERSION,
        "placement": {"round_trips_us": {}, "put_latencies_us": {}},
        "certificate_expires_unix_s": node.service.status().certificate_expires_unix_s(),
        "node_id": 1,
        "cluster_id": "000000000000000000000000000000c1",
        "role": "leader",
        "leader_id": 1,
        "ballot": {"round": 4, "node": 1},
        "commit_index": 1,
        "applied_index": 1,
        "last_index": 1,
        "snapshot_index": 0,
        "members_version": 0,
        "members_changing": false,
        "quorums": {"write": {"size": 1, "failures_tolerated": 0}, "election": {"size": 1, "failures_tolerated": 0}},
        "members": [{
            "id": 1,
            "address": "127.0.0.1:7001",
            "store": "00000000000000000000000000000007",
            "voter": true,
            "outgoing": false,
            "priority": 0,
            "matched_index": 1,
            "behind": 0,
        }],
    });
    assert_eq!(status, expected);
}

#[tokio::test]
async fn a_node_is_live_at_once_and_ready_once_it_knows_a_leader() {
    let node = HttpFixture::new();
    node.change_status(|status| status.engine.leader = None);
    node.get("/health/live").await.ok();
    assert_eq!(node.get("/health/ready").await.status, StatusCode::SERVICE_UNAVAILABLE);
    node.change_status(|status| status.engine.leader = Some(NodeId(2)));
    node.get("/health/ready").await.ok();
}

#[tokio::test]
async fn a_node_is_ready_only_if_a_write_succeeds() {
    let node = HttpFixture::new();
    node.next_fails(Rejection::NoQuorum { waited_ms: 3000 });
    let response = node.get("/health/ready").await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    let response = response.json();
    assert_eq!((&response["ready"], &response["leader_known"]), (&json!(false), &json!(true)));
    assert!(response["message"].as_str().unwrap().contains("a quorum"), "{response}");
    assert_eq!(*node.log.modes.lock(), [ReadMode::Log]);
}

#[tokio::test]
async fn health_checks_share_one_write_per_second() {
    let node = HttpFixture::new();
    futures_util::future::join_all((0..50).map(|_| async { node.get("/health/ready").await.ok() })).await;
    for _ in 0..50 {
        node.get("/health/ready").await.ok();
    }
    let writes = node.log.barriers.load(Ordering::Relaxed);
    assert!(writes <= 2, "{writes} writes; a slow machine may need two seconds");
}

#[tokio::test]
async fn a_node_whose_disk_does_not_respond_is_live_and_says_why_it_is_not_ready() {
    let node = HttpFixture::new();
    node.change_status(|status| status.stalls.disk = Duration::from_secs(9));
    node.get("/health/live").await.ok();
    let response = node.get("/health/ready").await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(
        response.json()["message"].as_str().unwrap().contains("disk has not completed a write for 9 s"),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_node_whose_engine_does_not_run_is_not_live() {
    let node = HttpFixture::new();
    node.change_status(|status| status.stalls.engine = Duration::from_secs(9));
    let response = node.get("/health/live").await;
    assert_eq!((response.status, &response.json()["live"]), (StatusCode::SERVICE_UNAVAILABLE, &json!(false)));
}

#[tokio::test]
async fn a_node_that_is_not_a_member_is_not_ready() {
    let node = HttpFixture::new();
    node.get("/health/ready").await.ok();
    for store in [None, Some(StoreId(8))] {
        node.change_status(|status| {
            let address = "127.0.0.1:7001".to_owned();
            let members = store.map(|store| (NodeId(1), Member { address, store, priority: 0 }));
            status.engine.membership = Arc::new(Membership::of_voters(members));
        });
        let response = node.get("/health/ready").await;
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
        let response = response.json();
        assert_eq!((&response["ready"], &response["member"]), (&json!(false), &json!(false)));
        assert!(response["message"].as_str().unwrap().contains("kv-service members"), "{response}");
    }
}

#[tokio::test]
async fn leadership_is_transferred_or_the_response_says_why_not() {
    let node = HttpFixture::new();
    assert_eq!(node.post("/v1/leader/transfer?to=2", "").await.ok().json(), json!({"leader_id": 2}));
    node.post("/v1/leader/transfer", "").await.is_error(503, ErrorCode::TransferFailed);
    node.next_fails(Rejection::NotAVoter { node: NodeId(4) });
    let error = node.post("/v1/leader/transfer?to=4", "").await.is_error(400, ErrorCode::BadInput);
    assert!(error.message.contains("node 4"), "{error:?}");
    node.next_fails(RequestError::Unknown { waited_ms: 5000 });
    node.post("/v1/leader/transfer?to=2", "").await.is_error(504, ErrorCode::UnknownOutcome);
}
