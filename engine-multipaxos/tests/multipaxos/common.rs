//! Multi-Paxos' messages in short form, and a leader.

use std::sync::Arc;
use std::time::Duration;

pub(crate) use consensus_api::OptionValue;
use consensus_api::{Ballot, BallotIndex, Input, LogId, LogIndex, Membership, Role, SharedEntry};
use engine_multipaxos::MultiPaxosProtocol;
use engine_multipaxos::message::{
    Accept, Accepted, Heartbeat, HeartbeatReply, LearnRequest, Learned, Message, Prepare, Promise, Wanted,
};
pub(crate) use engine_multipaxos::options::RECONFIGURATION_WINDOW;
pub(crate) use testkit::node::{Disk, ballot, config, entry, request, voters};
use testkit::node::{config_entry, members as members_at};

pub(crate) type PaxosNode = testkit::node::ProtocolNode<MultiPaxosProtocol>;

/// A disk with these slots, each accepted under a ballot of node 9 in this round, and a hard state.
pub(crate) fn disk(slots: &[(u64, u64)], promised: Ballot, commit: u64) -> Disk {
    Disk::of(slots.iter().map(|(slot, round)| entry(*slot, *round, 9)), promised, commit)
}

pub(crate) fn members(voting: &[u64], learning: &[u64]) -> Membership {
    members_at(0, voting, learning)
}

/// An entry with a configuration.
pub(crate) fn config_at(index: u64, round: u64, leader: u64, version: u64, members: Membership) -> SharedEntry {
    config_entry(index, round, leader, Membership { version, ..members })
}

/// The same value under another ballot.
pub(crate) fn under(entry: &SharedEntry, ballot: Ballot) -> SharedEntry {
    Arc::new(entry.with_ballot(ballot))
}

/// The entries of the pending writes, as (slot, round).
pub(crate) fn unsynced_puts(node: &PaxosNode) -> Vec<(u64, u64)> {
    let entries = node.unsynced.iter().flat_map(|write| &write.entries);
    entries.map(|entry| (entry.index.0, entry.ballot.round)).collect()
}

/// The slots emitted so far.
pub(crate) fn emitted(node: &PaxosNode) -> Vec<u64> {
    node.committed.iter().map(|entry| entry.index.0).collect()
}

pub(crate) fn prepare(ballot: Ballot, from: u64) -> Message {
    Message::Prepare(Prepare {
        ballot,
        from: LogIndex(from),
        held: LogId::default(),
        forced: false,
        transferred_from: None,
    })
}

pub(crate) fn forced_prepare(ballot: Ballot, from: u64) -> Message {
    Message::Prepare(Prepare {
        ballot,
        from: LogIndex(from),
        held: LogId::default(),
        forced: true,
        transferred_from: None,
    })
}

/// The read round of the last heartbeat among these messages.
pub(crate) fn last_read_round(sent: &[Message]) -> u64 {
    let rounds = sent.iter().filter_map(|message| match message {
        Message::Heartbeat(heartbeat) => Some(heartbeat.round),
        _ => None,
    });
    rounds.max().unwrap()
}

pub(crate) fn promise(
    ballot: Ballot,
    from: u64,
    accepted: Vec<SharedEntry>,
    next: Option<u64>,
    chosen: u64,
) -> Message {
    promise_above(0, ballot, from, accepted, next, chosen)
}

/// From an acceptor whose log begins after `compacted`.
pub(crate) fn promise_above(
    compacted: u64,
    ballot: Ballot,
    from: u64,
    accepted: Vec<SharedEntry>,
    next: Option<u64>,
    chosen: u64,
) -> Message {
    let (from, next, chosen_through) = (LogIndex(from), next.map(LogIndex), LogIndex(chosen));
    let compacted_through = LogIndex(compacted);
    let mut ballots = BallotIndex::default();
    accepted.iter().for_each(|entry| ballots.set(entry.index, entry.ballot));
    let (values, accepted) = (accepted.into(), ballots.iter_from(from).collect());
    let new_leader = Default::default();
    Message::Promise(Promise { ballot, from, accepted, values, next, chosen_through, compacted_through, new_leader })
}

/// The same promise with only its ranges.
pub(crate) fn without_values(promise: Message) -> Message {
    let Message::Promise(promise) = promise else { panic!("{promise:?} is no promise") };
    Message::Promise(Promise { values: Default::default(), ..promise })
}

pub(crate) fn accept(ballot: Ballot, entries: Vec<SharedEntry>, chosen: u64) -> Message {
    Message::Accept(Accept { ballot, entries: entries.into(), chosen_through: LogIndex(chosen) })
}

pub(crate) fn accepted(ballot: Ballot, slots: &[(u64, u64)], chosen: u64) -> Message {
    let slots = slots.iter().map(|(first, last)| (LogIndex(*first), LogIndex(*last))).collect();
    Message::Accepted(Accepted { ballot, slots, chosen_through: LogIndex(chosen) })
}

pub(crate) fn heartbeat(ballot: Ballot, chosen: u64, round: u64) -> Message {
    heartbeat_without_accepts(ballot, chosen, 0, round)
}

/// From a leader that sends no Accepts for the slots up to `learn`.
pub(crate) fn heartbeat_without_accepts(ballot: Ballot, chosen: u64, learn: u64, round: u64) -> Message {
    let (chosen_through, learn_through) = (LogIndex(chosen), LogIndex(learn));
    Message::Heartbeat(Heartbeat { ballot, chosen_through, learn_through, chosen_range: None, round })
}

pub(crate) fn heartbeat_reply(ballot: Ballot, round: u64, chosen: u64) -> Message {
    granting_reply(ballot, round, chosen, 0)
}

/// With a lease grant.
pub(crate) fn granting_reply(ballot: Ballot, round: u64, chosen: u64, lease_ms: u64) -> Message {
    let (chosen_through, lease_grant) = (LogIndex(chosen), Duration::from_millis(lease_ms));
    Message::HeartbeatReply(HeartbeatReply { ballot, round, chosen_through, lease_grant })
}

pub(crate) fn learn_request(from: u64, through: u64) -> Message {
    request_for(Wanted::Chosen, from, through, from - 1)
}

/// From a node that knows everything up to `chosen` to be chosen.
pub(crate) fn request_for(wanted: Wanted, from: u64, through: u64, chosen: u64) -> Message {
    let (from, through, chosen_through) = (LogIndex(from), LogIndex(through), LogIndex(chosen));
    Message::LearnRequest(LearnRequest { from, through, wanted, chosen_through })
}

/// From a node that knows nothing beyond these entries to be chosen.
pub(crate) fn learned(entries: Vec<SharedEntry>) -> Message {
    let chosen_through = entries.last().map_or(0, |entry| entry.index.0);
    learned_of(entries, chosen_through)
}

pub(crate) fn learned_of(entries: Vec<SharedEntry>, chosen: u64) -> Message {
    Message::Learned(Learned { entries: entries.into(), chosen_through: LogIndex(chosen) })
}

/// Elects node 1 of three in its next ballot, by the empty promise of node 2.
pub(crate) fn elect(node: &mut PaxosNode) -> Ballot {
    node.step(Input::Campaign);
    node.sync();
    node.serve_log_reads();
    let (ballot, chosen) = (node.ballot(), node.commit());
    node.receive(2, promise(ballot, chosen + 1, Vec::new(), None, 0));
    node.serve_log_reads();
    assert_eq!(node.role(), Role::Leader);
    establish(node, &[2]);
    node.sent();
    ballot
}

/// A new leader and these voters store its `NewLeader`.
pub(crate) fn establish(node: &mut PaxosNode, voters: &[u64]) {
    node.sync();
    voters.iter().for_each(|voter| node.receive(*voter, Message::NewLeaderAck(node.ballot())));
}

/// Node 1 of three leads in ballot 1.1, and no slot is open.
pub(crate) fn leader() -> PaxosNode {
    let mut node = PaxosNode::blank(1);
    assert_eq!(elect(&mut node), ballot(1, 1));
    node
}
