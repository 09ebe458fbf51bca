//! Tests with random schedules. Messages are lost, duplicated and reordered, disks complete some of their writes, and
//! nodes crash, restart and become unreachable. A seed determines each schedule.

use std::time::Duration;

use consensus_api::{Engine, Limits, SeededRandom};

use super::Capabilities;
use super::cluster::EngineCluster;

const SEEDS: u64 = 120;
const EVENTS: usize = 1_500;

impl<E: Engine> EngineCluster<E> {
    fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn one_of(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn random_node(&mut self) -> consensus_api::NodeId {
        let ids = self.ids();
        ids[self.one_of(ids.len())]
    }

    /// Takes a random step without injecting a fault.
    pub(crate) fn random_step(&mut self) {
        let node = self.random_node();
        match self.random.below(100) {
            0..50 => self.deliver_random(0, 0),
            50..60 => self.advance_and_tick(node),
            60..78 => {
                let count = 1 + self.one_of(2);
                self.sync(node, count);
            }
            78..85 => {
                self.propose(node);
            }
            85..92 => {
                self.serve_log_reads(node);
            }
            _ => {
                self.apply(node);
            }
        }
    }

    fn random_step_or_fault(&mut self) {
        let node = self.random_node();
        match self.random.below(1000) {
            0..300 => self.deliver_random(4, 6),
            300..310 => {
                let mode = E::ENGINES.first().reads[self.one_of(E::ENGINES.first().reads.len())];
                self.read(node, mode);
            }
            310..316 => {
                self.node_mut(node).flush();
                self.trim(node);
            }
            316..320 => self.stop(node),
            320..332 if self.node(node).engine.is_none() => self.start(node),
            332..335 => {
                self.partitioned.insert(node);
            }
            335..345 => self.partitioned.clear(),
            345..350 => {
                for (from, wanted) in std::mem::take(&mut self.snapshots) {
                    self.install(from, wanted);
                }
            }
            _ => self.random_step(),
        }
    }

    /// Delivers, loses or duplicates a random message.
    fn deliver_random(&mut self, lost_percent: u64, duplicated_percent: u64) {
        let pick = self.one_of(self.network.len());
        if self.chance(duplicated_percent)
            && let Some(copy) = self.network.get(pick).cloned()
        {
            self.network.push_back(copy);
        }
        let Some(packet) = self.network.remove(pick) else { return };
        if !self.chance(lost_percent) {
            self.deliver(packet);
        }
    }

    fn advance_and_tick(&mut self, node: consensus_api::NodeId) {
        let millis = self.random.below(12);
        self.now = self.now + Duration::from_millis(millis);
        self.step(node, consensus_api::Input::Tick);
    }

    /// Removes all partitions and starts the nodes that are down.
    fn heal(&mut self) {
        self.partitioned.clear();
        self.batched_percent = 0;
        for node in self.ids() {
            if self.node(node).engine.is_none() {
                self.start(node);
            }
            self.take_effects(node);
        }
    }
}

fn cluster_with_small_limits<E: Engine>(seed: u64) -> EngineCluster<E> {
    let limits = Limits::default().with(|limits| {
        limits.message_bytes_max = 300;
        limits.cache_bytes_max = 400;
        limits.unapplied_bytes_max = 1_000;
        limits.inflight_messages_max = 1 + (seed % 5) as usize;
    });
    let mut cluster = EngineCluster::<E>::seeded(seed, if seed % 4 == 3 { 5 } else { 3 }, limits);
    cluster.batched_percent = 20 * (seed % 3);
    cluster.flushes_tables = false;
    cluster
}

fn run_with_random_faults<E: Engine>(seed: u64) -> EngineCluster<E> {
    let mut cluster = cluster_with_small_limits::<E>(seed);
    (0..EVENTS).for_each(|_| cluster.random_step_or_fault());
    cluster
}

/// Runs the schedule that any bytes describe, for a fuzzer. The first byte chooses the cluster, and each further pair
/// of bytes is the seed of one event.
///
/// # Panics
/// If an invariant is broken, or if the cluster makes no progress once the faults have ended.
pub fn follow_schedule<E: Engine>(schedule: &[u8]) {
    let Some((seed, events)) = schedule.split_first() else { return };
    let mut cluster = cluster_with_small_limits::<E>(u64::from(*seed));
    for event in events.as_chunks::<2>().0 {
        cluster.random = SeededRandom::new(u64::from(u16::from_le_bytes(*event)));
        cluster.random_step_or_fault();
    }
    cluster.heal();
    cluster.assert_progress();
}

/// Checks that the invariants hold under random faults with 120 seeds, and that the cluster then makes progress again.
pub fn committed_entries_survive_random_faults<E: Engine>(_: Capabilities) {
    let (mut commits, mut reads) = (0, 0);
    for seed in 0..SEEDS {
        let mut cluster = run_with_random_faults::<E>(seed);
        commits += cluster.last_committed().0;
        reads += cluster.ready.len() as u64;
        cluster.heal();
        let before = cluster.last_committed();
        cluster.assert_progress();
        assert!(cluster.last_committed() > before && cluster.is_caught_up(), "the cluster makes no progress");
    }
    // The test must not be vacuous.
    assert!(commits > 5 * SEEDS, "only {commits} entries were committed with {SEEDS} seeds");
    assert!(reads > SEEDS, "only {reads} reads were answered with {SEEDS} seeds");
}

/// Checks that an engine is deterministic: two runs with the same seed must have the same effects and final state.
pub fn the_same_inputs_give_the_same_effects<E: Engine>(_: Capabilities) {
    for seed in 0..10 {
        let (one, other) = (run_with_random_faults::<E>(seed), run_with_random_faults::<E>(seed));
        assert!(one.transcript == other.transcript, "the effects differ with seed {seed}");
        let engines = |cluster: &EngineCluster<E>| {
            cluster.nodes.values().map(|node| format!("{:?}", node.engine)).collect::<Vec<_>>()
        };
        assert!(engines(&one) == engines(&other), "the engines differ with seed {seed}");
    }
}
