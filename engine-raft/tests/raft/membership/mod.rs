//! Membership changes.

mod checks;
mod leases;
mod peers;
mod recovery;
mod removed;
mod steps;

use std::sync::Arc;

use crate::common::*;
use consensus_api::{
    AppliedMembership, Engine, Input, LeaseTiming, LogIndex, Member, NodeId, Payload, ReadMode, Rejection, Role,
    StoreId,
};
use engine_raft::message::{AppendOutcome, AppendReply, Conflict, Message};

/// Node 1 leads these voters and learners in term 1. Their configuration is committed at 2, and all of them have it.
fn leader_of(voting: &[u64], learning: &[u64]) -> RaftNode {
    leader_with(config(1), voting, learning)
}

fn leader_with(config: consensus_api::EngineConfig, voting: &[u64], learning: &[u64]) -> RaftNode {
    let mut node = RaftNode::on(config, voters(voting), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let others = || voting.iter().chain(learning).filter(|id| **id != 1);
    others().for_each(|other| node.receive(*other, vote(1, 1, true)));
    node.sync();
    others().for_each(|other| node.receive(*other, matched(1, 1, 1)));
    node.change(1, members(0, voting, learning));
    node.sync();
    others().for_each(|other| node.receive(*other, matched(1, 1, 2)));
    others().for_each(|other| node.receive(*other, heartbeat_reply(1, 1, 1)));
    assert_eq!((node.role(), node.commit(), node.rejections()), (Role::Leader, 2, vec![]));
    node.sent();
    node
}

fn acknowledge(node: &mut RaftNode, through: u64, by: &[u64]) {
    by.iter().for_each(|peer| node.receive(*peer, matched(1, 1, through)));
}

fn ids<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<u64> {
    nodes.into_iter().map(|node| node.0).collect()
}

/// The payloads of the entries sent to this peer.
fn sent_payloads(node: &mut RaftNode, peer: u64) -> Vec<Payload> {
    let appends = node.sent_to(peer).into_iter().filter_map(|message| match message {
        Message::Append(append) => Some(append.entries.to_vec()),
        _ => None,
    });
    appends.flatten().map(|entry| entry.payload.clone()).collect()
}

/// Lets an election timeout pass in which only these peers respond.
fn only_these_respond(node: &mut RaftNode, peers: &[u64]) {
    for _ in 0..10 {
        node.tick(10);
        acknowledge(node, 1, peers);
    }
}

/// A leader of 1, 2 and 3 that has removed 3. The change is committed by 1 and 2.
fn leader_that_removed_3() -> RaftNode {
    let mut node = leader_of(&[1, 2, 3], &[]);
    node.change(2, members(1, &[1, 2], &[]));
    node.sync();
    acknowledge(&mut node, 3, &[2]);
    assert_eq!((node.commit(), node.connected_ids()), (3, vec![1, 2, 3]));
    node
}
