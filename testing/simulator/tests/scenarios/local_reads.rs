//! Local reads with exact, skewed and wrong clocks. The world checks that no read is stale.

use std::time::Duration;

use consensus_api::{NodeId, ReadMode};
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use simulator::schedule::Regional;
use simulator::world::WallClock;
use simulator::{Case, Switching, Violation, WorldConfig, run_case};

use super::random_schedules::run_with;
use super::sim::{MessageNames, ONE, Sim, THREE, TWO};

scenarios! {
    all {
        a_local_read_waits_neither_for_a_round_trip_nor_for_the_hold,
        clocks_at_their_bound_allow_no_stale_read,
        a_clock_beyond_its_bound_allows_stale_reads,
        a_node_without_a_bound_on_its_clock_asks_a_quorum,
        a_read_asks_a_quorum_if_positions_are_missing,
        a_long_hold_costs_no_leadership,
        a_held_entry_has_no_reply_and_is_in_no_snapshot,
        positions_do_not_delay_an_election,
        members_without_reads_exchange_no_positions,
        local_reads_survive_random_faults,
        the_check_of_the_latency_allows_for_the_hold,
        wrong_clocks_never_damage_the_log,
    }
}

const ONE_WAY_MS: u64 = 20;
const HOLD_MS: u64 = 50;
const SKEW_MS: u64 = 10;
const POSITION: &str = "Position";

/// Returns a cluster in which node 3 has subscribed to the positions, and each clock is ahead by the given time.
fn subscribed<P: MessageNames>(ahead_ms: [i64; 3]) -> Sim<P> {
    let mut sim = Sim::across_regions(WorldConfig::default().with_local_reads(HOLD_MS, SKEW_MS), ONE_WAY_MS);
    for (node, ahead_ms) in [ONE, TWO, THREE].into_iter().zip(ahead_ms) {
        let error_max = Some(Duration::from_millis(SKEW_MS / 2));
        sim.world.set_wall_clock(node, WallClock { ahead_us: ahead_ms * 1000, error_max });
    }
    // A clock is not trusted for a second after it was set.
    sim.run(3);
    read_latency_ms(&mut sim, THREE);
    sim.run(1);
    sim
}

fn read_latency_ms<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) -> u64 {
    let read = sim.read_by(node, "k", ReadMode::Local);
    sim.latency_ms(read)
}

/// Reads at node 3 every millisecond, while node 1 writes at changing intervals.
fn read_under_writes<P: MessageNames>(sim: &mut Sim<P>) -> Result<(), Violation> {
    for millisecond in 0..600 {
        if millisecond % 37 == 0 {
            sim.append(ONE, "k", "x");
        }
        sim.world.read(THREE, ReadMode::Local)?;
        sim.world.run_until(sim.world.now() + Duration::from_millis(1))?;
    }
    Ok(())
}

fn a_local_read_waits_neither_for_a_round_trip_nor_for_the_hold<P: MessageNames>() {
    let mut sim = subscribed::<P>([0; 3]);
    assert_eq!(read_latency_ms(&mut sim, THREE), 0);
    let put = sim.append(TWO, "k", "x");
    assert!(
        sim.latency_ms(put).abs_diff(2 * ONE_WAY_MS + HOLD_MS) <= 1,
        "the quorum holds it after two message delays"
    );
    for _ in 0..100 {
        sim.append(ONE, "k", "x");
        let latency_ms = read_latency_ms(&mut sim, THREE);
        assert!(latency_ms <= SKEW_MS + 5, "{latency_ms} ms");
    }
}

fn clocks_at_their_bound_allow_no_stale_read<P: MessageNames>() {
    for ahead_ms in [[5, -5, 5], [5, -5, -5], [-5, 5, 5], [-5, -5, 5], [5, 5, -5]] {
        let mut sim = subscribed::<P>(ahead_ms);
        assert_eq!(read_under_writes(&mut sim), Ok(()), "{ahead_ms:?}");
        assert!(sim.counts().local_reads > 100, "{ahead_ms:?}");
    }
}

fn a_clock_beyond_its_bound_allows_stale_reads<P: MessageNames>() {
    let outcome = read_under_writes(&mut subscribed::<P>([0, 0, -25]));
    assert!(matches!(outcome, Err(Violation::Property { property: "reads", .. })), "{outcome:?}");
}

fn a_node_without_a_bound_on_its_clock_asks_a_quorum<P: MessageNames>() {
    let mut sim = subscribed::<P>([0; 3]);
    sim.world.set_wall_clock(THREE, WallClock { ahead_us: -25_000, error_max: None });
    sim.run(3);
    assert!(read_latency_ms(&mut sim, THREE).abs_diff(2 * ONE_WAY_MS) <= 1);
    assert_eq!(read_under_writes(&mut sim), Ok(()));
}

fn a_read_asks_a_quorum_if_positions_are_missing<P: MessageNames>() {
    let mut sim = subscribed::<P>([0; 3]);
    [ONE, TWO].into_iter().for_each(|node| sim.world.set_wall_clock(node, WallClock { ahead_us: 0, error_max: None }));
    sim.run(1);
    assert!(read_latency_ms(&mut sim, THREE).abs_diff(50 + 2 * ONE_WAY_MS) <= 1, "after a heartbeat interval");
    assert_eq!(read_under_writes(&mut sim), Ok(()));
}

fn a_long_hold_costs_no_leadership<P: MessageNames>() {
    let config = WorldConfig::default().with_direct_acks().with_local_reads(1000, SKEW_MS);
    let mut sim = Sim::<P>::across_regions(config, ONE_WAY_MS);
    let ballot = sim.ballot(ONE);
    for _ in 0..8 {
        let put = sim.append(ONE, "k", "x");
        assert!(sim.latency_ms(put).abs_diff(1000 + ONE_WAY_MS) <= 1);
    }
    assert!(sim.leads(ONE) && sim.ballot(ONE) == ballot);
}

fn a_held_entry_has_no_reply_and_is_in_no_snapshot<P: MessageNames>() {
    let mut config = WorldConfig::default().with_local_reads(1000, SKEW_MS);
    config.snapshots.tail_entries = 0;
    let mut sim = Sim::<P>::across_regions(config, ONE_WAY_MS);
    let put = sim.append(ONE, "k", "x");
    sim.run_for(Duration::from_millis(200));
    let index = sim.index_on_disk(TWO, put).unwrap();
    sim.take_snapshot(TWO);
    assert!(sim.commit(TWO) >= index && sim.world.trimmed_through(TWO) == index.previous());
    assert!(!sim.acknowledged(put) && [ONE, TWO, THREE].iter().all(|node| sim.value(*node, "k").is_none()));
}

fn positions_do_not_delay_an_election<P: MessageNames>() {
    let mut sim = subscribed::<P>([0; 3]);
    sim.crash(ONE);
    sim.run_for(Duration::from_millis(200));
    assert_eq!(read_latency_ms(&mut sim, THREE), 0, "a local read needs no leader");
    sim.elects_leader_within(6);
}

fn members_without_reads_exchange_no_positions<P: MessageNames>() {
    let mut sim = subscribed::<P>([0; 3]);
    sim.run_for(Duration::from_secs(10));
    let before = sim.received(TWO, THREE, POSITION);
    sim.run(2);
    assert!(before > 1900 && sim.received(TWO, THREE, POSITION) == before && sim.received(THREE, TWO, POSITION) == 0);
}

fn local_reads_survive_random_faults<P: MessageNames>() {
    let counts = run_with::<P>(Regional::LocalReads, 1..33);
    assert!(counts.local_reads > 100 && counts.members_changed > 0, "{counts:?}");
}

/// In this run, the hold is longer than all other parts of the latency's bound together.
fn the_check_of_the_latency_allows_for_the_hold<P: MessageNames>() {
    let report = run_case::<P>(&Case { with: Some(Regional::LocalReads), ..Case::of_seed(700_061) });
    assert!(report.unwrap_or_else(|failure| panic!("{failure}")).availability.latency_windows > 0);
}

fn wrong_clocks_never_damage_the_log<P: MessageNames>() {
    assert!(run_with::<P>(Regional::WrongClocks, 1..17).members_changed > 0);
}

/// A write waits at a node that lacks one entry. Only then does the leader trim that entry, and its snapshot meets lossy links.
#[test]
fn the_check_of_responses_allows_for_a_snapshot_that_becomes_necessary_later() {
    run_with::<Raft>(Regional::LocalReads, 712_836..712_837);
}

/// A link of 5 kB/s is repaired while it has queued the entries of several seconds.
#[test]
fn the_check_of_the_latency_waits_for_the_queue_of_a_repaired_link() {
    run_with::<Raft>(Regional::LocalReads, 714_333..714_334);
    run_with::<MultiPaxos>(Regional::LocalReads, 714_333..714_334);
}

/// On slow links, hundreds of commands wait at a leader whose disk hangs.
#[test]
fn quepaxa_proposes_the_claim_of_a_successor_before_its_backlog() {
    run_with::<QuePaxa>(Regional::LocalReads, 714_546..714_547);
}

#[test]
fn local_reads_survive_switches() {
    let counts = run_with::<Switching>(Regional::LocalReads, 1..13);
    assert!(counts.local_reads > 100 && counts.stop_signs > 12, "{counts:?}");
}
