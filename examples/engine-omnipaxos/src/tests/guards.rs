//! Cases in which the library alone would go wrong.

use consensus_api::{Ballot, Data, Engine, Input, LogId, LogIndex, NodeId};
use engine_core::EngineMessage;
use testkit::node::{Disk, ProtocolNode, ballot, entry, request};

use crate::{LogState, Message, OmniPaxosProtocol, Suffix};

const BALLOT: Ballot = Ballot::new(2, NodeId(1));
const EMPTY: LogState = LogState { accepted: Ballot::ZERO, last: LogIndex::ZERO, decided: LogIndex::ZERO };
const PROMISE: Message = Message::Promise { ballot: BALLOT, log: EMPTY, suffix: None };

/// Returns node 1 as leader, with an undecided entry of an earlier leader. Its no-op at index 2 is not durable yet.
fn leader() -> ProtocolNode<OmniPaxosProtocol> {
    let mut node = ProtocolNode::with_disk(1, Disk::of([entry(1, 1, 3)], ballot(1, 3), 0));
    node.step(Input::Campaign);
    node.sync();
    node.receive(2, PROMISE);
    node
}

#[test]
fn the_leaders_copy_counts_once_it_is_durable() {
    let mut node = leader();
    node.receive(2, Message::Accepted { ballot: BALLOT, through: LogIndex(2) });
    assert_eq!(node.commit(), 0);
    node.sync();
    assert_eq!(node.commit(), 2);
}

#[test]
fn an_acknowledgement_without_the_no_op_decides_nothing() {
    let mut node = leader();
    node.sync();
    node.receive(2, Message::Accepted { ballot: BALLOT, through: LogIndex(1) });
    assert_eq!((node.last(), node.commit()), (2, 0));
}

#[test]
fn an_entry_after_a_repeated_promise_is_sent_in_the_new_session() {
    let mut node = leader();
    let propose = |sequence| Input::Propose { id: request(1, sequence), data: Data::default() };
    for input in [propose(1), Input::Message { from: NodeId(2), message: EngineMessage::Protocol(PROMISE) }, propose(2)]
    {
        node.engine.step(node.now, input);
    }
    node.take();
    let sent = node.sent_to(2);
    assert!(matches!(sent.last(), Some(Message::AcceptDecide { sequence: (2, 2), .. })), "{sent:?}");
}

#[test]
fn a_late_accept_sync_removes_no_acknowledged_entry() {
    let mut node =
        ProtocolNode::<OmniPaxosProtocol>::with_disk(2, Disk::of([entry(1, 2, 1), entry(2, 2, 1)], BALLOT, 0));
    node.receive(1, Message::Prepare { ballot: BALLOT, log: EMPTY });
    for (sent, kept) in [(1, 2), (3, 3)] {
        let suffix = Suffix { prev: LogId::default(), entries: (1..=sent).map(|index| entry(index, 2, 1)).collect() };
        node.receive(1, Message::AcceptSync { ballot: BALLOT, sequence: (sent, 1), decided: LogIndex::ZERO, suffix });
        assert_eq!(node.last(), kept);
    }
}
