//! Elections: late votes, diverged logs, partial connectivity and duelling candidates. A leader must be found within a
//! given number of election timeouts.

use consensus_api::{NodeId, Timing};
use engine_multipaxos::MultiPaxos;
use simulator::WorldConfig;

use super::sim::{FIVE, FOUR, MessageNames, ONE, Sim, THREE, TWO};

scenarios! {
    all {
        duplicate_votes_and_votes_of_an_earlier_epoch_are_not_counted,
        a_longer_log_and_a_higher_epoch_on_different_nodes_do_not_deadlock,
        a_crashed_leader_blocks_votes_for_at_most_one_timeout,
        a_chain_of_three_nodes_elects_a_stable_leader,
        a_leader_at_the_end_of_a_chain_is_not_deposed,
        a_leader_without_a_quorum_steps_down,
        a_leader_that_can_only_send_is_replaced,
        a_leader_that_can_only_receive_is_replaced,
        a_follower_that_can_only_send_does_not_depose_the_leader,
        a_follower_that_can_only_receive_does_not_depose_the_leader,
        a_returning_node_with_a_high_epoch_causes_at_most_two_elections,
        duelling_candidates_end_with_a_leader,
        a_node_that_is_far_behind_is_not_elected,
    }
    multi_paxos("Only Multi-Paxos elects a candidate that lacks committed entries.") {
        a_node_that_is_far_behind_is_elected_if_no_other_reaches_a_quorum,
    }
    multi_paxos("A log of Raft has no holes, so no leader fills one.") {
        a_no_op_that_has_filled_a_hole_wins_against_the_value_of_a_lower_ballot,
    }
}

/// A connected majority must have a leader after this many election timeouts.
const TIMEOUTS_TO_SETTLE: u32 = 10;
/// A working leader must stay for this many election timeouts.
const TIMEOUTS_TO_WATCH: u32 = 40;
/// The number of seeds for scenarios with random timeouts.
const SEEDS: u64 = 8;
/// Enough for an election, a fetch of values and a commit.
const ROUND_TRIPS_MAX: u32 = 5;

/// Node 1 of five first receives the same vote twice, and in its second campaign a vote for the first one.
fn duplicate_votes_and_votes_of_an_earlier_epoch_are_not_counted<P: MessageNames>() {
    let mut sim = Sim::<P>::new(5);
    sim.campaign(ONE);
    sim.write(ONE);
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    assert_eq!(sim.duplicate(TWO, ONE, P::VOTE), 1);
    assert_eq!(sim.duplicate(TWO, ONE, P::VOTE), 2);
    let mut late = sim.take_packets(TWO, ONE, P::VOTE);
    assert_eq!(late.len(), 4);
    let twice = late.split_off(2);
    sim.deliver_held(twice);
    // With a majority, a candidate leads or requests the votes of its next step.
    let has_majority = |sim: &Sim<P>, voter| sim.leads(ONE) || sim.in_flight(ONE, voter, P::VOTE_REQUEST) > 0;
    assert!(!has_majority(&sim, TWO), "a duplicate vote was counted");

    if P::LOG_NAMES_LEADER {
        // Only a restart ends a campaign for a slot.
        sim.crash(ONE);
        sim.restart(ONE);
    }
    sim.campaign_unheard(ONE);
    sim.drop_all_packets();
    sim.elapse(4);
    sim.exchange(&[ONE, FOUR]);
    assert!(sim.received(FOUR, ONE, P::VOTE) > 0);
    sim.deliver_held(late);
    assert!(!has_majority(&sim, FOUR), "a vote of an earlier epoch was counted");
    sim.exchange(&[ONE, FOUR, FIVE]);
    // The log may name the process that has crashed, since its claim has the earlier slot.
    assert!(if P::LOG_NAMES_LEADER { sim.ballot(ONE).node == ONE } else { sim.leads(ONE) });
}

/// Node 1 has the longer log and rejects node 2. Node 2 has the higher epoch and rejects node 1. Node 3 is down. Node 1
/// must learn of the higher epoch.
fn a_longer_log_and_a_higher_epoch_on_different_nodes_do_not_deadlock<P: MessageNames>() {
    for pre_vote in [true, false] {
        let timing = Timing::default().with(|timing| timing.pre_vote = pre_vote);
        let mut sim = Sim::<P>::with(WorldConfig { timing, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.stabilize();
        sim.isolate(TWO);
        sim.append(ONE, "other", ".");
        let x = sim.append(ONE, "k", "x");
        sim.stabilize();
        assert!(sim.acknowledged(x));
        for _ in 0..3 {
            sim.campaign(TWO);
            sim.stabilize();
        }
        for node in [ONE, TWO, THREE] {
            sim.crash(node);
        }
        sim.world.restore_links();
        sim.restart(ONE);
        sim.restart(TWO);
        assert!(sim.has_campaigned_beyond(TWO, ONE, 1) && sim.last(ONE) > sim.last(TWO));
        sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        sim.commits_write(TWO);
        sim.converges(&[ONE, TWO]);
        assert_eq!(sim.value(TWO, "k").as_deref(), Some("x"));
    }
}

/// Node 3 rejects node 2's pre-votes because it hears the leader. After the leader crashes, node 3 may do so for one
/// timeout at most.
fn a_crashed_leader_blocks_votes_for_at_most_one_timeout<P: MessageNames>() {
    for seed in 0..SEEDS {
        let mut sim = Sim::<P>::running_under_one(3, seed);
        sim.world.cut(ONE, TWO);
        sim.keeps_leader_for(5);
        assert!(sim.leads(ONE), "a working leader was deposed");
        let rejected = sim
            .received_messages(THREE, TWO, P::PRE_VOTE_REPLY)
            .iter()
            .filter(|words| P::rejects_candidate(words))
            .count();
        assert!(rejected > 0, "node 3 has never rejected node 2");
        sim.crash(ONE);
        // One timeout until node 3 notices, and up to two more until the next candidate.
        let leader = sim.elects_leader_within(4);
        sim.commits_write(leader);
        sim.keeps_leader_for(TIMEOUTS_TO_SETTLE);
    }
}

/// Two of three nodes are disconnected from each other. They must not depose each other forever.
fn a_chain_of_three_nodes_elects_a_stable_leader<P: MessageNames>() {
    for seed in 0..SEEDS {
        for (end, other, middle) in [(ONE, THREE, TWO), (ONE, TWO, THREE), (TWO, THREE, ONE)] {
            let mut sim = Sim::<P>::running(3, seed);
            sim.disconnect(end, other);
            sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
            sim.keeps_leader_for(TIMEOUTS_TO_WATCH);
            sim.commits_write(middle);
            assert!(sim.counts().elections <= 2, "{} elections until one lasts", sim.counts().elections);
        }
    }
}

/// Node 3 cannot hear the leader and campaigns constantly, but node 2 follows it. The nodes do not measure their round
/// trips here, so the leader does not hand over to node 2.
fn a_leader_at_the_end_of_a_chain_is_not_deposed<P: MessageNames>() {
    for seed in 0..SEEDS {
        let mut sim = Sim::<P>::running_under_one(3, seed);
        sim.disconnect(ONE, THREE);
        sim.keeps_leader_for(TIMEOUTS_TO_WATCH);
        assert!(sim.received(TWO, THREE, P::PRE_VOTE_REPLY) > 10, "node 3 has hardly campaigned");
        assert!(sim.leads(ONE));
        sim.commits_write(TWO);
    }
}

/// The leader of five nodes reaches only node 2, and node 5 is down. Node 2 rejects other candidates while it hears the
/// leader, so the leader must step down.
fn a_leader_without_a_quorum_steps_down<P: MessageNames>() {
    for seed in 0..SEEDS {
        let mut sim = Sim::<P>::running_under_one(5, seed);
        sim.crash(FIVE);
        for other in [THREE, FOUR] {
            sim.disconnect(ONE, other);
        }
        let heard = sim.received(ONE, TWO, P::HEARTBEAT);
        let leader = sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        assert!(sim.received(ONE, TWO, P::HEARTBEAT) > heard, "node 2 did not hear node 1");
        assert!(leader != ONE && !sim.leads(ONE), "node 1 leads without a quorum");
        sim.keeps_leader_for(TIMEOUTS_TO_WATCH);
        sim.commits_write(leader);
        assert!(sim.counts().elections <= 4, "{} elections until one lasts", sim.counts().elections);
        sim.world.restore_links();
        sim.restart(FIVE);
        sim.converges(&[ONE, TWO, THREE, FOUR, FIVE]);
    }
}

/// Cuts links around leader 1. Either node 1 keeps leading without an election, or another leader replaces it. All
/// nodes converge after the repair.
fn one_way<P: MessageNames>(cut: [(NodeId, NodeId); 2], one_goes_on: bool) {
    for seed in 0..SEEDS {
        let mut sim = Sim::<P>::running_under_one(3, seed);
        let elections = sim.counts().elections;
        for (from, to) in cut {
            sim.world.cut(from, to);
        }
        let leader = sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        assert_eq!((leader == ONE, sim.leads(ONE)), (one_goes_on, one_goes_on));
        assert!(sim.counts().elections - elections <= if one_goes_on { 0 } else { 2 });
        sim.keeps_leader_for(TIMEOUTS_TO_WATCH);
        sim.commits_write(leader);
        assert!(sim.counts().lost > 0, "no message was lost");
        sim.world.restore_links();
        sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        sim.converges(&[ONE, TWO, THREE]);
    }
}

/// The followers hear the leader, so it must notice the missing replies itself.
fn a_leader_that_can_only_send_is_replaced<P: MessageNames>() {
    one_way::<P>([(TWO, ONE), (THREE, ONE)], false);
}

fn a_leader_that_can_only_receive_is_replaced<P: MessageNames>() {
    one_way::<P>([(ONE, TWO), (ONE, THREE)], false);
}

fn a_follower_that_can_only_send_does_not_depose_the_leader<P: MessageNames>() {
    one_way::<P>([(ONE, THREE), (TWO, THREE)], true);
}

fn a_follower_that_can_only_receive_does_not_depose_the_leader<P: MessageNames>() {
    one_way::<P>([(THREE, ONE), (THREE, TWO)], true);
}

/// Node 3 has campaigned twenty times without a connection. Its return costs at most two elections.
fn a_returning_node_with_a_high_epoch_causes_at_most_two_elections<P: MessageNames>() {
    for (seed, pre_vote) in (0..SEEDS).flat_map(|seed| [(seed, true), (seed, false)]) {
        let timing = Timing::default().with(|timing| timing.pre_vote = pre_vote);
        let mut sim = Sim::<P>::running_with(WorldConfig { seed, timing, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.run(1);
        sim.isolate(THREE);
        for _ in 0..20 {
            sim.campaign(THREE);
            sim.run_for(Timing::default().heartbeat_interval);
        }
        let x = sim.append(ONE, "k", "x");
        sim.run(1);
        assert!(sim.acknowledged(x) && sim.leads(ONE));
        assert!(sim.has_campaigned_beyond(THREE, ONE, 20));
        let elections = sim.counts().elections;
        sim.world.restore_links();
        let leader = sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        sim.keeps_leader_for(TIMEOUTS_TO_SETTLE);
        assert!(sim.counts().elections - elections <= 2);
        sim.commits_write(leader);
        sim.converges(&[ONE, TWO, THREE]);
        assert_eq!(sim.value(THREE, "k").as_deref(), Some("x"));
    }
}

/// Nodes 1 and 3 campaign repeatedly, each before the other can win. Afterwards randomized timeouts must break the tie.
fn duelling_candidates_end_with_a_leader<P: MessageNames>() {
    const ROUNDS: u64 = 20;
    for seed in 0..SEEDS {
        let mut sim = Sim::<P>::running(3, seed);
        for _ in 0..ROUNDS {
            sim.campaign(ONE);
            sim.campaign(THREE);
            sim.run_for(Timing::default().heartbeat_interval / 50);
        }
        assert!(sim.counts().elections < ROUNDS / 2, "most campaigns succeeded");
        assert!([ONE, THREE].into_iter().all(|node| sim.received(node, TWO, P::VOTE_REQUEST) > 0), "there was no duel");
        // Campaigns for a slot do not abort each other, so they need not raise the epoch.
        assert!(P::LOG_NAMES_LEADER || sim.ballot(ONE).round.max(sim.ballot(THREE).round) >= ROUNDS / 2);
        let leader = sim.elects_leader_within(TIMEOUTS_TO_SETTLE);
        sim.keeps_leader_for(TIMEOUTS_TO_WATCH);
        let id = sim.append(leader, "k", "x");
        sim.converges(&[ONE, TWO, THREE]);
        assert!(sim.acknowledged(id));
    }
}

/// Node 3 returns after it has missed 200 kB, just as the leader crashes.
fn with_node_three_far_behind<P: MessageNames>(nodes: u64, seed: u64) -> Sim<P> {
    let mut sim = Sim::<P>::running_under_one(nodes, seed);
    sim.crash(THREE);
    for number in 0..20 {
        sim.put(ONE, format!("k{number}"), vec![b'v'; 10_000]);
    }
    sim.run(1);
    sim.crash(ONE);
    sim.drop_all_packets();
    sim.restart(THREE);
    sim
}

fn a_node_that_is_far_behind_is_not_elected<P: MessageNames>() {
    for seed in 1..=SEEDS {
        let mut sim = with_node_three_far_behind::<P>(3, seed);
        sim.run(3);
        assert!(sim.leads(TWO), "seed {seed}");
    }
}

fn a_node_that_is_far_behind_is_elected_if_no_other_reaches_a_quorum() {
    for seed in 1..=SEEDS {
        let mut sim = with_node_three_far_behind::<MultiPaxos>(5, seed);
        [(TWO, FOUR), (TWO, FIVE), (FOUR, FIVE)].into_iter().for_each(|(one, other)| sim.disconnect(one, other));
        sim.run(7);
        assert!(sim.leads(THREE), "seed {seed}");
        sim.commits_write(THREE);
    }
}

/// Only node 1 has x. Node 3 gets a no-op chosen in that slot, and crashes before node 2 knows it. Node 2 then sees both.
fn a_no_op_that_has_filled_a_hole_wins_against_the_value_of_a_lower_ballot() {
    let mut sim = Sim::<MultiPaxos>::new(3);
    sim.campaign(ONE);
    sim.stabilize();
    sim.append(ONE, "k", "x");
    sim.write(ONE);
    sim.drop_all_packets();
    sim.append(ONE, "k", "y");
    sim.write(ONE);
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.crash(ONE);
    sim.drop_all_packets();
    sim.campaign(THREE);
    let commit = sim.commit(THREE);
    for _ in 0..ROUND_TRIPS_MAX {
        if sim.commit(THREE) > commit {
            break;
        }
        for (from, to) in [(THREE, TWO), (TWO, THREE)] {
            sim.write(from);
            sim.deliver(from, to);
        }
    }
    assert!(sim.commit(THREE) > commit && sim.commit(TWO) <= commit);
    sim.crash(THREE);
    sim.drop_all_packets();
    sim.restart(ONE);
    sim.campaign(TWO);
    sim.exchange(&[ONE, TWO]);
    sim.commits_write(TWO);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("y"));
}
