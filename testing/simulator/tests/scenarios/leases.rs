//! Lease reads with clock drift, pauses, forced elections and restarts. The world checks that no read is stale.

use std::time::Duration;

use consensus_api::{LeaseTiming, MonoTime, ReadMode, Timing};
use simulator::WorldConfig;
use simulator::faults::plan::{Fault, Target};
use simulator::world::Response;

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, election_timeouts};

scenarios! {
    except_quepaxa("QuePaxa has no leases: other nodes decide slots without deposing the leader.") {
        a_leader_paused_past_its_lease_serves_no_read,
        clock_drift_within_the_bound_never_allows_a_stale_read,
        a_pause_shorter_than_the_lease_keeps_the_lease,
        a_forced_election_waits_for_the_lease,
        voters_keep_their_lease_grants_across_restarts,
    }
}

/// Enables leases with this bound on clock drift.
fn leased(clock_drift_ppm: u32) -> WorldConfig {
    let lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = clock_drift_ppm));
    WorldConfig {
        timing: Timing::default().with(|timing| timing.lease = lease),
        trace_max: 1_000_000,
        ..WorldConfig::default()
    }
}

/// A running cluster: node 1 leads with a lease and has acknowledged x.
fn led<P: MessageNames>(config: WorldConfig) -> Sim<P> {
    let mut sim = Sim::running_with(config);
    sim.campaign(ONE);
    sim.run(1);
    let x = sim.append(ONE, "k", "x");
    sim.run(1);
    assert!(sim.leads(ONE) && sim.acknowledged(x));
    sim
}

/// When leader 1 last served a read, and when node 2 was elected.
struct Takeover {
    served: Option<MonoTime>,
    elected: MonoTime,
}

/// Forces elections at node 2 until it leads and acknowledges y, with constant lease reads at node 1.
fn taken_over<P: MessageNames>(sim: &mut Sim<P>) -> Takeover {
    let (mut served, mut elected) = (None, None);
    for millisecond in 0..election_timeouts(4).as_millis() {
        if elected.is_none() && millisecond % 10 == 0 {
            sim.campaign(TWO);
        }
        let read = sim.read_by(ONE, "k", ReadMode::Lease);
        sim.run_for(Duration::from_millis(1));
        let is_served = matches!(sim.responses(read).as_slice(), [Response::Read { .. }, ..]);
        if is_served && sim.leads(ONE) {
            served = Some(sim.world.now());
        }
        if elected.is_none() && sim.leads(TWO) {
            elected = Some(sim.world.now());
            sim.append(TWO, "k", "y");
        }
    }
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("xy"), "node 2 has not acknowledged y");
    Takeover { served, elected: elected.expect("node 2 was not elected") }
}

/// Node 1 is partitioned. Its clock is as slow as allowed and the others' as fast, or the reverse. In the first case
/// node 2 is elected just after the lease has ended.
fn clock_drift_within_the_bound_never_allows_a_stale_read<P: MessageNames>() {
    for (bound, is_one_slow) in [(0, true), (10_000, true), (10_000, false), (200_000, true), (200_000, false)] {
        let mut sim = led::<P>(leased(bound));
        let ppm = i64::from(bound) * if is_one_slow { 1 } else { -1 };
        for (node, ppm) in [(ONE, -ppm), (TWO, ppm), (THREE, ppm)] {
            sim.inject(Fault::ClockDrift(Target::Node(node), ppm), 1);
        }
        sim.run(2);
        assert!(sim.leads(ONE));
        sim.isolate(ONE);
        let parted = sim.world.now();
        let Takeover { served, elected } = taken_over(&mut sim);
        let served = served.expect("node 1 has served no read");
        assert!(served > parted + Duration::from_millis(100), "node 1 has no lease");
        assert!(served <= elected, "at {bound} ppm node 1 serves a read after node 2 was elected");
        let gap = elected.since(served);
        assert!(!is_one_slow || gap < Duration::from_millis(120), "at {bound} ppm the gap is {gap:?}");
    }
}

fn a_pause_shorter_than_the_lease_keeps_the_lease<P: MessageNames>() {
    let mut sim = led::<P>(leased(10_000));
    sim.world.pause(ONE);
    sim.run_for(Duration::from_millis(200));
    sim.world.resume(ONE);
    let read = sim.read_by(ONE, "k", ReadMode::Lease);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
    assert!(sim.counts().lease_reads == 1 && sim.leads(ONE));
}

/// Voters reject a forced election of node 2 until their lease grants to node 1 expire.
fn a_forced_election_waits_for_the_lease<P: MessageNames>() {
    for is_apart in [true, false] {
        let mut sim = led::<P>(leased(10_000));
        if is_apart {
            sim.isolate(ONE);
        }
        let began = sim.world.now();
        let Takeover { served, elected } = taken_over(&mut sim);
        let waited = elected.since(began);
        assert!(waited > election_timeouts(1) * 3 / 4, "node 2 was elected after {waited:?}, despite the lease grants");
        let went_on = served.is_some_and(|served| served > began + Duration::from_millis(100));
        assert!(went_on == is_apart, "node 1 uses its lease unless it hears of the election");
    }
}

/// Nodes 2 and 3 restart after they have granted node 1 a lease.
fn voters_keep_their_lease_grants_across_restarts<P: MessageNames>() {
    let mut sim = led::<P>(leased(10_000));
    sim.isolate(ONE);
    for node in [TWO, THREE] {
        sim.crash(node);
        sim.restart(node);
    }
    let restarted = sim.world.now();
    let Takeover { served, elected } = taken_over(&mut sim);
    let served = served.expect("node 1 has served no read");
    assert!(served > restarted + Duration::from_millis(100) && served <= elected);
    let waited = elected.since(restarted);
    assert!(waited >= election_timeouts(1) * 98 / 100, "node 2 was elected {waited:?} after its restart");
}

/// Reads reach node 1 just after a pause in which another leader was elected. Node 1 still considers itself the leader,
/// and must check its clock first.
fn a_leader_paused_past_its_lease_serves_no_read<P: MessageNames>() {
    let mut sim = led::<P>(leased(10_000));
    let first = sim.read_by(THREE, "k", ReadMode::Lease);
    sim.world.pause(ONE);
    sim.run(3);
    assert_eq!(sim.received(THREE, ONE, "Read"), 0, "node 1 is not paused");
    let leader = sim.world.ids().into_iter().find(|node| *node != ONE && sim.leads(*node)).expect("a new leader");
    let y = sim.append(leader, "k", "y");
    sim.run(1);
    assert!(sim.acknowledged(y) && sim.leads(ONE), "node 1 stepped down while paused");
    let retry = sim.read_by(THREE, "k", ReadMode::Lease);
    sim.run(1);
    sim.world.resume(ONE);
    let other = sim.read_by(ONE, "k", ReadMode::Lease);
    sim.run(2);
    assert_eq!(sim.received(THREE, ONE, "Read"), 1, "node 1 received no read");
    for read in [first, other] {
        let responses = sim.responses(read);
        let is_refusal = |response: &Response| matches!(response, Response::Rejected { .. });
        assert!(!responses.is_empty() && responses.iter().all(is_refusal), "{responses:?}");
    }
    assert_eq!(sim.read_value(retry).as_deref(), Some("xy"));
}
