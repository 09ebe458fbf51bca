//! Appends that arrive after a gap.

use crate::common::*;
use crate::rules::appends_to_2;
use consensus_api::{EngineConfig, Limits, OptionValue};
use engine_raft::message::{AppendOutcome, AppendReply, Message};
use engine_raft::options::EARLY_APPENDS;

/// The append of the leader of term 1 with this entry alone.
fn append_of(index: u64) -> Message {
    let prev = if index == 1 { log_start() } else { log_id(index - 1, 1, 1) };
    append(1, 1, prev, vec![entry(index, 1, 1)], 0)
}

/// Delivers these entries one by one, and returns whether the follower has kept each as an early append.
fn kept(follower: &mut RaftNode, indexes: &[u64]) -> Vec<bool> {
    indexes.iter().for_each(|index| follower.receive(1, append_of(*index)));
    follower.sync();
    let is_early =
        |reply: &Message| matches!(reply, Message::AppendReply(AppendReply { outcome: AppendOutcome::Early(_), .. }));
    follower.sent_to(1).iter().map(is_early).collect()
}

#[test]
fn early_appends_enter_the_log_only_when_the_gap_closes() {
    let mut node = RaftNode::blank(2);
    assert_eq!(kept(&mut node, &[3, 2, 5]), [true; 3]);
    node.receive(1, heartbeat(1, 1, 5, 0, 1));
    assert_eq!((node.last(), node.commit(), node.disk.entries.len()), (0, 0, 0));
    node.sent();
    node.receive(1, append_of(1));
    node.sync();
    assert_eq!((node.sent_to(1), node.commit()), (vec![matched(1, 1, 3)], 3));
}

#[test]
fn early_appends_are_dropped_with_the_term() {
    let mut node = RaftNode::blank(2);
    assert_eq!(kept(&mut node, &[2]), [true]);
    node.receive(3, append(2, 3, log_start(), vec![entry(1, 1, 1), entry(2, 2, 3)], 0));
    node.sync();
    assert_eq!(node.sent_to(3), [matched(2, 3, 2)]);
    assert_eq!(node.disk.entries.values().last(), Some(&entry(2, 2, 3)));
}

#[test]
fn early_appends_are_bounded_in_messages_and_bytes() {
    let few = Limits::default().with(|limits| limits.inflight_messages_max = 2);
    let small = Limits::default().with(|limits| limits.inflight_bytes_max = 2 * entry(1, 1, 1).size_bytes());
    for limits in [few, small] {
        let mut node = RaftNode::on(EngineConfig { limits, ..config(2) }, voters(&[1, 2, 3]), Disk::default());
        assert_eq!(kept(&mut node, &[2, 2, 3, 4]), [true, true, true, false]);
        assert_eq!(kept(&mut node, &[1]), [false]);
        assert_eq!(kept(&mut node, &[5, 6]), [true, true], "accepted appends free their capacity");
    }
}

#[test]
fn without_the_option_an_early_append_is_rejected() {
    let mut settings = config(2);
    settings.options.set(&EARLY_APPENDS, OptionValue::Bool(false));
    let mut node = RaftNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    assert_eq!(kept(&mut node, &[2, 1]), [false, false]);
    assert_eq!(node.last(), 1);
}

/// Node 1 leads and has sent the entries 2 to 6. Node 2 has received 3, 4 and 6, and has replied.
fn with_two_gaps(limits: Limits) -> (RaftNode, RaftNode) {
    let mut node = RaftNode::on(EngineConfig { limits, ..config(1) }, voters(&[1, 2, 3]), Disk::default());
    let mut follower = RaftNode::blank(2);
    elect(&mut node);
    exchange(&mut node, &mut follower);
    (1..=5).for_each(|sequence| node.propose(sequence));
    let appends = node.sent_to(2).into_iter().filter(|message| matches!(message, Message::Append(_)));
    appends.zip(2..).filter(|(_, index)| ![2, 5].contains(index)).for_each(|(append, _)| follower.receive(1, append));
    exchange(&mut node, &mut follower);
    assert_eq!(appends_to_2(&mut node), [], "the missing entries may only be late");
    (node, follower)
}

/// Delivers the leader's messages, and then the replies.
fn exchange(node: &mut RaftNode, follower: &mut RaftNode) {
    node.sent_to(2).into_iter().for_each(|message| follower.receive(1, message));
    follower.sync();
    follower.sent_to(1).into_iter().for_each(|message| node.receive(2, message));
}

#[test]
fn only_the_gaps_are_sent_again_after_one_heartbeat_interval() {
    for inflight_messages_max in [5, 100] {
        let (mut node, mut follower) =
            with_two_gaps(Limits::default().with(|limits| limits.inflight_messages_max = inflight_messages_max));
        node.tick(10);
        exchange(&mut node, &mut follower);
        assert_eq!(appends_to_2(&mut node), [(2, 2), (5, 5)]);
    }
}

#[test]
fn early_appends_that_a_restart_has_lost_are_sent_again() {
    let (mut node, mut follower) = with_two_gaps(Limits::default());
    follower.restart(0);
    node.tick(10);
    exchange(&mut node, &mut follower);
    exchange(&mut node, &mut follower);
    assert_eq!(follower.last(), 6);
}
