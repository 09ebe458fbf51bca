//! Whole fault plans and lasting faults, in a world without clients: the faults occur, and the cluster recovers.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use consensus_api::{Data, NodeId};
use kv_machine::{Command, Expect};
use simulator::faults::ResidualFault;
use simulator::faults::plan::{FaultPlan, PlannedFault};
use simulator::world::{LinkFaults, SpanUs};
use simulator::{Profile, SimulatedEngine, Violation, World, WorldConfig};

scenarios! {
    all { a_majority_makes_progress_despite_a_faulty_node }
}

const ONE: NodeId = NodeId(1);

fn command(key: &str) -> Bytes {
    let key = Data::from(key.to_owned().into_bytes());
    Command::Put { value: key.clone(), key, expect: Expect::Any }.encode().expect("is small")
}

/// A cluster that node 1 leads, with a few committed commands.
fn cluster<P: SimulatedEngine>(nodes: u64) -> World {
    let links = LinkFaults { delay: SpanUs::new(100, 1000), ..LinkFaults::default() };
    let sync = SpanUs::new(100, 1000);
    let snapshots = replica::SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 0);
    let config = WorldConfig { nodes, links, sync, snapshots, trace_max: 2000, ..WorldConfig::default() };
    let mut world = World::new::<P>(config).expect("starts");
    world.campaign(ONE).expect("no violation");
    pass(&mut world, 200);
    for key in ["a", "b", "c", "d"] {
        world.propose(ONE, command(key)).expect("no violation");
        pass(&mut world, 50);
    }
    assert_eq!(world.leader(), Some(ONE));
    assert!(world.counts().acknowledged >= 4, "the cluster does not work");
    world
}

fn pass(world: &mut World, ms: u64) {
    world.run_until(world.now() + Duration::from_millis(ms)).expect("no violation");
}

fn live_through<P: SimulatedEngine>(plan: &FaultPlan) -> World {
    let mut world = cluster::<P>(plan.nodes);
    let began = world.now();
    let begins = plan.faults.iter().map(|planned| (planned.at, true, planned));
    let ends = plan.faults.iter().map(|planned| (planned.at + planned.duration, false, planned));
    let mut acts: Vec<(Duration, bool, &PlannedFault)> = begins.chain(ends).collect();
    acts.sort_by_key(|(at, ..)| *at);
    let fail = |violation: Violation| -> World { panic!("{plan}\n{violation}") };
    let mut number = 0;
    for (at, begins, planned) in acts {
        while world.now() < began + at {
            number += 1;
            let node = NodeId(1 + number % plan.nodes);
            let result = world.propose(node, command(&number.to_string())).map(|_| ());
            let until = (world.now() + Duration::from_millis(10)).min(began + at);
            if let Err(violation) = result.and_then(|()| world.run_until(until)) {
                return fail(violation);
            }
        }
        let result = if begins { world.inject(planned).map(|_| ()) } else { world.remove_fault(planned) };
        if let Err(violation) = result {
            return fail(violation);
        }
    }
    world
}

fn all_required_faults_occur_and_repaired_nodes_make_progress<P: SimulatedEngine>() {
    for profile in Profile::value_variants().iter().copied() {
        for seed in 0..6 {
            let nodes = if seed % 3 == 0 { 5 } else { 3 };
            let plan = FaultPlan::draw(seed, profile, nodes);
            let mut world = live_through::<P>(&plan);
            let counts = world.counts();
            for promise in plan.required_faults() {
                assert!(counts.of_required(promise) > 0, "seed {seed}: no {promise}; {plan}");
            }
            assert!(world.atlas().quorum_possible());
            assert!(world.has_only_overdue_faults(), "a fault is still active: {plan}");
            let healed = world.repair_all().expect("no violation");
            let before = world.last_committed();
            let until = world.now() + Duration::from_secs(5);
            while world.now() < until {
                world.propose(healed[0], command("after")).expect("no violation");
                pass(&mut world, 50);
            }
            assert!(world.last_committed() > before, "seed {seed}: no progress after the repair; {plan}");
        }
    }
}

/// Each residual fault, at different nodes.
fn a_majority_makes_progress_despite_a_faulty_node<P: SimulatedEngine>() {
    let ways = |link| {
        use ResidualFault::{ClockDrift, ConnectedOnlyTo, Down, NoInbound, NoOutbound, Paused, SlowDisk};
        [
            Down,
            Paused,
            NoInbound,
            NoOutbound,
            ConnectedOnlyTo(link),
            SlowDisk(10),
            ClockDrift(50_000),
            ClockDrift(-50_000),
        ]
    };
    for (broken, link) in [(ONE, NodeId(2)), (ONE, NodeId(3)), (NodeId(2), ONE), (NodeId(2), NodeId(3))] {
        for how in ways(link) {
            let mut world = cluster::<P>(3);
            world.set_residual_fault(broken, how).expect("no violation");
            pass(&mut world, 3000);
            let others: Vec<NodeId> = world.ids().into_iter().filter(|node| *node != broken).collect();
            let elections = world.counts().elections;
            for round in 0..20 {
                let ids: Vec<_> = others
                    .iter()
                    .filter_map(|node| world.propose(*node, command("x")).expect("no violation"))
                    .collect();
                pass(&mut world, 500);
                let is_done = ids.iter().any(|id| world.acknowledged_at(*id).is_some());
                assert!(is_done, "node {broken} has fault {how:?}, and nothing is acknowledged in round {round}");
            }
            assert_eq!(world.counts().elections, elections, "node {broken} has fault {how:?} and deposes leaders");
        }
    }
}

mod long {
    use super::*;

    scenarios! {
        long { all_required_faults_occur_and_repaired_nodes_make_progress }
    }
}
