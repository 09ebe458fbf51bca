//! Members that are added, removed, moved or restarted with another disk, seen from nodes with a current and with an
//! outdated membership.

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Lane, Member, Membership, NodeId, StoreId, Transport};
use tokio::time::{sleep, timeout};

use super::{TestCluster, bind, member, reach, store_of, until, within};
use crate::{HandshakeRejection, QuicTransport, RejectionCause, TransportConfig};

/// An address at which no node listens.
const GONE: &str = "127.0.0.1:9";

/// A membership of these nodes with their addresses and stores.
fn membership(cluster: &TestCluster, version: u64, nodes: &[u64]) -> Membership {
    let member = |node: &u64| (NodeId(*node), member(NodeId(*node), &cluster.addresses[&NodeId(*node)]));
    Membership { version, ..Membership::of_voters(nodes.iter().map(member)) }
}

/// Adds a member, or changes its address and store.
fn with_member(mut members: Membership, node: u64, address: &str, store: StoreId) -> Membership {
    members.members.insert(NodeId(node), Member { address: address.to_owned(), store, priority: 0 });
    members.voters.insert(NodeId(node));
    members
}

fn without_connected_peers(cluster: &TestCluster, node: u64) -> TransportConfig {
    TransportConfig { bootstrap_addresses: Default::default(), ..cluster.config(node) }
}

/// Starts a node of the cluster with this membership and without bootstrap addresses.
async fn start(cluster: &TestCluster, node: u64, members: &Membership) -> QuicTransport {
    let transport = bind(|| without_connected_peers(cluster, node)).await;
    transport.set_membership(members);
    transport
}

async fn assert_connected(one: (u64, &QuicTransport), two: (u64, &QuicTransport)) {
    wait_for_message(one, two).await;
    wait_for_message(two, one).await;
}

/// Sends until `receiver` receives a message from `from`. Messages from earlier calls may arrive first.
async fn wait_for_message(from: (u64, &QuicTransport), receiver: (u64, &QuicTransport)) {
    within(async { while reach(from.1, NodeId(receiver.0), receiver.1).await.from != NodeId(from.0) {} }).await;
}

#[tokio::test]
async fn a_node_joins_although_all_founders_are_gone() {
    let cluster = TestCluster::new(4);
    let founders = with_member(with_member(Membership::default(), 8, GONE, StoreId(8)), 9, "127.0.0.1:10", StoreId(9));
    let current = membership(&cluster, 7, &[1, 2, 3]);
    let leader = start(&cluster, 1, &current).await;
    let other = start(&cluster, 2, &current).await;
    let joiner = start(&cluster, 4, &founders).await;
    assert!(!leader.peers().contains_key(&NodeId(4)), "it is not added yet");
    let added = membership(&cluster, 8, &[1, 2, 3, 4]);
    leader.set_membership(&added);
    assert_connected((1, &leader), (4, &joiner)).await;
    // It applies the memberships in the log one after another, and stays connected to the leader.
    for version in [1, 2, 5] {
        joiner.set_membership(&Membership { version, ..founders.clone() });
        assert_connected((1, &leader), (4, &joiner)).await;
    }
    joiner.set_membership(&current);
    joiner.set_membership(&added);
    other.set_membership(&added);
    assert_connected((1, &leader), (4, &joiner)).await;
    assert_connected((2, &other), (4, &joiner)).await;
    assert!(!joiner.peers().contains_key(&NodeId(8)), "{:?}", joiner.peers());
}

#[tokio::test]
async fn a_joining_node_accepts_a_founder_with_a_new_address_and_disk() {
    let cluster = TestCluster::new(3);
    let founders =
        with_member(with_member(Membership::default(), 1, GONE, StoreId(99)), 2, "127.0.0.1:10", StoreId(98));
    let current = membership(&cluster, 5, &[1, 2, 3]);
    let leader = start(&cluster, 1, &current).await;
    let joiner = start(&cluster, 3, &founders).await;
    assert_connected((1, &leader), (3, &joiner)).await;
    // A membership with the old leader, and one without it.
    for (version, members) in [(1, founders.clone()), (2, with_member(Membership::default(), 2, GONE, StoreId(98)))] {
        joiner.set_membership(&Membership { version, ..members });
        assert_connected((1, &leader), (3, &joiner)).await;
    }
    joiner.set_membership(&current);
    assert_connected((1, &leader), (3, &joiner)).await;
    assert_eq!(joiner.peers()[&NodeId(1)].address, cluster.addresses[&NodeId(1)]);
    assert!(joiner.rejections().borrow().is_empty(), "{:?}", joiner.rejections().borrow());
}

#[tokio::test]
async fn a_node_with_an_outdated_membership_accepts_a_moved_leader() {
    let cluster = TestCluster::new(2);
    let before = with_member(membership(&cluster, 3, &[1, 2]), 1, GONE, store_of(NodeId(1)));
    let behind = start(&cluster, 2, &before).await;
    let leader = start(&cluster, 1, &membership(&cluster, 4, &[1, 2])).await;
    assert_connected((1, &leader), (2, &behind)).await;
    behind.set_membership(&membership(&cluster, 4, &[1, 2]));
    assert_connected((1, &leader), (2, &behind)).await;
}

#[tokio::test]
async fn a_member_is_dialed_at_its_new_address() {
    let cluster = TestCluster::new(3);
    let before = membership(&cluster, 1, &[1, 2]);
    let one = start(&cluster, 1, &before).await;
    let two = start(&cluster, 2, &before).await;
    assert_connected((1, &one), (2, &two)).await;
    drop(two);
    // Node 2 restarts at node 3's address.
    let elsewhere = cluster.addresses[&NodeId(3)].clone();
    let moved = bind(|| TransportConfig { listen: elsewhere.clone(), ..without_connected_peers(&cluster, 2) }).await;
    moved.set_membership(&before);
    let after = with_member(membership(&cluster, 2, &[1, 2]), 2, &elsewhere, store_of(NodeId(2)));
    one.set_membership(&after);
    moved.set_membership(&after);
    assert_connected((1, &one), (2, &moved)).await;
    assert_eq!(one.peers()[&NodeId(2)].address, elsewhere);
}

#[tokio::test]
async fn a_peer_reports_whether_it_reaches_a_node_at_its_advertised_address() {
    let cluster = TestCluster::new(2);
    let one = cluster.start(1).await;
    let mistyped = cluster.bind(2, |config| config.advertise = Some(GONE.to_owned())).await;
    assert_connected((1, &one), (2, &mistyped)).await;
    assert!(!mistyped.is_reachable_from(NodeId(1)).await);
    // Each request needs a new stream.
    for _ in 0..3 {
        assert!(one.is_reachable_from(NodeId(2)).await);
    }
    assert!(!one.is_reachable_from(NodeId(3)).await, "an unknown node");
    assert_connected((1, &one), (2, &mistyped)).await;
}

#[tokio::test]
async fn the_old_disk_of_a_member_is_rejected_with_a_remedy() {
    let cluster = TestCluster::new(2);
    let (before, removed) = (membership(&cluster, 1, &[1, 2]), membership(&cluster, 2, &[1]));
    let one = start(&cluster, 1, &before).await;
    let two = start(&cluster, 2, &before).await;
    assert_connected((1, &one), (2, &two)).await;
    one.set_membership(&removed);
    let rejections = until(two.rejections(), |all| all.contains_key(&NodeId(1))).await;
    assert_eq!(
        rejections[&NodeId(1)].cause,
        RejectionCause::Hello(HandshakeRejection::UnknownNode { node: NodeId(2) })
    );
    let again = with_member(removed, 2, &cluster.addresses[&NodeId(2)], StoreId(99));
    one.set_membership(&Membership { version: 3, ..again.clone() });
    let replaced = HandshakeRejection::DiskReplaced { node: NodeId(2), known: StoreId(99), found: store_of(NodeId(2)) };
    let cause = RejectionCause::Hello(replaced.clone());
    until(two.rejections(), |all| all.get(&NodeId(1)).is_some_and(|rejection| rejection.cause == cause)).await;
    let remedy = replaced.to_string();
    assert!(remedy.contains("'kv-service members remove 2'") && remedy.contains("--join"), "{remedy}");
    drop(two);
    let new = bind(|| TransportConfig { store: StoreId(99), ..without_connected_peers(&cluster, 2) }).await;
    new.set_membership(&before);
    assert_connected((1, &one), (2, &new)).await;
}

#[tokio::test]
async fn a_bootstrap_address_overrides_a_members_address_and_adds_no_member() {
    let cluster = TestCluster::new(3);
    let elsewhere = with_member(membership(&cluster, 1, &[1, 2]), 2, GONE, store_of(NodeId(2)));
    // It has bootstrap addresses for all three nodes.
    let one = bind(|| cluster.config(1)).await;
    assert!(one.peers().contains_key(&NodeId(3)));
    one.set_membership(&elsewhere);
    let two = start(&cluster, 2, &elsewhere).await;
    assert_connected((1, &one), (2, &two)).await;
    assert_eq!(one.peers()[&NodeId(2)].address, cluster.addresses[&NodeId(2)]);
    assert!(!one.peers().contains_key(&NodeId(3)));
    let non_member = bind(|| TransportConfig { cluster: None, ..without_connected_peers(&cluster, 3) }).await;
    for _ in 0..5 {
        one.send(NodeId(3), Lane::Control, Bytes::from_static(b"hello"));
        assert!(timeout(Duration::from_millis(2), non_member.receive(&mut Vec::new())).await.is_err());
    }
}

#[tokio::test]
async fn a_new_address_of_a_member_overrides_the_bootstrap_address() {
    let cluster = TestCluster::new(3);
    let founders = membership(&cluster, 0, &[1, 2]);
    // It has bootstrap addresses for all three nodes.
    let one = bind(|| cluster.config(1)).await;
    one.set_membership(&founders);
    let two = start(&cluster, 2, &founders).await;
    assert_connected((1, &one), (2, &two)).await;
    drop(two);
    // Node 2 restarts at node 3's address, first with its old disk, then with a new one.
    let elsewhere = cluster.addresses[&NodeId(3)].clone();
    for (version, store) in [(1, store_of(NodeId(2))), (2, StoreId(99))] {
        let after = with_member(membership(&cluster, version, &[1, 2]), 2, &elsewhere, store);
        let restarted =
            bind(|| TransportConfig { listen: elsewhere.clone(), store, ..without_connected_peers(&cluster, 2) }).await;
        restarted.set_membership(&after);
        // A node with an outdated membership accepts it as an unlisted peer.
        if version == 1 {
            assert_connected((2, &restarted), (1, &one)).await;
        }
        one.set_membership(&after);
        assert_connected((1, &one), (2, &restarted)).await;
        assert_eq!(one.peers()[&NodeId(2)].address, elsewhere);
    }
}

#[tokio::test]
async fn members_that_all_moved_twice_meet_if_one_has_a_bootstrap_address() {
    let cluster = TestCluster::new(2);
    let gone = |version: u64| {
        let member = |node| (NodeId(node), member(NodeId(node), &format!("127.0.0.1:{version}{node}")));
        Membership { version, ..Membership::of_voters([1, 2].map(member)) }
    };
    let one = bind(|| cluster.config(1)).await;
    one.set_membership(&gone(1));
    one.set_membership(&gone(2));
    let two = start(&cluster, 2, &gone(2)).await;
    assert_connected((1, &one), (2, &two)).await;
    assert_eq!(two.advertised_address(NodeId(1)).as_ref(), cluster.addresses.get(&NodeId(1)));
}

#[tokio::test]
async fn a_disconnected_unlisted_peer_is_removed_or_dialed_at_its_listed_address() {
    let cluster = TestCluster::new(3);
    let known = with_member(Membership::default(), 2, GONE, store_of(NodeId(2)));
    let behind = start(&cluster, 1, &known).await;
    let later = membership(&cluster, 5, &[1, 2, 3]);
    let (two, three) = (start(&cluster, 2, &later).await, start(&cluster, 3, &later).await);
    assert_connected((2, &two), (1, &behind)).await;
    assert_connected((3, &three), (1, &behind)).await;
    two.close().await;
    three.close().await;
    within(async {
        while behind.peers().contains_key(&NodeId(3)) || behind.peers()[&NodeId(2)].address != GONE {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
