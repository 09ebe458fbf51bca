//! Elections with a follower that lags. The tests count bytes and elections, which
//! depend little on the machine's load.

use kv_client::protocol::StatusReply;
use kv_relay::{Change, LinkName, LinkPattern};

use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::links::{change_links, start_behind_relay};
use crate::raw_http::ask;

const VALUE_BYTES: u64 = 100_000;

/// The sum of the counter `quorate_NAME_total` over its labels and these nodes.
fn count(cluster: &Cluster, ids: &[u64], name: &str) -> u64 {
    let name = format!("quorate_{name}_total");
    let text: String = ids.iter().map(|id| ask(&cluster.http(*id), "GET", "/metrics", &[], "").body()).collect();
    let lines = text.lines().filter(|line| line.starts_with(&name));
    let values: Vec<u64> = lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
    assert!(!values.is_empty(), "/metrics lacks {name}");
    values.iter().sum()
}

/// Limits the links to 10 Mbit/s.
fn limit(cluster: &Cluster, links: LinkPattern) {
    let slow = Change { rate_bytes_per_s: Some(1_250_000), queue_bytes: Some(60_000), ..Change::default() };
    change_links(cluster, links, &slow);
}

/// Starts three nodes of which node 3 has missed so many values and cannot reach the leader. Node 3 has the shortest election
/// timeout, so it is the first candidate when the leader fails. Returns the leader and the other follower too.
async fn start_with_lagging_node(engine: &'static str, values: u64) -> (Cluster, u64, u64) {
    let mut cluster = start_behind_relay(engine, &["--election-timeout-ms", "1000"]).await;
    cluster.kill(3);
    let (client, value) = (cluster.http_client(&[1, 2]), "v".repeat(VALUE_BYTES as usize));
    for number in 0..values {
        client.put_until_ok(&format!("k{number}"), &value).await;
    }
    let leader = cluster.leader().await;
    for link in [LinkName::new(leader, 3), LinkName::new(3, leader)] {
        change_links(&cluster, link.into(), &Change::cut(true));
    }
    let follower = 3 - leader;
    // A QuePaxa node fetches from any peer, so node 3 stays behind only on a slow link.
    limit(&cluster, LinkName::new(follower, 3).into());
    cluster.flags = QUICK_ELECTIONS.map(String::from).into();
    cluster.run(3);
    let is_connected = |status: &StatusReply| status.members.iter().any(|it| it.id == follower && it.http.is_some());
    cluster.wait_for_status(3, "node 3 is connected to the follower", is_connected).await;
    (cluster, leader, follower)
}

/// Waits until a put succeeds and both remaining nodes have applied it.
async fn wait_for_recovery(cluster: &Cluster) {
    cluster.http_client(&cluster.running()).put_until_ok("k", "after").await;
    cluster.assert_same_tables().await;
}

async fn a_node_that_returns_far_behind_loses_the_election(engine: &'static str) {
    let (mut cluster, leader, follower) = start_with_lagging_node(engine, 100).await;
    cluster.kill(leader);
    let next = cluster.leader().await;
    assert_eq!(next, follower);
    change_links(&cluster, LinkPattern::ALL, &Change { rate_bytes_per_s: Some(0), ..Change::default() });
    wait_for_recovery(&cluster).await;
}

/// Node 3 is part of every quorum after the failure. A page of values takes longer than its election timeout.
async fn a_follower_behind_a_slow_link_is_sent_each_value_once_after_a_failover(engine: &'static str) {
    const VALUES: u64 = 30;
    let (mut cluster, leader, follower) = start_with_lagging_node(engine, VALUES).await;
    limit(&cluster, LinkPattern::into(3));
    cluster.kill(leader);
    let before = count(&cluster, &[follower], "sent_bytes");
    wait_for_recovery(&cluster).await;
    let sent = count(&cluster, &[follower], "sent_bytes") - before;
    assert!(sent < 2 * VALUES * VALUE_BYTES, "the follower has sent {sent} bytes");
}

async fn a_large_open_value_on_slow_links_does_not_prevent_an_election(engine: &'static str) {
    const LARGE_BYTES: u64 = 1_000_000;
    let (mut cluster, leader, follower) = start_with_lagging_node(engine, 1).await;
    let last_index = cluster.wait_until_up(leader).await.last_index;
    // Acknowledgements are delayed, so that the leader is killed before the follower learns that the value is committed.
    change_links(&cluster, LinkPattern::into(leader), &Change { delay_us: Some(50_000), ..Change::default() });
    let (client, value) = (cluster.http_client(&[leader]), "v".repeat(LARGE_BYTES as usize));
    let put = tokio::spawn(async move { client.put("large", &value).await });
    cluster.wait_for_status(follower, "the value arrives", |status| status.last_index > last_index).await;
    cluster.kill(leader);
    put.abort();
    limit(&cluster, LinkPattern::ALL);
    let before = count(&cluster, &[follower, 3], "sent_bytes");
    wait_for_recovery(&cluster).await;
    let sent = count(&cluster, &[follower, 3], "sent_bytes") - before;
    // The value may travel once to the candidate, and once from the new leader.
    assert!(sent < 3 * LARGE_BYTES, "the remaining nodes have sent {sent} bytes");
}

tests!(
    each_engine: [
        a_follower_behind_a_slow_link_is_sent_each_value_once_after_a_failover,
        a_large_open_value_on_slow_links_does_not_prevent_an_election,
        a_node_that_returns_far_behind_loses_the_election,
    ],
);
