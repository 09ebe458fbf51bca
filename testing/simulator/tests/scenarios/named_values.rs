//! What QuePaxa sends and writes when its leader fails: a value that a recorder holds is neither sent nor written again.

use std::time::Duration;

use consensus_api::{NodeId, OptionValue, RequestId};
use engine_quepaxa::QuePaxa;
use engine_quepaxa::options::HEDGING_DELAY_US;
use simulator::WorldConfig;
use simulator::trace::Event;
use simulator::world::{LinkFaults, SpanUs};

use super::sim::{ONE, Sim, THREE, TWO, no_violation};

const LARGE_BYTES: usize = 1_000_000;
/// A link of 10 Mbit/s needs 800 ms for a large value.
const SLOW_BYTES_PER_SECOND: u64 = 1_250_000;

/// The bytes that nodes 2 and 3 have sent to each other, and the bytes that they have written.
#[derive(Debug)]
struct Cost {
    sent: usize,
    written: usize,
}

/// Returns the cost of the events from position `since` of the history on.
fn cost(sim: &mut Sim<QuePaxa>, since: usize) -> Cost {
    let mut cost = Cost { sent: 0, written: 0 };
    for event in &sim.history()[since..] {
        match event {
            Event::Sent(packet) if packet.to != ONE => cost.sent += packet.message.encoded_bytes().unwrap(),
            Event::Wrote(_, write) => {
                cost.written += write.entries.size_bytes();
                cost.written += write.slot_states.values().flatten().map(|state| state.len()).sum::<usize>();
            }
            _ => {}
        }
    }
    cost
}

/// Returns a cluster that node 1 leads, on links with this rate.
fn cluster(bytes_per_second: Option<u64>) -> Sim<QuePaxa> {
    let links = LinkFaults { delay: SpanUs::new(250, 300), in_order: true, bytes_per_second, ..LinkFaults::default() };
    let mut config = WorldConfig { links, sync: SpanUs::new(100, 200), trace_max: 1_000_000, ..WorldConfig::default() };
    config.options.set(&HEDGING_DELAY_US, OptionValue::Number(10_000));
    config.limits.inflight_messages_max = 4096;
    let mut sim = Sim::with(config);
    sim.campaign(ONE);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim
}

/// Crashes the leader when its puts have reached the `holders`, and nobody knows them to be decided. Returns the last
/// put, and the position in the history.
fn fail_with_open_puts(
    sim: &mut Sim<QuePaxa>,
    (puts, value_bytes): (usize, usize),
    holders: &[NodeId],
) -> (RequestId, usize) {
    let commit = sim.commit(ONE);
    let ids: Vec<RequestId> = (0..puts).map(|_| sim.put(ONE, "k".to_owned(), vec![b'v'; value_bytes])).collect();
    let runs: Vec<_> = holders.iter().flat_map(|holder| sim.take_packets(ONE, *holder, "RecordRun")).collect();
    sim.drop_all_packets();
    sim.crash(ONE);
    runs.into_iter().for_each(|run| no_violation(sim.world.deliver_held(run)));
    sim.run_for(Duration::from_millis(20));
    let last = ids[puts - 1];
    for node in [TWO, THREE] {
        assert_eq!((sim.on_disk(node, last), sim.commit(node)), (holders.contains(&node), commit), "node {node}");
    }
    (last, sim.history().len())
}

#[test]
fn a_new_leader_neither_sends_nor_writes_4000_open_entries_that_all_nodes_hold() {
    let mut sim = cluster(None);
    let (last, since) = fail_with_open_puts(&mut sim, (4000, 256), &[TWO, THREE]);
    sim.campaign(TWO);
    sim.run_for(Duration::from_millis(100));
    assert!(sim.leads(TWO) && Some(sim.commit(THREE)) > sim.index_on_disk(THREE, last));
    let cost = cost(&mut sim, since);
    assert!(cost.sent < 8_000 && cost.written < 2_000, "{cost:?}");
}

#[test]
fn a_large_value_of_a_failed_leader_is_sent_and_written_once_for_a_node_that_lacks_it() {
    for holders in [&[TWO, THREE][..], &[TWO], &[THREE]] {
        let mut sim = cluster(Some(SLOW_BYTES_PER_SECOND));
        let (large, since) = fail_with_open_puts(&mut sim, (1, LARGE_BYTES), holders);
        let copies = 2 - holders.len();
        let writes = [TWO, THREE].map(|node| sim.append(node, "small", "x"));
        sim.run_for(Duration::from_millis(100 + 800 * copies as u64));
        assert!(writes.iter().all(|write| sim.acknowledged(*write)), "a write waits; the holders are {holders:?}");
        assert!(sim.on_disk(TWO, large) && sim.on_disk(THREE, large));
        let (cost, bytes_max) = (cost(&mut sim, since), copies * LARGE_BYTES + LARGE_BYTES / 20);
        assert!(cost.sent < bytes_max && cost.written < bytes_max, "{cost:?} with the holders {holders:?}");
    }
}

#[test]
fn the_slow_path_does_not_wait_behind_the_values_that_its_recorder_fetches() {
    let mut sim = cluster(Some(SLOW_BYTES_PER_SECOND));
    sim.crash(THREE);
    let large = sim.put(ONE, "k".to_owned(), vec![b'v'; LARGE_BYTES]);
    sim.run_for(Duration::from_secs(1));
    assert!(sim.acknowledged(large));
    sim.crash(ONE);
    sim.restart(THREE);
    sim.run_for(Duration::from_millis(10));
    let first = sim.append(TWO, "small", "x");
    sim.run_for(Duration::from_millis(100));
    assert!(sim.received(THREE, TWO, "LearnRequest") > 0);
    let second = sim.append(TWO, "small", "x");
    sim.run_for(Duration::from_millis(100));
    assert!(!sim.on_disk(THREE, large), "node 3 has caught up");
    assert!(sim.acknowledged(first) && sim.acknowledged(second));
}
