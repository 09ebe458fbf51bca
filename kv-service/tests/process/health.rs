//! Health checks of real nodes.

use serde_json::Value;

use crate::harness::{Cluster, wait_for};
use crate::raw_http::ask;

/// Whether the node is ready, and otherwise the reason.
fn readiness(cluster: &Cluster, id: u64) -> Result<(), String> {
    let response = ask(&cluster.http(id), "GET", "/health/ready", &[], "");
    match response.status {
        200 => Ok(()),
        503 => Err(response.json()["message"].as_str().expect("a reason").to_owned()),
        other => panic!("status {other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_start_blocks_is_live_and_says_why_it_is_not_ready() {
    let mut cluster = Cluster::start("raft", 1).await;
    cluster.kill(1);
    let note = cluster.data_dir(1).join("last-run");
    std::fs::remove_file(&note).unwrap();
    let writer = crate::signals::blocking_file(&note);
    cluster.run(1);
    wait_for("the node is live", async || cluster.try_get::<Value>(1, "/health/live").await).await;
    let reason = readiness(&cluster, 1).unwrap_err();
    assert!(reason.contains("opening its data directory"), "{reason}");

    std::fs::remove_file(&note).unwrap();
    drop(writer);
    cluster.ensure_leader().await;
    wait_for("the node is ready", async || readiness(&cluster, 1).ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_start_blocks_is_live_on_the_port_of_etcd_and_stops_at_a_signal() {
    let mut cluster = Cluster::start_with_etcd("raft", 1, &[]).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    cluster.kill(1);
    let note = cluster.data_dir(1).join("last-run");
    std::fs::remove_file(&note).unwrap();
    let writer = crate::signals::blocking_file(&note);
    cluster.run(1);
    wait_for("the node is live", async || cluster.try_get::<Value>(1, "/health/live").await).await;
    let status = |path| crate::raw_http::ask(&cluster.etcd(1).address(), "GET", path, &[], "").status;
    assert_eq!(["/livez", "/readyz"].map(status), [200, 503]);
    assert!(cluster.etcd(1).put("k", "w").await.unwrap_err().message().contains("opening its data directory"));
    cluster.signal(1, "TERM");
    assert_eq!(cluster.wait_for_exit(1).await.code(), Some(0));

    std::fs::remove_file(&note).unwrap();
    drop(writer);
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
}
