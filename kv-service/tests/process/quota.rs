//! `--quota-mb`.

use kv_client::{ClientError, Operation, Txn};

use crate::cli::run;
use crate::harness::Cluster;
use crate::raw_http::ask;

/// The value of a node's metric without labels.
pub fn gauge(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let text = ask(&cluster.http(id), "GET", "/metrics", &[], "").body();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse::<f64>().unwrap() as u64
}

async fn the_quota_rejects_growth_on_every_interface_until_keys_are_deleted(engine: &'static str) {
    let cluster = Cluster::start_with(engine, 1, &["--quota-mb", "1"]).await;
    let (client, node) = (cluster.client(&[1]).await, cluster.http(1));
    client.put("a", "v".repeat(900_000)).await.unwrap();
    cluster.logged(1, "the quota is nearly reached").await;
    client.put("b", "v").await.unwrap();
    let session = ask(&node, "POST", "/v1/sessions", &[], "").json();
    let tag = [("Quorate-Session", session["session"].as_str().unwrap()), ("Quorate-Request", "1")];
    // The write that reaches the quota can be retried. Each key counts as 65 bytes.
    let rest = "v".repeat((1 << 20) - 900_001 - 3 * 65);
    for _ in 0..2 {
        assert_eq!(ask(&node, "POST", "/v1/kv/c/append", &tag, &rest).json()["version"], 1);
    }
    let gauges = ["quorate_quota_bytes", "quorate_quota_used_bytes", "quorate_no_space"];
    assert_eq!(gauges.map(|name| gauge(&cluster, 1, name)), [1 << 20, 1 << 20, 1]);

    let txn = Txn::new().then(Operation::put("d", "v"));
    let body = serde_json::to_string(&txn).unwrap();
    for (method, path) in [("PUT", "/v1/kv/d"), ("POST", "/v1/kv/b/append"), ("POST", "/v1/txn")] {
        ask(&node, method, path, &[], &body).into_error(507, "no_space");
    }
    run(&mut cluster.kv(&["put", "d", "v"])).fails(1, &["quota of 1 MiB", "delete keys"]);
    assert!(matches!(client.txn(txn).await, Err(ClientError::NoSpace { .. })));
    // Both wait for the new client's session, and then share a frame.
    let new = cluster.client(&[1]).await;
    let (put, delete) = tokio::join!(new.put("d", "vv"), new.delete("b"));
    assert!(matches!(put, Err(ClientError::NoSpace { .. })) && delete.unwrap().deleted);
    assert_eq!(new.get("d").await.unwrap(), None);

    cluster.output_of("delete a");
    new.put("d", "v").await.unwrap();
    assert_eq!(gauge(&cluster, 1, "quorate_no_space"), 0);
}

tests!(quepaxa: [the_quota_rejects_growth_on_every_interface_until_keys_are_deleted]);
