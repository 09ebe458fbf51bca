//! Connections to peers, and what a leader knows of them.

use super::*;

#[test]
fn a_removed_peer_stays_connected_until_it_knows_of_its_removal_or_does_not_respond() {
    let (mut node, b) = leader_with_change(members(&[1, 2], &[4]));
    let connected_peers =
        |node: &PaxosNode| -> Vec<u64> { node.connected_peers.members.keys().map(|node| node.0).collect() };
    assert_eq!(connected_peers(&node), [1, 2, 3, 4, 5, 6], "3, 5 and 6 until the change is in force");
    node.receive(2, accepted(b, &[(2, 3)], 1));
    node.sync();
    node.receive(2, accepted(b, &[(4, 4)], 3));
    node.sync();
    node.receive(2, accepted(b, &[(4, 4)], 3));
    assert_eq!((version(&node), connected_peers(&node)), (1, vec![1, 2, 3, 4, 5, 6]));
    node.receive(3, heartbeat_reply(b, 0, 4));
    assert_eq!(connected_peers(&node), [1, 2, 4, 5, 6], "3 knows");
    for round in 1..=20 {
        node.tick(10);
        node.receive(2, heartbeat_reply(b, round, 4));
    }
    assert_eq!(connected_peers(&node), [1, 2, 4], "5 and 6 have not answered");
}

#[test]
fn a_removed_peer_that_returns_starts_without_progress() {
    let (mut node, b) = leader_with_change(members(&[1, 2], &[]));
    choose_through(&mut node, b, 4);
    node.receive(3, heartbeat_reply(b, 0, 3));
    let progress = |node: &PaxosNode| node.engine.status().progress.get(&NodeId(3)).copied();
    assert_eq!((version(&node), progress(&node)), (1, Some(LogIndex(3))), "it does not know of its removal yet");
    let mut renewed = Membership { version: 1, ..members(&[1, 2], &[3]) };
    renewed.members.get_mut(&NodeId(3)).unwrap().store = consensus_api::StoreId(33);
    node.receive(2, heartbeat_reply(b, 0, 4));
    node.change(2, renewed);
    assert_eq!(node.rejections(), []);
    choose_through(&mut node, b, 5);
    assert_eq!(progress(&node), Some(LogIndex::ZERO));
}

/// 3 has promised with one disk, and the candidate learns of a configuration in which 3 votes with another one.
#[test]
fn a_promise_of_an_earlier_disk_does_not_count() {
    let renewed = |voting: &[u64], learning: &[u64]| {
        let mut members = members(voting, learning);
        members.members.get_mut(&NodeId(3)).unwrap().store = consensus_api::StoreId(33);
        members
    };
    let mut node = node_of(1, members(&[1, 2, 3], &[]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    let mut log = vec![config_at(1, 0, 2, 1, members(&[1, 2], &[]))];
    log.extend((2..=4).map(|slot| entry(slot, 0, 2)));
    log.push(config_at(5, 0, 2, 2, renewed(&[1, 2], &[3])));
    log.extend((6..=8).map(|slot| entry(slot, 0, 2)));
    log.push(config_at(9, 0, 2, 3, renewed(&[1, 2, 3], &[])));
    log.extend((10..=12).map(|slot| entry(slot, 0, 2)));
    node.receive(3, promise(b, 1, vec![], None, 12));
    node.receive(3, learned_of(log, 12));
    node.sync();
    assert_eq!((version(&node), node.role()), (3, Role::Candidate), "3 must promise again, with its new disk");
    let from = prepares(&mut node).into_iter().rfind(|(to, _)| *to == 3);
    node.receive(3, promise(b, from.unwrap().1, vec![], None, 12));
    assert_eq!(node.role(), Role::Leader);
}

#[test]
fn a_removed_leader_steps_down_even_without_a_successor() {
    let (mut node, b) = leader_with_open_replacement();
    node.receive(2, accepted(b, &[(1, 4)], 0));
    assert_eq!((version(&node), node.role()), (1, Role::Leader), "4, 5 and 6 may still answer");
    for round in 2..=11 {
        node.tick(10);
        for new in [4, 5] {
            node.receive(new, heartbeat_reply(b, round, 0));
        }
    }
    assert_eq!(node.role(), Role::Learner);
}

#[test]
fn a_follower_accepts_a_leader_outside_its_configuration() {
    let mut node = node_of(2, voters(&[1, 2, 3]), Disk::default());
    node.receive(8, heartbeat(ballot(5, 8), 0, 1));
    assert_eq!(node.engine.status().leader, Some(NodeId(8)));
}
