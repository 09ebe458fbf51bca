//! Writes at a QuePaxa node that the load keeps too far behind to hedge.

use std::time::Duration;

use consensus_api::{Limits, NodeId, RequestId};
use engine_quepaxa::QuePaxa;
use simulator::WorldConfig;
use simulator::world::{LinkFaults, SpanUs};

use super::sim::{ONE, Sim, THREE, TWO, frequent_snapshots};

const STEP: Duration = Duration::from_millis(5);
const UPLINK_BYTES_PER_SECOND: u64 = 50_000;

/// A cluster in which node 3 reaches the leader only through slow links to other nodes, and fetches one page in each round trip of 40 ms.
struct FarBehind {
    sim: Sim<QuePaxa>,
    /// By how many entries the puts at node 1 are ahead of node 3.
    lag: u64,
    puts: u64,
}

impl FarBehind {
    fn new(nodes: u64, lag: u64) -> FarBehind {
        let limits = Limits::default().with(|it| (it.message_bytes_max, it.inflight_bytes_max) = (16_000, 16_000));
        let snapshots = frequent_snapshots(u64::MAX);
        let mut sim = Sim::<QuePaxa>::running_with(WorldConfig { nodes, snapshots, limits, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.run(1);
        sim.isolate(THREE);
        sim.run(2);
        let mut cluster = FarBehind { puts: sim.last(ONE).0, sim, lag };
        cluster.run_steps(100);
        cluster.connect();
        cluster.run_steps(400);
        cluster
    }

    fn connect(&mut self) {
        let delay = SpanUs::new(20_000, 20_000);
        self.sim.world.restore_links();
        self.sim.world.set_links(LinkFaults { in_order: true, delay, ..self.sim.links() });
        self.sim.disconnect(ONE, THREE);
        for peer in self.sim.world.ids().into_iter().filter(|peer| *peer != THREE) {
            self.sim.world.limit_rate(THREE, peer, UPLINK_BYTES_PER_SECOND);
        }
    }

    fn run_steps(&mut self, steps: u32) {
        for _ in 0..steps {
            while self.puts < self.sim.commit(THREE).0 + self.lag {
                self.sim.put(ONE, "load".to_owned(), vec![b'v'; 400]);
                self.puts += 1;
            }
            self.sim.run_for(STEP);
        }
    }

    fn write(&mut self, value_bytes: usize) -> RequestId {
        self.sim.put(THREE, "k".to_owned(), vec![b'x'; value_bytes])
    }

    fn assert_acknowledged(&self, writes: &[RequestId]) {
        let lag = self.sim.commit(ONE).0 - self.sim.commit(THREE).0;
        assert!(lag > 256, "node 3 is only {lag} entries behind");
        let open = writes.iter().filter(|write| !self.sim.acknowledged(**write)).count();
        assert_eq!(open, 0, "of {} writes, with a lag of {lag}", writes.len());
    }
}

/// With the smallest lag, each page brings the node near enough to hedge, until it sees the source's progress.
#[test]
fn small_and_large_writes_that_are_lost_together_are_sent_again_together() {
    for lag in [360, 500, 1000] {
        let mut cluster = FarBehind::new(3, lag);
        cluster.sim.world.cut(THREE, TWO);
        let writes = Vec::from_iter([1, 1500].repeat(20).into_iter().map(|bytes| cluster.write(bytes)));
        cluster.sim.run_for(STEP);
        cluster.connect();
        cluster.run_steps(1200);
        cluster.assert_acknowledged(&writes);
    }
}

/// The relays take turns, so one of the three runs sends the writes to the relay that has just failed.
#[test]
fn writes_that_are_lost_with_their_relay_are_sent_again_together() {
    for relay in [TWO, NodeId(4), NodeId(5)] {
        let mut cluster = FarBehind::new(5, 1000);
        cluster.sim.disconnect(THREE, relay);
        let writes = Vec::from_iter([1, 1500].repeat(20).into_iter().map(|bytes| cluster.write(bytes)));
        cluster.run_steps(1200);
        cluster.assert_acknowledged(&writes);
    }
}

/// The burst takes 4 s on the link, and the later writes use 60 % of it. Copies of all late writes would fill it.
#[test]
fn writes_that_wait_on_a_slow_link_are_not_taken_for_lost() {
    let mut cluster = FarBehind::new(3, 400);
    let mut writes = Vec::from_iter((0..200).map(|_| cluster.write(900)));
    for _ in 0..600 {
        writes.push(cluster.write(900));
        cluster.run_steps(6);
    }
    cluster.run_steps(600);
    cluster.assert_acknowledged(&writes);
}

/// The three relays take turns, so small writes overtake each other, and only one relay has the bytes of a large write.
#[test]
fn writes_that_wait_for_different_relays_are_not_taken_for_lost() {
    for (value_bytes, interval_steps) in [(1000, 2), (50_000, 150)] {
        let mut cluster = FarBehind::new(5, 1000);
        let mut writes = Vec::from_iter((0..200).map(|_| cluster.write(1000)));
        for _ in 0..6000 / interval_steps {
            writes.push(cluster.write(value_bytes));
            cluster.run_steps(interval_steps);
        }
        cluster.run_steps(1600);
        cluster.assert_acknowledged(&writes);
    }
}
