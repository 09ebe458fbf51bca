//! Leadership transfer. `shared_rules.rs` has the rules that Raft shares.

use consensus_api::{Ballot, LeaseTiming, LogIndex};
use engine_core::leader_transfer::TimeoutNow;
use engine_multipaxos::message::{Message, Prepare, ReadQuery};

use crate::common::*;

fn timeout_now(ballot: Ballot) -> Message {
    Message::TimeoutNow(TimeoutNow { ballot })
}

/// How many `TimeoutNow` messages were sent to this peer.
fn count_timeout_now(node: &mut PaxosNode, to: u64) -> usize {
    node.sent_to(to).iter().filter(|message| matches!(message, Message::TimeoutNow(_))).count()
}

#[test]
fn a_leader_sends_timeout_now_once_no_slot_is_open_and_the_successor_knows_it() {
    let (mut node, b) = (leader(), ballot(1, 1));
    node.propose(1);
    node.transfer(2, Some(2));
    assert_eq!(count_timeout_now(&mut node, 2), 0, "a slot is open");
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    assert_eq!((node.commit(), count_timeout_now(&mut node, 2)), (1, 0), "2 does not know that it is chosen");
    node.receive(2, heartbeat_reply(b, 1, 1));
    assert!(node.sent_to(2).contains(&timeout_now(b)));
}

#[test]
fn a_leader_proposes_no_ops_for_reads_only_without_a_transfer() {
    let mut node = leader();
    node.transfer(9, Some(2));
    node.receive(3, Message::ReadQuery(ReadQuery { boot: 1, round: 1, awaited: LogIndex(2) }));
    assert_eq!(node.last(), 0);
}

/// A lease may be granted to a later leader while an earlier grant has not expired.
#[test]
fn a_transfer_does_not_release_grants_to_an_earlier_leader() {
    let mut settings = config(4);
    settings.timing.lease = Some(LeaseTiming::default());
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3, 4]), Disk::default());
    node.receive(1, heartbeat(ballot(1, 1), 0, 1));
    node.advance_clock(50);
    node.receive(2, heartbeat(ballot(2, 2), 0, 1));
    let transferred_from = Some(ballot(2, 2));
    let prepare =
        Prepare { ballot: ballot(3, 3), from: LogIndex(1), held: Default::default(), forced: true, transferred_from };
    node.receive(3, Message::Prepare(prepare));
    assert_eq!(node.ballot(), ballot(2, 2), "1 may rely on its lease for another 50 ms");
    node.advance_clock(50);
    node.receive(3, Message::Prepare(prepare));
    assert_eq!(node.ballot(), ballot(3, 3));
}
