//! etcd's API, the HTTP API and the Rust client share keys, versions and revisions.

use serde_json::{Value, json};

use super::{PATIENT, base64};
use crate::harness::{Cluster, TIMEOUT};
use crate::raw_http::ask;

/// The key `k` as the gateway encodes it. Revision 2 has created it, and each later one has changed it.
fn etcd_item(value: &str, version: u64) -> Value {
    let [version, revision] = [version, version + 1].map(|number| number.to_string());
    json!({"key": base64("k"), "value": base64(value), "version": version, "create_revision": "2", "mod_revision": revision})
}

async fn assert_all_read(cluster: &Cluster, value: &str, version: u64) {
    let range = cluster.etcd(1).call("/v3/kv/range", &json!({"key": base64("k")}));
    assert_eq!(range["kvs"], json!([etcd_item(value, version)]));
    let item = cluster.client(&[2]).await.get("k").await.unwrap().unwrap();
    assert_eq!(item.value.0, value);
    assert_eq!((item.version, item.create_revision, item.mod_revision), (version, 2, version + 1));
    let scan = ask(&cluster.http(3), "GET", "/v1/kv?prefix=k", &[], "").json();
    assert_eq!(serde_json::from_value::<kv_client::Item>(scan["items"][0].clone()).unwrap(), item);
}

async fn every_interface_sees_the_writes_of_the_others(engine: &'static str) {
    const VALUES: [&str; 3] = ["etcd", "http", "http, rust"];
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let (etcd, client, key) = (cluster.etcd(2), cluster.client(&[3]).await, base64("k"));
    let mut rust_watch = client.watch("k", None).await.unwrap();
    let mut etcd_watch = etcd.post("/v3/watch", &json!({"create_request": {"key": key, "start_revision": 1}}));

    assert_eq!(etcd.put("k", VALUES[0]).await.unwrap(), 2);
    assert_all_read(&cluster, VALUES[0], 1).await;
    assert_eq!(cluster.http_client(&[1]).put("k", VALUES[1]).await.unwrap().revision, 3);
    assert_all_read(&cluster, VALUES[1], 2).await;
    assert_eq!(client.append("k", ", rust").await.unwrap().revision, 4);
    assert_all_read(&cluster, VALUES[2], 3).await;

    let mut events = Vec::new();
    while events.len() < VALUES.len() {
        let message: Value = serde_json::from_str(&etcd_watch.line().unwrap()).unwrap();
        events.extend(message["result"]["events"].as_array().cloned().unwrap_or_default());
    }
    let mut next_change = async || {
        let change = tokio::time::timeout(TIMEOUT, rust_watch.next()).await.unwrap().unwrap().unwrap();
        (change.revision, change.item.map(|item| item.value.0))
    };
    for ((version, value), event) in (1..).zip(VALUES).zip(events) {
        assert_eq!(event["kv"], etcd_item(value, version));
        assert_eq!(etcd.call("/v3/kv/range", &json!({"key": key, "revision": version + 1}))["kvs"][0], event["kv"]);
        assert_eq!(next_change().await, (version + 1, Some(value.into())));
    }

    etcd.call("/v3/lease/grant", &json!({"ID": 7, "TTL": 600}));
    etcd.call("/v3/kv/put", &json!({"key": key, "value": base64("leased"), "lease": 7}));
    etcd.call("/v3/lease/revoke", &json!({"ID": 7}));
    assert_eq!([next_change().await, next_change().await], [(5, Some("leased".into())), (6, None)]);
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap(), None);
}

tests!(each_engine: [every_interface_sees_the_writes_of_the_others]);
