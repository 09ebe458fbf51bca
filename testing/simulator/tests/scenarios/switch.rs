//! Switches of the engine. A scenario in `for era in BOTH` leaves Multi-Paxos once, and Raft once.

use std::time::Duration;

use consensus_api::{
    Engine, EngineError, EngineName, Era, LeaseTiming, Limits, MonoTime, NodeId, ReadMode, Recovered, Rejection,
    RequestId, Timing,
};
use simulator::world::Response;
use simulator::{Switching, WorldConfig};
use testkit::node::{config, voters};

use super::sim::members::with_spare_nodes;
use super::sim::{FIVE, FOUR, ONE, Sim, THREE, TWO, no_violation};

const PAXOS: Era = Era::FIRST;
const RAFT: Era = Era { number: 1, position: 1 };
const BOTH: [Era; 2] = [PAXOS, RAFT];
const ALL: [NodeId; 3] = [ONE, TWO, THREE];

/// Returns the era that follows a switch from Multi-Paxos to Raft, or back.
fn next(era: Era) -> Era {
    era.next(1 - era.position)
}

impl Sim<Switching> {
    fn era(&self, node: NodeId) -> Era {
        self.ballot(node).era()
    }

    /// Asks a node to switch from Multi-Paxos to Raft, or back.
    fn switch(&mut self, node: NodeId) -> RequestId {
        let to = Switching::ENGINES.in_era(next(self.era(node))).name;
        no_violation(self.world.switch_engine(node, to)).expect("the node runs")
    }

    fn rejection(&mut self, id: RequestId) -> Option<Rejection> {
        self.rejections().into_iter().find(|(rejected, _)| *rejected == id).map(|(_, reason)| reason)
    }

    /// Lets node 1 commit a StopSign with node 2, and enter the next era. The others do not know that yet.
    fn switch_leader_alone(&mut self) {
        let era = self.era(ONE);
        self.switch(ONE);
        self.write(ONE);
        self.deliver(ONE, TWO);
        self.write(TWO);
        self.deliver(TWO, ONE);
        self.write(ONE);
        assert_eq!(ALL.map(|node| self.era(node)), [next(era), era, era]);
    }
}

/// A running cluster in this era. Node 1 leads, and k is x.
fn led_in(era: Era, config: WorldConfig) -> Sim<Switching> {
    let mut sim = Sim::<Switching>::with_short_logs(config);
    if era == RAFT {
        sim.switch(ONE);
        sim.run(1);
    }
    let x = sim.append(ONE, "k", "x");
    sim.run(1);
    assert!(sim.leads(ONE) && sim.era(ONE) == era && sim.acknowledged(x));
    sim
}

#[test]
fn the_leader_leads_again_within_a_heartbeat_interval() {
    for (era, nodes) in BOTH.into_iter().flat_map(|era| [(era, 1), (era, 3), (era, 5)]) {
        let mut sim = led_in(era, WorldConfig { nodes, ..WorldConfig::default() });
        let switch = sim.switch(NodeId(nodes));
        sim.run_for(Timing::default().heartbeat_interval / 2);
        let y = sim.append(NodeId(nodes), "k", "y");
        sim.run_for(Timing::default().heartbeat_interval / 2);
        assert!(sim.acknowledged(switch) && sim.acknowledged(y) && sim.leads(ONE));
        assert_eq!((sim.era(ONE), sim.value(ONE, "k")), (next(era), Some("xy".into())));
    }
}

#[test]
fn each_engine_switches_to_each_other_engine_and_applies_every_write_once() {
    let engines = Switching::ENGINES.names();
    let mut sim = led_in(PAXOS, WorldConfig::default());
    let mut writes = Vec::new();
    // Consecutive positions make all six pairs.
    for (number, position) in (1..).zip([1, 2, 0, 2, 1, 0]) {
        writes.extend(ALL.map(|node| sim.append(node, "k", "y")));
        let switch = no_violation(sim.world.switch_engine(TWO, engines[usize::from(position)])).unwrap();
        writes.extend(ALL.map(|node| sim.append(node, "k", "y")));
        sim.run(2);
        assert!(sim.acknowledged(switch), "switch {number}: {:?}", sim.rejection(switch));
        assert_eq!(ALL.map(|node| sim.era(node)), [Era { number, position }; 3]);
        sim.commits_write(THREE);
    }
    sim.converges(&ALL);
    assert!(writes.iter().all(|id| sim.acknowledged(*id) != sim.world.is_rejected(*id)), "a write got no response");
    let applied = writes.iter().filter(|id| sim.acknowledged(**id)).count();
    assert_eq!(sim.value(THREE, "k"), Some("x".to_owned() + &"y".repeat(applied)));
}

#[test]
fn writes_behind_the_stop_sign_are_rejected() {
    for era in BOTH {
        let mut sim = led_in(era, WorldConfig::default());
        let before = sim.append(ONE, "k", "y");
        sim.switch(ONE);
        let behind = ALL.map(|node| sim.append(node, "k", "z"));
        sim.run(1);
        assert!(sim.acknowledged(before));
        assert!(behind.iter().all(|id| matches!(sim.rejection(*id), Some(Rejection::NotLeader { .. }))));
        assert_eq!(sim.value(THREE, "k").as_deref(), Some("xy"));
    }
}

#[test]
fn a_forwarded_write_that_arrives_after_the_election_is_rejected() {
    for era in BOTH {
        let mut sim = led_in(era, WorldConfig::default());
        let write = sim.append(THREE, "k", "y");
        let late = sim.take_packets(THREE, ONE, "Propose");
        sim.switch(ONE);
        sim.run(1);
        assert!(sim.leads(ONE) && sim.era(ONE) > era);
        assert!(matches!(sim.rejection(write), Some(Rejection::NotLeader { .. })), "the era has ended without it");
        sim.deliver_held(late);
        sim.run(1);
        assert_eq!(sim.value(ONE, "k").as_deref(), Some("x"));
    }
}

#[test]
fn a_single_engine_refuses_a_log_that_has_switched() {
    let mut recovered = Recovered::blank(voters(&[1]));
    recovered.membership.era = RAFT;
    let started = engine_raft::Raft::recover(config(1), recovered, MonoTime::default());
    assert_eq!(started.err(), Some(EngineError::Switched));
}

#[test]
fn a_switch_that_is_requested_twice_happens_once() {
    for era in BOTH {
        let mut sim = led_in(era, WorldConfig::default());
        let (first, concurrent) = (sim.switch(ONE), sim.switch(TWO));
        sim.run(1);
        let late = no_violation(sim.world.switch_engine(THREE, Switching::ENGINES.in_era(next(era)).name)).unwrap();
        let unknown = no_violation(sim.world.switch_engine(THREE, EngineName::new("zab"))).unwrap();
        sim.run(1);
        assert!(sim.acknowledged(first) && sim.rejection(concurrent).is_some() && sim.acknowledged(late));
        assert!(matches!(sim.rejection(unknown), Some(Rejection::Unsupported { .. })));
        assert_eq!(sim.world.era(), next(era));
    }
}

#[test]
fn the_others_complete_a_switch_if_the_only_node_in_the_new_era_fails() {
    for era in BOTH {
        let mut sim = led_in(era, WorldConfig::default());
        sim.switch_leader_alone();
        sim.crash(ONE);
        sim.drop_all_packets();
        sim.run_until("a leader in the old era", |sim| sim.leads(TWO) || sim.leads(THREE));
        let leader = sim.world.leader().unwrap();
        assert_eq!(sim.era(leader), era);
        let void = sim.append(leader, "k", "void");
        sim.write(leader);
        // A Multi-Paxos leader commits the StopSign before it is established.
        assert_eq!(sim.on_disk(leader, void), era != PAXOS);
        sim.run(2);
        assert!(!sim.on_disk(leader, void) && !sim.acknowledged(void));
        sim.restart(ONE);
        sim.run(2);
        assert_eq!(ALL.map(|node| (sim.era(node), sim.value(node, "k"))), ALL.map(|_| (next(era), Some("x".into()))));
    }
}

#[test]
fn a_node_that_missed_several_eras_catches_up() {
    // From the log; from a snapshot since the log is trimmed; from a snapshot since it lacks more than it may hold.
    for (is_trimmed, uncommitted_bytes_max) in [(false, 1 << 20), (true, 1 << 20), (false, 500)] {
        for era in BOTH {
            let limits = Limits::default().with(|limits| {
                limits.message_bytes_max = 200;
                limits.uncommitted_bytes_max = uncommitted_bytes_max;
            });
            let mut sim = led_in(era, WorldConfig { limits, ..WorldConfig::default() });
            sim.crash(THREE);
            for _ in 0..3 {
                for _ in 0..20 {
                    sim.append(ONE, "k", "y");
                    sim.run_for(Duration::from_millis(10));
                }
                sim.switch(ONE);
                sim.run(1);
            }
            if is_trimmed {
                [ONE, TWO].into_iter().for_each(|node| sim.take_snapshot(node));
            }
            sim.restart(THREE);
            sim.run(6);
            assert_eq!((sim.era(THREE), sim.value(THREE, "k").unwrap().len()), (next(next(next(era))), 61));
            assert_eq!(sim.installed(THREE) > 0, is_trimmed || uncommitted_bytes_max == 500);
        }
    }
}

#[test]
fn a_crash_of_all_nodes_at_any_moment_of_a_switch_loses_nothing() {
    for era in BOTH {
        let mut eras_on_disk = std::collections::BTreeSet::new();
        for micros in (0..12_000).step_by(100) {
            let mut sim = led_in(era, WorldConfig::default());
            let switch = sim.switch(ONE);
            sim.run_for(Duration::from_micros(micros));
            ALL.into_iter().for_each(|node| sim.crash(node));
            eras_on_disk.insert(ALL.map(|node| sim.ballot_on_disk(node).era()));
            ALL.into_iter().for_each(|node| sim.restart(node));
            sim.run(6);
            sim.append(TWO, "k", "y");
            sim.run(1);
            assert_eq!(ALL.map(|node| sim.value(node, "k").unwrap()), ["xy"; 3], "after {micros} µs");
            assert!(!sim.acknowledged(switch) || sim.era(THREE) == next(era));
        }
        assert!(eras_on_disk.len() >= 3, "no crash was in the middle: {eras_on_disk:?}");
    }
}

#[test]
fn a_lease_ends_with_its_era() {
    for era in BOTH {
        let timing = Timing::default().with(|timing| timing.lease = Some(LeaseTiming::default()));
        let mut sim = led_in(era, WorldConfig { timing, ..WorldConfig::default() });
        sim.switch_leader_alone();
        sim.disconnect(ONE, THREE);
        sim.run_until("node 2 in the new era", |sim| sim.era(TWO) > era);
        sim.isolate(ONE);
        sim.campaign(TWO);
        sim.run_for(Duration::from_millis(30));
        let y = sim.append(TWO, "k", "y");
        sim.run_for(Duration::from_millis(30));
        assert!(sim.acknowledged(y), "the new era waits for the old lease");
        let read = sim.read_by(ONE, "k", ReadMode::Lease);
        sim.run(1);
        assert!(matches!(sim.responses(read).as_slice(), [Response::Rejected { .. }]));
    }
}

#[test]
fn raft_serves_clients_that_request_quorum_reads() {
    let mut sim = led_in(RAFT, WorldConfig::default());
    let read = sim.read_by(THREE, "k", ReadMode::Quorum);
    sim.run(1);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
}

#[test]
fn no_era_ends_during_a_membership_change() {
    for era in BOTH {
        let mut sim = led_in(era, with_spare_nodes(3, 2, 8));
        sim.change_members(&ALL, &[FOUR, FIVE]);
        sim.run(1);
        [TWO, THREE].into_iter().for_each(|node| sim.isolate(node));
        sim.request_members(ONE, &[ONE, FOUR, FIVE], &[]);
        let switch = sim.switch(ONE);
        sim.run(1);
        assert_eq!(sim.era(ONE), era);
        // Checked last, so that the invariants see what an accepted StopSign does.
        assert_eq!(sim.rejection(switch), Some(Rejection::ChangePending));
    }
}

#[test]
fn no_era_ends_during_a_leadership_transfer() {
    for era in BOTH {
        let mut sim = led_in(era, WorldConfig::default());
        no_violation(sim.world.transfer_leadership(ONE, Some(TWO)));
        let switch = sim.switch(ONE);
        sim.run(1);
        assert_eq!(sim.rejection(switch), Some(Rejection::NotLeader { leader: Some(TWO) }));
        assert!(sim.leads(TWO) && sim.era(TWO) == era);
    }
}

#[test]
fn a_stop_sign_that_a_new_leader_has_passed_over_ends_no_era() {
    let mut sim = Sim::<Switching>::with(with_spare_nodes(3, 1, 8));
    sim.elect(ONE, &[TWO, THREE]);
    sim.stabilize();
    sim.append(ONE, "k", "lost");
    sim.switch(ONE);
    sim.write(ONE);
    sim.crash(ONE);
    sim.drop_all_packets();
    sim.elect(TWO, &[THREE]);
    sim.exchange(&[TWO, THREE]);
    sim.request_members(TWO, &ALL, &[FOUR]);
    sim.write(TWO);
    sim.deliver(TWO, THREE);
    sim.write(THREE);
    sim.crash(TWO);
    sim.drop_all_packets();
    sim.restart(ONE);
    sim.elect(THREE, &[ONE]);
    sim.run(2);
    assert_eq!((sim.era(THREE), sim.world.chosen_version()), (PAXOS, 1));
    sim.commits_write(THREE);
}
