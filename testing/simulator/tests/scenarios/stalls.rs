//! Disks that hang or are slower than an election timeout, and messages that are late or lost.

use std::time::Duration;

use consensus_api::{Ballot, Limits, NodeId, OptionValue, ReadMode};
use engine_core::SLOW_DISK_HANDOVER;
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use simulator::WorldConfig;
use simulator::faults::plan::{Fault, Target};
use simulator::world::{LinkFaults, SpanUs};

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, election_timeouts, no_violation};

scenarios! {
    all {
        a_leader_whose_disk_hangs_is_replaced,
        a_busy_leader_whose_disk_hangs_is_replaced_although_the_other_disks_are_slow,
        a_busy_leader_whose_disk_hangs_does_not_wait_for_a_successor_whose_disk_hangs,
        a_busy_leader_stays_if_every_sync_outlasts_the_stall_timeout,
        a_disk_that_is_as_slow_as_usual_does_not_count_as_hung,
        a_leader_whose_disk_hangs_is_replaced_after_a_later_partition,
        a_leader_that_needs_a_hung_disk_is_replaced_if_a_follower_reaches_a_quorum,
        a_leader_that_needs_a_hung_disk_stays_if_the_other_voters_are_down,
        slow_disks_elect_a_leader_that_stays,
        a_membership_change_on_slow_disks_causes_no_election,
        a_follower_whose_disk_hangs_gets_each_entry_once,
        a_node_that_lags_by_many_pages_reads_without_the_leader,
        a_node_that_needs_a_snapshot_reads_without_the_leader,
    }
    raft("Only a Raft leader must find the entries that a follower lacks.") {
        a_member_that_returns_gets_entries_although_no_others_follow,
    }
    multi_paxos("Raft cannot elect the only node that reaches a quorum, because that node lacks the open entry.") {
        a_leader_whose_disk_hangs_yields_to_a_node_that_it_cannot_probe,
    }
}

fn hang_disk<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) {
    sim.inject(Fault::HungDisk(Some(Target::Node(node))), 1);
}

/// The others acknowledge its entries, so it hears from a quorum. But it can apply nothing, and its clients wait.
fn a_leader_whose_disk_hangs_is_replaced<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 1);
    hang_disk(&mut sim, ONE);
    let x = sim.append(ONE, "k", "x");
    sim.run(3);
    assert!(sim.leads(ONE) && !sim.acknowledged(x));
    let leader = sim.elects_leader_within(3);
    assert!(leader != ONE, "node 1 still leads");
    sim.commits_write(leader);
    assert_eq!(sim.value(leader, "k").as_deref(), Some("x"));
}

/// Two syncs take longer than a normal transfer may, and commands keep arriving at every node. The leader notices the
/// hung disk after four election timeouts. The successor then needs two syncs to catch up, and two to be elected.
fn a_busy_leader_whose_disk_hangs_is_replaced_although_the_other_disks_are_slow<P: MessageNames>() {
    for (nodes, sync_ms) in [3, 5].into_iter().flat_map(|nodes| [400, 600, 966, 1_500].map(|sync_ms| (nodes, sync_ms)))
    {
        let sync = SpanUs::new(sync_ms * 950, sync_ms * 1000);
        let mut sim = Sim::<P>::with(WorldConfig { nodes, sync, ..WorldConfig::default() });
        let hung = sim.elects_leader_within(40);
        sim.run(10);
        hang_disk(&mut sim, hung);
        let limit = election_timeouts(6) + Duration::from_millis(sync_ms) * 5;
        assert!(is_replaced_under_load(&mut sim, nodes, hung, limit), "{nodes} nodes, syncs of {sync_ms} ms");
    }
}

/// The first transfer may choose the other hung node. The second transfer starts four election timeouts later.
fn a_busy_leader_whose_disk_hangs_does_not_wait_for_a_successor_whose_disk_hangs<P: MessageNames>() {
    // Under load, a hung QuePaxa node falls behind and is not chosen. So the load may also begin with the transfer.
    for quiet_timeouts in [0, 4] {
        let mut sim =
            Sim::<P>::with(WorldConfig { nodes: 5, sync: SpanUs::new(60_000, 60_000), ..WorldConfig::default() });
        let hung = sim.elects_leader_within(40);
        sim.run(10);
        hang_disk(&mut sim, if hung == ONE { TWO } else { ONE });
        assert!(!is_replaced_under_load(&mut sim, 5, hung, election_timeouts(1)));
        hang_disk(&mut sim, hung);
        sim.append(hung, "k", "x");
        sim.run_for(election_timeouts(quiet_timeouts));
        assert!(is_replaced_under_load(&mut sim, 5, hung, election_timeouts(10 - quiet_timeouts)));
    }
}

/// The followers often commit an entry before the leader has stored it, but no other leader would do better.
fn a_busy_leader_stays_if_every_sync_outlasts_the_stall_timeout<P: MessageNames>() {
    let mut sim = Sim::<P>::with(WorldConfig { sync: SpanUs::new(2_500_000, 3_300_000), ..WorldConfig::default() });
    sim.elects_leader_within(100);
    // The nodes learn their usual latency from five writes.
    for _ in 0..8 {
        sim.append(ONE, "k", "x");
        sim.run(10);
    }
    let leader = sim.elects_leader_within(1);
    let x = sim.append(leader, "k", "x");
    assert!(!is_replaced_under_load(&mut sim, 3, leader, election_timeouts(100)));
    assert!(sim.leads(leader) && sim.acknowledged(x));
}

/// The followers commit every entry before the leader has stored it. Only the option may replace a leader for that.
fn a_disk_that_is_as_slow_as_usual_does_not_count_as_hung<P: MessageNames>() {
    let mut config = WorldConfig { sync: SpanUs::new(28_000, 30_000), ..WorldConfig::default() };
    config.options.set(&SLOW_DISK_HANDOVER, OptionValue::Bool(false));
    let mut sim = Sim::<P>::with(config);
    let faults = [ONE, TWO, THREE].map(|node| (node, sim.inject(Fault::SlowDisk(Target::Node(node), 100), 1)));
    sim.elects_leader_within(100);
    for _ in 0..8 {
        sim.append(ONE, "k", "x");
        sim.run(10);
    }
    let leader = sim.elects_leader_within(1);
    faults
        .iter()
        .filter(|(node, _)| *node != leader)
        .for_each(|(_, fault)| no_violation(sim.world.remove_fault(fault)));
    assert!(!is_replaced_under_load(&mut sim, 3, leader, election_timeouts(40)));
}

/// Proposes a command at each node every 50 ms, and returns whether another node leads within the limit.
fn is_replaced_under_load<P: MessageNames>(sim: &mut Sim<P>, nodes: u64, leader: NodeId, limit: Duration) -> bool {
    let interval = Duration::from_millis(50);
    (0..limit.as_millis() / interval.as_millis()).any(|_| {
        for node in (1..=nodes).map(NodeId) {
            sim.append(node, "k", "x");
        }
        sim.run_for(interval);
        (1..=nodes).map(NodeId).any(|node| node != leader && sim.leads(node))
    })
}

/// Nodes 2 and 3 commit an entry without the leader's disk. The next entry stays open, because it does not reach node 3.
fn a_leader_whose_disk_hangs_is_replaced_after_a_later_partition<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 1);
    hang_disk(&mut sim, ONE);
    sim.append(ONE, "k", "x");
    sim.run(1);
    sim.disconnect(ONE, THREE);
    sim.append(ONE, "k", "y");
    sim.run(8);
    let leader = sim.elects_leader_within(4);
    assert!(leader != ONE, "node 1 still leads");
    sim.commits_write(leader);
}

/// The leader reaches only nodes 2 and 3, and so does node 4. No report shows the leader that node 4 reaches a quorum.
fn a_leader_whose_disk_hangs_yields_to_a_node_that_it_cannot_probe() {
    let mut sim = Sim::<MultiPaxos>::running_under_one(5, 1);
    hang_disk(&mut sim, ONE);
    sim.crash(NodeId(5));
    sim.disconnect(ONE, NodeId(4));
    sim.disconnect(TWO, THREE);
    sim.append(ONE, "k", "x");
    sim.run(8);
    let leader = sim.elects_leader_within(20);
    assert_eq!(leader, NodeId(4));
    sim.commits_write(leader);
}

/// The leader reaches only nodes 2 and 3, and the disk of node 3 hangs.
fn a_leader_that_needs_a_hung_disk_is_replaced_if_a_follower_reaches_a_quorum<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(5, 1);
    hang_disk(&mut sim, THREE);
    for node in [4, 5].map(NodeId) {
        sim.disconnect(ONE, node);
    }
    sim.append(ONE, "k", "x");
    sim.run(8);
    let leader = sim.elects_leader_within(4);
    assert!(leader != ONE, "node 1 still leads");
    sim.commits_write(leader);
}

/// No other node could commit either, and the leader can still serve reads.
fn a_leader_that_needs_a_hung_disk_stays_if_the_other_voters_are_down<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(5, 1);
    hang_disk(&mut sim, THREE);
    for node in [4, 5].map(NodeId) {
        sim.crash(node);
    }
    let x = sim.append(ONE, "k", "x");
    sim.run(20);
    assert!(sim.leads(ONE) && !sim.acknowledged(x));
}

/// A sync takes up to three election timeouts, and an election needs two.
fn slow_disks_elect_a_leader_that_stays<P: MessageNames>() {
    for seed in 0..8 {
        let (links, sync) =
            (LinkFaults { delay: SpanUs::new(100, 1000), ..LinkFaults::default() }, SpanUs::new(700_000, 1_500_000));
        let mut sim = Sim::<P>::with(WorldConfig { seed, links, sync, ..WorldConfig::default() });
        let leader = sim.elects_leader_within(40);
        sim.keeps_leader_for(20);
        let id = sim.append(leader, "k", "x");
        sim.run(10);
        assert!(sim.acknowledged(id));
    }
}

/// A sync takes longer than an election timeout, so heartbeat replies must not wait for any write of the change.
fn a_membership_change_on_slow_disks_causes_no_election<P: MessageNames>() {
    let sync = SpanUs::new(700_000, 700_000);
    let mut sim = Sim::<P>::with(WorldConfig { sync, ..WorldConfig::default() });
    let leader = sim.elects_leader_within(40);
    sim.run(10);
    let (ballot, all) = (sim.ballot(leader), [ONE, TWO, THREE]);
    let demoted = if leader == THREE { TWO } else { THREE };
    sim.change_members(&all.into_iter().filter(|node| *node != demoted).collect::<Vec<_>>(), &[demoted]);
    sim.change_members(&all, &[]);
    sim.run(4);
    // If the log names the leader, each of the two changes begins an epoch with the same leader.
    let expected = Ballot { round: ballot.round + if P::LOG_NAMES_LEADER { 2 } else { 0 }, ..ballot };
    assert!(sim.leads(leader) && sim.ballot(leader) == expected, "{ballot} became {}", sim.ballot(leader));
}

fn a_follower_whose_disk_hangs_gets_each_entry_once<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 1);
    hang_disk(&mut sim, THREE);
    for _ in 0..50 {
        sim.append(ONE, "k", "x");
        sim.run_for(Duration::from_millis(100));
    }
    let (healthy, hanging) = (sim.entries_received(TWO), sim.entries_received(THREE));
    assert!(healthy >= 50 && hanging <= healthy, "{hanging} entries instead of {healthy}");
}

/// Node 3 is removed and added again by the same leader. The leader's first message to it is lost, and a response from
/// before the removal arrives.
fn a_member_that_returns_gets_entries_although_no_others_follow() {
    let mut sim = Sim::<Raft>::led_by_one(3, Limits::default());
    sim.append(ONE, "k", "x");
    sim.deliver(ONE, THREE);
    sim.write(THREE);
    let late = sim.take_packets(THREE, ONE, Raft::APPEND_REPLY);
    assert!(!late.is_empty());
    sim.stabilize();
    sim.request_members(ONE, &[ONE, TWO], &[]);
    sim.stabilize();
    sim.request_members(ONE, &[ONE, TWO], &[THREE]);
    assert!(sim.drop_packets(ONE, THREE) > 0);
    sim.deliver_held(late);
    sim.converges(&[ONE, TWO, THREE]);
}

/// Node 3 is partitioned from the leader alone. In Multi-Paxos it does not even know which configuration decides the
/// next slot.
fn a_node_that_lags_by_many_pages_reads_without_the_leader<P: MessageNames>() {
    let limits = Limits::default().with(|limits| limits.message_bytes_max = 500);
    let mut sim = Sim::<P>::running_with(WorldConfig { limits, ..WorldConfig::default() }.with_window(4));
    sim.campaign(ONE);
    sim.run(1);
    sim.isolate(THREE);
    for number in 0..100 {
        sim.put(ONE, format!("k{number}"), vec![b'v'; 100]);
        sim.run_for(Duration::from_millis(5));
    }
    sim.world.restore_links();
    sim.disconnect(ONE, THREE);
    let read = sim.read_by(THREE, "k99", ReadMode::Quorum);
    sim.run(2);
    assert_eq!(sim.read_value(read).map(|value| value.len()), Some(100));
}

fn a_node_that_needs_a_snapshot_reads_without_the_leader<P: MessageNames>() {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    sim.isolate(THREE);
    sim.append(ONE, "k", "x");
    sim.run(1);
    sim.take_snapshot(TWO);
    sim.append(ONE, "k", "y");
    sim.run(1);
    sim.world.restore_links();
    sim.disconnect(ONE, THREE);
    let read = sim.read_by(THREE, "k", ReadMode::Quorum);
    sim.run(2);
    assert_eq!((sim.read_value(read).as_deref(), sim.installed(THREE)), (Some("xy"), 1));
}
