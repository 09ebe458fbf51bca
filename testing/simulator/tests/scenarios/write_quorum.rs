//! Write quorums that are not majorities.

use consensus_api::{ReadMode, Rejection, WriteQuorum};
use engine_raft::Raft;
use simulator::WorldConfig;

use super::sim::members::with_spare_nodes;
use super::sim::{FIVE, FOUR, MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        a_paused_leader_does_not_disturb_its_successor,
        a_forced_campaign_with_an_election_quorum_replaces_a_working_leader,
    }
    except_quepaxa("QuePaxa is defined only for majorities.") {
        two_of_five_serve_while_the_other_three_elect_no_leader,
        a_majority_does_not_commit_below_a_larger_write_quorum,
        a_leader_does_not_hand_over_without_an_election_quorum,
        a_transfer_counts_no_voter_that_has_just_crashed,
        new_voters_must_be_able_to_elect_and_to_commit,
        a_paused_leader_resumes_without_an_election_quorum,
        a_resumed_leader_ignores_a_copy_of_a_forwarded_request,
        a_suspended_leader_that_can_only_send_is_replaced,
        a_forced_campaign_without_an_election_quorum_changes_nothing,
        a_quorum_read_needs_an_election_quorum,
    }
    raft("Only Raft uses a configuration before it is committed.") {
        a_leader_does_not_commit_with_a_new_voter_alone,
    }
}

/// A running cluster with one spare node, led by node 1. An engine without flexible quorums gets majorities.
fn cluster<P: MessageNames>(size: u8, nodes: u64) -> Sim<P> {
    let write_quorum = WriteQuorum::from_size(P::ENGINES.first().has_flexible_quorums.then_some(size));
    let mut sim = Sim::<P>::running_with(WorldConfig { write_quorum, ..with_spare_nodes(nodes, 1, 4) });
    sim.campaign(ONE);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim
}

/// Nodes 1 and 2 are partitioned from the other three, and have committed "x" to the key "k" since.
fn split_after_two<P: MessageNames>() -> Sim<P> {
    let mut sim = cluster::<P>(2, 5);
    for other in [THREE, FOUR, FIVE] {
        sim.disconnect(ONE, other);
        sim.disconnect(TWO, other);
    }
    let x = sim.append(ONE, "k", "x");
    sim.keeps_leader_for(10);
    assert!(sim.acknowledged(x));
    sim
}

fn two_of_five_serve_while_the_other_three_elect_no_leader<P: MessageNames>() {
    let mut sim = split_after_two::<P>();
    let read = sim.read(TWO, "k");
    sim.campaign(THREE);
    sim.run(1);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
    assert!(sim.leads(ONE) && !sim.leads(THREE));

    sim.crash(ONE);
    sim.world.restore_links();
    let leader = sim.elects_leader_within(10);
    assert_eq!(sim.value(leader, "k").as_deref(), Some("x"));
}

fn a_majority_does_not_commit_below_a_larger_write_quorum<P: MessageNames>() {
    let mut sim = cluster::<P>(4, 5);
    sim.crash(FIVE);
    sim.commits_write(ONE);
    sim.crash(FOUR);
    let x = sim.append(ONE, "k", "x");
    sim.run(10);
    assert!(sim.on_disk(TWO, x) && sim.on_disk(THREE, x) && !sim.acknowledged(x));
}

fn a_leader_does_not_hand_over_without_an_election_quorum<P: MessageNames>() {
    let mut sim = split_after_two::<P>();
    let id = no_violation(sim.world.transfer_leadership(ONE, Some(TWO))).unwrap();
    sim.commits_write(ONE);
    assert_eq!(sim.rejections(), [(id, Rejection::NoElectionQuorum { responding: 2, needed: 4 })]);
}

fn a_transfer_counts_no_voter_that_has_just_crashed<P: MessageNames>() {
    let mut sim = split_after_two::<P>();
    sim.world.restore_links();
    sim.run(2);
    [FOUR, FIVE].into_iter().for_each(|node| sim.crash(node));
    let id = no_violation(sim.world.transfer_leadership(ONE, Some(TWO))).unwrap();
    sim.run(5);
    assert_eq!(sim.rejections(), [(id, Rejection::NoElectionQuorum { responding: 3, needed: 4 })]);
    sim.commits_write(ONE);
}

fn new_voters_must_be_able_to_elect_and_to_commit<P: MessageNames>() {
    let mut sim = split_after_two::<P>();
    for voters in [&[ONE, TWO, THREE, FOUR][..], &[ONE]] {
        let target = sim.world.members(0, voters.iter().copied(), []);
        no_violation(sim.world.change_membership(ONE, target));
        sim.run(5);
    }
    let reasons: Vec<Rejection> = sim.rejections().into_iter().map(|(_, reason)| reason).collect();
    assert!(
        matches!(reasons[..], [Rejection::NoLiveMajority { .. }, Rejection::InvalidMembership { .. }]),
        "{reasons:?}"
    );
    sim.change_members(&[ONE, TWO], &[]);
    sim.commits_write(TWO);
}

/// Five voters with a write quorum of two, of which nodes 4 and 5 are down.
fn without_an_election_quorum<P: MessageNames>() -> Sim<P> {
    let mut sim = cluster::<P>(2, 5);
    sim.crash(FOUR);
    sim.crash(FIVE);
    sim.commits_write(ONE);
    sim
}

/// Pauses node 1 until the others have started pre-votes.
fn pause_leader<P: MessageNames>(sim: &mut Sim<P>) {
    sim.world.pause(ONE);
    sim.run(6);
    sim.world.resume(ONE);
}

fn a_paused_leader_resumes_without_an_election_quorum<P: MessageNames>() {
    let mut sim = without_an_election_quorum::<P>();
    let ballot = sim.ballot(ONE);
    pause_leader(&mut sim);
    sim.run(1);
    assert!(sim.received(TWO, THREE, "PreVote") > 0);
    assert!(sim.leads(ONE) && sim.ballot(ONE) == ballot);
    sim.commits_write(THREE);
    sim.keeps_leader_for(10);
}

fn a_paused_leader_does_not_disturb_its_successor<P: MessageNames>() {
    let mut sim = cluster::<P>(2, 5);
    sim.world.pause(ONE);
    sim.run(10);
    let successor = [TWO, THREE, FOUR, FIVE].into_iter().find(|node| sim.leads(*node)).unwrap();
    let (ballot, x) = (sim.ballot(successor), sim.append(successor, "k", "x"));
    sim.run(1);
    assert!(sim.acknowledged(x));
    sim.world.resume(ONE);
    let read = sim.read(ONE, "k");
    sim.run(5);
    let is_rejected = sim.rejections().iter().any(|(id, _)| *id == read);
    assert!(is_rejected || sim.read_value(read).as_deref() == Some("x"));
    assert!(sim.leads(successor) && sim.ballot(successor) == ballot && !sim.leads(ONE));
}

fn a_resumed_leader_ignores_a_copy_of_a_forwarded_request<P: MessageNames>() {
    let mut sim = without_an_election_quorum::<P>();
    let x = sim.append(TWO, "k", "x");
    assert_eq!(sim.duplicate(TWO, ONE, "Propose"), 1);
    let mut copies = sim.take_packets(TWO, ONE, "Propose");
    let late = copies.split_off(1);
    sim.deliver_held(copies);
    sim.run(1);
    assert!(sim.acknowledged(x));
    pause_leader(&mut sim);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim.deliver_held(late);
    sim.run(1);
    assert_eq!((sim.value(ONE, "k").as_deref(), sim.counts().hedged_copies), (Some("x"), 0));
}

fn a_suspended_leader_that_can_only_send_is_replaced<P: MessageNames>() {
    let mut sim = cluster::<P>(2, 5);
    for other in [TWO, THREE, FOUR, FIVE] {
        sim.world.cut(other, ONE);
    }
    sim.run(2);
    assert!(!sim.leads(ONE) && sim.received(ONE, TWO, "Probe") > 0);
    let leader = sim.elects_leader_within(10);
    sim.commits_write(leader);
}

fn a_forced_campaign_without_an_election_quorum_changes_nothing<P: MessageNames>() {
    let mut sim = without_an_election_quorum::<P>();
    let ballot = sim.ballot(ONE);
    sim.campaign(TWO);
    sim.keeps_leader_for(5);
    assert!(sim.leads(ONE) && sim.ballot(ONE) == ballot);
    sim.commits_write(TWO);
    // The request has expired.
    sim.restart(FOUR);
    sim.keeps_leader_for(5);
}

fn a_forced_campaign_with_an_election_quorum_replaces_a_working_leader<P: MessageNames>() {
    let mut sim = cluster::<P>(2, 5);
    sim.crash(FIVE);
    sim.campaign(TWO);
    sim.run(1);
    assert!(sim.leads(TWO));
}

/// Nodes 1 and 4 are a write quorum of the new voters, and 2 and 3 an election quorum of the old ones.
fn a_leader_does_not_commit_with_a_new_voter_alone() {
    let mut sim = cluster::<Raft>(2, 3);
    sim.change_members(&[ONE, TWO, THREE], &[FOUR]);
    sim.run(1);
    for other in [TWO, THREE] {
        sim.disconnect(ONE, other);
        sim.disconnect(FOUR, other);
    }
    sim.request_members(ONE, &[ONE, TWO, THREE, FOUR], &[]);
    let x = sim.append(ONE, "k", "x");
    sim.run(10);
    assert!(sim.leads(TWO) || sim.leads(THREE));
    assert!(sim.membership(FOUR).is_voter(FOUR) && sim.on_disk(FOUR, x) && !sim.acknowledged(x));
}

fn a_quorum_read_needs_an_election_quorum<P: MessageNames>() {
    let mut sim = split_after_two::<P>();
    let read = sim.read_by(THREE, "k", ReadMode::Quorum);
    sim.run(2);
    assert!(sim.responses(read).is_empty(), "a majority lacks the write");
    sim.world.restore_links();
    sim.run(2);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
}
