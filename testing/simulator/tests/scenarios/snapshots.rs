//! Snapshot transfers and installations: old, duplicated, concurrent and damaged snapshots, and crashes at every step.

use std::time::Duration;

use consensus_api::{LogIndex, NodeId};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use simulator::faults::plan::{CrashPoint, Fault, FaultKind, Target};
use simulator::trace::Event;
use simulator::{SimulatedEngine, WorldConfig};

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        a_duplicate_proposal_after_a_leader_change_and_a_snapshot_is_applied_once,
        a_snapshot_older_than_the_applied_index_is_ignored,
        a_transfer_tolerates_lost_duplicated_and_reordered_chunks,
        the_newer_of_two_concurrent_snapshots_remains,
        a_crash_of_the_receiver_leaves_the_old_state_or_the_new_one,
        a_crash_of_the_sender_leads_to_another_transfer,
        a_crash_before_the_installation_keeps_the_vote_and_the_old_state,
        a_node_without_space_for_a_snapshot_keeps_running,
        a_snapshot_is_received_once_there_is_space,
        a_corrupt_snapshot_is_rejected_and_another_one_fetched,
        a_corrupted_chunk_is_sent_again,
        a_slow_transfer_outlasts_newer_snapshots,
    }
    raft("Only in Raft do the entries above a snapshot depend on its last entry.") {
        entries_above_a_snapshot_with_another_last_entry_are_removed,
        matching_entries_above_a_snapshot_are_kept,
    }
    multi_paxos("Only in Multi-Paxos do the values of an earlier leader stay valid above a gap.") {
        accepted_slots_above_a_snapshot_are_kept,
    }
}

/// Node 3 has missed this many appends of "x", and the other nodes have trimmed them.
fn behind_snapshots<P: MessageNames>(config: WorldConfig, entries: usize) -> Sim<P> {
    let mut sim = Sim::<P>::with_short_logs(config);
    no_violation(sim.world.flush_tables(THREE));
    sim.isolate(THREE);
    for _ in 0..entries {
        sim.append(ONE, "k", "x");
        sim.run_for(Duration::from_millis(5));
    }
    sim.take_snapshot(ONE);
    sim.take_snapshot(TWO);
    let applied = sim.world.applied(THREE).expect("it runs");
    assert!(sim.world.trimmed_through(ONE) > applied && sim.world.trimmed_through(TWO) > applied);
    sim
}

/// As [`behind_snapshots`], without faults.
fn behind<P: MessageNames>() -> Sim<P> {
    behind_snapshots(WorldConfig::default(), 20)
}

fn ends_with<P: MessageNames>(sim: &mut Sim<P>, value: &str) {
    sim.converges(&[ONE, TWO, THREE]);
    for node in [ONE, TWO, THREE] {
        assert_eq!(sim.value(node, "k").as_deref(), Some(value), "at {node}");
    }
}

/// Node 3 forwards an append to node 1. A duplicate arrives after node 3 was restored from a snapshot with its effect,
/// and node 1 has crashed and leads again.
fn a_duplicate_proposal_after_a_leader_change_and_a_snapshot_is_applied_once<P: MessageNames>() {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    let x = sim.append(THREE, "k", "x");
    assert_eq!(sim.duplicate(THREE, ONE, P::FORWARD), 1);
    let mut copies = sim.take_packets(THREE, ONE, P::FORWARD);
    assert_eq!(copies.len(), 2);
    let late = copies.split_off(1);
    sim.deliver_held(copies);
    sim.isolate(THREE);
    sim.run(1);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("x"));
    assert!(!sim.acknowledged(x), "node 3 received the reply");

    sim.take_snapshot(TWO);
    sim.crash(ONE);
    sim.world.restore_links();
    sim.campaign(TWO);
    sim.run(3);
    assert_eq!(sim.value(THREE, "k").as_deref(), Some("x"));
    assert!(sim.installed(THREE) > 0, "node 3 got no snapshot");
    sim.restart(ONE);
    sim.run(1);
    sim.campaign(ONE);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim.deliver_held(late);
    sim.commits_write(ONE);
    ends_with(&mut sim, "x");
}

/// Node 2 offers an older snapshot than the one that node 3 has installed.
fn a_snapshot_older_than_the_applied_index_is_ignored<P: MessageNames>() {
    let mut sim = behind::<P>();
    sim.append(ONE, "k", "y");
    sim.run(1);
    sim.take_snapshot(ONE);
    sim.world.restore_link(ONE, THREE);
    sim.world.restore_link(THREE, ONE);
    sim.run(3);
    let (applied, installed) = (sim.world.applied(THREE).expect("it runs"), sim.installed(THREE));
    assert!(installed > 0 && sim.world.kept_snapshots(TWO)[0].position.index < applied);

    sim.world.restore_links();
    for _ in 0..2 {
        no_violation(sim.world.offer_snapshot(TWO, THREE));
        sim.run(1);
    }
    let responses =
        |event: &Event| matches!(event, Event::TransferReceived(THREE, TWO, words) if words.starts_with("Installed"));
    assert!(sim.history().iter().any(responses), "node 3 got no offer");
    assert_eq!(sim.installed(THREE), installed);
    assert!(sim.world.applied(THREE).expect("it runs") >= applied);
    ends_with(&mut sim, &("x".repeat(20) + "y"));
}

fn a_transfer_tolerates_lost_duplicated_and_reordered_chunks<P: MessageNames>() {
    let mut sim = behind::<P>();
    let mut links = sim.links();
    (links.loss_permille, links.duplicate_permille, links.tail_mean_us) = (100, 1000, 5_000);
    sim.world.set_links(links);
    sim.world.restore_links();
    sim.run(6);
    assert_eq!(sim.installed(THREE), 1);
    sim.world.set_links(simulator::world::LinkFaults { loss_permille: 0, ..links });
    ends_with(&mut sim, &"x".repeat(20));
}

/// Nodes 1 and 2 offer their snapshots at the same time. That of node 2 is newer.
fn the_newer_of_two_concurrent_snapshots_remains<P: MessageNames>() {
    let mut sim = behind::<P>();
    sim.append(ONE, "k", "y");
    sim.run(1);
    sim.take_snapshot(TWO);
    let [one, two] = [ONE, TWO].map(|node| sim.world.kept_snapshots(node)[0].position.index);
    assert!(two > one);
    sim.world.restore_links();
    no_violation(sim.world.offer_snapshot(ONE, THREE));
    no_violation(sim.world.offer_snapshot(TWO, THREE));
    sim.run(4);
    no_violation(sim.world.offer_snapshot(TWO, THREE));
    sim.run(4);
    assert!((1..=2).contains(&sim.installed(THREE)));
    assert!(sim.world.applied(THREE) >= Some(two));
    ends_with(&mut sim, &("x".repeat(20) + "y"));
}

/// Crashes the receiver at each step. The part that it has received may or may not survive.
fn a_crash_of_the_receiver_leaves_the_old_state_or_the_new_one<P: MessageNames>() {
    use CrashPoint::{AfterChunkReceived, AfterInstallReported, AfterTablesReplaced, AfterTrim, BeforeInstall};
    for moment in [AfterChunkReceived, BeforeInstall, AfterTablesReplaced, AfterTrim, AfterInstallReported] {
        for seed in 0..6 {
            let mut sim = behind::<P>();
            let old = sim.world.applied(THREE).expect("it runs");
            let new = sim.world.kept_snapshots(ONE)[0].position.index;
            let fault = sim.inject(Fault::Crash(Target::Node(THREE), moment), seed);
            sim.world.restore_links();
            sim.run(3);
            assert!(!sim.world.is_up(THREE), "{moment}: node still runs");
            let is_swapped = !matches!(moment, AfterChunkReceived | BeforeInstall);
            assert_eq!(sim.installed(THREE), u64::from(is_swapped), "{moment}");
            no_violation(sim.world.remove_fault(&fault));
            let found = sim.world.applied(THREE).expect("it runs again");
            assert_eq!(found, if is_swapped { new } else { old }, "{moment}: wrong applied index");
            ends_with(&mut sim, &"x".repeat(20));
        }
    }
}

fn a_crash_of_the_sender_leads_to_another_transfer<P: MessageNames>() {
    use CrashPoint::{AfterChunkSent, AfterSnapshotTaken, AfterTrim};
    for moment in [AfterSnapshotTaken, AfterTrim, AfterChunkSent] {
        let mut sim = behind::<P>();
        let fault = sim.inject(Fault::Crash(Target::Node(ONE), moment), 1);
        sim.append(ONE, "k", "y");
        sim.run_for(Duration::from_millis(20));
        sim.take_snapshot(ONE);
        sim.world.restore_links();
        sim.run(2);
        assert!(!sim.world.is_up(ONE), "{moment}: node still runs");
        no_violation(sim.world.remove_fault(&fault));
        sim.elects_leader_within(10);
        assert!(sim.installed(THREE) > 0, "{moment}");
        ends_with(&mut sim, &("x".repeat(20) + "y"));
    }
}

/// Node 3 crashes after it has stored a vote of a later epoch, and before it installs that leader's snapshot.
fn a_crash_before_the_installation_keeps_the_vote_and_the_old_state<P: MessageNames>() {
    let mut sim = behind::<P>();
    let (applied, before) = (sim.world.applied(THREE).expect("it runs"), sim.ballot_on_disk(THREE));
    let fault = sim.inject(Fault::Crash(Target::Node(THREE), CrashPoint::BeforeInstall), 3);
    sim.world.restore_links();
    sim.campaign(TWO);
    sim.run(4);
    assert!(!sim.world.is_up(THREE));
    let promised = sim.ballot_on_disk(THREE);
    assert!(promised > before, "node 3 has not voted");
    no_violation(sim.world.remove_fault(&fault));
    // A vote in the log is a register, which does not change the node's ballot.
    let vote = if P::LOG_NAMES_LEADER { sim.ballot_on_disk(THREE) } else { sim.ballot(THREE) };
    assert_eq!((sim.world.applied(THREE), vote), (Some(applied), promised));
    ends_with(&mut sim, &"x".repeat(20));
    assert!(sim.ballot_on_disk(THREE) >= promised);
}

fn a_node_without_space_for_a_snapshot_keeps_running<P: MessageNames>() {
    let mut sim = behind::<P>();
    let kept = sim.world.kept_snapshots(ONE);
    let fault = sim.inject(Fault::NoSnapshotSpace(Target::Node(ONE)), 1);
    sim.append(ONE, "k", "y");
    sim.run(1);
    sim.world.request_snapshot(ONE);
    sim.run(1);
    assert_eq!((sim.counts().of(FaultKind::NoSnapshotSpace), sim.world.kept_snapshots(ONE)), (1, kept.clone()));
    sim.commits_write(ONE);
    no_violation(sim.world.remove_fault(&fault));
    sim.world.request_snapshot(ONE);
    sim.run(1);
    assert!(sim.world.kept_snapshots(ONE)[0].position.index > kept[0].position.index);
    sim.world.restore_links();
    ends_with(&mut sim, &("x".repeat(20) + "y"));
}

fn a_snapshot_is_received_once_there_is_space<P: MessageNames>() {
    let mut sim = behind::<P>();
    let applied = sim.world.applied(THREE);
    let fault = sim.inject(Fault::NoSnapshotSpace(Target::Node(THREE)), 1);
    sim.world.restore_links();
    sim.run(4);
    assert_eq!((sim.counts().of(FaultKind::NoSnapshotSpace), sim.installed(THREE)), (1, 0));
    assert!(sim.world.is_up(THREE) && sim.world.applied(THREE) == applied, "the old state remains");
    sim.commits_write(ONE);
    no_violation(sim.world.remove_fault(&fault));
    sim.run(2);
    assert_eq!(sim.installed(THREE), 1);
    ends_with(&mut sim, &"x".repeat(20));
}

/// The stored snapshot is corrupt, so the sender's chunk checksums match. The receiver detects the damage at the end.
fn a_corrupt_snapshot_is_rejected_and_another_one_fetched<P: MessageNames>() {
    let mut sim = behind::<P>();
    for node in [ONE, TWO] {
        sim.inject(Fault::CorruptSnapshot(Target::Node(node)), 1);
    }
    let applied = sim.world.applied(THREE);
    sim.world.restore_links();
    sim.run(6);
    assert!(sim.counts().snapshots_rejected > 0, "the damage was not detected");
    assert!(sim.installed(THREE) == 1 && sim.world.applied(THREE) > applied);
    ends_with(&mut sim, &"x".repeat(20));
}

fn a_corrupted_chunk_is_sent_again<P: MessageNames>() {
    let mut sim = behind_snapshots::<P>(WorldConfig { corrupt_chunks_permille: 400, ..WorldConfig::default() }, 20);
    sim.world.restore_links();
    sim.run(6);
    assert!(sim.counts().chunks_corrupted > 0);
    assert_eq!((sim.counts().snapshots_rejected, sim.installed(THREE)), (0, 1));
    ends_with(&mut sim, &"x".repeat(20));
}

/// An operator requests snapshots much faster than node 3 receives one.
fn a_slow_transfer_outlasts_newer_snapshots<P: MessageNames>() {
    let mut config = WorldConfig::default();
    (config.snapshots.transfer.chunk_bytes, config.snapshots.transfer.bytes_per_second) = (16, 100);
    let mut sim = behind_snapshots::<P>(config, 20);
    sim.world.restore_links();
    let (mut appends, mut kept_max) = (20, 0);
    while sim.installed(THREE) == 0 {
        assert!(appends < 500, "node 3 never gets a whole snapshot");
        sim.append(ONE, "k", "x");
        appends += 1;
        sim.take_snapshot(ONE);
        sim.take_snapshot(TWO);
        kept_max = kept_max.max(sim.world.kept_snapshots(ONE).len());
    }
    assert_eq!(kept_max, 3, "the newest two snapshots, and the snapshot in transfer");
    ends_with(&mut sim, &"x".repeat(appends));
    assert_eq!((sim.installed(THREE), sim.world.kept_snapshots(ONE).len()), (1, 2));
}

/// Node 1 has ten entries that no other node has, and installs a snapshot that ends among them. Unless `is_durable`, it
/// crashes before its engine's next write is durable.
fn snapshot_among_stray_entries<P: MessageNames>(is_durable: bool) -> (Sim<P>, LogIndex) {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    sim.isolate(ONE);
    for _ in 0..10 {
        sim.append(ONE, "k", "stray");
    }
    sim.run_for(Duration::from_millis(20));
    // The old process would send its commands to the new leader.
    sim.crash(ONE);
    sim.restart(ONE);
    sim.campaign(TWO);
    sim.run(1);
    for _ in 0..3 {
        sim.append(TWO, "k", "x");
        sim.run_for(Duration::from_millis(20));
    }
    for node in [TWO, THREE] {
        sim.take_snapshot(node);
    }
    let base = sim.world.kept_snapshots(TWO)[0].position.index;
    assert!(sim.last(ONE) > base && sim.world.trimmed_through(TWO) == base);
    let fault = (!is_durable).then(|| sim.inject(Fault::Crash(Target::Node(ONE), CrashPoint::AfterInstallReported), 1));
    sim.world.restore_links();
    sim.run(3);
    assert_eq!(sim.installed(ONE), 1);
    assert_eq!(sim.world.is_up(ONE), fault.is_none());
    (sim, base)
}

fn stale_entries<P: SimulatedEngine + MessageNames>(sim: &Sim<P>, node: NodeId, base: LogIndex) -> usize {
    let entries = sim.world.disk(node).expect("it has one").durable_entries();
    entries.iter().filter(|entry| entry.index > base && entry.ballot.round == 1).count()
}

/// Node 1 had another entry at the snapshot's last index, so the entries above must go.
fn entries_above_a_snapshot_with_another_last_entry_are_removed() {
    let (mut sim, base) = snapshot_among_stray_entries::<Raft>(true);
    assert_eq!(stale_entries(&sim, ONE, base), 0);
    ends_with(&mut sim, "xxx");

    // After a crash before the removal is durable, recovery removes them.
    let (mut sim, base) = snapshot_among_stray_entries::<Raft>(false);
    assert!(stale_entries(&sim, ONE, base) > 0, "the entries were removed before the crash");
    sim.restart(ONE);
    assert_eq!(sim.last(ONE), base);
    ends_with(&mut sim, "xxx");
}

/// Node 3 has accepted x and y, and installs a snapshot that ends with x. Its acknowledgement of y may still count.
fn matching_entries_above_a_snapshot_are_kept() {
    keeps_an_acknowledged_entry_above_a_snapshot::<Raft>();
}

fn keeps_an_acknowledged_entry_above_a_snapshot<P: MessageNames>() {
    let mut sim = Sim::<P>::with_short_logs(WorldConfig::default());
    sim.append(ONE, "k", "x");
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    let y = sim.append(ONE, "k", "y");
    sim.deliver(ONE, THREE);
    sim.disconnect(ONE, THREE);
    sim.deliver(TWO, ONE);
    sim.world.cut(TWO, ONE);
    sim.run_for(Duration::from_millis(100));
    assert_eq!((sim.value(TWO, "k").as_deref(), sim.value(THREE, "k")), (Some("x"), None));
    sim.take_snapshot(TWO);
    no_violation(sim.world.offer_snapshot(TWO, THREE));
    sim.run_for(Duration::from_millis(100));
    assert!(sim.installed(THREE) == 1 && sim.on_disk(THREE, y));
}

/// In Multi-Paxos a snapshot does not affect the slots above it. Only a new leader voids them.
fn accepted_slots_above_a_snapshot_are_kept() {
    keeps_an_acknowledged_entry_above_a_snapshot::<MultiPaxos>();
    let (mut sim, base) = snapshot_among_stray_entries::<MultiPaxos>(true);
    assert_eq!(stale_entries(&sim, ONE, base), 0);
    ends_with(&mut sim, "xxx");
}
