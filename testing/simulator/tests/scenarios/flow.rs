//! Replication: commit indexes, lagging followers, and leaders without a quorum.

use std::time::Duration;

use consensus_api::{EngineOptions, Limits, OptionValue, Rejection, RequestId, Timing};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use engine_raft::options::EARLY_APPENDS;
use simulator::WorldConfig;
use simulator::trace::Event;
use simulator::world::{LinkFaults, SpanUs};

use super::sim::{MessageNames, ONE, Sim, THREE, TWO};

scenarios! {
    all {
        the_commit_index_of_a_deposed_leader_is_ignored,
        a_follower_that_has_caught_up_gets_pipelined_entries,
        the_log_stays_bounded_without_a_quorum,
    }
    raft("Only Raft must append entries in order, behind the no-op of a new leader.") {
        a_reordering_link_costs_raft_no_more_entries_than_multi_paxos,
        an_early_append_of_a_deposed_leader_is_dropped,
        a_new_leader_commits_its_first_command_in_one_round_trip,
    }
}

/// Node 1's heartbeat, with a commit index that covers x, reaches node 3 after node 3 has another leader and no x. Node
/// 3 must not use it: its entry at that index may be another one.
fn the_commit_index_of_a_deposed_leader_is_ignored<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let x = sim.append(ONE, "k", "x");
    sim.exchange(&[ONE, TWO]);
    let index = sim.world.acknowledged_at(x).expect("two of three have it");
    sim.drop_packets(ONE, THREE);
    sim.elapse(1);
    let late = sim.take_packets(ONE, THREE, P::HEARTBEAT);
    assert!(!late.is_empty());
    sim.drop_all_packets();
    sim.crash(ONE);
    if P::LOG_NAMES_LEADER {
        // Node 3 would learn x during the election. Its own campaign gives it another entry at that index.
        sim.campaign_unheard(THREE);
        assert_eq!(sim.last(THREE), index);
    }
    sim.begin_takeover(TWO, &[THREE]);

    let (commit, packets) = (sim.commit(THREE), late.len());
    assert!(commit < index);
    sim.deliver_held(late);
    assert_eq!(sim.commit(THREE), commit, "node 3 used the commit index of a deposed leader");
    assert_eq!(sim.in_flight(THREE, ONE, P::NACK), packets, "node 3 did not reject the old epoch");
    sim.exchange(&[TWO, THREE]);
    sim.elapse(1);
    sim.exchange(&[TWO, THREE]);
    assert!(sim.commit(THREE) >= index);
    assert_eq!(sim.value(THREE, "k").as_deref(), Some("x"));
}

/// After it has caught up, a follower gets each entry at once, not one message per reply.
fn a_follower_that_has_caught_up_gets_pipelined_entries<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    sim.isolate(THREE);
    for letter in ["a", "b", "c"] {
        sim.append(ONE, "k", letter);
        sim.run(1);
    }
    assert_eq!(sim.value(THREE, "k"), None, "node 3 was not partitioned");
    sim.world.restore_links();
    sim.converges(&[ONE, TWO, THREE]);
    assert!(sim.leads(ONE));

    sim.stabilize();
    let more: Vec<RequestId> = ["d", "e", "f"].map(|letter| sim.append(ONE, "k", letter)).to_vec();
    assert_eq!(sim.in_flight(ONE, THREE, P::APPEND), 3, "node 1 waits for replies of node 3");
    sim.deliver(ONE, THREE);
    sim.write(THREE);
    assert!(more.iter().all(|id| sim.on_disk(THREE, *id)));
    sim.stabilize();
    assert!(more.iter().all(|id| sim.acknowledged(*id)));
}

/// Clients keep proposing while both followers are down. The leader accepts proposals up to its limits, and commits
/// them once it has a quorum again.
fn the_log_stays_bounded_without_a_quorum<P: MessageNames>() {
    let few = Limits::default().with(|limits| limits.uncommitted_entries_max = 50);
    let small = Limits::default().with(|limits| limits.uncommitted_bytes_max = 8 << 10);
    for (limits, check_quorum) in [(few.clone(), true), (few, false), (small, false)] {
        let timing = Timing::default().with(|timing| timing.check_quorum = check_quorum);
        let mut sim = Sim::<P>::with(WorldConfig { limits, timing, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.stabilize();
        let before = sim.last(ONE);
        sim.crash(TWO);
        sim.crash(THREE);
        let mut asked = Vec::new();
        for number in 0..2000 {
            asked.push(sim.put(ONE, format!("k{number}"), vec![b'v'; 100]));
            sim.run_for(Duration::from_millis(1));
        }
        assert_eq!(sim.leads(ONE), !check_quorum);
        let rejections = sim.rejections();
        let of = |wanted: Rejection| rejections.iter().filter(|(_, reason)| *reason == wanted).count();
        assert!(of(Rejection::Busy) > 100, "no proposal was rejected as busy");
        assert_eq!(of(Rejection::NoLeader) > 0, check_quorum, "a leader without a quorum accepts proposals");
        assert_eq!(of(Rejection::Busy) + of(Rejection::NoLeader), rejections.len());

        let taken: Vec<RequestId> = asked.into_iter().filter(|id| !sim.world.is_rejected(*id)).collect();
        let grown = sim.last(ONE).0 - before.0;
        assert_eq!(taken.len() as u64, grown, "an accepted proposal was not appended");
        assert!((20..=100).contains(&grown), "the log has grown by {grown}");
        let on_disk = sim.world.disk(ONE).expect("it has one").durable_entries().len() as u64;
        assert!(on_disk <= before.0 + grown);
        assert!(!taken.iter().any(|id| sim.acknowledged(*id)));

        sim.restart(TWO);
        sim.elects_leader_within(10);
        sim.run(2);
        assert!(taken.iter().all(|id| sim.acknowledged(*id)), "an accepted proposal was lost");
        sim.commits_write(ONE);
    }
}

/// The entries that arrive at the followers, copies included, for 1,000 puts at 300 per second. A message takes 5 ms, and
/// some take much longer, as when one of several streams repairs a loss.
fn entries_over_a_reordering_link<P: MessageNames>(options: EngineOptions) -> usize {
    let links =
        LinkFaults { delay: SpanUs::new(5_000, 5_500), tail_mean_us: 3_000, in_order: false, ..LinkFaults::default() };
    let sync = SpanUs::new(100, 1_000);
    let mut sim = Sim::<P>::with(WorldConfig { links, sync, options, trace_max: 1_000_000, ..WorldConfig::default() });
    sim.campaign(ONE);
    sim.run(1);
    for number in 0..1_000 {
        sim.put(ONE, format!("k{number}"), vec![b'v'; 100]);
        sim.run_for(Duration::from_micros(3_333));
    }
    sim.converges(&[ONE, TWO, THREE]);
    let carried = sim.history().iter().filter_map(|event| match event {
        Event::Received(packet) => packet.message.carried_entries(),
        _ => None,
    });
    carried.map(|carried| carried.entries.len()).sum()
}

fn a_reordering_link_costs_raft_no_more_entries_than_multi_paxos() {
    let mut textbook = EngineOptions::default();
    textbook.set(&EARLY_APPENDS, OptionValue::Bool(false));
    let paxos = entries_over_a_reordering_link::<MultiPaxos>(EngineOptions::default());
    let [on, off] = [EngineOptions::default(), textbook].map(entries_over_a_reordering_link::<Raft>);
    println!("entries: Multi-Paxos {paxos}, Raft with early appends {on}, and without {off}");
    assert!(paxos >= 2_000 && on * 100 <= paxos * 102, "{on} entries, and {paxos} in Multi-Paxos");
    assert!(off * 100 >= paxos * 115, "the link hardly reorders: {off} entries without early appends");
}

/// Node 3 keeps node 1's append of y, which follows x. Node 2 then leads, and sends x and its own no-op in place of y.
fn an_early_append_of_a_deposed_leader_is_dropped() {
    let mut sim = Sim::<Raft>::led_by_one(3, Limits::default());
    sim.append(ONE, "k", "x");
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.drop_all_packets();
    sim.append(ONE, "k", "y");
    sim.deliver(ONE, THREE);
    assert_eq!(sim.in_flight(THREE, ONE, Raft::APPEND_REPLY), 1, "node 3 has not received y");
    sim.drop_all_packets();
    sim.crash(ONE);
    sim.elect(TWO, &[THREE]);
    sim.exchange(&[TWO, THREE]);
    assert_eq!(sim.value(THREE, "k").as_deref(), Some("x"));
}

fn a_new_leader_commits_its_first_command_in_one_round_trip() {
    let mut sim = Sim::<Raft>::new(3);
    sim.elect(ONE, &[TWO]);
    let x = sim.append(ONE, "k", "x");
    sim.write(ONE);
    assert!(!sim.acknowledged(x));
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.deliver(TWO, ONE);
    assert!(sim.acknowledged(x));
}
