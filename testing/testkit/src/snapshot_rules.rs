//! Tests of how installed snapshots and trimmed logs affect ballots and leadership.
//! [`protocol_rules!`](macro@crate::protocol_rules) generates them.

use std::sync::Arc;

use consensus_api::{
    AppliedMembership, DuplicateFilter, Input, LogId, LogIndex, LogTime, NodeId, Protocol, Role, SendSnapshot,
};

use super::node::{Disk, ProtocolNode, ballot, entry, log_id, voters};
use super::protocol_rules::{NodeOf, ProtocolMessages, elect};

/// Tells the engine that a snapshot up to `base` was installed, and leaves the disk unchanged.
fn report_snapshot<P: Protocol>(node: &mut ProtocolNode<P>, base: LogId) {
    let membership = AppliedMembership::initial(Arc::new(voters(&[1, 2, 3])));
    let (log_time, duplicates) = (LogTime::default(), DuplicateFilter::default());
    node.step(Input::SnapshotInstalled { base, log_time, membership, duplicates });
}

/// Checks that a snapshot of an earlier ballot leaves the node's ballot unchanged, even after a restart.
pub fn an_installed_snapshot_keeps_the_ballot<M: ProtocolMessages>() {
    for round in [1, 2] {
        let mut node = NodeOf::<M>::with_disk(1, Disk::of([entry(1, round, 9)], ballot(7, 3), 1));
        let base = log_id(6, 4, 2);
        node.disk.trim(base);
        report_snapshot(&mut node, base);
        assert!(node.unsynced.iter().all(|write| write.hard_state.is_none()));
        node.disk.applied = LogIndex(6);
        node.restart(node.unsynced.len());
        assert_eq!((node.ballot(), node.commit()), (ballot(7, 3), 6));
    }
}

/// Checks that a leader steps down if it installs a snapshot that ends after its log.
pub fn a_leader_steps_down_if_a_snapshot_is_ahead_of_it<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    elect::<M>(&mut node);
    node.propose(1);
    report_snapshot(&mut node, log_id(3, 4, 2));
    assert_eq!((node.role(), node.commit()), (Role::Follower, 3));
}

/// Checks that a node is elected by a peer that lacks its trimmed entries, and requests a snapshot for that peer at
/// most once per election timeout.
pub fn a_node_leads_although_its_only_peer_needs_a_snapshot<M: ProtocolMessages>() {
    for (ahead, behind) in run_with_a_blank_peer::<M::Protocol>() {
        assert_eq!((ahead.role(), behind.role()), (Role::Leader, Role::Follower));
        assert_eq!(behind.commit(), 0);
        let expected = SendSnapshot { to: NodeId(2), at_least: LogIndex(5) };
        assert!(ahead.snapshots.iter().all(|request| *request == expected));
        assert!((1..=16).contains(&ahead.snapshots.len()), "requested once per election timeout");
    }
}

/// Runs nodes 1 and 2 of three voters for 1.5 s without delivering a snapshot, and returns both nodes. Node 1 has nine
/// entries, which are committed up to 7 and trimmed up to 5. Node 2 is blank.
///
/// In the first pair, node 1 has trimmed its log before it started. In the second pair, it has trimmed the log
/// afterwards.
pub fn run_with_a_blank_peer<P: Protocol>() -> [(ProtocolNode<P>, ProtocolNode<P>); 2] {
    let (entries, base) = ((1..=9).map(|index| entry(index, 2, 9)), log_id(5, 2, 9));
    let mut disk = Disk { applied: LogIndex(7), ..Disk::of(entries, ballot(2, 9), 7) };
    let mut trimmed_later = ProtocolNode::<P>::with_disk(1, disk.clone());
    trimmed_later.disk.trim(base);
    trimmed_later.step(Input::Trimmed { base });
    disk.trim(base);
    [ProtocolNode::with_disk(1, disk), trimmed_later].map(|mut ahead| {
        let mut behind = ProtocolNode::<P>::blank(2);
        for _ in 0..300 {
            ahead.sent_to(2).into_iter().for_each(|message| behind.receive(1, message));
            behind.sent_to(1).into_iter().for_each(|message| ahead.receive(2, message));
            for node in [&mut ahead, &mut behind] {
                node.tick(5);
                node.sync();
                node.serve_log_reads();
            }
        }
        (ahead, behind)
    })
}
