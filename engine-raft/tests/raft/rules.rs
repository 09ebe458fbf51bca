//! Replication, limits, memory and recovery. `shared_rules.rs` has the rules that Multi-Paxos shares.

use crate::common::*;
use consensus_api::{Data, Engine, EngineError, Input, LogIndex, NodeId, OptionValue, Rejection};
use engine_raft::Raft;
use engine_raft::message::{AppendOutcome, AppendReply, Conflict, Message};
use engine_raft::options::OPTIMISTIC_APPENDS;

// Durability.

#[test]
fn timeout_now_waits_for_no_write_but_the_resulting_vote_request_does() {
    let mut old = leader();
    old.propose(1);
    old.step(Input::TransferLeadership { id: request(1, 2), to: Some(NodeId(2)) });
    old.sent();
    old.receive(2, matched(1, 1, 2));
    assert!(!old.unsynced.is_empty(), "its own copy is not durable yet");
    let timeout_now = old.sent_to(2).into_iter().find(|message| matches!(message, Message::TimeoutNow(_))).unwrap();
    let mut next = RaftNode::blank(2);
    next.receive(1, append(1, 1, log_start(), vec![entry(1, 1, 1), entry(2, 1, 1)], 1));
    next.sync();
    next.sent();
    next.receive(1, timeout_now);
    assert_eq!(next.sent(), [], "after a restart it would use its ballot again");
    next.sync();
    assert!(matches!(&next.sent()[..], [(1, Message::RequestVote(_)), (3, Message::RequestVote(_))]));
}

#[test]
fn the_completion_of_an_overwritten_write_does_not_acknowledge_the_new_entry() {
    let mut node = RaftNode::blank(1);
    node.receive(2, append(2, 2, log_start(), vec![entry(1, 2, 2)], 0));
    node.receive(3, append(3, 3, log_start(), vec![entry(1, 3, 3)], 0));
    assert_eq!(node.unsynced.len(), 2);
    node.sync_some(1);
    assert_eq!(node.sent(), [(2, matched(2, 2, 1))], "the first entry was durable");
    node.sync_some(1);
    assert_eq!(node.sent(), [(3, matched(3, 3, 1))]);
}

#[test]
fn a_restart_keeps_term_and_vote() {
    let mut node = RaftNode::blank(1);
    node.receive(2, request_vote(4, 2, log_start()));
    node.sync();
    node.restart(0);
    node.receive(3, request_vote(4, 3, log_start()));
    node.sync();
    assert_eq!(node.sent_to(3), [vote(4, 3, false)]);
    node.step(Input::Campaign);
    assert_eq!(node.ballot().round, 5, "a term is never used twice");
}

// Replication.

#[test]
fn a_follower_applies_nothing_that_the_leader_of_its_stored_term_may_still_replace() {
    let mut node = RaftNode::with_disk(1, disk(&[1], ballot(1, 9), 0));
    node.receive(3, append(3, 3, log_id(1, 1, 9), vec![entry(2, 3, 3)], 2));
    assert_eq!(node.commit(), 2);
    node.apply();
    node.restart(0);
    // This message of a replaced leader has been under way since term 2.
    node.receive(2, append(2, 2, log_start(), vec![entry(1, 2, 2)], 0));
    assert_eq!((node.ballot().round, node.commit(), node.last()), (2, 0, 1));
}

#[test]
fn an_entry_of_an_earlier_term_is_not_committed_by_counting_copies() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 2], ballot(3, 0), 1));
    elect(&mut node);
    node.receive(2, matched(4, 1, 2));
    node.receive(3, matched(4, 1, 2));
    assert_eq!(node.commit(), 1, "figure 8: a later leader may still overwrite it");
    node.receive(2, matched(4, 1, 3));
    node.sync();
    assert_eq!(node.commit(), 3, "the leader's no-op commits everything below");
}

#[test]
fn logs_are_matched_in_one_round_trip_per_differing_term() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 1, 1, 1, 1, 4, 4, 6, 6, 6], ballot(6, 0), 5));
    let mut follower = RaftNode::with_disk(2, disk(&[1, 1, 1, 1, 1, 2, 2, 2, 3, 3, 3, 3], ballot(6, 0), 5));
    elect(&mut node);
    let mut conflicts = Vec::new();
    for _ in 0..6 {
        node.serve_log_reads();
        for message in node.sent_to(2) {
            follower.receive(1, message);
        }
        follower.sync();
        for message in follower.sent_to(1) {
            if let Message::AppendReply(AppendReply {
                outcome: AppendOutcome::Early(conflict) | AppendOutcome::Missing { conflict, .. },
                ..
            }) = &message
            {
                conflicts.push((conflict.prev.0, conflict.x_term.unwrap()));
            }
            node.receive(2, message);
        }
        node.sync();
    }
    assert_eq!(conflicts, [(10, 3), (8, 2)]);
    assert_eq!((node.commit(), follower.last()), (11, 11));
}

#[test]
fn a_late_response_to_an_earlier_probe_is_ignored() {
    let mut node = leader();
    node.propose(1);
    node.receive(2, matched(1, 1, 2));
    let conflict = Conflict { prev: LogIndex(1), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex::ZERO };
    node.sent();
    node.receive(
        2,
        Message::AppendReply(AppendReply { ballot: ballot(1, 1), outcome: AppendOutcome::Conflict(conflict) }),
    );
    assert_eq!(node.sent_to(2), [], "acknowledged entries are not sent again");
}

#[test]
fn an_append_that_has_overtaken_its_predecessor_is_sent_again_at_once() {
    let mut node = leader();
    node.propose(1);
    node.sent();
    node.propose(2);
    node.receive(2, matched(1, 1, 2));
    node.sent();
    let conflict = Conflict { prev: LogIndex(2), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex(1) };
    let outcome = AppendOutcome::Conflict(conflict);
    node.receive(2, Message::AppendReply(AppendReply { ballot: ballot(1, 1), outcome }));
    let sent = node.sent_to(2);
    assert!(matches!(&sent[..], [Message::Append(it)] if it.prev.index.0 == 2 && !it.entries.is_empty()), "{sent:?}");
}

#[test]
fn a_repeated_append_neither_appends_again_nor_truncates_the_log() {
    let mut node = RaftNode::blank(1);
    let first = append(1, 2, log_start(), vec![entry(1, 1, 2)], 0);
    node.receive(2, first.clone());
    node.receive(2, append(1, 2, log_id(1, 1, 2), vec![entry(2, 1, 2), entry(3, 1, 2)], 0));
    node.sync();
    node.sent();
    node.receive(2, first);
    assert_eq!(node.last(), 3);
    assert!(node.unsynced.is_empty(), "nothing is written again");
    assert_eq!(node.sent(), [(2, matched(1, 2, 3))]);
}

#[test]
fn only_conflicting_entries_are_removed() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 2, 2, 2], ballot(2, 0), 1));
    node.receive(3, append(3, 3, log_id(1, 1, 9), vec![entry(2, 2, 9), entry(3, 3, 3)], 0));
    node.sync();
    assert_eq!(node.last(), 3);
    assert_eq!(node.disk.entries[&LogIndex(2)], entry(2, 2, 9));
    assert_eq!(node.disk.entries[&LogIndex(3)], entry(3, 3, 3));
}

#[test]
fn the_commit_index_never_exceeds_the_verified_entries() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 2, 2], ballot(2, 0), 1));
    node.receive(3, heartbeat(3, 3, 3, 0, 1));
    assert_eq!(node.commit(), 1, "entries 2 and 3 are from another leader");
    node.receive(3, append(3, 3, log_id(1, 1, 9), vec![entry(2, 3, 3), entry(3, 3, 3)], 1));
    assert_eq!(node.commit(), 3, "the earlier commit index is remembered");
}

#[test]
fn a_restarted_follower_commits_acknowledged_entries_without_a_new_one() {
    let mut node = RaftNode::blank(2);
    node.receive(1, append(1, 1, log_start(), vec![entry(1, 1, 1)], 0));
    node.sync();
    node.restart(0);
    node.receive(1, heartbeat(1, 1, 1, 1, 9));
    assert_eq!(node.commit(), 1);
}

#[test]
fn without_new_entries_the_commit_index_is_sent_by_itself_and_acknowledged_once() {
    let mut node = leader();
    node.propose(1);
    node.sync();
    node.sent();
    node.receive(2, matched(1, 1, 2));
    assert_eq!(node.sent(), [], "the entry has followed its predecessor without a rest");
    node.tick(1);
    let heartbeats = node.sent_to(2);
    assert!(
        matches!(&heartbeats[..], [Message::Heartbeat(heartbeat)] if heartbeat.commit == LogIndex(2)),
        "{heartbeats:?}"
    );
    let mut follower = RaftNode::blank(2);
    follower.receive(1, append(1, 1, log_start(), vec![entry(1, 1, 1), entry(2, 1, 1)], 1));
    follower.sync();
    follower.sent();
    follower.receive(1, heartbeats[0].clone());
    assert_eq!((follower.commit(), follower.sent().len()), (2, 1));
    follower.receive(1, heartbeats[0].clone());
    assert_eq!(follower.sent(), []);
}

#[test]
fn a_follower_far_behind_catches_up_from_the_log_store() {
    let mut settings = config(1);
    settings.limits.cache_bytes_max = 500;
    settings.limits.message_bytes_max = 2_000;
    let mut node = RaftNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    elect(&mut node);
    for sequence in 1..=1_000 {
        node.propose(sequence);
        node.sync();
        node.receive(3, matched(1, 1, node.last()));
    }
    assert_eq!(node.commit(), 1_001);
    let mut follower = RaftNode::blank(2);
    let mut rounds = 0;
    while follower.last() < 1_001 {
        rounds += 1;
        assert!(rounds < 200, "it stopped at {}", follower.last());
        node.advance_clock(10);
        node.receive(3, heartbeat_reply(1, 1, 0));
        node.serve_log_reads();
        for message in node.sent_to(2) {
            follower.receive(1, message);
        }
        follower.sync();
        for message in follower.sent_to(1) {
            node.receive(2, message);
        }
    }
    assert_eq!(follower.commit(), 1_001);
}

/// The end of the follower's log, in answer to a question about `prev`.
fn log_ends_at(prev: u64, x_len: u64) -> Message {
    let conflict = Conflict { prev: LogIndex(prev), x_term: None, x_index: LogIndex::ZERO, x_len: LogIndex(x_len) };
    Message::AppendReply(AppendReply { ballot: ballot(1, 1), outcome: AppendOutcome::Conflict(conflict) })
}

/// The first and last index of each message with entries, or the index that an empty one asks about.
pub(crate) fn appends_to_2(node: &mut RaftNode) -> Vec<(u64, u64)> {
    let appends = node.sent_to(2).into_iter().filter_map(|message| match message {
        Message::Append(append) => Some((append.prev.index.0 + 1, append.prev.index.0 + append.entries.len() as u64)),
        _ => None,
    });
    appends.collect()
}

#[test]
fn a_leader_asks_a_silent_peer_and_sends_again_only_what_is_lost() {
    let mut node = leader();
    (1..=3).for_each(|sequence| node.propose(sequence));
    assert_eq!(appends_to_2(&mut node), [(2, 2), (3, 3), (4, 4)]);
    for round in 1..=4 {
        assert_eq!(appends_to_2(&mut node), []);
        node.tick(10);
        node.receive(2, heartbeat_reply(1, 1, round));
    }
    assert_eq!(appends_to_2(&mut node), [(5, 4)], "an empty one after the last");
    node.receive(2, log_ends_at(4, 2));
    assert_eq!(appends_to_2(&mut node), [(3, 4)]);
    node.receive(2, log_ends_at(3, 2));
    node.receive(2, matched(1, 1, 2));
    assert_eq!(appends_to_2(&mut node), [], "these answers are older than the repetition");
    node.propose(4);
    node.receive(2, matched(1, 1, 4));
    assert_eq!(appends_to_2(&mut node), [(5, 5)]);
}

#[test]
fn a_new_leader_sends_its_first_command_without_waiting_for_a_reply() {
    for (is_on, sent) in [(true, vec![(1, 1), (2, 2)]), (false, vec![(1, 1)])] {
        let mut settings = config(1);
        settings.options.set(&OPTIMISTIC_APPENDS, OptionValue::Bool(is_on));
        let mut node = RaftNode::on(settings, voters(&[1, 2, 3]), Disk::default());
        elect(&mut node);
        node.propose(1);
        assert_eq!(appends_to_2(&mut node), sent);
    }
}

#[test]
fn a_new_leader_goes_back_at_once_if_a_peer_lacks_its_log() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 1, 1], ballot(1, 0), 1));
    let mut follower = RaftNode::with_disk(2, disk(&[1], ballot(1, 0), 1));
    elect(&mut node);
    node.propose(1);
    node.sync();
    node.sent_to(2).into_iter().for_each(|message| follower.receive(1, message));
    follower.sync();
    follower.sent_to(1).into_iter().for_each(|message| node.receive(2, message));
    assert_eq!(node.status().progress[&NodeId(2)], LogIndex::ZERO, "the assumption counts for nothing");
    assert_eq!(appends_to_2(&mut node), [(2, 5)]);
}

// Proposals.

#[test]
fn requests_beyond_a_limit_are_rejected() {
    let mut settings = config(1);
    settings.limits.uncommitted_entries_max = 2;
    settings.limits.command_bytes_max = 100;
    let mut node = RaftNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    node.propose(1);
    elect(&mut node);
    // The no-op takes one of the two entries, so the second command waits.
    (2..=4).for_each(|sequence| node.propose(sequence));
    assert_eq!(node.last(), 2);
    node.step(Input::Propose { id: request(1, 5), data: Data::from(vec![0; 101]) });
    let reasons: Vec<Rejection> = node.rejected.iter().map(|refused| refused.reason.clone()).collect();
    assert_eq!(reasons, [Rejection::NoLeader, Rejection::Busy, Rejection::TooLarge { bytes: 101, limit: 100 }]);
}

// Memory.

/// The leader bounds the unacknowledged entries.
#[test]
fn a_follower_whose_disk_hangs_is_sent_no_more_than_the_memory_limit() {
    let mut settings = config(1);
    settings.limits.cache_bytes_max = 20_000;
    settings.limits.uncommitted_bytes_max = 20_000;
    settings.limits.inflight_bytes_max = 20_000;
    let mut leader = RaftNode::on(settings.clone(), voters(&[1, 2, 3]), Disk::default());
    elect(&mut leader);
    settings.node.0 = 3;
    let mut follower = RaftNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    follower.receive(1, append(1, 1, log_start(), Vec::new(), 0));
    follower.sync();
    for round in 1..=2_000 {
        leader.propose(round);
        leader.tick(10);
        leader.sync();
        leader.receive(2, matched(1, 1, leader.last()));
        for (to, message) in leader.sent() {
            if to == 3 {
                follower.receive(1, message);
            }
        }
        for (to, message) in follower.sent() {
            if to == 1 {
                leader.receive(3, message);
            }
        }
    }
    assert_eq!(leader.commit(), 2_001);
    assert!(follower.last() < 1_000, "{} held", follower.last());
}

// Recovery.

#[test]
fn recovery_rejects_an_inconsistent_disk() {
    let consistent = || disk(&[1, 2, 2], ballot(2, 0), 1);
    let mut hole = consistent();
    hole.entries.remove(&LogIndex(2));
    let mut decreasing = consistent();
    decreasing.entries.insert(LogIndex(3), entry(3, 1, 9));
    let mut ahead = consistent();
    ahead.hard_state = Some(consensus_api::encode_ballot(ballot(1, 0)));
    let mut beyond = consistent();
    beyond.commit = LogIndex(4);
    for (what, disk) in [
        ("a hole", hole),
        ("a decreasing term", decreasing),
        ("an entry above the current term", ahead),
        ("a commit index beyond the log", beyond),
    ] {
        let recovered = disk.recovered(voters(&[1, 2, 3]));
        let error = Raft::recover(config(1), recovered, Default::default()).expect_err(what);
        assert!(matches!(error, EngineError::Log { .. }), "{what}: {error}");
    }
    let mut foreign = consistent();
    foreign.hard_state = Some(bytes::Bytes::from_static(b"not a ballot"));
    let error = Raft::recover(config(1), foreign.recovered(voters(&[1])), Default::default()).expect_err("foreign");
    assert!(matches!(error, EngineError::HardState { .. }), "{error}");
}
