//! Quorum reads, and the committed entries that a reader fetches from its peers.

use crate::common::*;
use consensus_api::{Input, LogId, LogIndex, ReadMode, SharedEntry, StoreId};
use engine_raft::message::{Fetch, Fetched, Message, Nack, ReadReport};

fn read(node: &mut RaftNode) {
    node.step(Input::Read { id: request(1, 1), mode: ReadMode::Quorum });
}

fn report(round: u64, last: LogId, commit: u64) -> Message {
    Message::ReadReport(ReadReport { boot: 1, round, last, commit: LogIndex(commit) })
}

fn fetch(first: u64) -> Message {
    Message::Fetch(Fetch { first: Some(LogIndex(first)) })
}

fn fetched(term: u64, entries: Vec<SharedEntry>) -> Message {
    Message::Fetched(Fetched { term, entries: entries.into() })
}

fn read_indexes(node: &RaftNode) -> Vec<u64> {
    node.reads_ready.iter().map(|ready| ready.index.0).collect()
}

fn fetches(node: &mut RaftNode) -> Vec<(u64, Message)> {
    node.sent().into_iter().filter(|(_, message)| matches!(message, Message::Fetch(_))).collect()
}

#[test]
fn a_read_waits_for_an_entry_that_may_be_committed() {
    let mut node = RaftNode::with_disk(1, disk(&[1], ballot(1, 0), 1));
    read(&mut node);
    node.receive(2, report(1, log_id(2, 1, 9), 1));
    assert_eq!(read_indexes(&node), []);
    node.receive(3, append(2, 3, log_id(1, 1, 9), vec![entry(2, 1, 9), entry(3, 2, 3)], 3));
    assert_eq!(read_indexes(&node), [2]);
}

#[test]
fn a_read_does_not_wait_for_the_entries_of_a_term_that_a_commit_has_superseded() {
    let mut node = RaftNode::with_disk(1, disk(&[1, 2], ballot(2, 0), 2));
    read(&mut node);
    node.receive(2, report(1, log_id(100, 1, 9), 1));
    assert_eq!(read_indexes(&node), [2]);
}

#[test]
fn fetched_entries_replace_a_stale_suffix_and_end_its_term() {
    let mut node = RaftNode::blank(1);
    node.receive(3, append(5, 3, log_start(), vec![entry(1, 5, 3), entry(2, 5, 3)], 0));
    node.sync();
    node.sent();
    node.receive(2, fetched(7, vec![entry(1, 3, 2)]));
    assert_eq!((node.commit(), node.last()), (1, 1));
    node.receive(3, heartbeat(5, 3, 0, 2, 1));
    node.sync();
    assert_eq!(node.sent(), [(3, Message::Nack(Nack { ballot: ballot(5, 3), promised: ballot(7, 0) }))]);
}

#[test]
fn only_committed_entries_are_fetched_from_the_cache_or_the_log_store() {
    let mut node = RaftNode::with_disk(1, disk(&[1; 6], ballot(2, 0), 5));
    node.receive(2, fetch(5));
    node.receive(2, fetch(6));
    assert_eq!(node.sent_to(2), [fetched(2, vec![entry(5, 1, 9)]), fetched(2, vec![])]);
    node.receive(2, fetch(1));
    node.serve_log_reads();
    assert_eq!(node.sent_to(2), [fetched(2, (1..=5).map(|index| entry(index, 1, 9)).collect())]);
}

#[test]
fn a_reader_gives_its_leader_a_heartbeat_interval_before_it_fetches() {
    let mut node = RaftNode::blank(1);
    node.receive(3, heartbeat(1, 3, 0, 0, 1));
    read(&mut node);
    node.receive(2, report(1, log_id(2, 1, 3), 2));
    node.tick(9);
    assert_eq!(fetches(&mut node), []);
    node.tick(1);
    assert_eq!(fetches(&mut node), [(2, fetch(1))]);
    node.receive(2, fetched(1, vec![entry(1, 1, 3)]));
    assert_eq!(fetches(&mut node), [(2, fetch(2))]);
}

#[test]
fn a_page_is_requested_again_only_if_it_is_lost_or_its_source_is_silent() {
    let mut node = RaftNode::blank(1);
    read(&mut node);
    node.receive(2, report(1, log_id(2, 1, 3), 2));
    node.receive(3, report(1, log_id(2, 1, 3), 1));
    assert_eq!(fetches(&mut node), [(2, fetch(1))]);
    node.tick(40);
    assert_eq!(fetches(&mut node), [(2, Message::Fetch(Fetch { first: None }))]);
    node.receive(2, fetched(1, vec![]));
    assert_eq!(fetches(&mut node), [(2, fetch(1))]);
    node.tick(100);
    assert_eq!(fetches(&mut node), [(3, fetch(1))]);
}

#[test]
fn a_read_starts_again_when_another_configuration_is_committed() {
    let mut node = RaftNode::blank(1);
    read(&mut node);
    node.receive(2, report(1, log_id(1, 1, 2), 1));
    node.receive(2, fetched(1, vec![config_entry(1, 1, 2, members(1, &[1, 2, 3, 4], &[]))]));
    node.receive(2, report(2, log_id(1, 1, 2), 1));
    assert_eq!(read_indexes(&node), [], "two of four are no quorum");
    node.receive(4, report(2, log_id(1, 1, 2), 1));
    assert_eq!(read_indexes(&node), [1]);
}

#[test]
fn the_report_of_a_new_disk_does_not_count_for_the_old_one() {
    let mut returned = members(2, &[1, 2], &[3]);
    returned.members.values_mut().last().unwrap().store = StoreId(33);
    let log = [config_entry(1, 1, 2, members(1, &[1, 2], &[])), config_entry(2, 1, 2, returned)];
    let mut node = RaftNode::with_disk(1, Disk::of(log, ballot(1, 0), 0));
    read(&mut node);
    node.receive(3, report(1, log_id(2, 1, 2), 2));
    assert_eq!(fetches(&mut node), []);
    node.receive(2, report(1, log_id(2, 1, 2), 2));
    assert_eq!(fetches(&mut node), [(2, fetch(1))]);
}

#[test]
fn an_open_round_queries_the_voters_that_have_reported() {
    let mut node = RaftNode::on(config(1), voters(&[1, 2, 3, 4, 5]), disk(&[1], ballot(1, 0), 1));
    read(&mut node);
    node.receive(2, report(1, log_id(2, 1, 9), 1));
    node.sent();
    node.tick(10);
    assert!(matches!(node.sent_to(2)[..], [Message::ReadQuery(_)]), "entry 2 may remove the silent voters");
    node.receive(2, report(1, log_id(2, 1, 9), 2));
    assert_eq!(fetches(&mut node), [(2, fetch(2))]);
}
