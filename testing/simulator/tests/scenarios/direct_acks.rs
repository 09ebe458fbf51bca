//! Direct acknowledgements, and read rounds that overlap. The world checks that a committed entry is on a quorum of disks, and
//! that no read is stale.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::{Limits, LogIndex, NodeId, OptionValue, ReadMode, RequestId};
use engine_raft::Raft;
use engine_raft::options::EARLY_APPENDS;
use simulator::Family;
use simulator::schedule::Regional;
use simulator::trace::Event;
use simulator::{Switching, WorldConfig};

use super::random_schedules::run_with;
use super::sim::{FOUR, MessageNames, ONE, Sim, THREE, TWO, election_timeouts};

scenarios! {
    all {
        a_follower_needs_no_commit_index_from_the_leader,
        the_option_adds_no_other_kind_of_message,
        an_append_does_not_count_as_the_copy_of_the_leader,
        a_get_at_the_leader_sees_a_put_that_only_a_follower_knows_to_be_committed,
        no_member_counts_under_a_leader_without_the_option,
        the_commit_index_of_the_leader_replaces_a_lost_acknowledgement,
        acknowledgements_do_not_delay_an_election,
        a_follower_takes_a_snapshot_beyond_the_commit_index_of_its_leader,
        a_read_does_not_wait_for_a_slow_round_in_flight,
        direct_acknowledgements_survive_random_faults,
    }
    raft("Only Raft copies an entry without giving it the new leader's ballot.") {
        a_copy_of_an_earlier_term_is_not_acknowledged,
        an_acknowledgement_of_an_earlier_term_does_not_count,
    }
}

const DIRECT_ACK: &str = "DirectAck";

fn with_option() -> WorldConfig {
    WorldConfig::default().with_direct_acks()
}

/// Returns a manual world in which node 1 leads, and has sent a put of node 2 to the others. No node has synced the put.
fn with_put_in_flight<P: MessageNames>(config: WorldConfig) -> (Sim<P>, RequestId) {
    let mut sim = Sim::<P>::with(config);
    sim.campaign(ONE);
    sim.stabilize();
    sim.elapse(1);
    sim.stabilize();
    let put = sim.append(TWO, "k", "x");
    assert_eq!(sim.deliver_kind(TWO, ONE, P::FORWARD), 1);
    assert_eq!([TWO, THREE].map(|node| sim.deliver_kind(ONE, node, P::APPEND)), [1, 1]);
    (sim, put)
}

fn sync_and_acknowledge_to_two<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) -> usize {
    sim.write(node);
    let count = sim.deliver_kind(node, TWO, DIRECT_ACK);
    sim.run_internal();
    count
}

fn a_follower_needs_no_commit_index_from_the_leader<P: MessageNames>() {
    for (config, nodes, expected_ms) in
        [(WorldConfig::default(), 3, 80), (with_option(), 3, 40), (with_option(), 5, 60)]
    {
        let mut sim = Sim::<P>::across_regions(WorldConfig { nodes, ..config }, 20);
        let put = sim.append(TWO, "k", "x");
        assert!(sim.latency_ms(put).abs_diff(expected_ms) <= 1, "{nodes} nodes, {expected_ms} ms");
    }
}

/// A follower now reports commits that its leader does not know yet. The leader must not fetch those entries.
fn the_option_adds_no_other_kind_of_message<P: MessageNames>() {
    let kinds_with = |config| {
        let mut sim = Sim::<P>::across_regions(config, 20);
        let put = sim.append(TWO, "k", "x");
        sim.run(2);
        assert!(sim.acknowledged(put));
        let kinds = sim.history().iter().filter_map(|event| match event {
            Event::Received(packet) => packet.message.describe().split(' ').next().map(str::to_owned),
            _ => None,
        });
        BTreeSet::from_iter(kinds)
    };
    let without_option = WorldConfig::default();
    let added = &kinds_with(with_option()) - &kinds_with(without_option);
    assert_eq!(Vec::from_iter(added), [DIRECT_ACK]);
}

fn an_append_does_not_count_as_the_copy_of_the_leader<P: MessageNames>() {
    let (mut sim, put) = with_put_in_flight::<P>(with_option());
    sim.write(TWO);
    sim.deliver(ONE, TWO);
    assert!(sim.on_disk(TWO, put) && !sim.on_disk(ONE, put) && sim.commit(TWO) < sim.last(TWO));
    assert_eq!(sync_and_acknowledge_to_two(&mut sim, ONE), 1);
    assert!(sim.acknowledged(put) && sim.commit(ONE) < sim.commit(TWO));
}

fn a_get_at_the_leader_sees_a_put_that_only_a_follower_knows_to_be_committed<P: MessageNames>() {
    let (mut sim, put) = with_put_in_flight::<P>(with_option());
    sim.write(TWO);
    sync_and_acknowledge_to_two(&mut sim, ONE);
    assert!(sim.acknowledged(put) && sim.commit(ONE) < sim.commit(TWO));
    let get = sim.read(ONE, "k");
    assert!(sim.deliver_kind(ONE, THREE, P::READ_QUERY) > 0 && sim.deliver_kind(THREE, ONE, P::READ_REPLY) > 0);
    sim.run_internal();
    assert!(sim.responses(get).is_empty(), "the round is confirmed, but the leader does not know of the commit");
    sim.stabilize();
    assert_eq!(sim.read_value(get).as_deref(), Some("x"));
}

fn no_member_counts_under_a_leader_without_the_option<P: MessageNames>() {
    let (mut sim, put) = with_put_in_flight::<P>(WorldConfig { without_direct_acks: Some(ONE), ..with_option() });
    sim.write(TWO);
    assert_eq!([ONE, THREE].map(|node| sync_and_acknowledge_to_two(&mut sim, node)), [0, 1]);
    assert!(!sim.acknowledged(put), "a get at the leader would miss the put");
    sim.stabilize();
    assert!(sim.acknowledged(put));
}

fn the_commit_index_of_the_leader_replaces_a_lost_acknowledgement<P: MessageNames>() {
    let (mut sim, put) = with_put_in_flight::<P>(with_option());
    for node in [ONE, THREE] {
        sim.write(node);
        assert_eq!(sim.take_packets(node, TWO, DIRECT_ACK).len(), 1);
    }
    sim.stabilize();
    assert!(sim.acknowledged(put));
}

fn acknowledgements_do_not_delay_an_election<P: MessageNames>() {
    let (mut sim, _) = with_put_in_flight::<P>(with_option());
    sim.write(ONE);
    let [to_two, to_three] = [TWO, THREE].map(|node| {
        while sim.in_flight(ONE, node, DIRECT_ACK) < 60 {
            assert!(sim.duplicate(ONE, node, DIRECT_ACK) > 0);
        }
        sim.take_packets(ONE, node, DIRECT_ACK)
    });
    sim.crash(ONE);
    for copies in to_two.into_iter().zip(to_three) {
        sim.deliver_held(<[_; 2]>::from(copies).into());
        sim.run_for(election_timeouts(1) / 10);
    }
    assert_eq!([TWO, THREE].map(|node| sim.received(ONE, node, DIRECT_ACK) >= 60), [true, true]);
    assert!(sim.leads(TWO) || sim.leads(THREE));
}

fn a_follower_takes_a_snapshot_beyond_the_commit_index_of_its_leader<P: MessageNames>() {
    let mut config = with_option();
    config.snapshots.tail_entries = 0;
    let (mut sim, _) = with_put_in_flight::<P>(config);
    sim.write(TWO);
    sync_and_acknowledge_to_two(&mut sim, ONE);
    sim.isolate(ONE);
    sim.take_snapshot(TWO);
    assert!(sim.leads(ONE) && sim.world.trimmed_through(TWO) > sim.commit(ONE));
    sim.isolate(THREE);
    sim.world.restore_link(ONE, TWO);
    sim.world.restore_link(TWO, ONE);
    sim.commits_write(ONE);
    // A Multi-Paxos leader learns the put from that snapshot, and steps down.
    assert!(sim.leads(ONE) || P::FAMILY == Family::Paxos && sim.installed(ONE) == 1);
    assert_eq!(sim.value(ONE, "k").as_deref(), Some("x"));
}

/// A node that is still in the entry's term would count the copy, although a leader in between may overwrite it (figure 8).
fn a_copy_of_an_earlier_term_is_not_acknowledged() {
    let limits = Limits::default().with(|limits| limits.message_bytes_max = 64);
    let mut config = WorldConfig { limits, ..with_option() };
    // Otherwise the follower would keep the no-op, and write it together with the put.
    config.options.set(&EARLY_APPENDS, OptionValue::Bool(false));
    let (mut sim, put) = with_put_in_flight::<Raft>(config);
    sim.write(TWO);
    [ONE, THREE].into_iter().for_each(|node| sim.crash(node));
    sim.restart(ONE);
    sim.drop_all_packets();
    sim.elect(TWO, &[ONE]);
    while !sim.on_disk(ONE, put) {
        let mut appends = sim.take_packets(TWO, ONE, Raft::APPEND);
        assert!(!appends.is_empty() && sim.in_flight(ONE, THREE, DIRECT_ACK) == 0);
        sim.deliver_held(vec![appends.remove(0)]);
        sim.write(ONE);
        sim.deliver(ONE, TWO);
    }
    assert!(sim.last(ONE) == LogIndex(2) && sim.ballot(ONE).round == 2, "node 1 has the put, but not the no-op");
    assert_eq!(sim.in_flight(ONE, THREE, DIRECT_ACK), 0);
}

/// The old leader has acknowledged another entry at the same index.
fn an_acknowledgement_of_an_earlier_term_does_not_count() {
    let mut sim = Sim::<Raft>::with(WorldConfig { nodes: 5, ..with_option() });
    sim.campaign(ONE);
    sim.stabilize();
    sim.append(ONE, "k", "x");
    sim.write(ONE);
    assert_eq!(sim.deliver_kind(ONE, TWO, DIRECT_ACK), 1);
    sim.drop_all_packets();
    sim.elect(THREE, &[TWO, FOUR]);
    sim.write(THREE);
    sim.deliver(THREE, TWO);
    sim.write(TWO);
    assert!(sim.last(TWO) == sim.last(ONE) && sim.commit(TWO) < sim.last(TWO));
    sim.deliver_kind(THREE, FOUR, Raft::APPEND);
    sync_and_acknowledge_to_two(&mut sim, FOUR);
    assert_eq!(sim.commit(TWO), sim.last(TWO));
}

fn a_read_does_not_wait_for_a_slow_round_in_flight<P: MessageNames>() {
    let mut sim = Sim::<P>::across_regions(WorldConfig::default(), 40);
    for (node, mode) in [(ONE, ReadMode::Index), (TWO, ReadMode::Quorum)] {
        // The reads meet the heartbeats in different phases.
        for _ in 0..5 {
            sim.read_by(node, "k", mode);
            sim.run_for(Duration::from_millis(1));
            let second = sim.read_by(node, "k", mode);
            let latency_ms = sim.latency_ms(second);
            assert!(latency_ms <= 85, "{mode:?}: {latency_ms} ms");
        }
    }
}

fn direct_acknowledgements_survive_random_faults<P: MessageNames>() {
    assert!(run_with::<P>(Regional::DirectAcks, 1..41).members_changed > 0);
}

#[test]
fn direct_acknowledgements_survive_switches() {
    assert!(run_with::<Switching>(Regional::DirectAcks, 1..17).stop_signs > 16);
}
