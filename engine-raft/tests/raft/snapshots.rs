//! Log compaction: trimming, snapshots for peers, and installed snapshots. `shared_rules.rs` has the rules that
//! Multi-Paxos shares.

use consensus_api::{Engine, Input, LogId, LogIndex, LogTime, NodeId, Role, encode_ballot};
use engine_core::EngineMessage;
use engine_raft::message::{AppendOutcome, AppendReply, Conflict, Message, Nack};
use engine_raft::{Raft, RaftProtocol};
use testkit::snapshot_rules::run_with_a_blank_peer;

use crate::common::*;

#[test]
fn a_peer_that_needs_trimmed_entries_gets_a_snapshot_and_then_the_rest() {
    let mut disk = disk(&[1, 1, 1], ballot(1, 0), 3);
    disk.applied = LogIndex(3);
    disk.trim(log_id(3, 1, 9));
    let mut node = RaftNode::with_disk(1, disk);
    elect(&mut node);
    node.sent();
    let conflict = Conflict { prev: LogIndex(3), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex(1) };
    node.receive(
        2,
        Message::AppendReply(AppendReply { ballot: ballot(2, 1), outcome: AppendOutcome::Conflict(conflict) }),
    );
    assert_eq!(node.snapshots.len(), 1);
    assert_eq!((node.snapshots[0].to, node.snapshots[0].at_least), (NodeId(2), LogIndex(3)));
    node.sent();
    node.receive(2, matched(2, 1, 3));
    assert!(matches!(&node.sent_to(2)[..], [Message::Append(append)] if append.prev.index == LogIndex(3)));
}

#[test]
fn a_snapshot_keeps_the_entries_after_it_only_if_the_log_has_its_last_entry() {
    for (terms, kept) in [([1, 1, 2, 2], 4), ([1, 1, 1, 1], 3)] {
        let mut node = RaftNode::with_disk(1, disk(&terms, ballot(2, 0), 0));
        let base = log_id(3, 2, 9);
        let membership = initial_members(&[1, 2, 3]);
        node.disk.trim(base);
        node.step(Input::SnapshotInstalled {
            base,
            log_time: LogTime::default(),
            membership,
            duplicates: Default::default(),
        });
        assert_eq!((node.commit(), node.last()), (3, kept));
        let mut written = Disk { entries: node.disk.entries.clone(), ..Disk::default() };
        node.unsynced.iter().for_each(|write| written.apply(write));
        assert_eq!(written.entries.len() as u64, kept - 3, "removed entries are removed from the disk");
        node.disk.applied = LogIndex(3);
        node.restart(0);
        assert_eq!(node.last(), kept, "even if the node stops before the removal is written");
    }
}

/// The state on disk after a snapshot was installed at `at` into a log of these terms, if the node stopped before the engine
/// knew of it. The driver has trimmed the log, and reports the log's own entry at the snapshot's position.
fn after_installation(terms: &[u64], at: consensus_api::LogId) -> consensus_api::Recovered {
    let mut disk = disk(terms, ballot(terms[terms.len() - 1], 0), 0);
    let own = disk.entries.get(&at.index).map(|entry| entry.ballot);
    disk.trim(at);
    disk.applied = at.index;
    let mut recovered = disk.recovered(voters(&[1, 2, 3]));
    recovered.applied = at;
    own.into_iter().for_each(|ballot| recovered.log.ballots.set(at.index, ballot));
    recovered
}

#[test]
fn recovery_removes_a_suffix_that_conflicts_with_an_installed_snapshot() {
    // Increasing terms are no proof: only the entry at the snapshot's position is.
    for (terms, removed) in [([1, 1, 3, 4], false), ([1, 1, 2, 4], true), ([1, 1, 2, 2], true), ([1, 1, 4, 4], true)] {
        let recovered = after_installation(&terms, log_id(3, 3, 9));
        let mut raft = Raft::recover(config(1), recovered, Default::default()).expect("recovers");
        let status = raft.status();
        assert_eq!((status.base_index, status.commit_index), (LogIndex(3), LogIndex(3)), "{terms:?}");
        assert_eq!(status.last_index, LogIndex(if removed { 3 } else { 4 }), "{terms:?}");
        let cut = raft.take_effects().write.and_then(|write| write.remove_from);
        assert_eq!(cut, removed.then_some(LogIndex(4)), "{terms:?}");
    }
}

fn snapshot(base: LogId) -> Input<EngineMessage<Message>> {
    Input::SnapshotInstalled {
        base,
        log_time: LogTime::default(),
        membership: initial_members(&[1, 2, 3]),
        duplicates: Default::default(),
    }
}

#[test]
fn a_late_snapshot_keeps_the_entries_of_a_newer_leader() {
    let mut node = RaftNode::with_disk(1, disk(&[2, 2, 2], ballot(2, 0), 0));
    node.receive(3, append(4, 3, log_id(3, 2, 9), vec![entry(4, 4, 3), entry(5, 4, 3)], 0));
    node.sync();
    node.disk.trim(log_id(3, 2, 9));
    node.step(snapshot(log_id(3, 2, 9)));
    assert_eq!((node.commit(), node.last()), (3, 5));
    node.sent();
    node.receive(3, heartbeat(4, 3, 5, 5, 1));
    assert_eq!(node.commit(), 5, "its acknowledged entries still count");
}

#[test]
fn a_follower_accepts_the_leaders_entries_after_a_snapshot() {
    let mut node = RaftNode::with_disk(1, disk(&[2, 2, 2], ballot(2, 0), 0));
    node.receive(3, heartbeat(4, 3, 3, 0, 1));
    node.step(snapshot(log_id(3, 4, 3)));
    assert_eq!((node.ballot().round, node.commit(), node.last()), (4, 3, 3));
    node.receive(3, append(4, 3, log_id(3, 4, 3), vec![entry(4, 4, 3)], 4));
    assert_eq!(node.commit(), 4);
}

#[test]
fn a_leader_ends_its_term_if_a_snapshot_is_ahead_of_it() {
    let mut node = leader();
    node.propose(1);
    node.propose(2);
    node.step(snapshot(log_id(4, 1, 9)));
    assert_eq!((node.role(), node.commit(), node.ballot().round), (Role::Follower, 4, 2));
    node.propose(3);
    assert_eq!(node.last(), 4, "it must not use an index twice in one term");
}

#[test]
fn a_leader_continues_after_a_snapshot_of_entries_that_it_has_committed() {
    let mut node = leader();
    node.propose(1);
    node.propose(2);
    node.sync();
    node.receive(2, matched(1, 1, 2));
    node.step(snapshot(log_id(2, 1, 1)));
    assert_eq!((node.role(), node.commit(), node.ballot().round, node.last()), (Role::Leader, 2, 1, 3));
    node.propose(3);
    assert_eq!(node.last(), 4);
}

/// Figure 8 of the paper: an entry of term 3 is committed by the leader of term 7, while the leader of term 5, which had
/// another one there, does not know of it yet.
#[test]
fn a_snapshot_ends_the_term_if_it_conflicts_with_acknowledged_entries() {
    let mut node = RaftNode::blank(1);
    node.receive(3, append(5, 3, log_start(), vec![entry(1, 5, 3), entry(2, 5, 3)], 0));
    node.sync();
    node.sent();
    node.step(snapshot(log_id(1, 3, 2)));
    assert_eq!((node.commit(), node.last()), (1, 1));
    node.receive(3, heartbeat(5, 3, 0, 2, 1));
    node.sync();
    let nack = Message::Nack(Nack { ballot: ballot(5, 3), promised: node.engine.status().ballot });
    assert_eq!(node.sent(), [(3, nack)]);
}

/// The leader of term 5 may have sent entries of its own term or of an earlier one.
#[test]
fn a_snapshot_ends_the_term_if_it_conflicts_with_entries_acknowledged_before_a_restart() {
    for term in [5, 4] {
        let mut node = RaftNode::blank(1);
        node.receive(3, append(5, 3, log_start(), vec![entry(1, term, 3), entry(2, term, 3)], 0));
        node.sync();
        node.restart(0);
        node.install(log_id(1, 3, 2), initial_members(&[1, 2, 3]));
        node.receive(3, heartbeat(5, 3, 0, 2, 1));
        node.sync();
        assert_eq!(node.sent(), [(3, Message::Nack(Nack { ballot: ballot(5, 3), promised: ballot(6, 0) }))]);
        node.receive(2, append(7, 2, log_id(1, 3, 2), vec![entry(2, 7, 2)], 2));
        assert_eq!(node.commit(), 2, "the current leader repairs the log");
    }
}

#[test]
fn a_snapshot_of_the_current_term_does_not_end_it_after_a_restart() {
    let mut node = RaftNode::with_disk(1, disk(&[4, 4], ballot(5, 0), 0));
    node.install(log_id(1, 5, 3), initial_members(&[1, 2, 3]));
    assert_eq!((node.ballot().round, node.last()), (5, 1));
}

#[test]
fn recovery_ends_the_term_if_the_snapshot_conflicts_with_the_log() {
    let recovered = after_installation(&[1, 1, 5, 5], log_id(3, 3, 9));
    let mut raft = Raft::recover(config(1), recovered, Default::default()).expect("recovers");
    assert_eq!((raft.status().ballot, raft.status().last_index), (ballot(6, 0), LogIndex(3)));
    raft.step(Default::default(), message_from(3, heartbeat(5, 3, 0, 4, 1)));
    let effects = raft.take_effects();
    let write = effects.write.expect("the removal");
    assert_eq!(write.hard_state, Some(encode_ballot(ballot(6, 0))));
    let nack = Message::Nack(Nack { ballot: ballot(5, 3), promised: ballot(6, 0) });
    let sent: Vec<_> = effects.messages.into_iter().map(|outgoing| (outgoing.after, outgoing.message)).collect();
    assert_eq!(sent, [(write.id, EngineMessage::Protocol(nack))], "sent once that is durable");
}

#[test]
fn recovery_writes_the_later_term_of_a_snapshot_before_it_reveals_the_term() {
    let recovered = after_installation(&[1, 1], log_id(3, 9, 3));
    let mut raft = Raft::recover(config(1), recovered, Default::default()).expect("recovers");
    raft.step(Default::default(), message_from(3, heartbeat(9, 3, 0, 0, 1)));
    let effects = raft.take_effects();
    let write = effects.write.expect("the term");
    assert_eq!(write.hard_state, Some(encode_ballot(ballot(9, 0))));
    assert_eq!(effects.messages.iter().map(|outgoing| outgoing.after).collect::<Vec<_>>(), [write.id]);
}

#[test]
fn a_snapshot_is_not_followed_by_entries_of_a_leader_with_a_conflicting_log() {
    for first in [0, 1] {
        let mut node = RaftNode::with_disk(1, disk(&[], ballot(4, 0), 0));
        node.step(snapshot(log_id(1, 3, 2)));
        let prev = if first == 0 { log_start() } else { log_id(1, 5, 3) };
        let entries = (first + 1..=2).map(|index| entry(index, 5, 3)).collect();
        node.receive(3, append(5, 3, prev, entries, 0));
        node.sync();
        assert_eq!((node.last(), node.sent()), (1, vec![]), "entries from {first} on");
    }
}

/// Figure 8 with seven voters: node 1 is elected in term 5 with entry 1 of term 3. The leader of term 7 commits entries of
/// term 3 with the nodes 4 to 7, and only its snapshots reach the nodes 1 and 2. Node 1 still waits for its votes.
fn stale_candidate_and_follower() -> (RaftNode, RaftNode) {
    let on = |id, terms| RaftNode::on(config(id), voters(&SEVEN), disk(terms, ballot(4, 0), 0));
    let mut candidate = on(1, &[3]);
    candidate.step(Input::Campaign);
    candidate.sync();
    candidate.sent();
    (candidate, on(2, &[3]))
}

const SEVEN: [u64; 7] = [1, 2, 3, 4, 5, 6, 7];

fn deliver_votes(candidate: &mut RaftNode) {
    (4..=6).for_each(|voter| candidate.receive(voter, vote(5, 1, true)));
}

/// Delivers the messages of node 1 to node 2, and then the replies.
fn exchange(leader: &mut RaftNode, follower: &mut RaftNode) {
    leader.sent_to(2).into_iter().for_each(|message| follower.receive(1, message));
    follower.sync();
    follower.sent_to(1).into_iter().for_each(|message| leader.receive(2, message));
}

#[test]
fn a_later_leaders_snapshot_acknowledges_no_entries_of_a_deposed_leader() {
    for proposals in [0, 5] {
        let (mut leader, mut follower) = stale_candidate_and_follower();
        deliver_votes(&mut leader);
        follower.install(log_id(4, 3, 9), initial_members(&SEVEN));
        let first_messages = leader.sent_to(2);
        (1..=proposals).for_each(|sequence| leader.propose(sequence));
        first_messages.into_iter().for_each(|message| follower.receive(1, message));
        exchange(&mut leader, &mut follower);
        assert_eq!(leader.status().progress[&NodeId(2)], LogIndex::ZERO, "{proposals} proposals");
    }
}

#[test]
fn a_snapshot_is_acknowledged_only_as_far_as_the_leader_is_known_to_have_it() {
    let mut node = RaftNode::blank(2);
    node.install(log_id(4, 3, 9), initial_members(&[1, 2, 3]));
    for (commit, through) in [(0, 1), (3, 3), (9, 4)] {
        node.receive(1, append(5, 1, log_id(1, 3, 9), vec![], commit));
        node.sync();
        assert_eq!(node.sent_to(1), [matched(5, 1, through)]);
    }
}

/// Node 3 was elected in term 6 without entry 1, before term 7 committed that entry.
#[test]
fn a_deposed_leader_does_not_announce_the_commit_index_of_a_later_leaders_snapshot() {
    for is_elected_first in [true, false] {
        let (mut leader, mut follower) = stale_candidate_and_follower();
        if is_elected_first {
            deliver_votes(&mut leader);
        }
        leader.install(log_id(1, 3, 9), initial_members(&SEVEN));
        deliver_votes(&mut leader);
        leader.tick(10);
        exchange(&mut leader, &mut follower);
        follower.receive(3, append(6, 3, log_start(), vec![entry(1, 4, 3), entry(2, 6, 3)], 0));
        assert_eq!((leader.role(), follower.commit()), (Role::Follower, 0));
    }
}

#[test]
fn a_leader_commits_nothing_with_a_peer_that_needs_a_snapshot() {
    for (ahead, _) in run_with_a_blank_peer::<RaftProtocol>() {
        assert_eq!(ahead.commit(), 7, "the peer cannot hold the entries after the base without a snapshot");
    }
}
