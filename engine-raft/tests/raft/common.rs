//! Raft's messages in short form, a leader, and a small cluster.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{AppliedMembership, Ballot, Input, LogId, LogIndex, Membership, NodeId, Role, SharedEntry};
use engine_core::EngineMessage;
use engine_raft::RaftProtocol;
use engine_raft::message::{Append, AppendOutcome, AppendReply, Heartbeat, HeartbeatReply, Message, RequestVote, Vote};
use testkit::Cluster;
pub(crate) use testkit::node::*;

pub(crate) type RaftNode = testkit::node::ProtocolNode<RaftProtocol>;

/// A disk with a log of these terms, all led by node 9, and a hard state.
pub(crate) fn disk(terms: &[u64], hard_state: Ballot, commit: u64) -> Disk {
    Disk::of((1..).zip(terms).map(|(index, term)| entry(index, *term, 9)), hard_state, commit)
}

/// The input for a received message.
pub(crate) fn message_from(from: u64, message: Message) -> Input<EngineMessage<Message>> {
    Input::Message { from: NodeId(from), message: EngineMessage::Protocol(message) }
}

/// The members of a snapshot whose cluster never changed.
pub(crate) fn initial_members(ids: &[u64]) -> AppliedMembership {
    AppliedMembership::initial(Arc::new(voters(ids)))
}

pub(crate) fn append(term: u64, leader: u64, prev: LogId, entries: Vec<SharedEntry>, commit: u64) -> Message {
    Message::Append(Append { ballot: ballot(term, leader), prev, entries: entries.into(), commit: LogIndex(commit) })
}

pub(crate) fn heartbeat(term: u64, leader: u64, commit: u64, match_index: u64, round: u64) -> Message {
    let (commit, match_index) = (LogIndex(commit), LogIndex(match_index));
    Message::Heartbeat(Heartbeat { ballot: ballot(term, leader), commit, match_index, round })
}

pub(crate) fn heartbeat_reply(term: u64, leader: u64, round: u64) -> Message {
    granting_reply(term, leader, round, 0)
}

/// With a lease grant.
pub(crate) fn granting_reply(term: u64, leader: u64, round: u64, lease_ms: u64) -> Message {
    let (ballot, lease_grant) = (ballot(term, leader), Duration::from_millis(lease_ms));
    Message::HeartbeatReply(HeartbeatReply { ballot, round, lease_grant })
}

pub(crate) fn matched(term: u64, leader: u64, through: u64) -> Message {
    let outcome = AppendOutcome::Matched { through: LogIndex(through) };
    Message::AppendReply(AppendReply { ballot: ballot(term, leader), outcome })
}

pub(crate) fn request_vote(term: u64, candidate: u64, last: LogId) -> Message {
    Message::RequestVote(vote_request(term, candidate, last))
}

/// An ordinary vote request.
pub(crate) fn vote_request(term: u64, candidate: u64, last: LogId) -> RequestVote {
    RequestVote { ballot: ballot(term, candidate), last, forced: false, transferred_from: None }
}

pub(crate) fn vote(term: u64, candidate: u64, granted: bool) -> Message {
    Message::Vote(Vote { ballot: ballot(term, candidate), granted })
}

/// The position before the first entry.
pub(crate) fn log_start() -> LogId {
    LogId::default()
}

/// Elects node 1 of three in its next term, by the vote of node 2.
pub(crate) fn elect(node: &mut RaftNode) {
    node.step(Input::Campaign);
    node.sync();
    let term = node.ballot().round;
    node.receive(2, vote(term, 1, true));
    assert_eq!(node.role(), Role::Leader);
}

/// The read round of the last heartbeat sent.
pub(crate) fn last_read_round(node: &mut RaftNode) -> u64 {
    let rounds = node.sent().into_iter().filter_map(|(_, message)| match message {
        Message::Heartbeat(heartbeat) => Some(heartbeat.round),
        _ => None,
    });
    rounds.max().unwrap()
}

/// Node 1 of three leads in term 1, and its no-op is committed.
pub(crate) fn leader() -> RaftNode {
    let mut node = RaftNode::blank(1);
    elect(&mut node);
    node.sync();
    node.receive(2, matched(1, 1, 1));
    node.receive(3, matched(1, 1, 1));
    node.receive(2, heartbeat_reply(1, 1, 1));
    node.sent();
    assert_eq!(node.commit(), 1);
    node
}

/// Creates these nodes, of which the `founders` are the voters. The nodes tick every 2 ms.
pub(crate) fn cluster_of(ids: &[u64], founders: &[u64]) -> Cluster<RaftProtocol> {
    Cluster::new(ids.iter().copied(), &voters(founders), |_| {}).with_tick_ms(2)
}

/// Requests a membership change at node `at`, and lets the cluster settle.
pub(crate) fn change_members(cluster: &mut Cluster<RaftProtocol>, at: u64, sequence: u64, target: Membership) {
    cluster.node(at).change(sequence, target);
    cluster.settle();
}
