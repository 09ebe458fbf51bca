//! Logs that are trimmed past the entries that a peer needs.

use std::time::Duration;

use consensus_api::{Limits, LogIndex};
use engine_multipaxos::MultiPaxos;
use simulator::WorldConfig;
use simulator::trace::Event;

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, frequent_snapshots, no_violation};

scenarios! {
    all {
        a_follower_catches_up_on_thousands_of_entries_under_load,
        a_slow_follower_does_not_need_one_snapshot_after_another,
        the_log_is_kept_until_a_peer_continues_from_its_snapshot,
        a_late_append_for_a_trimmed_index_is_ignored,
        a_follower_that_holds_the_trimmed_entries_needs_no_snapshot,
    }
    multi_paxos("Only Multi-Paxos has a prepare phase, whose promises report accepted slots.") {
        a_candidate_behind_the_snapshots_catches_up_before_it_leads,
        a_log_may_be_trimmed_between_a_promise_and_the_request_for_its_values,
        a_slot_that_may_be_undecided_is_never_trimmed,
    }
}

/// Proposes a command every millisecond.
fn load<P: MessageNames>(sim: &mut Sim<P>, ms: u64) {
    for number in 0..ms {
        sim.put(ONE, format!("k{}", number % 50), vec![b'v'; 64]);
        sim.run_for(Duration::from_millis(1));
        if number % 50 == 0 {
            for node in sim.world.ids() {
                no_violation(sim.world.flush_tables(node));
            }
        }
    }
}

fn behind<P: MessageNames>(sim: &Sim<P>) -> u64 {
    let applied = |node| sim.world.applied(node).expect("it runs").0;
    applied(ONE).saturating_sub(applied(THREE))
}

fn a_follower_catches_up_on_thousands_of_entries_under_load<P: MessageNames>() {
    let mut sim =
        Sim::<P>::with_short_logs(WorldConfig { snapshots: frequent_snapshots(300), ..WorldConfig::default() });
    sim.isolate(THREE);
    load(&mut sim, 4000);
    assert!(behind(&sim) > 3900);
    let on_disk = sim.world.disk(ONE).expect("it has one").durable_entries().len();
    assert!(on_disk < 1000, "the log has {on_disk} entries");
    sim.world.restore_links();
    load(&mut sim, 2000);
    assert!((1..=2).contains(&sim.installed(THREE)), "{} installations", sim.installed(THREE));
    assert!(behind(&sim) < 100, "3 is {} entries behind", behind(&sim));
    sim.converges(&[ONE, TWO, THREE]);
    assert!(sim.counts().entries_trimmed > 3000);
}

/// While node 3 receives a snapshot, several newer ones are taken, and the log is trimmed each time.
fn a_slow_follower_does_not_need_one_snapshot_after_another<P: MessageNames>() {
    let mut snapshots = frequent_snapshots(40);
    snapshots.transfer.bytes_per_second = 20_000;
    let mut sim = Sim::<P>::with_short_logs(WorldConfig { snapshots, ..WorldConfig::default() });
    sim.isolate(THREE);
    load(&mut sim, 500);
    sim.world.restore_links();
    let taken = sim.counts().snapshots_taken;
    load(&mut sim, 3000);
    assert!(sim.counts().snapshots_taken > taken + 3, "no snapshot was taken during the transfer");
    assert!((1..=2).contains(&sim.installed(THREE)), "{} installations", sim.installed(THREE));
    assert!(behind(&sim) < 100, "3 is {} entries behind", behind(&sim));
    sim.converges(&[ONE, TWO, THREE]);
}

/// Node 3 is partitioned after it has received its snapshot, for less than the time for which the log is kept.
fn the_log_is_kept_until_a_peer_continues_from_its_snapshot<P: MessageNames>() {
    let mut snapshots = frequent_snapshots(40);
    snapshots.transfer.keep_log_for = Duration::from_secs(5);
    let mut sim = Sim::<P>::with_short_logs(WorldConfig { snapshots, ..WorldConfig::default() });
    sim.isolate(THREE);
    load(&mut sim, 300);
    sim.world.restore_links();
    while sim.installed(THREE) == 0 {
        load(&mut sim, 10);
    }
    load(&mut sim, 5);
    sim.isolate(THREE);
    load(&mut sim, 500);
    assert!(sim.world.trimmed_through(ONE) <= sim.world.applied(THREE).expect("it runs"));
    sim.world.restore_links();
    load(&mut sim, 500);
    assert_eq!(sim.installed(THREE), 1, "node 3 needed another snapshot");
    sim.converges(&[ONE, TWO, THREE]);
}

/// A duplicate append arrives at node 2 after node 2 has trimmed that entry.
fn a_late_append_for_a_trimmed_index_is_ignored<P: MessageNames>() {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    let x = sim.append(ONE, "k", "x");
    assert_eq!(sim.duplicate(ONE, TWO, P::APPEND), 1);
    let mut copies = sim.take_packets(ONE, TWO, P::APPEND);
    let late = copies.split_off(1);
    sim.deliver_held(copies);
    sim.run(1);
    assert!(sim.acknowledged(x));
    sim.take_snapshot(TWO);
    let base = sim.world.trimmed_through(TWO);
    assert!(base >= sim.world.acknowledged_at(x).expect("it is"));

    sim.deliver_held(late);
    sim.run(1);
    assert!(!sim.on_disk(TWO, x), "a trimmed entry was written again");
    sim.commits_write(ONE);
    sim.converges(&[ONE, TWO, THREE]);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("x"));
}

/// The leader trims its log before node 3 hears that the entries are committed.
fn a_follower_that_holds_the_trimmed_entries_needs_no_snapshot<P: MessageNames>() {
    for appends_more in [false, true] {
        let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
        let ids = ["x", "y"].map(|letter| sim.append(ONE, "k", letter));
        sim.deliver(ONE, THREE);
        sim.world.cut(ONE, THREE);
        sim.disconnect(TWO, THREE);
        sim.run_for(Duration::from_millis(10));
        sim.take_snapshot(ONE);
        assert!(ids.iter().all(|id| sim.on_disk(THREE, *id) && !sim.on_disk(ONE, *id)), "node 1 has not trimmed");
        assert_eq!(sim.value(THREE, "k"), None, "node 3 knows the commit index");
        sim.world.restore_link(ONE, THREE);
        if appends_more {
            sim.append(ONE, "other", ".");
        }
        sim.converges(&[ONE, TWO, THREE]);
        assert_eq!(sim.installed(THREE), 0);
    }
}

/// Node 3 campaigns, and node 2 has trimmed everything that node 3 lacks. Node 2 must not answer that it has accepted
/// nothing there.
fn a_candidate_behind_the_snapshots_catches_up_before_it_leads() {
    let mut sim = Sim::<MultiPaxos>::with_short_logs(WorldConfig::default());
    sim.isolate(THREE);
    for _ in 0..30 {
        sim.append(ONE, "k", "x");
        // Long enough for node 2 to know that it is committed.
        sim.run_for(Duration::from_millis(15));
    }
    sim.take_snapshot(TWO);
    let base = sim.world.trimmed_through(TWO);
    sim.crash(ONE);
    sim.world.restore_links();
    while !sim.leads(THREE) {
        sim.campaign(THREE);
        sim.run_for(Duration::from_millis(100));
    }
    assert!(sim.installed(THREE) > 0 && sim.world.applied(THREE) >= Some(base), "node 3 leads before it has caught up");
    let promises = sim.received_messages(TWO, THREE, MultiPaxos::VOTE);
    let says = format!("chosen={base}");
    assert!(promises.iter().any(|promise| promise.contains(&says)), "{promises:?}");
    let wanted = |event: &Event| matches!(event, Event::SnapshotRequested(TWO, to) if to.to == THREE);
    assert!(sim.history().iter().any(wanted), "node 2 has not sent a snapshot");
    sim.commits_write(THREE);
    sim.converges(&[TWO, THREE]);
    assert_eq!(sim.value(THREE, "k"), Some("x".repeat(30)));
}

/// Each page of node 2's promise holds one entry. After the first page, node 2 trims the entry that node 3 requests
/// next.
fn a_log_may_be_trimmed_between_a_promise_and_the_request_for_its_values() {
    let limits = Limits::default().with(|limits| limits.message_bytes_max = 64);
    let mut sim = Sim::<MultiPaxos>::with_short_logs(WorldConfig { limits, ..WorldConfig::default() });
    sim.isolate(THREE);
    for _ in 0..10 {
        sim.append(ONE, "k", "x");
        sim.run_for(Duration::from_millis(20));
    }
    sim.run(1);
    let before = sim.world.applied(THREE).expect("it runs");
    sim.crash(ONE);
    sim.drop_all_packets();
    sim.world.restore_links();
    sim.campaign(THREE);
    sim.write(THREE);
    assert_eq!(sim.deliver_kind(THREE, TWO, MultiPaxos::VOTE_REQUEST), 1);
    sim.write(TWO);
    assert_eq!(sim.in_flight(TWO, THREE, MultiPaxos::VOTE), 1);
    no_violation(sim.world.flush_tables(TWO));
    sim.world.request_snapshot(TWO);
    sim.run_internal();
    sim.write(TWO);
    let base = sim.world.trimmed_through(TWO);
    assert!(base > LogIndex(before.0 + 2), "node 2 has not trimmed the requested entry");

    sim.elects_leader_within(10);
    let pages = sim.received_messages(TWO, THREE, MultiPaxos::VOTE);
    assert!(pages[0].contains("values=[] chosen=10"), "the candidate needs no value of node 2: {pages:?}");
    sim.commits_write(THREE);
    sim.converges(&[TWO, THREE]);
    assert_eq!(sim.value(THREE, "k"), Some("x".repeat(10)));
}

/// Node 2 has accepted a slot and does not know that it is chosen. No snapshot may trim it.
fn a_slot_that_may_be_undecided_is_never_trimmed() {
    let mut sim =
        Sim::<MultiPaxos>::with_short_logs(WorldConfig { snapshots: frequent_snapshots(1), ..WorldConfig::default() });
    sim.append(ONE, "k", "x");
    sim.run(1);
    sim.world.cut(TWO, ONE);
    sim.isolate(THREE);
    let open = sim.append(ONE, "k", "y");
    sim.run_for(Duration::from_millis(30));
    let accepted = sim.index_on_disk(TWO, open).expect("2 has accepted it");
    for _ in 0..3 {
        sim.take_snapshot(TWO);
    }
    assert!(sim.world.trimmed_through(TWO) > LogIndex::ZERO, "nothing was trimmed");
    assert_eq!(sim.index_on_disk(TWO, open), Some(accepted));
    sim.world.restore_links();
    sim.converges(&[ONE, TWO, THREE]);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("xy"));
}
