//! Faults occur, end and leave no trace behind.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Data, LogIndex, LogStore, Role};
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use kv_machine::{Command, Expect};

use super::*;
use crate::disk::{Damage, DiskFault};
use crate::faults::ResidualFault;
use crate::faults::plan::{Burst, FaultKind};
use crate::network::Shape;
use crate::protocol::SimulatedEngine;
use crate::world::faults::Survivors;
use crate::world::{CpuCost, LinkFaults, SpanUs, WorldConfig};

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

fn planned(number: u64, fault: Fault) -> PlannedFault {
    let duration = Duration::from_millis(100);
    PlannedFault { number, at: Duration::ZERO, duration, fault, seed: 7 + number, required: false }
}

/// Runs a check with each engine.
macro_rules! for_each_engine {
    ($claim:ident, $check:ident) => {
        #[test]
        fn $claim() {
            $check::<Raft>();
            $check::<MultiPaxos>();
            $check::<QuePaxa>();
        }
    };
}

fn crash_moments<P: SimulatedEngine>() {
    for point in CrashPoint::all().0.iter().copied() {
        let mut world = cluster::<P>(3);
        let fault = planned(1, Fault::Crash(Target::Leader, point));
        assert!(world.inject(&fault).expect("no violation"));
        world.propose(ONE, command("more")).expect("no violation");
        pass(&mut world, 50);
        // Node 1 leads already, so it is not elected again.
        assert_eq!(world.is_up(ONE), point == CrashPoint::AfterElected, "{point}");
        world.remove_fault(&fault).expect("no violation");
        assert!(world.is_up(ONE), "{point}");
        assert_eq!((world.counts().of(FaultKind::Crash), world.counts().crashes), (1, 1), "{point}");
    }
}
for_each_engine!(a_crash_occurs_at_its_crash_point_or_when_the_fault_ends, crash_moments);

fn elected<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let target = NodeId(2);
    let fault = planned(1, Fault::Crash(Target::Node(target), CrashPoint::AfterElected));
    assert!(world.inject(&fault).expect("no violation"));
    let is_leader = |world: &World| world.status(target).is_some_and(|status| status.role == Role::Leader);
    for _ in 0..20 {
        world.campaign(target).expect("no violation");
        pass(&mut world, 50);
        assert!(!is_leader(&world), "it crashes when it is elected");
    }
    assert!(!world.is_up(target));
}
for_each_engine!(a_node_can_crash_when_it_is_elected, elected);

fn all_crash<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let fault = planned(1, Fault::CrashAll(Target::Leader, CrashPoint::AfterSend));
    assert!(world.inject(&fault).expect("no violation"));
    pass(&mut world, 100);
    assert!(world.ids().iter().all(|node| !world.is_up(*node)));
    assert!(!world.atlas().quorum_up() && world.atlas().quorum_possible());
    world.remove_fault(&fault).expect("no violation");
    assert!(world.ids().iter().all(|node| world.is_up(*node)));
}
for_each_engine!(all_nodes_can_crash_together_and_restart, all_crash);

fn repeated<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let (first, second) = (NodeId(2), NodeId(3));
    for node in [first, second] {
        let fault = planned(1, Fault::Disk(Target::Node(node), DiskFault::SyncFails));
        assert!(world.inject(&fault).expect("no violation"));
    }
    world.propose(ONE, command("more")).expect("no violation");
    pass(&mut world, 50);
    assert_eq!((world.is_up(first), world.is_up(second)), (true, false));
}
for_each_engine!(a_repeated_fault_leaves_the_node_of_its_earlier_attempt, repeated);

fn tables<P: SimulatedEngine>() {
    for (fault, kind) in [(DiskFault::SyncFails, FaultKind::SyncFails), (DiskFault::Full, FaultKind::DiskFull)] {
        let mut world = cluster::<P>(3);
        let persisted = world.persisted(ONE);
        assert!(world.inject(&planned(1, Fault::Disk(Target::Leader, fault))).expect("no violation"));
        world.flush_tables(ONE).expect("no violation");
        assert!(!world.is_up(ONE), "a failed table flush ends the process");
        assert_eq!((world.counts().of(kind), world.counts().disk_failures), (1, 1), "{kind}");
        assert!(world.persisted(ONE) >= persisted);
    }
    let mut world = cluster::<P>(3);
    assert!(world.inject(&planned(1, Fault::Disk(Target::Leader, DiskFault::ReadsFail))).expect("no violation"));
    for number in 0..50 {
        world.propose(ONE, command(&number.to_string())).expect("no violation");
        pass(&mut world, 50);
    }
    assert!(!world.is_up(ONE), "some reads of the tables go to the disk");
}
for_each_engine!(a_disk_fault_of_the_tables_ends_the_process, tables);

fn quiet<P: SimulatedEngine>() {
    let three = Target::Node(NodeId(3));
    for required in [false, true] {
        for fault in [Fault::TornWrite(three), Fault::Disk(three, DiskFault::SyncFails)] {
            let mut world = cluster::<P>(3);
            world.flush_tables(NodeId(3)).expect("no violation");
            for other in [ONE, NodeId(2)] {
                world.cut(other, NodeId(3));
            }
            pass(&mut world, 10);
            let fault = PlannedFault { required, ..planned(1, fault) };
            assert!(world.inject(&fault).expect("no violation"));
            world.remove_fault(&fault).expect("no violation");
            pass(&mut world, 50);
            let counts = world.counts();
            assert_eq!(counts.of(fault.fault.kind()), u64::from(required), "{:?}", fault.fault);
            assert_eq!(counts.crashes, u64::from(required), "a fault that did not occur has no effect");
            assert!(world.is_up(NodeId(3)) && world.faults.active.is_empty());
        }
    }
}
for_each_engine!(only_required_faults_are_forced_on_an_idle_node, quiet);

fn torn<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    assert!(world.inject(&planned(1, Fault::TornWrite(Target::Leader))).expect("no violation"));
    assert_eq!(world.counts().of(FaultKind::TornWrite), 0);
    world.propose(ONE, command("more")).expect("no violation");
    assert!(!world.is_up(ONE));
    assert_eq!((world.counts().of(FaultKind::TornWrite), world.counts().tails_truncated), (1, 1));
}
for_each_engine!(only_an_unsynced_write_is_torn, torn);

fn torn_later<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let three = NodeId(3);
    let tear = PlannedFault { required: true, ..planned(1, Fault::TornWrite(Target::Node(three))) };
    assert!(world.inject(&tear).expect("no violation"));
    let crash = planned(2, Fault::CrashAll(Target::Node(ONE), CrashPoint::Now));
    assert!(world.inject(&crash).expect("no violation"));
    world.remove_fault(&tear).expect("no violation");
    assert_eq!(world.counts().of(FaultKind::TornWrite), 0, "no node writes");
    world.remove_fault(&crash).expect("no violation");
    world.campaign(three).expect("no violation");
    pass(&mut world, 500);
    assert_eq!(world.counts().of(FaultKind::TornWrite), 1, "it stays armed until the node runs again");
    assert!(world.is_up(three) && world.faults.active.is_empty());
}
for_each_engine!(a_required_torn_write_stays_armed_through_another_crash, torn_later);

fn power_for_all<P: SimulatedEngine>() {
    let mut world = cluster::<P>(5);
    world.inject(&planned(1, Fault::Wipe(Target::Node(NodeId(4))))).expect("no violation");
    let damage = planned(2, Fault::Damage(Target::Node(NodeId(5)), Damage::Corrupt));
    world.inject(&damage).expect("no violation");
    let crash = planned(3, Fault::CrashAll(Target::Leader, CrashPoint::Now));
    assert!(world.inject(&crash).expect("no violation"));
    assert!(world.ids().iter().all(|node| !world.is_up(*node)), "all nodes crash");
    world.remove_fault(&crash).expect("no violation");
    assert!(world.is_up(NodeId(4)), "a node runs on an empty disk");
    world.remove_fault(&damage).expect("no violation");
    assert_eq!((world.is_up(NodeId(5)), world.counts().of(FaultKind::CorruptRecord)), (false, 1));
}
for_each_engine!(a_crash_of_all_nodes_includes_nodes_with_other_faults, power_for_all);

#[test]
fn without_a_leader_the_seed_picks_the_target() {
    let world = World::new::<Raft>(WorldConfig::default()).expect("starts");
    assert_eq!(world.leader(), None);
    let hit: BTreeSet<NodeId> = (0..6).map(|seed| world.resolve(Target::Leader, seed)).collect();
    assert_eq!(hit.len(), 3);
}

fn responded<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    world.record_responses();
    assert!(world.inject(&planned(1, Fault::Crash(Target::Leader, CrashPoint::AfterResponse))).expect("no violation"));
    world.propose_together(ONE, vec![command("x"), command("y"), command("z")]).expect("no violation");
    pass(&mut world, 50);
    assert!(!world.is_up(ONE));
    assert_eq!(world.take_responses().len(), 1, "it crashes after the first answer");
}
for_each_engine!(a_crashed_node_sends_no_more_responses, responded);

fn trimmed<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let three = NodeId(3);
    let damage = planned(1, Fault::Damage(Target::Node(three), Damage::Corrupt));
    let partition = planned(2, Fault::Partition(Target::Node(three), Shape::Isolate));
    world.inject(&partition).expect("no violation");
    world.inject(&damage).expect("no violation");
    for key in ["e", "f", "g"] {
        world.propose(ONE, command(key)).expect("no violation");
        pass(&mut world, 50);
    }
    for node in world.ids() {
        world.flush_tables(node).expect("no violation");
    }
    assert!(world.persisted(three) > LogIndex::ZERO && world.is_up(three));
    world.request_snapshot(three);
    pass(&mut world, 20);
    let disk = world.disk(three).expect("it has one");
    assert!(disk.base().index > LogIndex::ZERO && !disk.is_damaged(), "the damage was not trimmed, or was read");
    if disk.durable_hard_state().is_none() {
        // The disk has no record left. Only a record that precedes another can be damaged.
        world.remove_fault(&partition).expect("no violation");
        for key in ["h", "i"] {
            world.propose(ONE, command(key)).expect("no violation");
            pass(&mut world, 200);
        }
    }
    world.remove_fault(&damage).expect("no violation");
    assert_eq!((world.is_up(three), world.counts().of(FaultKind::CorruptRecord)), (false, 1));
}
for_each_engine!(if_a_damaged_record_is_trimmed_another_record_is_damaged, trimmed);

fn overlapping<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let cut = |number| planned(number, Fault::Partition(Target::Node(ONE), Shape::Isolate));
    world.inject(&cut(1)).expect("no violation");
    world.inject(&cut(2)).expect("no violation");
    world.remove_fault(&cut(1)).expect("no violation");
    assert!(world.network.is_cut(ONE, NodeId(2)), "the other cut is still active");
    world.remove_fault(&cut(2)).expect("no violation");
    assert!(world.network.has_no_cuts());
    let slow = |number, times| planned(number, Fault::SlowNode(Target::Node(ONE), times));
    world.inject(&slow(3, 10)).expect("no violation");
    world.inject(&slow(4, 30)).expect("no violation");
    world.remove_fault(&slow(3, 10)).expect("no violation");
    assert_eq!(world.nodes[&ONE].slowness.work, 30);
    world.remove_fault(&slow(4, 30)).expect("no violation");
    assert_eq!(world.nodes[&ONE].slowness.work, 1);
}
for_each_engine!(overlapping_faults_last_until_the_last_fault_ends, overlapping);

fn stuffed<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    let links = LinkFaults { delay: SpanUs::new(100, 1000), in_flight_max: 2, ..LinkFaults::default() };
    world.set_links(links);
    let fault = planned(1, Fault::Clog(Target::Node(NodeId(3)), Shape::Isolate));
    assert!(world.inject(&fault).expect("no violation"));
    pass(&mut world, 1000);
    assert!(world.counts().overflows > 0, "a clogged link takes no more than its bound");
    world.remove_fault(&fault).expect("no violation");
    pass(&mut world, 2000);
    let progress = world.ids().into_iter().map(|node| world.applied(node)).collect::<BTreeSet<_>>();
    assert_eq!(progress.len(), 1, "all have applied the same: {progress:?}");
}
for_each_engine!(a_clogged_link_has_bounded_capacity_and_recovers, stuffed);

fn went_back<P: SimulatedEngine>() {
    for unguarded in [false, true] {
        let mut world = cluster::<P>(3);
        world.config.unguarded = unguarded;
        let three = NodeId(3);
        let copy = planned(1, Fault::OldCopy(Target::Node(three)));
        assert!(world.inject(&copy).expect("no violation"));
        // Another leader: node 3 promises something that the copy lacks.
        world.campaign(NodeId(2)).expect("no violation");
        pass(&mut world, 1000);
        let restarted = world.remove_fault(&copy);
        assert_eq!(restarted.is_err(), unguarded, "{restarted:?}");
        assert_eq!((world.is_up(three), world.counts().of(FaultKind::OldCopy)), (unguarded, 1));
    }
}
for_each_engine!(a_store_does_not_start_on_an_old_copy, went_back);

fn hung<P: SimulatedEngine>() {
    let mut world = cluster::<P>(1);
    let hung = planned(1, Fault::HungDisk(None));
    assert!(world.inject(&hung).expect("no violation"));
    let id = world.propose(ONE, command("more")).expect("no violation").expect("it runs");
    pass(&mut world, 5000);
    assert_eq!((world.is_up(ONE), world.acknowledged_at(id)), (true, None));
    world.remove_fault(&hung).expect("no violation");
    pass(&mut world, 10);
    assert!(world.acknowledged_at(id).is_some(), "the disk has not performed the write");
}
for_each_engine!(a_hung_disk_performs_its_writes_when_it_responds_again, hung);

fn unread<P: SimulatedEngine>() {
    for unguarded in [false, true] {
        let mut world = cluster::<P>(3);
        world.config.unguarded = unguarded;
        let blocked = planned(1, Fault::BlockedOutput);
        assert!(world.inject(&blocked).expect("no violation"));
        world.crash(ONE, Survivors::default()).expect("no violation");
        pass(&mut world, 5000);
        assert_eq!(world.leader().is_none(), unguarded);
        world.remove_fault(&blocked).expect("no violation");
        pass(&mut world, 5000);
        assert!(world.leader().is_some(), "nobody leads although the output is read");
    }
}
for_each_engine!(blocked_log_output_stops_elections_only_without_the_guard, unread);

fn majority_runs<P: SimulatedEngine>() {
    let mut ways = BTreeSet::new();
    for seed in 0..40 {
        let config = WorldConfig { nodes: 5, seed, ..WorldConfig::default() };
        let mut world = World::new::<P>(config).expect("starts");
        let chosen = world.atlas().majority_to_repair(seed).expect("all stand");
        world.repair(&chosen).expect("no violation");
        for (_, event) in world.trace().take() {
            if let Event::ResidualFault(node, how) = event {
                assert!(!chosen.contains(&node));
                ways.insert(format!("{how:?}").split('(').next().expect("has a name").to_owned());
                assert_eq!(world.is_up(node), !matches!(how, ResidualFault::Down | ResidualFault::Paused));
            }
        }
        let pairs = chosen.iter().flat_map(|from| chosen.iter().map(move |to| (*from, *to)));
        assert!(chosen.iter().all(|node| world.is_up(*node)));
        assert!(pairs.into_iter().all(|(from, to)| !world.network.is_cut(from, to)));
        world.repair_all().expect("no violation");
        assert!(world.network.has_no_cuts() && world.ids().iter().all(|node| world.is_up(*node)));
    }
    assert_eq!(ways.len(), 7, "every residual fault is drawn");
}
for_each_engine!(nodes_outside_the_majority_keep_their_faults_until_all_are_repaired, majority_runs);

#[test]
fn without_pre_votes_nodes_outside_the_majority_stay_down() {
    let timing = consensus_api::Timing::default().with(|timing| timing.pre_vote = false);
    for seed in 0..20 {
        let config = WorldConfig { seed, timing: timing.clone(), ..WorldConfig::default() };
        let mut world = World::new::<Raft>(config).expect("starts");
        world.repair(&BTreeSet::from([ONE, NodeId(3)])).expect("no violation");
        assert!(!world.is_up(NodeId(2)));
    }
}

fn busy_leader<P: SimulatedEngine>() {
    let mut world = cluster::<P>(3);
    world.config.cpu = CpuCost { per_record: Duration::from_millis(1), per_mebibyte: Duration::ZERO };
    let (before, burst) = (world.counts(), Burst { commands: 20, value_bytes: 1 });
    assert!(world.inject(&planned(1, Fault::Burst(Target::Leader, burst))).expect("no violation"));
    let last_index = |world: &World, id| world.status(id).expect("runs").last_index;
    let (at_leader, at_follower) = (last_index(&world, ONE), last_index(&world, NodeId(2)));
    world.propose(ONE, command("later")).expect("no violation");
    pass(&mut world, 19);
    assert_eq!(last_index(&world, ONE), at_leader, "a busy node handles a request");
    assert_eq!(last_index(&world, NodeId(2)), at_follower, "a message leaves before its step ends");
    pass(&mut world, 100);
    assert_eq!(world.counts().acknowledged, before.acknowledged + 21);
}
for_each_engine!(a_node_does_nothing_else_during_a_step_that_costs_cpu_time, busy_leader);
