//! One fixed fault under a steady load at every node, judged by the availability checks of the random runs.

use std::time::Duration;

use consensus_api::{EngineOptions, OptionValue, ReadMode};
use engine_core::REPLACE_SLOW_LEADER;
use simulator::exemptions::Exemption;
use simulator::faults::plan::{CrashPoint, Degradation, Fault, FaultPlan, PlannedFault, Target};
use simulator::schedule::{Knobs, run_plan};
use simulator::world::{Shape, SpanUs};
use simulator::{Case, Family, Profile, Report, SimulatedEngine};

scenarios! {
    all {
        requests_at_a_follower_outlive_the_leader,
        commands_for_a_lost_leader_do_not_starve_under_overload,
        followers_that_reach_only_the_leader_serve_writes_and_reads,
        the_leadership_settles_while_one_link_is_cut,
        only_a_protocol_that_needs_its_leader_follows_a_leader_that_slows_gradually, a_leader_that_slows_gradually_is_replaced,
    }
}

/// The durations of a message and of a sync.
const ONE_MACHINE: SpanUs = SpanUs::new(20, 100);
const ONE_REGION: SpanUs = SpanUs::new(500, 1500);

/// Runs a cluster with the default options under one fault, while each node gets 100 writes and reads per second.
fn run<P: SimulatedEngine>(nodes: u64, delay: SpanUs, fault: Fault, duration: Duration) -> Report {
    run_with::<P>(nodes, fault, duration, |knobs| (knobs.links.delay, knobs.sync) = (delay, delay))
}

fn run_with<P: SimulatedEngine>(nodes: u64, fault: Fault, duration: Duration, adjust: impl Fn(&mut Knobs)) -> Report {
    let case = Case { seed: 1, profile: Profile::Steady, nodes: Some(nodes), unguarded: false, with: None };
    let mut knobs = Knobs::draw(&case);
    (knobs.options, knobs.lease, knobs.workload.reads) = (EngineOptions::default(), None, vec![ReadMode::Index]);
    knobs.steady_load_interval = Some(Duration::from_millis(10));
    adjust(&mut knobs);
    let at = Duration::from_millis(300);
    let faults = vec![PlannedFault { number: 0, at, duration, fault, seed: 1, required: false }];
    // This profile requires no particular fault.
    let plan = FaultPlan { profile: Profile::Calm, nodes, duration: at + duration, faults };
    let report = run_plan::<P>(&case, &knobs, &plan).unwrap_or_else(|failure| panic!("{}", failure.what));
    assert_eq!(report.counts.of(fault.kind()), 1, "the fault did not occur");
    report
}

fn requests_at_a_follower_outlive_the_leader<P: SimulatedEngine>() {
    for fault in [Fault::Crash(Target::Leader, CrashPoint::Now), Fault::Pause(Target::Leader)] {
        let report = run::<P>(3, ONE_REGION, fault, Duration::from_secs(1));
        assert!(report.counts.elections > 1, "{fault:?}: the leader was not replaced");
    }
}

fn commands_for_a_lost_leader_do_not_starve_under_overload<P: SimulatedEngine>() {
    let report = run_with::<P>(3, Fault::Pause(Target::Leader), Duration::from_secs(4), |knobs| {
        (knobs.links.delay, knobs.sync) = (ONE_REGION, SpanUs::new(10_000, 20_000));
        knobs.limits.uncommitted_entries_max = 2;
        knobs.steady_load_interval = Some(Duration::from_millis(3));
    });
    assert!(report.counts.rejected > 100, "the cluster was not overloaded");
}

fn followers_that_reach_only_the_leader_serve_writes_and_reads<P: SimulatedEngine>() {
    let report = run::<P>(5, ONE_REGION, Fault::Partition(Target::Leader, Shape::Star), Duration::from_secs(2));
    assert!(report.counts.cuts >= 12, "some followers reached each other");
}

fn the_leadership_settles_while_one_link_is_cut<P: SimulatedEngine>() {
    let report = run::<P>(3, ONE_MACHINE, Fault::Partition(Target::Leader, Shape::Pair), Duration::from_secs(3));
    assert_eq!(report.exemptions.of(Exemption::UnreachableLeader) == 0, P::FAMILY == Family::QuePaxa);
}

fn only_a_protocol_that_needs_its_leader_follows_a_leader_that_slows_gradually<P: SimulatedEngine>() {
    let delay = Degradation::Delay(Shape::Isolate, Duration::from_millis(200));
    let report = run_with::<P>(3, Fault::Gradual(Target::Leader, delay), Duration::from_secs(6), |knobs| {
        (knobs.links.delay, knobs.sync) = (ONE_REGION, ONE_REGION);
        knobs.options.set(&REPLACE_SLOW_LEADER, OptionValue::Bool(false));
    });
    assert!(report.availability.latency_windows > 0 || P::FAMILY != Family::QuePaxa);
    assert_eq!(report.exemptions.of(Exemption::SlowLeader) == 0, P::FAMILY == Family::QuePaxa);
}

fn a_leader_that_slows_gradually_is_replaced<P: SimulatedEngine>() {
    let delay = Degradation::Delay(Shape::Isolate, Duration::from_millis(200));
    let report = run::<P>(3, ONE_REGION, Fault::Gradual(Target::Leader, delay), Duration::from_secs(12));
    assert!(
        report.counts.elections > 1 && report.exemptions.of(Exemption::SlowLeader) < 300,
        "{:?}",
        report.exemptions
    );
}
