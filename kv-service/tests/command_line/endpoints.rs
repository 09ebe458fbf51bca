//! The messages for an endpoint that is down, or that is not the HTTP port of a node.

use axum::routing::get;
use axum::{Json, Router};
use kv_client::protocol::{BallotReply, RoleReply, StatusReply};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::{fails, kv_service, succeeds};

/// Serves `router` until the runtime is dropped, and returns its endpoint.
fn serve(runtime: &Runtime, router: Router) -> String {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    runtime.spawn(async move { axum::serve(listener, router).await });
    endpoint
}

fn etcd() -> Router {
    Router::new().route("/version", get(|| async { Json(json!({ "etcdserver": "3.5.30" })) }))
}

async fn status() -> Json<StatusReply> {
    Json(StatusReply {
        engine: "raft".into(),
        era: 0,
        cluster_version: 1,
        node_id: 1,
        cluster_id: "c".into(),
        role: RoleReply::Leader,
        leader_id: Some(1),
        ballot: BallotReply { round: 1, node: 1 },
        commit_index: 1,
        applied_index: 1,
        last_index: 1,
        snapshot_index: 0,
        members_version: 0,
        members_changing: false,
        certificate_expires_unix_s: None,
        members: vec![crate::fake::member(1, true, 1)],
        quorums: Default::default(),
        engine_options: Vec::new(),
        placement: Default::default(),
        local_reads: None,
    })
}

#[test]
fn the_port_of_etcd_or_of_another_server_is_recognised() {
    let runtime = Runtime::new().unwrap();
    for (router, expected) in [(etcd(), "serves etcd's API"), (Router::new(), "is an HTTP server, but not a node")] {
        let endpoint = serve(&runtime, router);
        for line in ["get k", "put k v", "del k", "scan", "status", "members", "session list", "bench"] {
            let error = fails(&mut kv_service(&std::env::temp_dir(), &format!("{line} --endpoints {endpoint}")), 1);
            assert!(error.contains(&format!("{endpoint} {expected}")), "{line}: {error}");
        }
    }
}

#[test]
fn status_reports_each_failed_endpoint_by_itself() {
    let runtime = Runtime::new().unwrap();
    let node = serve(&runtime, Router::new().route("/v1/status", get(status)));
    let line = format!("status --endpoints {node},127.0.0.1:1,{}", serve(&runtime, etcd()));
    let (text, _) = succeeds(&mut kv_service(&std::env::temp_dir(), &line));
    assert!(text.contains("127.0.0.1:1  unreachable: ") && text.contains("serves etcd's API"), "{text}");
    assert!(!text.contains("no endpoint"), "{text}");
}
