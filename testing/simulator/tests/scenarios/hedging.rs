//! QuePaxa's hedging: no timeout is on the path of a command, and a command that is decided twice is applied once.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, OptionValue, ReadMode, RequestId};
use engine_core::REPLACE_SLOW_LEADER;
use engine_quepaxa::QuePaxa;
use engine_quepaxa::options::HEDGING_DELAY_US;
use linearizability::{CheckResult, Model};
use simulator::WorldConfig;
use simulator::clients::{Clients, Workload};
use simulator::faults::plan::Fault;
use simulator::trace::Packet;
use simulator::world::{LinkFaults, PacketFilter, SpanUs};

use super::sim::{ONE, Sim, THREE, TWO, election_timeouts, no_violation};

const ALL: [NodeId; 3] = [ONE, TWO, THREE];

/// A running cluster that node 1 leads, and whose nodes have measured their latency.
fn warm(config: WorldConfig) -> Sim<QuePaxa> {
    let mut sim = Sim::<QuePaxa>::with_short_logs(config);
    for node in ALL.into_iter().cycle().take(30) {
        sim.append(node, "warm", ".");
        sim.run_for(Duration::from_millis(10));
    }
    assert!(sim.leads(ONE));
    sim
}

/// Returns a configuration with this hedging delay, in which a slow leader stays.
fn with_hedging_delay(micros: u64, seed: u64) -> WorldConfig {
    let mut config = WorldConfig { seed, ..WorldConfig::default() };
    config.options.set(&HEDGING_DELAY_US, OptionValue::Number(micros));
    config.options.set(&REPLACE_SLOW_LEADER, OptionValue::Bool(false));
    config
}

#[test]
fn a_crash_of_the_leader_delays_writes_far_less_than_an_election_timeout() {
    for seed in 1..=5 {
        let mut sim = warm(WorldConfig { seed, ..WorldConfig::default() });
        sim.crash(ONE);
        // The writes continue until another node leads.
        for node in [TWO, THREE].into_iter().cycle().take(30) {
            let write = sim.append(node, "k", "x");
            sim.run_for(election_timeouts(1) / 10);
            assert!(sim.acknowledged(write), "seed {seed}: {write} waits");
        }
        assert!(sim.counts().hedges_won > 0);
        sim.elects_leader_within(2);
        sim.restart(ONE);
        sim.converges(&ALL);
        assert_eq!(sim.value(ONE, "k"), Some("x".repeat(30)));
    }
}

/// With this little memory, a node drives one slot at a time, and the backlog takes many seconds.
#[test]
fn a_claim_does_not_wait_behind_a_backlog_of_hedged_writes() {
    for seed in 1..=5 {
        let mut config = with_hedging_delay(0, seed);
        config.limits = config.limits.with(|limits| limits.uncommitted_bytes_max = 2_000);
        let mut sim = warm(config);
        sim.inject(Fault::SlowDisks(Duration::from_millis(300)), seed);
        sim.crash(ONE);
        for (number, node) in [TWO, THREE].into_iter().cycle().take(20).enumerate() {
            sim.put(node, format!("k{number}"), vec![0; 300]);
        }
        sim.run(1);
        sim.elects_leader_within(10);
    }
}

/// Delays all packets from and to node 1.
#[derive(Default)]
struct SlowLinks(VecDeque<(MonoTime, Packet)>);

impl SlowLinks {
    const DELAY: Duration = Duration::from_millis(200);
    /// No packet arrives within this time.
    const STEP: Duration = Duration::from_micros(80);

    fn run_for(&mut self, sim: &mut Sim<QuePaxa>, span: Duration) {
        let until = sim.world.now() + span;
        while sim.world.now() < until {
            let now = sim.world.now();
            while self.0.front().is_some_and(|(due, _)| *due <= now) {
                no_violation(sim.world.deliver_held(self.0.pop_front().unwrap().1));
            }
            for (from, to) in [(Some(ONE), None), (None, Some(ONE))] {
                let packets = sim.world.take_matching(&PacketFilter { from, to, ..PacketFilter::default() });
                self.0.extend(packets.into_iter().map(|packet| (now + Self::DELAY, packet)));
            }
            sim.run_for(Self::STEP);
        }
    }
}

#[test]
fn writes_do_not_wait_for_a_leader_whose_links_take_200_ms() {
    for replaces_leader in [false, true] {
        let mut config = WorldConfig { delivers_monitoring: true, ..WorldConfig::default() };
        config.options.set(&REPLACE_SLOW_LEADER, OptionValue::Bool(replaces_leader));
        let (mut sim, mut links) = (warm(config), SlowLinks::default());
        for _ in 0..80 {
            let write = sim.append(TWO, "k", "x");
            links.run_for(&mut sim, SlowLinks::DELAY / 4);
            assert!(sim.acknowledged(write), "{write} waits for the leader");
        }
        assert_eq!(sim.world.leader() != Some(ONE), replaces_leader);
        sim.converges(&ALL);
        assert_eq!(sim.value(ONE, "k"), Some("x".repeat(80)));
    }
}

fn busy_clients(seed: u64) -> Clients {
    let workload = Workload {
        clients: 6,
        keys: 3,
        think: Duration::from_millis(10),
        timeout: Duration::from_secs(2),
        reads_percent: 40,
        deletes: true,
        value_bytes_max: 20,
        reads: vec![ReadMode::Index, ReadMode::Log],
        stale_permille: 0,
        mvcc_percent: 0,
        sessions: None,
    };
    Clients::new(workload, 3, seed)
}

#[test]
fn a_hedging_delay_of_a_tenth_of_the_round_trip_keeps_the_history_linearizable() {
    for seed in 1..=3 {
        let links = LinkFaults { delay: SpanUs::new(4_000, 6_000), ..LinkFaults::default() };
        let config = WorldConfig { links, sync: SpanUs::new(100, 1000), ..with_hedging_delay(1_000, seed) };
        let mut sim = Sim::<QuePaxa>::with(config);
        sim.elects_leader_within(2);
        let (mut clients, until) = (busy_clients(seed), sim.world.now() + Duration::from_secs(3));
        clients.allow_operations(300, sim.world.now());
        while sim.world.now() < until {
            clients.wake(&mut sim.world).unwrap();
            sim.run_for(Duration::from_millis(1));
            clients.receive_responses(&mut sim.world).unwrap();
        }
        let counts = sim.counts();
        assert!(counts.acknowledged > 50 && counts.reads_served > 30, "seed {seed}: {counts:?}");
        assert!(counts.hedges_won + counts.hedged_copies > 0, "seed {seed}: no node has hedged");
        let limits = linearizability::Limits { states_max: 200_000, time_max: None };
        assert!(matches!(linearizability::check(clients.history(), Model::Kv, &limits), CheckResult::Linearizable));
        sim.converges(&ALL);
    }
}

/// Node 2 proposes its command itself, because its `Forward` is delayed. Returns the command and that message.
fn decided_by_its_origin(sim: &mut Sim<QuePaxa>) -> (RequestId, Vec<Packet>) {
    let write = sim.append(TWO, "k", "x");
    let late = sim.take_packets(TWO, ONE, "Forward");
    assert_eq!(late.len(), 1);
    sim.run_for(Duration::from_millis(100));
    assert!(sim.acknowledged(write) && sim.counts().hedges_won > 0);
    (write, late)
}

/// Delivers the late `Forward` in a new epoch, whose leader does not know of the first copy and proposes the command again.
fn decide_again(sim: &mut Sim<QuePaxa>, write: RequestId, late: Vec<Packet>) {
    let (copies, first) = (sim.counts().hedged_copies, sim.world.acknowledged_at(write));
    for leader in [TWO, ONE] {
        sim.campaign(leader);
        sim.run(1);
        assert!(sim.leads(leader));
    }
    sim.deliver_held(late);
    sim.converges(&ALL);
    assert_eq!(sim.counts().hedged_copies, copies + 1, "the command was not decided twice");
    assert_eq!((sim.responses(write).len(), sim.world.acknowledged_at(write)), (1, first));
    assert_eq!(ALL.map(|node| sim.value(node, "k").unwrap()), ["x"; 3]);
}

#[test]
fn a_command_that_is_decided_twice_is_applied_once() {
    let mut sim = warm(with_hedging_delay(20_000, 1));
    let (write, late) = decided_by_its_origin(&mut sim);
    decide_again(&mut sim, write, late);
}

#[test]
fn a_node_that_knows_a_command_only_from_a_snapshot_skips_its_copy() {
    for restarts in [false, true] {
        let mut sim = warm(with_hedging_delay(20_000, 1));
        sim.isolate(THREE);
        let (write, late) = decided_by_its_origin(&mut sim);
        [ONE, TWO].into_iter().for_each(|node| sim.take_snapshot(node));
        sim.world.restore_links();
        sim.run(3);
        assert!(sim.installed(THREE) > 0 && !sim.on_disk(THREE, write), "node 3 got no snapshot");
        if restarts {
            sim.crash(THREE);
            sim.restart(THREE);
        }
        decide_again(&mut sim, write, late);
    }
}
