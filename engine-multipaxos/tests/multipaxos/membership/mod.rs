//! Membership changes.

mod checks;
mod clusters;
mod fast_changes;
mod new_voters;
mod peers;
mod quorums;
mod reads;
mod removed;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use consensus_api::{
    AppliedMembership, Ballot, Engine, EngineConfig, Input, LeaseTiming, LogId, LogIndex, LogTime, Membership, NodeId,
    Payload, ReadMode, Rejection, Role,
};
use engine_core::leader_transfer::TimeoutNow;
use engine_multipaxos::message::{Message, PreVote, PreVoteReply, ReadReport};
use engine_multipaxos::options::{IMMEDIATE_CHANGES, PIPELINED_CHANGES};

use crate::common::*;

/// α.
const WINDOW: u64 = 4;

fn node_of(id: u64, founders: Membership, disk: Disk) -> PaxosNode {
    let mut settings = config(id);
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW));
    PaxosNode::on(settings, founders, disk)
}

/// Every change has a window, and its no-ops and phase 1 begin once it is chosen.
fn as_in_the_textbook(settings: &mut EngineConfig) {
    settings.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW));
    for option in [IMMEDIATE_CHANGES, PIPELINED_CHANGES] {
        settings.options.set(&option, OptionValue::Bool(false));
    }
}

fn textbook_node_of(id: u64, founders: Membership, disk: Disk) -> PaxosNode {
    let mut settings = config(id);
    as_in_the_textbook(&mut settings);
    PaxosNode::on(settings, founders, disk)
}

/// Node 1 of voters 1, 2 and 3 leads by the promises of 1 and 2. The learners 4, 5 and 6 have responded.
fn leader() -> (PaxosNode, Ballot) {
    lead(node_of(1, members(&[1, 2, 3], &[4, 5, 6]), Disk::default()))
}

fn textbook_leader() -> (PaxosNode, Ballot) {
    lead(textbook_node_of(1, members(&[1, 2, 3], &[4, 5, 6]), Disk::default()))
}

fn lead(mut node: PaxosNode) -> (PaxosNode, Ballot) {
    let b = elect(&mut node);
    for learner in [4, 5, 6] {
        node.receive(learner, heartbeat_reply(b, 0, 0));
    }
    (node, b)
}

/// As [`leader`], with a change to `target` that is chosen in slot 1.
fn leader_with_change(target: Membership) -> (PaxosNode, Ballot) {
    choose_change(leader(), target)
}

fn choose_change((mut node, b): (PaxosNode, Ballot), target: Membership) -> (PaxosNode, Ballot) {
    node.change(1, target);
    assert_eq!(node.rejected, []);
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    assert_eq!(node.commit(), 1);
    node.sync();
    (node, b)
}

/// Node 2 accepts all proposals until everything up to `slot` is chosen.
fn choose_through(node: &mut PaxosNode, b: Ballot, slot: u64) {
    while node.commit() < slot {
        let (first, before) = (node.commit() + 1, node.commit());
        node.sync();
        node.receive(2, accepted(b, &[(first, node.last())], 0));
        assert!(node.commit() > before);
    }
    node.sync();
}

fn version(node: &PaxosNode) -> u64 {
    node.engine.status().membership.version
}

fn prepares(node: &mut PaxosNode) -> Vec<(u64, u64)> {
    let sent = node.sent().into_iter().filter_map(|(to, message)| match message {
        Message::Prepare(prepare) => Some((to, prepare.from.0)),
        _ => None,
    });
    sent.collect()
}

/// The leader has four open slots. The first replaces 1, 2 and 3 by 4, 5 and 6.
fn leader_with_open_replacement() -> (PaxosNode, Ballot) {
    let (mut node, b) = leader();
    node.change(1, members(&[4, 5, 6], &[]));
    for sequence in 2..=4 {
        node.propose(sequence);
    }
    node.sync();
    node.tick(10);
    (node, b)
}

fn read(node: &mut PaxosNode, sequence: u64, mode: ReadMode) {
    node.step(Input::Read { id: request(1, sequence), mode });
}
