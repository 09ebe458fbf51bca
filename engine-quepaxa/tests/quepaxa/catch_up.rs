//! Where a lagging node fetches decided values.

use std::collections::BTreeSet;

use consensus_api::LogIndex;
use engine_quepaxa::Message;
use engine_quepaxa::message::{Body, NodeState, Progress};

use crate::common::*;

#[test]
fn peers_that_are_heard_but_do_not_respond_are_asked_in_turn() {
    let mut node = follower();
    let state = NodeState { leads: false, has_leader: false, stored_version: 0, settled_version: 0 };
    let progress = Progress { decided_through: LogIndex(9), epoch: EPOCH, leader_run: None };
    let mut asked = BTreeSet::new();
    for _ in 0..40 {
        for peer in [1, 3, 4] {
            node.receive(peer, Message { progress, ..message(Body::Heartbeat(state)) });
        }
        node.tick(10);
        let requests = node.sent().into_iter().filter(|(_, message)| matches!(message.body, Body::LearnRequest(_)));
        asked.extend(requests.map(|(to, _)| to));
    }
    assert_eq!(asked, [1, 3, 4].into());
}
