//! A follower that catches up over a slow link while the load goes on.

use std::time::Duration;

use consensus_api::{Engine, Limits, NodeId, Timing};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use replica::SnapshotSettings;
use replica::transfer::TransferSettings;
use simulator::WorldConfig;
use simulator::faults::plan::{Fault, Target};
use simulator::trace::Event;
use simulator::world::{LinkFaults, Shape, SpanUs};

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, frequent_snapshots, no_violation};

scenarios! {
    all {
        a_follower_that_gains_slowly_needs_one_snapshot,
        every_node_keeps_its_log_for_a_follower_that_advances,
        a_slow_link_carries_each_chunk_once,
        a_link_that_stalls_carries_each_entry_once,
        a_source_that_is_many_heartbeats_away_is_not_taken_for_lost,
        a_follower_that_stays_far_behind_sends_a_lost_write_again,
        catch_up_delays_no_commit,
    }
    multi_paxos("A Raft follower gets its entries only from the leader, and QuePaxa chooses its source by other rules.") {
        a_learner_continues_with_the_fastest_source,
    }
}

const LINK_BYTES_PER_SECOND: u64 = 100_000;
const VALUE_BYTES: usize = 1500;
/// With a put in each interval, the values use 75 % of a slow link.
const PUT_INTERVAL: Duration = Duration::from_millis(20);

/// Returns limits with two values in a page, and eight pages in flight.
fn small_pages() -> Limits {
    Limits::default().with(|limits| {
        limits.message_bytes_max = 4000;
        limits.inflight_bytes_max = 32_000;
    })
}

/// Returns a world in which node 3 is partitioned, and has missed this many puts of different keys.
fn with_lagging_follower<P: MessageNames>(puts: usize, snapshots: SnapshotSettings) -> Sim<P> {
    let limits = small_pages();
    let mut sim =
        Sim::<P>::running_with(WorldConfig { snapshots, limits, trace_max: 1_000_000, ..WorldConfig::default() });
    sim.campaign(ONE);
    sim.run(1);
    sim.isolate(THREE);
    sim.run(2);
    for number in 0..puts {
        sim.put(ONE, format!("k{number}"), vec![b'v'; VALUE_BYTES]);
        sim.run_for(Duration::from_millis(3));
    }
    sim
}

/// Returns settings with a snapshot after this many entries. The log is kept for a second after the last progress.
fn snapshots(entries: u64, chunk_bytes: usize) -> SnapshotSettings {
    let frequent = frequent_snapshots(entries);
    let transfer = TransferSettings { chunk_bytes, window_bytes: 8 * chunk_bytes as u64, ..frequent.transfer };
    frequent.with(|settings| {
        settings.tail_entries = 10;
        settings.transfer = transfer;
    })
}

/// Ends the partition. The links from these nodes to node 3 are slow from now on.
fn reconnect<P: MessageNames>(sim: &mut Sim<P>, slow_sources: &[NodeId]) {
    sim.world.restore_links();
    sim.world.set_links(LinkFaults { in_order: true, ..sim.links() });
    slow_sources.iter().for_each(|source| sim.world.limit_rate(*source, THREE, LINK_BYTES_PER_SECOND));
}

fn load<P: MessageNames>(sim: &mut Sim<P>, puts: usize) {
    for _ in 0..puts {
        sim.put(ONE, "k0".to_owned(), vec![b'v'; VALUE_BYTES]);
        sim.run_for(PUT_INTERVAL);
    }
    [ONE, TWO].into_iter().for_each(|node| no_violation(sim.world.flush_tables(node)));
}

fn lag<P: MessageNames>(sim: &Sim<P>) -> u64 {
    sim.commit(ONE).0.saturating_sub(sim.world.applied(THREE).expect("it runs").0)
}

/// The snapshot takes 1.5 s. In Raft, the entries that arrive meanwhile take more than 4.5 s.
fn a_follower_that_gains_slowly_needs_one_snapshot<P: MessageNames>() {
    let mut sim = with_lagging_follower::<P>(100, snapshots(20, 2000));
    [ONE, TWO].into_iter().for_each(|node| sim.take_snapshot(node));
    reconnect(&mut sim, &[ONE, TWO]);
    (0..60).for_each(|_| load(&mut sim, 10));
    assert_eq!(sim.installed(THREE), 1);
    assert!(lag(&sim) < 5, "node 3 is {} entries behind", lag(&sim));
    assert!(sim.commit(ONE).0 - sim.world.trimmed_through(ONE).0 < 60, "the log is still kept");
}

/// Node 3 lacks only entries, for which it needs at least 3 s. Node 2 is not its source, but may become its source.
fn every_node_keeps_its_log_for_a_follower_that_advances<P: MessageNames>() {
    let mut sim = with_lagging_follower::<P>(200, snapshots(u64::MAX, 2000));
    let missed = sim.commit(ONE);
    reconnect(&mut sim, &[ONE, TWO]);
    load(&mut sim, 30);
    while sim.commit(THREE) < missed {
        [ONE, TWO].into_iter().for_each(|node| sim.world.request_snapshot(node));
        load(&mut sim, 10);
        for node in [ONE, TWO] {
            assert!(sim.world.trimmed_through(node) <= sim.commit(THREE), "node {node} trims what node 3 needs next");
        }
        assert!(sim.commit(ONE).0 < 2000, "node 3 does not catch up");
    }
    assert!(sim.world.trimmed_through(TWO).0 > 100, "the log is not trimmed behind node 3");
}

/// A chunk takes 150 ms, so the sender repeats its offer before each acknowledgement.
fn a_slow_link_carries_each_chunk_once<P: MessageNames>() {
    let mut sim = with_lagging_follower::<P>(200, snapshots(u64::MAX, 15_000));
    [ONE, TWO].into_iter().for_each(|node| sim.take_snapshot(node));
    let chunks = sim.world.kept_snapshots(ONE)[0].bytes().div_ceil(15_000);
    reconnect(&mut sim, &[ONE, TWO]);
    sim.run(10);
    let is_chunk = |event: &&Event| matches!(event, Event::TransferSent(_, _, words) if words.starts_with("Chunk"));
    assert_eq!(sim.history().iter().filter(is_chunk).count() as u64, chunks);
    assert_eq!(sim.installed(THREE), 1);
}

/// The link from the only source holds all packets for a while, as QUIC does after a burst of losses. Nothing is lost.
/// The entries in flight take 3 s, so after a short stall the heartbeats arrive before them.
fn a_link_that_stalls_carries_each_entry_once<P: MessageNames>() {
    let received_after = |stall_timeouts: u32| {
        let mut sim = with_lagging_follower::<P>(50, snapshots(u64::MAX, 2000));
        reconnect(&mut sim, &[]);
        sim.world.limit_rate(ONE, THREE, LINK_BYTES_PER_SECOND / 10);
        sim.disconnect(TWO, THREE);
        sim.run_until("node 3 receives entries", |sim| sim.last(THREE).0 > 5);
        let stall = sim.inject(Fault::Clog(Target::Node(THREE), Shape::NoInbound), 0);
        sim.run(stall_timeouts);
        no_violation(sim.world.remove_fault(&stall));
        sim.run(30);
        assert_eq!(lag(&sim), 0);
        sim.entries_received(THREE)
    };
    assert_eq!([1, 2, 4, 8].map(received_after), [received_after(0); 4]);
}

/// The only source replies so late that it seems silent after each request. Multi-Paxos then tries the dead node in
/// between, and needs up to 50 s.
fn a_source_that_is_many_heartbeats_away_is_not_taken_for_lost<P: MessageNames>() {
    for round_trip_ms in (500..=1000).step_by(100) {
        let timing = Timing::default().with(|timing| timing.election_timeout = Duration::from_secs(3));
        let (limits, snapshots) = (small_pages(), snapshots(u64::MAX, 2000));
        let mut sim = Sim::<P>::running_with(WorldConfig { timing, limits, snapshots, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.run(1);
        sim.crash(THREE);
        sim.run_for(Duration::from_secs(6));
        load(&mut sim, 60);
        assert!(sim.commit(ONE).0 >= 60);
        sim.crash(TWO);
        sim.world.set_links(LinkFaults { delay: SpanUs::new(round_trip_ms * 500, round_trip_ms * 500), ..sim.links() });
        sim.restart(THREE);
        sim.run_for(Duration::from_secs(60));
        assert_eq!(lag(&sim), 0, "with a round trip of {round_trip_ms} ms");
    }
}

/// The load exceeds the rate of the only link to node 3. A QuePaxa node does not hedge so far behind.
fn a_follower_that_stays_far_behind_sends_a_lost_write_again<P: MessageNames>() {
    let mut sim = with_lagging_follower::<P>(400, snapshots(u64::MAX, 2000));
    let leave_one_slow_link = |sim: &mut Sim<P>| {
        reconnect(sim, &[]);
        sim.disconnect(TWO, THREE);
        sim.world.limit_rate(ONE, THREE, LINK_BYTES_PER_SECOND / 2);
    };
    leave_one_slow_link(&mut sim);
    load(&mut sim, 100);
    sim.world.cut(THREE, ONE);
    let write = sim.append(THREE, "k", "x");
    sim.run_for(Duration::from_millis(5));
    leave_one_slow_link(&mut sim);
    load(&mut sim, 2500);
    assert!(lag(&sim) > 400, "node 3 is only {} entries behind", lag(&sim));
    assert_eq!(sim.value(ONE, "k").as_deref(), Some("x"), "the write waits for node 3 to catch up");
    reconnect(&mut sim, &[]);
    sim.run(10);
    assert!(sim.acknowledged(write));
    assert_eq!(sim.value(THREE, "k").as_deref(), Some("x"));
}

/// Node 3 lacks entries for 3 s, of which 0.3 s are in flight. Node 1 needs it for a quorum, except in Raft: there a
/// follower cannot acknowledge an entry before it has all earlier entries.
fn catch_up_delays_no_commit<P: MessageNames>() {
    let mut sim = with_lagging_follower::<P>(200, snapshots(u64::MAX, 2000));
    let missed = sim.commit(ONE);
    reconnect(&mut sim, &[ONE, TWO]);
    sim.run(1);
    if P::ENGINES.name() != Raft::ENGINES.name() {
        sim.crash(TWO);
    }
    for _ in 0..50 {
        let write = sim.append(ONE, "k", "x");
        sim.run_for(PUT_INTERVAL);
        assert!(sim.acknowledged(write), "the write waits for the catch-up");
    }
    assert!(sim.commit(THREE) < missed, "node 3 has caught up already");
    sim.run(10);
    sim.converges(&[ONE, THREE]);
}

/// The leader's link to node 3 would need 30 s, and node 2's link is fast.
fn a_learner_continues_with_the_fastest_source() {
    let mut sim = with_lagging_follower::<MultiPaxos>(200, snapshots(u64::MAX, 2000));
    reconnect(&mut sim, &[]);
    sim.world.limit_rate(ONE, THREE, LINK_BYTES_PER_SECOND / 10);
    sim.run(1);
    assert_eq!(lag(&sim), 0);
    assert_eq!(sim.installed(THREE), 0);
}
