//! When a follower replaces a leader that is alive.

use consensus_api::{EngineConfig, Membership, NodeId, OptionValue, Role};
use engine_quepaxa::message::Body;
use engine_quepaxa::options::{HEDGING_DELAY_US, REPLACE_SLOW_LEADER};
use testkit::node::voters;

use crate::common::*;

fn replacing(config: &mut EngineConfig) {
    config.options.set(&HEDGING_DELAY_US, OptionValue::Number(1000));
    config.options.set(&REPLACE_SLOW_LEADER, OptionValue::Bool(true));
}

/// Proposes a command at each of these nodes every 2 ms.
fn run_with_load(cluster: &mut Cluster, nodes: &[u64], millis: u64) {
    for sequence in 1..=millis / 2 {
        nodes.iter().for_each(|id| cluster.node(*id).propose(sequence));
        cluster.run(2);
    }
}

fn changes_of_leader(cluster: &mut Cluster) -> u64 {
    cluster.node(2).ballot().round - EPOCH.round
}

#[test]
fn the_leadership_settles_on_the_node_that_reaches_both_ends_of_a_cut_link() {
    for clients in [&[][..], &[1, 3]] {
        let mut cluster = three_voters_with(replacing);
        cluster.cut_links = [(1, 3)].into();
        run_with_load(&mut cluster, clients, 1000);
        assert_eq!([1, 2, 3].map(|id| cluster.node(id).status().leader), [Some(NodeId(2)); 3]);
        assert!(changes_of_leader(&mut cluster) <= 2, "clients at {clients:?}");
    }
}

#[test]
fn a_leader_with_a_higher_priority_is_not_replaced() {
    let mut members: Membership = voters(&[1, 2, 3]);
    members.members.get_mut(&NodeId(1)).unwrap().priority = 1;
    let mut cluster = cluster_of(&members, replacing);
    cluster.cut_links = [(1, 3)].into();
    run_with_load(&mut cluster, &[3], 1000);
    assert_eq!(changes_of_leader(&mut cluster), 0);
    assert_eq!(cluster.slots_of(request(3, 490)).len(), 1);
}

/// Every leader looks slow if all forwarded commands are lost.
#[test]
fn nodes_that_keep_replacing_each_other_back_off() {
    let mut cluster = three_voters_with(replacing);
    cluster.loses = Box::new(|_, _, message| matches!(message.body, Body::Forward(..)));
    for sequence in 1..=500 {
        let follower = if cluster.node(1).role() == Role::Leader { 3 } else { 1 };
        cluster.node(follower).propose(sequence);
        cluster.run(2);
    }
    assert!((2..=10).contains(&changes_of_leader(&mut cluster)), "{}", changes_of_leader(&mut cluster));
}
