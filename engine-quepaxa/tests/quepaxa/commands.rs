//! Hedged commands and reads.

use consensus_api::{Engine, Entry, Input, LogIndex, OptionValue, Payload, ReadMode, ReadReady, Rejection, Role};
use engine_quepaxa::QuePaxaProtocol;
use engine_quepaxa::message::Body;
use engine_quepaxa::options::HEDGING_DELAY_US;
use testkit::node::members;

use crate::common::*;

#[test]
fn a_command_that_is_decided_twice_takes_effect_once_also_after_a_restart() {
    let mut cluster = three_voters();
    cluster.node(2).propose(1);
    let late = cluster.node(2).sent_to(1);
    cluster.run(DELAY_MS);
    assert_eq!(cluster.node(3).applied, LogIndex(2));
    cluster.node(3).restart(0);
    // Node 1 would not propose the command again, but the next leader does not know of the first copy.
    cluster.run(15);
    cluster.node(3).step(Input::Campaign);
    cluster.run(15);
    late.into_iter().for_each(|forward| cluster.node(3).receive(2, forward));
    cluster.run(15);
    for id in 1..=3 {
        let node = cluster.node(id);
        assert_eq!(node.applied, LogIndex(4));
        assert_eq!(node.disk.entries[&LogIndex(4)].payload.request_id(), Some(request(2, 1)));
    }
    assert_eq!((cluster.slots_of(request(2, 1)), cluster.payload(4)), (vec![2], &Payload::Noop));
}

#[test]
fn a_leader_proposes_a_backlog_in_slices_that_wait_for_no_sync() {
    let mut cluster = three_voters();
    (1..=1000).for_each(|sequence| cluster.node(2).propose(sequence));
    let forwards = cluster.node(2).sent_to(1).into_iter();
    let values = forwards.flat_map(|it| if let Body::Forward(values) = it.body { values } else { Vec::new() });
    let mut leader = cluster.into_node(1);
    leader.receive(2, message(Body::Forward(values.collect())));
    for proposed in [256, 512, 768] {
        assert_eq!(leader.last(), 1 + proposed);
        assert!(leader.engine.deadline().since(leader.now).as_millis() < 1);
        leader.tick(0);
    }
    assert_eq!(leader.last(), 1 + 1000);
}

#[test]
fn the_adaptive_delay_does_not_grow_with_hedges() {
    let mut cluster = three_voters_with(|config| config.options.set(&HEDGING_DELAY_US, OptionValue::Number(0)));
    cluster.loses = Box::new(|_, _, message| matches!(message.body, Body::Forward(..)));
    for sequence in 1..=20 {
        cluster.node(2).propose(sequence);
        // The delay is a heartbeat interval at first. The steps take no time, so it then has its minimum.
        cluster.run(if sequence == 1 { 10 } else { 1 });
        assert_eq!(cluster.slots_of(request(2, sequence)).len(), 1, "command {sequence}");
    }
}

#[test]
fn the_adaptive_delay_follows_a_sync_in_progress() {
    let mut node =
        three_voters_with(|config| config.options.set(&HEDGING_DELAY_US, OptionValue::Number(0))).into_node(2);
    node.propose(1);
    node.tick(20);
    assert!(last_request(&node, 2).is_some() && !node.unsynced.is_empty());
    node.propose(2);
    node.tick(40);
    assert!(last_request(&node, 3).is_none());
}

#[test]
fn the_adaptive_delay_does_not_grow_with_a_slow_fetch() {
    let mut node =
        three_voters_with(|config| config.options.set(&HEDGING_DELAY_US, OptionValue::Number(0))).into_node(2);
    let delay_ms = |node: &mut QuePaxaNode, sequence| {
        node.propose(sequence);
        let is_hedged_after_1_ms = |_: &u64| {
            node.tick(1);
            node.sync();
            last_request(node, 1 + sequence).is_some()
        };
        (1..50).find(is_hedged_after_1_ms).unwrap()
    };
    let before = delay_ms(&mut node, 1);
    let mut decided = message(Body::Decided(EPOCH, Default::default()));
    decided.progress.decided_through = LogIndex(2);
    node.receive(1, decided);
    node.tick(40);
    node.receive(1, learned(2, value(2)));
    node.sync();
    assert_eq!(node.commit(), 2);
    assert!(delay_ms(&mut node, 2) <= before);
}

#[test]
fn an_isolated_node_rejects_commands_and_reads() {
    for id in [1, 2] {
        let mut cluster = three_voters();
        cluster.paused.extend((1..=3).filter(|other| *other != id));
        cluster.run(120);
        let node = cluster.node(id);
        node.propose(1);
        node.step(Input::Read { id: request(id, 2), mode: ReadMode::Index });
        assert_eq!(node.rejections(), [Rejection::NoLeader, Rejection::NoLeader], "node {id}");
    }
}

#[test]
fn a_read_waits_for_a_slot_that_only_the_failed_leader_knew_to_be_decided() {
    for (reader, cache_bytes_max) in [(2, 1 << 20), (3, 1 << 20), (2, 0), (3, 0)] {
        let mut cluster = three_voters_with(|config| config.limits.cache_bytes_max = cache_bytes_max);
        cluster.paused = [2].into();
        cluster.loses = Box::new(|_, _, message| matches!(&message.body, Body::RecordRun(run) if run.is_empty()));
        cluster.node(1).propose(1);
        cluster.settle();
        assert_eq!([1, 2, 3].map(|id| cluster.node(id).commit()), [2, 1, 1]);
        cluster.paused = [1].into();
        let id = request(reader, 1);
        cluster.node(reader).step(Input::Read { id, mode: ReadMode::Quorum });
        cluster.run(2 * DELAY_MS);
        assert_eq!(cluster.node(reader).reads_ready, [ReadReady { id, index: LogIndex(2) }]);
        assert_eq!(cluster.node(reader).applied, LogIndex(2));
    }
}

#[test]
fn a_command_takes_effect_once_although_its_origin_is_removed_and_added_again() {
    let mut cluster = cluster_of::<QuePaxaProtocol>(&members(0, &[1, 2, 3], &[4]), |_| {});
    cluster.loses = Box::new(|_, to, _| to == 4);
    cluster.node(4).propose(1);
    cluster.settle();
    for (version, learners) in [(0, &[][..]), (1, &[4][..])] {
        cluster.node(1).change(version + 1, members(version, &[1, 2, 3], learners));
        cluster.settle();
    }
    assert_eq!(cluster.node(1).membership(), members(2, &[1, 2, 3], &[4]));
    // The origin hears the leader of the new epoch before it can fetch the decision.
    cluster.loses = Box::new(|_, _, message| matches!(message.body, Body::Learned(_)));
    cluster.run(15);
    cluster.loses = Box::new(|_, _, _| false);
    cluster.run(100);
    assert_eq!((cluster.node(4).commit(), cluster.slots_of(request(4, 1))), (5, vec![2]));
    assert_eq!(cluster.node(1).disk.entries[&LogIndex(5)].payload.request_id(), Some(request(4, 1)), "the copy");
}

#[test]
fn a_node_without_a_link_to_the_leader_forwards_through_a_peer() {
    let mut cluster = three_voters();
    cluster.cut_links = [(1, 3)].into();
    cluster.run(150);
    assert_eq!((cluster.node(1).role(), cluster.node(3).status().leader), (Role::Leader, None));
    cluster.node(3).propose(1);
    cluster.settle();
    assert_eq!(cluster.slots_of(request(3, 1)), [2]);
    assert_eq!(cluster.node(1).disk.entries[&LogIndex(2)].ballot, EPOCH, "the leader has proposed the command");
    cluster.run(15);
    assert_eq!(cluster.node(3).applied, LogIndex(2));
}

#[test]
fn a_backlog_that_exceeds_the_memory_of_the_recorders_needs_no_repeated_request() {
    // Without a cache, every entry that is not durable counts against the limit.
    let mut cluster = three_voters_with(|config| {
        (config.limits.uncommitted_bytes_max, config.limits.cache_bytes_max) = (20 * Entry::FLAT_BYTES, 0);
    });
    cluster.paused.insert(1);
    cluster.node(2).receive(3, record(100, 4, proposal(5, 3)));
    cluster.node(2).propose(1);
    cluster.run(DELAY_MS);
    assert_eq!(cluster.slots_of(request(2, 1)), [101]);
}

#[test]
fn the_commands_of_a_busy_leader_do_not_displace_a_forwarded_command() {
    let mut cluster = three_voters_with(|config| config.limits.uncommitted_entries_max = 2);
    // These two commands of node 3 take the open slots, so the leader's own commands fill its queue.
    for (origin, sequences) in [(3, 1..=2), (1, 1..=2), (2, 1..=1)] {
        sequences.for_each(|sequence| cluster.node(origin).propose(sequence));
        if origin != 1 {
            cluster.node(origin).sent_to(1).into_iter().for_each(|forward| cluster.node(1).receive(origin, forward));
        }
    }
    cluster.settle();
    assert_eq!(cluster.slots_of(request(2, 1)), [6], "the command has waited for a hedge");
}
