#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;

use super::*;

const SEEDS: std::ops::Range<u64> = 0..200;

fn plans(profile: Profile, nodes: u64) -> Vec<FaultPlan> {
    SEEDS.map(|seed| FaultPlan::draw(seed, profile, nodes)).collect()
}

#[test]
fn every_plan_contains_the_required_faults() {
    for profile in Profile::value_variants().iter().copied() {
        for nodes in [1, 2, 3, 5] {
            for (seed, plan) in SEEDS.zip(plans(profile, nodes)) {
                for RequiredFault(any) in plan.required_faults() {
                    let keeps = |planned: &&PlannedFault| planned.required && any.contains(&planned.fault.kind());
                    assert_eq!(plan.faults.iter().filter(keeps).count(), 1, "{profile} seed {seed}, {any:?}: {plan}");
                }
            }
        }
    }
}

#[test]
fn required_faults_do_not_overlap() {
    for profile in Profile::value_variants().iter().copied() {
        for plan in plans(profile, 3) {
            let required: Vec<_> = plan.faults.iter().filter(|planned| planned.required).collect();
            for pair in required.windows(2) {
                assert!(pair[0].at + pair[0].duration < pair[1].at, "{plan}");
            }
        }
    }
}

#[test]
fn calm_plans_are_empty_and_swarm_plans_lose_no_disk() {
    assert!(plans(Profile::Calm, 3).iter().all(|plan| plan.faults.is_empty()));
    let mut swarm = plans(Profile::Swarm, 5).into_iter().flat_map(|plan| plan.faults);
    assert!(swarm.all(|planned| !planned.fault.kind().is_permanent()));
}

#[test]
fn all_kinds_shapes_and_crash_points_are_drawn() {
    let faults: Vec<Fault> = Profile::value_variants()
        .iter()
        .copied()
        .flat_map(|profile| plans(profile, 5))
        .flat_map(|plan| plan.faults)
        .map(|planned| planned.fault)
        .collect();
    let kinds: BTreeSet<FaultKind> = faults.iter().map(Fault::kind).collect();
    assert_eq!(kinds, FaultKind::value_variants().iter().copied().collect());
    let shapes: BTreeSet<Shape> = faults
        .iter()
        .filter_map(|fault| if let Fault::Partition(_, shape) = fault { Some(*shape) } else { None })
        .collect();
    assert_eq!(shapes, Shape::value_variants().iter().copied().collect());
    let moments: BTreeSet<CrashPoint> = faults
        .iter()
        .filter_map(|fault| if let Fault::Crash(_, point) = fault { Some(*point) } else { None })
        .collect();
    assert_eq!(moments, CrashPoint::value_variants().iter().copied().collect());
}

#[test]
fn plans_mix_different_kinds_of_faults() {
    let kinds =
        |plan: &FaultPlan| plan.faults.iter().map(|planned| planned.fault.kind()).collect::<BTreeSet<FaultKind>>();
    let sets: BTreeSet<BTreeSet<FaultKind>> = plans(Profile::Swarm, 3).iter().map(kinds).collect();
    assert!(sets.len() > 150, "only {} sets of kinds in 200 plans", sets.len());
}
