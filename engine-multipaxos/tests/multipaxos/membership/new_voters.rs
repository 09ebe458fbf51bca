//! A leader needs promises of the new voters before it proposes in their slots.

use super::*;

#[test]
fn a_leader_does_not_propose_in_slots_of_new_voters_until_a_quorum_of_them_has_promised() {
    let (mut node, b) = choose_change(textbook_leader(), members(&[1, 4, 5], &[]));
    assert_eq!(prepares(&mut node), [(4, 5), (5, 5)], "from their first slot on");
    for sequence in 2..=5 {
        node.propose(sequence);
    }
    assert_eq!((node.last(), node.rejections()), (4, vec![]));
    node.sync();
    node.receive(2, accepted(b, &[(2, 4)], 1));
    node.propose(6);
    assert_eq!((node.commit(), node.last(), node.rejections()), (4, 4, vec![]), "two commands wait for a slot");
    node.receive(5, promise(b, 5, vec![], None, 0));
    assert_eq!((node.last(), node.rejections()), (6, vec![]));
}

#[test]
fn a_prepare_to_new_voters_is_repeated_every_interval() {
    let (mut node, _) = leader_with_change(members(&[4, 5, 6], &[]));
    node.sent();
    node.tick(10);
    assert_eq!(prepares(&mut node), [(4, 5), (5, 5), (6, 5)]);
}

#[test]
fn a_voter_that_has_promised_at_the_election_is_not_asked_again() {
    let (mut node, _) = choose_change(textbook_leader(), members(&[1, 2, 3], &[4]));
    assert_eq!(prepares(&mut node), [], "1 and 2 have promised for every slot");
    assert_eq!(node.last(), 3, "no-ops bring the change into force");
}

#[test]
fn values_that_new_voters_have_accepted_are_proposed_again() {
    let (mut node, b) = leader_with_change(members(&[4, 5, 6], &[]));
    let (found, older) = (entry(6, 0, 5), entry(6, 0, 4));
    node.receive(4, promise(b, 5, vec![older], None, 1));
    node.receive(5, promise(b, 5, vec![found.clone()], None, 1));
    choose_through(&mut node, b, 4);
    assert_eq!((node.commit(), node.last()), (4, 6));
    assert_eq!(node.disk.entries[&LogIndex(5)].payload, Payload::Noop);
    assert_eq!(node.disk.entries[&LogIndex(6)].payload, found.payload);
    assert_eq!(node.disk.entries[&LogIndex(6)].ballot, b);
}

#[test]
fn values_that_new_voters_know_to_be_chosen_are_learnt_first() {
    let mut node = node_of(1, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    let mut log = vec![config_at(1, 0, 2, 1, members(&[4, 5, 6], &[]))];
    log.extend((2..=4).map(|slot| entry(slot, 0, 2)));
    node.receive(2, promise(b, 1, log.clone(), None, 0));
    node.sync();
    node.receive(2, accepted(b, &[(1, 1)], 0));
    node.sent();
    node.receive(4, promise(b, 5, vec![], None, 7));
    node.receive(5, promise(b, 5, vec![], None, 1));
    assert_eq!(node.last(), 4);
    assert!(node.sent_to(4).contains(&learn_request(2, 7)));
    log.extend((5..=7).map(|slot| entry(slot, 0, 2)));
    node.receive(4, learned_of(log[1..].to_vec(), 7));
    assert_eq!((node.role(), node.commit(), version(&node)), (Role::Leader, 7, 1));
    establish(&mut node, &[4, 5]);
    read(&mut node, 9, ReadMode::Index);
    node.sent();
    node.tick(10);
    let round = last_read_round(&node.sent_to(5));
    for new in [4, 5] {
        node.receive(new, heartbeat_reply(b, round, 7));
    }
    assert_eq!(node.reads_ready[0].index, LogIndex(7));
}

#[test]
fn a_lost_voter_that_knows_more_does_not_block_a_change() {
    let (mut node, b) = leader_with_change(members(&[1, 4, 5], &[]));
    node.receive(4, promise(b, 5, vec![], None, 7));
    node.receive(5, promise(b, 5, vec![], None, 1));
    lose(&mut node, b, 4, &[2, 3, 5]);
    choose_through(&mut node, b, 4);
    node.propose(9);
    assert_eq!(node.last(), 5);
}

/// `lost` does not respond for longer than an election timeout, while the others do.
fn lose(node: &mut PaxosNode, b: Ballot, lost: u64, others: &[u64]) {
    for round in 1..=12 {
        node.tick(10);
        for peer in others {
            assert_ne!(*peer, lost);
            node.receive(*peer, heartbeat_reply(b, round, 1));
        }
    }
}

/// 2 has led {1, 4, 5}, and 4 and 5 have chosen slots 5 to 7. Only 4 knows that.
#[test]
fn values_that_only_a_lost_voter_knew_to_be_chosen_are_collected_from_the_others() {
    let (mut node, b) = leader_with_change(members(&[1, 4, 5], &[]));
    let found: Vec<_> = (5..=7).map(|slot| entry(slot, 0, 2)).collect();
    node.receive(4, promise(b, 5, found.clone(), None, 7));
    node.receive(5, promise(b, 5, found.clone(), None, 1));
    lose(&mut node, b, 4, &[2, 3, 5]);
    choose_through(&mut node, b, 4);
    node.sync();
    assert_eq!(node.last(), 7);
    for entry in found {
        assert_eq!(node.disk.entries[&entry.index].payload, entry.payload);
    }
}

#[test]
fn a_candidate_that_knows_of_a_change_needs_a_quorum_of_both_configurations() {
    let mut disk = disk(&[], ballot(1, 9), 1);
    disk.entries.insert(LogIndex(1), config_at(1, 1, 9, 1, members(&[1, 4, 5], &[])));
    let mut node = textbook_node_of(1, members(&[1, 2, 3], &[4, 5]), disk);
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    assert_eq!(prepares(&mut node), [(2, 2), (3, 2), (4, 2), (5, 2)]);
    node.receive(2, promise(b, 2, vec![], None, 1));
    assert_eq!(node.role(), Role::Candidate);
    node.receive(5, promise(b, 2, vec![], None, 1));
    assert_eq!(node.role(), Role::Leader);
    for sequence in 1..=4 {
        node.propose(sequence);
    }
    choose_through(&mut node, b, 4);
    establish(&mut node, &[5]);
    assert_eq!((node.rejections(), node.last()), (vec![], 8), "no more promises are needed");
}

#[test]
fn a_candidate_that_learns_of_a_change_asks_the_new_voters() {
    let mut node = node_of(1, members(&[1, 2, 3], &[4, 5, 6]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let b = node.ballot();
    node.receive(2, promise(b, 1, vec![], None, 1));
    node.sent();
    node.receive(2, learned(vec![config_at(1, 0, 2, 1, members(&[1, 4, 5], &[]))]));
    node.sync();
    assert_eq!((node.role(), prepares(&mut node)), (Role::Candidate, vec![(4, 2), (5, 2)]));
    node.receive(4, promise(b, 2, vec![], None, 0));
    assert_eq!(node.role(), Role::Leader);
}

/// The commit index is stored only along with other writes, so 4 may lose it in a restart.
#[test]
fn a_new_voter_that_has_lost_its_commit_index_is_asked_to_promise_again() {
    let (mut node, b) = leader_with_change(members(&[1, 4], &[]));
    let found: Vec<_> = (5..=7).map(|slot| entry(slot, 0, 2)).collect();
    node.receive(4, promise(b, 5, found.clone(), None, 7));
    choose_through(&mut node, b, 4);
    node.sent();
    node.receive(4, learned_of(Vec::new(), 1));
    node.tick(10);
    assert_eq!(prepares(&mut node), [(4, 5)]);
    node.receive(4, promise(b, 5, found, None, 1));
    assert_eq!(node.last(), 7);
}

/// Node 4 has compacted the values of its promise, and cannot send a snapshot.
#[test]
fn a_new_voter_that_refuses_its_values_is_asked_once_per_interval() {
    for chosen in [7, 1] {
        let (mut node, b) = leader_with_change(members(&[1, 4], &[]));
        choose_through(&mut node, b, 4);
        let found: Vec<_> = (5..=7).map(|slot| entry(slot, 0, 2)).collect();
        for _ in 0..3 {
            node.receive(4, without_values(promise(b, 5, found.clone(), None, chosen)));
            node.sent();
            node.receive(4, learned_of(Vec::new(), 0));
            let is_request = |message: &Message| matches!(message, Message::Prepare(_) | Message::LearnRequest(_));
            assert!(!node.sent_to(4).iter().any(is_request), "after a promise with {chosen} chosen slots");
            node.tick(10);
            assert_eq!(prepares(&mut node), [(4, 5)]);
        }
    }
}

#[test]
fn a_candidate_asks_a_voter_that_has_lost_its_commit_index_to_promise_again() {
    let mut node = node_of(1, members(&[1, 2], &[]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    let (b, found) = (node.ballot(), vec![entry(1, 0, 2)]);
    node.receive(2, without_values(promise(b, 1, found.clone(), None, 1)));
    node.sent();
    node.receive(2, learned_of(Vec::new(), 0));
    assert!(!node.sent_to(2).contains(&learn_request(1, 1)), "2 would reply the same");
    node.tick(10);
    node.receive(2, promise(b, 1, found, None, 0));
    assert_eq!((node.role(), node.last()), (Role::Leader, 1));
}
