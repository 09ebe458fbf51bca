//! Leader priorities, and leaders with slow disks. Each scenario counts the changes of leader.

use consensus_api::{NodeId, OptionValue};
use engine_core::SLOW_DISK_HANDOVER;
use simulator::WorldConfig;
use simulator::faults::plan::{Degradation, Fault, PlannedFault, Target};
use simulator::world::Shape;

use super::sim::{FIVE, FOUR, MessageNames, ONE, Sim, THREE, TWO, election_timeouts, no_violation};

scenarios! {
    all {
        a_delay_that_follows_the_leadership_causes_few_transfers,
        leadership_moves_once_to_the_highest_priority,
        leadership_returns_to_the_preferred_node_after_an_operators_transfer,
        a_preferred_node_that_is_down_or_lags_receives_no_leadership,
        a_preferred_node_that_is_partly_connected_receives_no_leadership,
        a_preferred_node_that_is_partly_connected_is_no_successor,
        a_preferred_node_that_keeps_failing_leads_less_and_less_often,
        a_leader_with_a_slow_disk_hands_over_once,
        a_leader_with_a_slow_disk_stays_if_the_option_is_off,
        a_preferred_node_leads_only_while_its_disk_is_fast,
        a_leader_stays_unless_a_quorum_of_followers_has_faster_disks,
        spikes_of_the_leaders_disk_cause_no_transfer,
    }
}

/// Returns a cluster that node 1 leads, and in which the periodic probes arrive.
fn monitored_with<P: MessageNames>(config: WorldConfig) -> Sim<P> {
    let mut sim = Sim::<P>::running_with(WorldConfig { delivers_monitoring: true, ..config });
    sim.campaign(ONE);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim
}

fn monitored<P: MessageNames>(nodes: u64) -> Sim<P> {
    monitored_with(WorldConfig { nodes, ..WorldConfig::default() })
}

fn set_priorities<P: MessageNames>(sim: &mut Sim<P>, priorities: &[(NodeId, u8)]) {
    let mut target = sim.membership(ONE);
    for (node, priority) in priorities {
        target.members.get_mut(node).unwrap().priority = *priority;
    }
    let id = no_violation(sim.world.change_membership(ONE, target)).unwrap();
    sim.run(1);
    assert!(sim.acknowledged(id));
}

/// Makes a sync take 30 ms on average.
fn slow_down<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) -> PlannedFault {
    sim.inject(Fault::SlowDisk(Target::Node(node), 60), 1)
}

/// Writes ten times per election timeout. Returns each new leader.
fn new_leaders_under_load<P: MessageNames>(sim: &mut Sim<P>, timeouts: u32) -> Vec<NodeId> {
    let mut leaders = Vec::from_iter(sim.world.leader().map(|leader| (leader, sim.ballot(leader))));
    let known = leaders.len();
    for _ in 0..10 * timeouts {
        if let Some(leader) = sim.world.leader() {
            leaders.push((leader, sim.ballot(leader)));
            sim.put(leader, "k".into(), vec![1]);
        }
        sim.run_for(election_timeouts(1) / 10);
    }
    leaders.dedup();
    leaders.into_iter().skip(known).map(|(leader, _)| leader).collect()
}

fn leadership_moves_once_to_the_highest_priority<P: MessageNames>() {
    let mut sim = monitored::<P>(5);
    set_priorities(&mut sim, &[(TWO, 1), (THREE, 2), (FOUR, 2)]);
    assert_eq!(new_leaders_under_load(&mut sim, 8), []);
    let leaders = new_leaders_under_load(&mut sim, 6);
    assert!(leaders == [THREE] || leaders == [FOUR], "{leaders:?}");
    assert_eq!(new_leaders_under_load(&mut sim, 25), []);
}

fn leadership_returns_to_the_preferred_node_after_an_operators_transfer<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    set_priorities(&mut sim, &[(ONE, 1)]);
    no_violation(sim.world.transfer_leadership(ONE, Some(TWO)));
    sim.run(9);
    assert!(sim.leads(TWO));
    sim.run(4);
    assert!(sim.leads(ONE));
    sim.keeps_leader_for(25);
}

fn a_preferred_node_that_is_down_or_lags_receives_no_leadership<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    set_priorities(&mut sim, &[(THREE, 1)]);
    sim.crash(THREE);
    assert_eq!(new_leaders_under_load(&mut sim, 15), []);
    sim.restart(THREE);
    // One write is not enough to tell that its disk is slow, but it cannot apply what follows.
    let slow = sim.inject(Fault::SlowDisk(Target::Node(THREE), 2_000), 1);
    assert_eq!(new_leaders_under_load(&mut sim, 15), []);
    assert_eq!(sim.rejections(), [], "a transfer was started");
    no_violation(sim.world.remove_fault(&slow));
    assert_eq!(new_leaders_under_load(&mut sim, 20), [THREE]);
}

/// Node 5 hears the leader and has all entries, but its campaign would depose the leader and fail.
fn a_preferred_node_that_is_partly_connected_receives_no_leadership<P: MessageNames>() {
    let mut sim = monitored::<P>(5);
    set_priorities(&mut sim, &[(FIVE, 1)]);
    for other in [TWO, THREE, FOUR] {
        sim.disconnect(FIVE, other);
    }
    assert_eq!(new_leaders_under_load(&mut sim, 25), []);
    sim.world.restore_links();
    assert_eq!(new_leaders_under_load(&mut sim, 14), [FIVE]);
}

fn a_preferred_node_that_is_partly_connected_is_no_successor<P: MessageNames>() {
    let mut sim = monitored::<P>(5);
    set_priorities(&mut sim, &[(ONE, 2), (FIVE, 1)]);
    for other in [TWO, THREE, FOUR] {
        sim.disconnect(FIVE, other);
    }
    sim.run(5);
    no_violation(sim.world.transfer_leadership(ONE, None));
    sim.run_for(election_timeouts(1) / 2);
    assert!(sim.leads(TWO));
}

/// Node 3 fails whenever it leads. Each wait of ten election timeouts follows a pause of 0, 8, 32 and 128.
fn a_preferred_node_that_keeps_failing_leads_less_and_less_often<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    set_priorities(&mut sim, &[(THREE, 1)]);
    let mut leaderships = 0;
    for _ in 0..200 {
        sim.run(1);
        if sim.leads(THREE) {
            leaderships += 1;
            sim.crash(THREE);
            sim.elects_leader_within(10);
            sim.restart(THREE);
        }
    }
    assert!((3..=4).contains(&leaderships), "{leaderships}");
}

fn a_leader_with_a_slow_disk_hands_over_once<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    let slow = slow_down(&mut sim, ONE);
    assert_eq!(new_leaders_under_load(&mut sim, 2), []);
    let leaders = new_leaders_under_load(&mut sim, 4);
    assert!(leaders == [TWO] || leaders == [THREE], "{leaders:?}");
    no_violation(sim.world.remove_fault(&slow));
    assert_eq!(new_leaders_under_load(&mut sim, 20), []);
}

fn a_leader_with_a_slow_disk_stays_if_the_option_is_off<P: MessageNames>() {
    let mut config = WorldConfig::default();
    config.options.set(&SLOW_DISK_HANDOVER, OptionValue::Bool(false));
    let mut sim = monitored_with::<P>(config);
    slow_down(&mut sim, ONE);
    assert_eq!(new_leaders_under_load(&mut sim, 15), []);
}

fn a_preferred_node_leads_only_while_its_disk_is_fast<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    set_priorities(&mut sim, &[(ONE, 2), (THREE, 1)]);
    let slow = slow_down(&mut sim, ONE);
    assert_eq!(new_leaders_under_load(&mut sim, 40), [THREE]);
    no_violation(sim.world.remove_fault(&slow));
    assert_eq!(new_leaders_under_load(&mut sim, 25), [ONE]);
}

fn a_leader_stays_unless_a_quorum_of_followers_has_faster_disks<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    slow_down(&mut sim, ONE);
    for follower in [TWO, THREE] {
        slow_down(&mut sim, follower);
        assert_eq!(new_leaders_under_load(&mut sim, 20), []);
    }
}

fn spikes_of_the_leaders_disk_cause_no_transfer<P: MessageNames>() {
    let mut sim = monitored::<P>(3);
    for is_idle_afterwards in [false, true, false, true] {
        let slow = slow_down(&mut sim, ONE);
        assert_eq!(new_leaders_under_load(&mut sim, 1), []);
        no_violation(sim.world.remove_fault(&slow));
        if is_idle_afterwards {
            sim.keeps_leader_for(6);
        }
        assert_eq!(new_leaders_under_load(&mut sim, 3), []);
    }
}

/// The queue of a full uplink is such a delay. The pauses last 8, 32, 128 and 512 election timeouts.
fn a_delay_that_follows_the_leadership_causes_few_transfers<P: MessageNames>() {
    let mut sim = monitored::<P>(5);
    let mut transfers = 0;
    for _ in 0..60 {
        let leader = sim.world.leader().unwrap();
        let delay = Degradation::Delay(Shape::Isolate, election_timeouts(1) / 10);
        let fault = sim.inject(Fault::Gradual(Target::Node(leader), delay), 1);
        while sim.world.worsen(&fault) {}
        sim.run(5);
        sim.elects_leader_within(2);
        transfers += u32::from(!sim.leads(leader));
        no_violation(sim.world.remove_fault(&fault));
    }
    assert_eq!(transfers, 4);
}
