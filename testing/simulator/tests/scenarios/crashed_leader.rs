//! Crash hints replace a leader without a timeout, even if the followers do not keep to their turns.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{NodeId, SeededRandom};

use crate::sim::{MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        late_hints_cost_no_timeout,
        overlapping_turns_of_two_followers_cost_no_timeout,
        overlapping_turns_of_four_followers_cost_no_timeout,
        a_successor_that_crashes_at_once_is_replaced_too,
    }
    except_quepaxa("QuePaxa has no votes to refuse, and serves without a leader") {
        a_follower_that_is_far_behind_does_not_win_by_a_late_hint,
    }
}

const MS: Duration = Duration::from_millis(1);
const SEEDS: u64 = 200;
/// No election timer expires this soon after a crash, since the last heartbeat is at most 50 ms old.
const LIMIT_MS: u64 = 400;
/// The followers of a busy machine are paused at random for this long after the crash.
const BUSY_MS: u64 = 100;

#[derive(Clone, Copy)]
struct Conditions {
    nodes: u64,
    hint_delay_max_ms: u64,
    is_busy: bool,
}

/// Crashes the leader while it replicates a write. Returns whether another node leads before any timeout, and keeps leading.
fn fails_over<P: MessageNames>(conditions: Conditions, seed: u64) -> bool {
    let (mut sim, mut random) = (Sim::<P>::running_under_one(conditions.nodes, seed), SeededRandom::new(seed));
    let followers = Vec::from_iter((2..=conditions.nodes).map(NodeId));
    sim.append(ONE, "k", "v");
    sim.run_for(Duration::from_micros(random.below(1000)));
    sim.crash(ONE);
    sim.drop_all_packets();
    let mut hints =
        BTreeMap::from_iter(followers.iter().map(|node| (*node, random.below(conditions.hint_delay_max_ms))));
    for now_ms in 0..LIMIT_MS {
        for &node in &followers {
            match random.below(6) {
                _ if !conditions.is_busy || now_ms >= BUSY_MS => sim.world.resume(node),
                0 => sim.world.resume(node),
                1 => sim.world.pause(node),
                _ => {}
            }
            if sim.world.is_up(node) && hints.get(&node).is_some_and(|due_ms| now_ms >= *due_ms) {
                hints.remove(&node);
                no_violation(sim.world.deliver_crash_hint(node, ONE));
            }
        }
        sim.run_for(MS);
    }
    let leader = sim.world.leader();
    sim.run(1);
    leader.is_some() && sim.world.leader() == leader
}

#[track_caller]
fn assert_no_timeout<P: MessageNames>(conditions: Conditions) {
    let slow = Vec::from_iter((0..SEEDS).filter(|seed| !fails_over::<P>(conditions, *seed)));
    assert!(slow.is_empty(), "{} of {SEEDS} seeds have waited for a timeout: {slow:?}", slow.len());
}

fn late_hints_cost_no_timeout<P: MessageNames>() {
    assert_no_timeout::<P>(Conditions { nodes: 3, hint_delay_max_ms: 120, is_busy: false });
}

fn overlapping_turns_of_two_followers_cost_no_timeout<P: MessageNames>() {
    assert_no_timeout::<P>(Conditions { nodes: 3, hint_delay_max_ms: 10, is_busy: true });
}

fn overlapping_turns_of_four_followers_cost_no_timeout<P: MessageNames>() {
    assert_no_timeout::<P>(Conditions { nodes: 5, hint_delay_max_ms: 10, is_busy: true });
}

fn a_successor_that_crashes_at_once_is_replaced_too<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(5, 1);
    for _ in 0..2 {
        let leader = sim.world.leader().unwrap();
        sim.crash(leader);
        for node in sim.world.ids() {
            no_violation(sim.world.deliver_crash_hint(node, leader));
        }
        sim.run_for(150 * MS);
        assert!(sim.world.leader().is_some(), "{leader} has no successor");
    }
}

fn a_follower_that_is_far_behind_does_not_win_by_a_late_hint<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 1);
    sim.disconnect(ONE, TWO);
    for key in 0..8 {
        sim.put(ONE, key.to_string(), vec![0; 16 << 10]);
    }
    sim.run_for(50 * MS);
    assert!(sim.last(THREE).0 >= sim.last(TWO).0 + 8);
    sim.crash(ONE);
    no_violation(sim.world.deliver_crash_hint(THREE, ONE));
    sim.run_for(80 * MS);
    assert!(sim.received(TWO, THREE, P::PRE_VOTE_REPLY) >= 2 && sim.world.leader().is_none());
    no_violation(sim.world.deliver_crash_hint(TWO, ONE));
    sim.run_for(200 * MS);
    assert_eq!(sim.world.leader(), Some(THREE));
}
