//! The client library over the native protocol, against real nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_client::{Client, ClientError, Compare, Expect, KeyRange, Operation, OperationResult, Txn};

use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT};

impl Cluster {
    /// A client of these nodes over the native protocol, with the nodes' development certificates.
    pub async fn client(&self, ids: &[u64]) -> Client {
        self.client_with_timeout(ids, TIMEOUT).await
    }

    pub async fn client_with_timeout(&self, ids: &[u64], timeout: Duration) -> Client {
        self.client_builder(ids).request_timeout(timeout).connect().await.unwrap()
    }
}

async fn a_client_reads_writes_and_watches_across_a_leader_failure(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &QUICK_ELECTIONS).await;
    let client = cluster.client(&[1, 2, 3]).await;
    reads_writes_and_watches(&client).await;
    an_ephemeral_key_is_deleted_when_its_client_closes(&client, cluster.client(&[2]).await).await;
    each_append_is_applied_once_across_a_leader_failure(&mut cluster, &client).await;
}

async fn reads_writes_and_watches(client: &Client) {
    assert_eq!(client.get("a").await.unwrap(), None);
    let read = client.txn(Txn::new().then(Operation::get("a"))).await.unwrap();
    assert!(matches!(read.results[..], [OperationResult::Got { item: None }]));
    assert_eq!(client.session_id(), None, "a transaction that only reads has opened a session");
    let mut watch = client.watch("a", None).await.unwrap();
    let first = client.put("a", "1").await.unwrap();
    assert_eq!(first.version, 1);
    let seen = watch.next().await.unwrap().unwrap();
    assert_eq!((&seen.key.0[..], seen.revision), (&b"a"[..], first.revision));
    assert_eq!(client.append("a", "2").await.unwrap().version, 2);
    assert_eq!(client.get("a").await.unwrap().unwrap().value.0, "12");
    let mismatch = client.put_if("a", "x", Expect::Version(1)).await.unwrap_err();
    assert_eq!(mismatch, ClientError::VersionMismatch { version: 2, mod_revision: first.revision + 1 });
    assert!(client.cas("a", "12", "3").await.unwrap());
    assert!(!client.cas("a", "12", "4").await.unwrap());
    let taken = Txn::new().when(Compare::absent("a")).then(Operation::put("a", "x")).otherwise(Operation::get("a"));
    let taken = client.txn(taken).await.unwrap();
    assert!(!taken.succeeded);
    assert!(matches!(&taken.results[..], [OperationResult::Got { item: Some(found) }] if found.item.value.0 == "3"));
    for key in ["b/1", "b/2", "c"] {
        client.put(key, key).await.unwrap();
    }
    let mut scan = client.scan(KeyRange::prefix("b/"));
    let mut keys = Vec::new();
    while let Some(item) = scan.next().await {
        keys.push(item.unwrap().key.0);
    }
    assert_eq!(keys, ["b/1", "b/2"]);
    assert!(client.delete("a").await.unwrap().deleted);
    let mut values = Vec::new();
    for _ in 0..3 {
        values.push(watch.next().await.unwrap().unwrap().item.map(|item| item.value.0));
    }
    assert_eq!(values, [Some("12".into()), Some("3".into()), None]);
}

async fn an_ephemeral_key_is_deleted_when_its_client_closes(client: &Client, owner: Client) {
    let put = owner.put_ephemeral("name", "mine", Expect::Version(0)).await.unwrap();
    assert!(client.get("name").await.unwrap().is_some());
    let mut watch = client.watch("name", Some(put.revision)).await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().item.is_some());
    owner.close().await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().item.is_none());
    assert_eq!(client.get("name").await.unwrap(), None);
}

/// Each of many concurrent appends is in the value once, and in the watch once.
async fn each_append_is_applied_once_across_a_leader_failure(cluster: &mut Cluster, client: &Client) {
    const APPENDS: u64 = 400;
    let put = client.put("log", "").await.unwrap();
    let mut watch = client.watch("log", Some(put.revision + 1)).await.unwrap();
    let leader = cluster.leader().await;
    let mut appends = tokio::task::JoinSet::new();
    let mut versions = BTreeSet::new();
    for number in 0..APPENDS {
        let client = client.clone();
        appends.spawn(async move { client.append("log", format!("{number},")).await.map(|written| written.version) });
        if number == APPENDS / 2 {
            // Some appends are acknowledged by then, and some are in progress.
            versions.insert(appends.join_next().await.unwrap().unwrap().unwrap());
            cluster.kill(leader);
        }
    }
    while let Some(version) = appends.join_next().await {
        versions.insert(version.unwrap().unwrap());
    }
    assert!(versions.into_iter().eq(2..=APPENDS + 1), "the put was version 1");
    let value = client.get("log").await.unwrap().unwrap().value.0;
    let text = std::str::from_utf8(&value).unwrap();
    let mut found: Vec<u64> = text.split_terminator(',').map(|number| number.parse().unwrap()).collect();
    found.sort_unstable();
    assert!(found.into_iter().eq(0..APPENDS));
    // The watch may have been served by the killed node.
    for version in 2..=APPENDS + 1 {
        assert_eq!(watch.next().await.unwrap().unwrap().item.unwrap().version, version);
    }
}

tests!(each_engine: [a_client_reads_writes_and_watches_across_a_leader_failure]);
