//! Tests of leadership transfer in a cluster of three voters, whose messages and syncs take no time.
//! [`protocol_rules!`](macro@crate::protocol_rules) generates them, except for the test with leases, which
//! [`lease_rules!`](macro@crate::lease_rules) generates.

use consensus_api::{LeaseTiming, NodeId, Protocol, Rejection, Role};

use super::Cluster;
use super::node::voters;
use super::protocol_rules::ProtocolMessages;

/// Returns a cluster that node 1 leads. The nodes tick every 2 ms.
fn led_by_one<P: Protocol>(lease: Option<LeaseTiming>) -> Cluster<P> {
    let mut cluster = Cluster::new(1..=3, &voters(&[1, 2, 3]), |config| config.timing.lease = lease).with_tick_ms(2);
    cluster.elect(1);
    cluster
}

/// Returns a cluster that has elected a leader after an election timeout. The nodes tick every 5 ms.
fn led_by_any<P: Protocol>() -> Cluster<P> {
    let mut cluster = Cluster::new(1..=3, &voters(&[1, 2, 3]), |_| {}).with_tick_ms(5);
    cluster.run(500);
    cluster
}

/// Checks that a follower forwards a transfer request to the leader, and reports the leader's rejection.
pub fn a_follower_forwards_a_transfer_request<M: ProtocolMessages>() {
    let mut cluster = led_by_one::<M::Protocol>(None);
    cluster.transfer(2, Some(3));
    cluster.settle();
    assert_eq!((cluster.nodes[&3].role(), cluster.nodes[&1].role()), (Role::Leader, Role::Follower));
    cluster.transfer(2, Some(9));
    cluster.settle();
    assert_eq!(cluster.node(2).rejections(), [Rejection::NotAVoter { node: NodeId(9) }]);
}

/// Checks that the leader chooses the follower with the longer log if the forwarded requests name no successor.
pub fn a_forwarded_transfer_without_a_successor_goes_to_the_most_advanced_voter<M: ProtocolMessages>() {
    let mut cluster = led_by_any::<M::Protocol>();
    let old = cluster.leader();
    let followers: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let (lagging, advanced) = (followers[0], followers[1]);
    let mut stopped = cluster.nodes.remove(&lagging).unwrap();
    cluster.propose(old);
    cluster.run(50);
    stopped.transfer(2, None);
    cluster.run(10);
    cluster.nodes.insert(lagging, stopped);
    cluster.transfer(advanced, None);
    cluster.run(40);
    assert_eq!(cluster.leader(), advanced);
}

/// Checks that a transfer completes long before an election timeout, and that every node applies the pending commands
/// exactly once.
pub fn a_transfer_takes_a_few_round_trips_and_neither_loses_nor_repeats_a_command<M: ProtocolMessages>() {
    let mut cluster = led_by_any::<M::Protocol>();
    let old = cluster.leader();
    let to = (1..=3).find(|id| *id != old).unwrap();
    let ids: Vec<_> = (0..5).map(|_| cluster.propose(old)).collect();
    cluster.transfer(old, Some(to));
    cluster.run(30);
    assert_eq!(cluster.leader(), to, "long before an election timeout");
    cluster.run(100);
    assert!((1..=3).all(|at| ids.iter().all(|id| cluster.has_applied(at, *id))));
    assert_eq!(cluster.node(old).rejections(), []);
}

/// Checks that a transfer waits for no timeout, even if the followers have granted leases to the old leader.
pub fn a_transfer_with_leases_is_as_fast_as_without<M: ProtocolMessages>() {
    for lease in [None, Some(LeaseTiming::default())] {
        let mut cluster = led_by_one::<M::Protocol>(lease);
        cluster.run(30);
        for to in [2, 3, 1] {
            cluster.transfer(cluster.leader(), Some(to));
            cluster.settle();
            assert_eq!(cluster.nodes[&to].role(), Role::Leader, "without waiting for any timeout");
            cluster.run(4);
        }
    }
}
