//! Sessions: each request is executed once and every copy gets the same reply, across lost messages, leader changes and
//! snapshots. Nothing is executed in an expired session.

use std::time::Duration;

use consensus_api::{Limits, NodeId};
use engine_quepaxa::QuePaxa;
use kv_machine::{Reply, SessionTag};
use simulator::WorldConfig;
use simulator::world::Survivors;

use super::sim::sessions::{SESSION, numbered};
use super::sim::{MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        a_retry_after_a_leader_change_or_a_snapshot_gets_the_first_reply,
        every_leader_rejects_requests_of_an_expired_session,
        sessions_do_not_expire_without_a_leader,
        a_pause_of_the_only_node_expires_no_session,
        a_restart_keeps_data_and_replies_consistent,
        reordered_and_duplicated_requests_are_executed_once,
        a_late_copy_of_an_acknowledged_request_is_not_executed,
    }
}

/// The shortest lifetime of a session without requests.
const SHORT: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(60);

/// Partitions a node. The others trim the entries that it misses when they take snapshots.
fn cut_off<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) {
    no_violation(sim.world.flush_tables(node));
    sim.isolate(node);
}

/// Node 1 crashes, node 2 leads, and node 3 gets a snapshot.
fn restore_from_snapshot<P: MessageNames>(sim: &mut Sim<P>) {
    for _ in 0..5 {
        sim.append(ONE, "other", ".");
        sim.run_for(Duration::from_millis(5));
    }
    sim.take_snapshot(ONE);
    sim.take_snapshot(TWO);
    sim.crash(ONE);
    sim.world.restore_links();
    sim.campaign(TWO);
    sim.run(3);
    assert!(sim.leads(TWO) && sim.installed(THREE) > 0, "node 3 got no snapshot");
}

fn make_leader<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) {
    sim.campaign(node);
    sim.run_for(Duration::from_millis(100));
    assert!(sim.leads(node));
}

/// The reply to a write is lost. The client retries at a new leader, and at one that knows the write only from a
/// snapshot.
fn a_retry_after_a_leader_change_or_a_snapshot_gets_the_first_reply<P: MessageNames>() {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    sim.open_session(ONE, LONG);
    cut_off(&mut sim, THREE);
    let lost = sim.append_in_session(ONE, numbered(1), "x");
    assert!(matches!(lost, Reply::Written { version: 1, .. }), "{lost:?}");
    restore_from_snapshot(&mut sim);

    assert_eq!(sim.append_in_session(TWO, numbered(1), "x"), lost);
    make_leader(&mut sim, THREE);
    assert_eq!(sim.append_in_session(THREE, numbered(1), "x"), lost);
    assert_eq!(sim.counts().duplicates, 2);
    assert!(matches!(sim.append_in_session(THREE, numbered(2), "y"), Reply::Written { version: 2, .. }));
    sim.restart(ONE);
    sim.converges(&[ONE, TWO, THREE]);
    assert_eq!(sim.value(ONE, "k").as_deref(), Some("xy"));
}

/// A session expires. Every leader rejects a retry, whether or not the first attempt was executed, and rejects
/// renewing the session, even if it knows the session only from a snapshot.
fn every_leader_rejects_requests_of_an_expired_session<P: MessageNames>() {
    for was_done in [true, false] {
        let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
        sim.open_session(ONE, SHORT);
        if was_done {
            sim.append_in_session(ONE, numbered(1), "x");
        }
        cut_off(&mut sim, THREE);
        sim.run_for(SHORT * 2);
        assert!(sim.counts().ticks > 0, "there were no ticks");
        assert_eq!(sim.append_in_session(ONE, numbered(1), "x"), Reply::SessionExpired);
        restore_from_snapshot(&mut sim);
        assert_eq!(sim.append_in_session(TWO, numbered(1), "x"), Reply::SessionExpired);
        make_leader(&mut sim, THREE);
        assert_eq!(sim.append_in_session(THREE, numbered(1), "x"), Reply::SessionExpired);
        assert_eq!(sim.keep_alive(THREE), Reply::SessionExpired);
        sim.restart(ONE);
        sim.converges(&[ONE, TWO, THREE]);
        assert_eq!(sim.value(ONE, "k").as_deref(), was_done.then_some("x"));
    }
}

/// Without a leader no client can keep its session alive, so the log time advances only a little.
fn sessions_do_not_expire_without_a_leader<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 1);
    let ttl = SHORT * 10;
    sim.open_session(ONE, ttl);
    let done = sim.append_in_session(ONE, numbered(1), "x");
    for node in [ONE, TWO, THREE] {
        sim.isolate(node);
    }
    sim.run_for(ttl * 6);
    assert!(!sim.leads(ONE), "node 1 leads without a quorum");
    sim.world.restore_links();
    let leader = sim.elects_leader_within(8);
    assert_eq!(sim.append_in_session(leader, numbered(1), "x"), done);
    assert!(matches!(sim.append_in_session(leader, numbered(2), "y"), Reply::Written { .. }));
    assert_eq!(sim.value(leader, "k").as_deref(), Some("xy"));
}

fn a_pause_of_the_only_node_expires_no_session<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(1, 1);
    let ttl = SHORT * 10;
    sim.open_session(ONE, ttl);
    sim.world.pause(ONE);
    sim.run_for(ttl * 6);
    sim.world.resume(ONE);
    sim.run_for(ttl / 2);
    assert!(matches!(sim.keep_alive(ONE), Reply::KeptAlive { .. }));
}

/// Node 3 misses the readings of the leader's clock, so its hedged renewal has an old timestamp. The world checks that
/// the session does not end early.
#[test]
fn a_hedged_renewal_with_an_old_timestamp_lasts_its_time_to_live() {
    let ttl = SHORT * 16;
    for silence in (1..=8).map(|quarters| SHORT * quarters / 4) {
        let mut sim = Sim::<QuePaxa>::running_under_one(3, 1);
        sim.open_session(ONE, ttl);
        sim.disconnect(ONE, THREE);
        sim.run_for(silence);
        // Node 2 would pass the renewal on, and the leader would give it a new timestamp.
        sim.disconnect(ONE, TWO);
        assert!(matches!(sim.keep_alive(THREE), Reply::KeptAlive { .. }));
        sim.world.restore_links();
        sim.run_for(ttl + SHORT * 2);
        assert_eq!(sim.keep_alive(THREE), Reply::SessionExpired, "after {silence:?}");
    }
}

/// A crash loses some of the applied batches. Lost requests are executed again, and the others are answered from the
/// table.
/// Until then followers know that an entry is committed.
const COMMIT_NOTICE: Duration = Duration::from_millis(15);

fn a_restart_keeps_data_and_replies_consistent<P: MessageNames>() {
    const LETTERS: [&str; 4] = ["a", "b", "c", "d"];
    for (node, kept) in [ONE, TWO].into_iter().flat_map(|node| (0..=LETTERS.len()).map(move |kept| (node, kept))) {
        let mut sim = Sim::<P>::led_by_one(3, Limits::default());
        let opened = sim.request_open(ONE, LONG);
        sim.run_for(COMMIT_NOTICE);
        assert!(matches!(sim.reply(opened), Reply::SessionOpened { .. }));
        no_violation(sim.world.flush_tables(node));
        let mut first = Vec::new();
        for (number, letter) in (1..).zip(LETTERS) {
            let id = sim.append_as(ONE, numbered(number), letter);
            sim.run_for(COMMIT_NOTICE);
            first.push(sim.reply(id));
        }
        assert_eq!(sim.world.unsynced_data(node).batches, LETTERS.len());
        no_violation(sim.world.crash(node, Survivors { writes: 0, batches: kept, incoming: true }));
        assert_eq!(sim.value(node, "k").unwrap_or_default(), LETTERS[..kept].concat());

        sim.restart(node);
        sim.run(6);
        sim.converges(&[ONE, TWO, THREE]);
        for ((number, letter), reply) in (1..).zip(LETTERS).zip(first) {
            let again = sim.append_as(node, numbered(number), letter);
            sim.stabilize();
            assert_eq!(sim.reply(again), reply, "{letter} after a crash that left {kept} batches");
        }
        assert_eq!(sim.value(node, "k"), Some(LETTERS.concat()), "after a crash that left {kept} batches");
        sim.converges(&[ONE, TWO, THREE]);
    }
}

/// Eight requests are in flight at once, each sent to two nodes.
fn reordered_and_duplicated_requests_are_executed_once<P: MessageNames>() {
    let mut sim = Sim::<P>::running_under_one(3, 3);
    sim.open_session(TWO, LONG);
    let order = [5, 2, 8, 1, 7, 3, 6, 4];
    let mut asked = Vec::new();
    for (number, nodes) in order.into_iter().zip([[ONE, TWO], [THREE, ONE], [TWO, THREE]].into_iter().cycle()) {
        asked.push((number, nodes.map(|node| sim.append_as(node, numbered(number), &number.to_string()))));
    }
    sim.run(1);
    for (number, ids) in asked {
        let [one, other] = ids.map(|id| sim.reply(id));
        assert!(matches!(one, Reply::Written { .. }) && one == other, "{number}: {one:?}, {other:?}");
    }
    let mut value = sim.value(ONE, "k").expect("is written").into_bytes();
    value.sort_unstable();
    assert_eq!(value, b"12345678");
    assert_eq!(sim.counts().duplicates, 8);
}

/// The client gives up request 1 and acknowledges it with request 2. Then a late copy of request 1 arrives.
fn a_late_copy_of_an_acknowledged_request_is_not_executed<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let opened = sim.request_open(ONE, LONG);
    sim.stabilize();
    sim.reply(opened);
    let given_up = sim.append_as(THREE, numbered(1), "x");
    let late = sim.take_packets(THREE, ONE, P::FORWARD);
    assert_eq!(late.len(), 1);
    let next = sim.append_as(TWO, SessionTag { session: SESSION, number: 2, acked_below: 2 }, "y");
    sim.stabilize();
    assert!(matches!(sim.reply(next), Reply::Written { .. }));
    sim.deliver_held(late);
    sim.stabilize();
    assert_eq!(sim.reply(given_up), Reply::Forgotten);
    assert_eq!(sim.value(ONE, "k").as_deref(), Some("y"));
    assert_eq!(sim.counts().forgotten, 1);
}
