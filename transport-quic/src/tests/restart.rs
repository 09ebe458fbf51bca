//! Peers that restart without closing their connections.

use std::time::Duration;

use consensus_api::{NodeId, Transport};

use super::{TestCluster, bind, reach};
use crate::TransportConfig;

/// An idle timeout that never expires during the test.
fn never_times_out(cluster: &TestCluster, node: u64) -> TransportConfig {
    let mut config = cluster.config(node);
    config.timing.idle_timeout = Duration::from_secs(600);
    config
}

#[test]
fn a_restarted_peer_is_reached_before_its_old_connection_times_out() {
    let cluster = TestCluster::new(2);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let one = runtime.block_on(bind(|| never_times_out(&cluster, 1)));

    // A separate runtime ends like a killed process: no task runs again, and no connection is closed.
    let killed_runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let two = killed_runtime.block_on(bind(|| never_times_out(&cluster, 2)));
    assert_eq!(runtime.block_on(reach(&one, NodeId(2), &two)).from, NodeId(1));
    killed_runtime.shutdown_timeout(Duration::from_secs(5));
    drop(two);
    assert!(one.peers()[&NodeId(2)].sending, "node 1 has not detected the failure");
    if cfg!(target_os = "linux") {
        let hint = async { tokio::time::timeout(Duration::from_secs(10), one.next_crash_hint()).await };
        assert_eq!(runtime.block_on(hint), Ok(NodeId(2)), "a keep-alive meets the closed port");
    }

    let again = runtime.block_on(bind(|| never_times_out(&cluster, 2)));
    assert_eq!(runtime.block_on(reach(&one, NodeId(2), &again)).from, NodeId(1));
    assert_eq!(runtime.block_on(reach(&again, NodeId(1), &one)).from, NodeId(2));
    let _context = runtime.enter();
    drop((one, again));
}

/// A new learner does not know a leader that has joined after the founders, so the leader must dial it.
#[tokio::test]
async fn a_restarted_peer_is_reached_although_it_has_not_dialed_this_node() {
    let cluster = TestCluster::new(2);
    let (one, two) = (cluster.start(1).await, cluster.start(2).await);
    reach(&two, NodeId(1), &one).await;
    drop(two);
    // With a wrong address it cannot dial back either.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let wrong = (NodeId(1), silent.local_addr().unwrap().to_string());
    let again = cluster.bind(2, |config| config.bootstrap_addresses = [wrong.clone()].into()).await;
    assert_eq!(reach(&one, NodeId(2), &again).await.from, NodeId(1));
}

#[tokio::test]
async fn a_restarted_peer_that_does_not_know_this_node_is_reached_and_responds() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    for _ in 0..3 {
        let two = cluster.bind(2, |config| config.bootstrap_addresses.clear()).await;
        assert_eq!(reach(&one, NodeId(2), &two).await.from, NodeId(1));
        assert_eq!(reach(&two, NodeId(1), &one).await.from, NodeId(2));
    }
}

#[tokio::test]
async fn a_peer_whose_name_does_not_resolve_is_reached_where_it_dials_from_and_where_it_was_last() {
    let cluster = TestCluster::new(2);
    let unpublished = |node: u64| [(NodeId(node), format!("node{node}.invalid:7001"))].into();
    let one = cluster.bind(1, |config| config.bootstrap_addresses = unpublished(2)).await;
    let two = cluster.bind(2, |_| {}).await;
    assert_eq!(reach(&one, NodeId(2), &two).await.from, NodeId(1));
    two.close().await;
    drop(two);
    let again = cluster.bind(2, |config| config.bootstrap_addresses = unpublished(1)).await;
    assert_eq!(reach(&one, NodeId(2), &again).await.from, NodeId(1));
    assert_eq!(reach(&again, NodeId(1), &one).await.from, NodeId(2));
}
