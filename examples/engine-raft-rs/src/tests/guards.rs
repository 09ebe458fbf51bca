//! Rare cases in which the library alone would go wrong.

use consensus_api::{Data, Entries, Input, ReadMode, Role};
use testkit::node::{Disk, ProtocolNode, ballot, config, config_entry, entry, members, request, voters};

use crate::{Kind, Message, RaftRsProtocol};

/// Returns a message of term 1.
fn message(kind: Kind, index: u64, log_term: u64) -> Message {
    let (entries, context) = (Entries::default(), Data::default());
    Message {
        kind,
        term: 1,
        index,
        log_term,
        entries,
        commit: 0,
        commit_term: 0,
        reject: false,
        reject_hint: 0,
        context,
    }
}

/// Returns node 1 as the leader of two nodes, with its no-op on disk.
fn leader() -> ProtocolNode<RaftRsProtocol> {
    let mut node = ProtocolNode::on(config(1), voters(&[1, 2]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    node.receive(2, message(Kind::VoteResponse, 0, 0));
    node.sync();
    node
}

#[test]
fn an_acknowledgement_of_another_entry_commits_nothing() {
    let mut node = leader();
    node.receive(2, message(Kind::AppendResponse, 1, 0));
    assert_eq!(node.commit(), 0);
    node.receive(2, message(Kind::AppendResponse, 1, 1));
    assert_eq!(node.commit(), 1);
}

#[test]
fn a_removed_leader_serves_no_read_beside_the_last_voter() {
    let mut node = leader();
    node.receive(2, message(Kind::AppendResponse, 1, 1));
    node.change(1, voters(&[2]));
    node.sync();
    node.receive(2, message(Kind::AppendResponse, 2, 1));
    node.step(Input::Read { id: request(1, 2), mode: ReadMode::Index });
    assert_eq!((node.role(), node.membership()), (Role::Leader, members(1, &[2], &[])));
    assert_eq!(node.reads_ready, []);
}

#[test]
fn the_members_are_at_most_one_change_behind_after_the_commit_index_is_lost() {
    let (first, second) = (members(1, &[1, 2, 3, 4], &[]), members(2, &[1, 2, 3, 4, 5], &[]));
    let log = [config_entry(1, 1, 2, first.clone()), config_entry(2, 1, 2, second)];
    let node = ProtocolNode::<RaftRsProtocol>::with_disk(1, Disk::of(log, ballot(1, 2), 0));
    assert_eq!(node.membership(), first);
}

#[test]
fn a_blank_node_rejects_entries_after_the_base_of_a_restored_log() {
    let mut node = ProtocolNode::<RaftRsProtocol>::blank(2);
    node.receive(1, Message { entries: vec![entry(8, 1, 1)].into(), ..message(Kind::Append, 7, 0) });
    node.sync();
    assert!(matches!(node.sent_to(1)[..], [Message { kind: Kind::AppendResponse, reject: true, .. }]));
}
