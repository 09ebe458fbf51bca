//! Disk faults. A node never runs without an entry that it has acknowledged.

use consensus_api::{Limits, NodeId, RequestId};
use simulator::WorldConfig;
use simulator::disk::{Damage, DiskError, DiskFault, DiskRecord, WriteOutcome};
use simulator::faults::plan::{Fault, Target};
use simulator::trace::Event;
use simulator::world::Survivors;

use super::sim::{MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        recovery_truncates_only_unacknowledged_entries,
        a_node_does_not_start_with_a_corrupt_record,
        a_node_does_not_start_with_a_misplaced_record,
        a_leader_that_reads_a_misplaced_record_stops,
        a_node_stops_after_a_failed_sync,
        a_node_stops_when_its_disk_is_full,
        a_leader_that_cannot_read_its_log_stops,
    }
}

/// Power fails while two records are being written. Recovery keeps them up to the first one that is not complete, and
/// all acknowledged entries before them.
fn recovery_truncates_only_unacknowledged_entries<P: MessageNames>() {
    let tails = [
        ([WriteOutcome::Torn, WriteOutcome::Complete], false),
        ([WriteOutcome::Missing, WriteOutcome::Complete], false),
        ([WriteOutcome::Complete, WriteOutcome::Torn], true),
    ];
    for (outcomes, first_survives) in tails {
        let mut sim = Sim::<P>::led_by_one(3, Limits::default());
        let a = sim.append(ONE, "k", "a");
        sim.stabilize();
        assert!(sim.acknowledged(a) && sim.on_disk(TWO, a));
        let b = sim.append(ONE, "k", "b");
        sim.deliver(ONE, TWO);
        let c = sim.append(ONE, "k", "c");
        sim.deliver(ONE, TWO);
        assert_eq!(sim.world.unsynced_data(TWO).writes, 2);
        assert_eq!(sim.in_flight(TWO, ONE, P::APPEND_REPLY), 0, "node 2 acknowledged an unsynced entry");

        no_violation(sim.world.crash_with(TWO, &outcomes, Survivors::default()));
        assert_eq!(sim.counts().tails_truncated, 1, "nothing was cut off");
        assert!(sim.on_disk(TWO, a), "an acknowledged entry was cut off");
        assert_eq!((sim.on_disk(TWO, b), sim.on_disk(TWO, c)), (first_survives, false), "{outcomes:?}");
        sim.restart(TWO);
        sim.converges(&[ONE, TWO, THREE]);
        assert!(sim.acknowledged(b) && sim.acknowledged(c));
        assert_eq!(sim.value(TWO, "k").as_deref(), Some("abc"));
    }
}

/// The error of the node's last start.
fn start_error<P: MessageNames>(sim: &mut Sim<P>, node: NodeId) -> Option<DiskError> {
    sim.history().iter().rev().find_map(|event| match event {
        Event::StartFailed(who, error) if *who == node => Some(*error),
        _ => None,
    })
}

/// Nodes 1 and 2 acknowledge x. Then node 2's disk loses a record, and node 1 is down. If node 2 started without x,
/// nodes 2 and 3 could elect a leader that lacks it.
fn damage_in_the_middle<P: MessageNames>(damage: Damage, error: fn(DiskRecord) -> DiskError) {
    for seed in 0..4 {
        let mut sim = Sim::<P>::led_by_one(3, Limits::default());
        sim.isolate(THREE);
        for letter in ["x", "y"] {
            let id = sim.append(ONE, "k", letter);
            sim.exchange(&[ONE, TWO]);
            assert!(sim.acknowledged(id) && !sim.on_disk(THREE, id));
        }
        sim.inject(Fault::Damage(Target::Node(TWO), damage), seed);
        sim.crash(TWO);
        sim.crash(ONE);
        sim.drop_all_packets();
        sim.world.restore_links();

        sim.restart(TWO);
        assert!(!sim.world.is_up(TWO), "node 2 runs without a lost entry");
        let error_found = start_error(&mut sim, TWO).expect("node 2 has reported an error");
        let (DiskError::Corrupt(record) | DiskError::Misplaced(record)) = error_found else { panic!("{error_found}") };
        assert_eq!(error_found, error(record));
        sim.run(20);
        assert_eq!(sim.world.leader(), None, "node 3 was elected without x");

        sim.restart(ONE);
        sim.elects_leader_within(10);
        sim.commits_write(THREE);
        sim.converges(&[ONE, THREE]);
        assert_eq!(sim.value(THREE, "k").as_deref(), Some("xy"));
    }
}

fn a_node_does_not_start_with_a_corrupt_record<P: MessageNames>() {
    damage_in_the_middle::<P>(Damage::Corrupt, DiskError::Corrupt);
}

fn a_node_does_not_start_with_a_misplaced_record<P: MessageNames>() {
    damage_in_the_middle::<P>(Damage::Misplaced, DiskError::Misplaced);
}

/// Node 3 lags so far behind that the leader must read its log.
fn with_a_follower_far_behind<P: MessageNames>() -> Sim<P> {
    let limits = Limits::default().with(|limits| {
        limits.cache_bytes_max = 4096;
        limits.message_bytes_max = 1024;
    });
    let mut sim = Sim::running_with(WorldConfig { limits, ..WorldConfig::default() });
    sim.campaign(ONE);
    sim.run(1);
    sim.isolate(THREE);
    let ids: Vec<RequestId> = (0..100).map(|number| sim.put(ONE, format!("k{number}"), vec![b'v'; 100])).collect();
    sim.run(2);
    assert!(sim.leads(ONE) && ids.iter().all(|id| sim.acknowledged(*id)));
    sim
}

/// Connects node 3 to the leader alone, so that it cannot fetch from node 2.
fn let_the_leader_read_its_log<P: MessageNames>(sim: &mut Sim<P>) {
    sim.world.restore_links();
    sim.disconnect(TWO, THREE);
    sim.run(1);
    sim.world.restore_links();
    sim.run(3);
}

/// The leader stops when it cannot read an entry for node 3. The others elect a leader, and node 3 catches up.
fn must_go_on_without_the_leader<P: MessageNames>(sim: &mut Sim<P>) {
    assert_eq!(sim.counts().disk_failures, 1);
    assert!(!sim.world.is_up(ONE), "node 1 still runs");
    let leader = sim.elects_leader_within(10);
    sim.commits_write(leader);
    sim.converges(&[TWO, THREE]);
    assert_eq!(sim.value(THREE, "k99").map(|value| value.len()), Some(100));
}

/// A leader that sent the misplaced record would copy it into other logs.
fn a_leader_that_reads_a_misplaced_record_stops<P: MessageNames>() {
    let mut met = 0;
    for seed in 0..8 {
        let mut sim = with_a_follower_far_behind::<P>();
        sim.inject(Fault::Damage(Target::Node(ONE), Damage::Misplaced), seed);
        let_the_leader_read_its_log(&mut sim);
        if sim.counts().disk_failures == 0 {
            // The entry is still in memory, or node 3 has it already.
            sim.converges(&[ONE, TWO, THREE]);
            continue;
        }
        met += 1;
        must_go_on_without_the_leader(&mut sim);
        sim.restart(ONE);
        assert!(!sim.world.is_up(ONE), "a later start succeeded");
    }
    assert!(met >= 4, "only {met} of 8 damaged records were read");
}

/// The leader must not skip entries that it cannot read.
fn a_leader_that_cannot_read_its_log_stops<P: MessageNames>() {
    let mut sim = with_a_follower_far_behind::<P>();
    let fault = sim.inject(Fault::Disk(Target::Node(ONE), DiskFault::ReadsFail), 1);
    let_the_leader_read_its_log(&mut sim);
    must_go_on_without_the_leader(&mut sim);
    sim.restart(ONE);
    assert_eq!(start_error(&mut sim, ONE), Some(DiskError::ReadFailed));
    no_violation(sim.world.remove_fault(&fault));
    sim.converges(&[ONE, TWO, THREE]);
}

/// Node 2's disk fails during a write that the quorum needs. Node 2 stops without acknowledging the entry.
fn fails_while_it_writes<P: MessageNames>(disk_fault: DiskFault) {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    sim.isolate(THREE);
    sim.stabilize();
    let heard = sim.received(TWO, ONE, P::APPEND_REPLY);
    let fault = sim.inject(Fault::Disk(Target::Node(TWO), disk_fault), 1);
    let x = sim.append(ONE, "k", "x");
    sim.stabilize();
    assert_eq!(sim.counts().disk_failures, 1, "the disk has not failed");
    assert!(!sim.world.is_up(TWO), "node 2 still runs");
    assert_eq!(sim.received(TWO, ONE, P::APPEND_REPLY), heard, "node 2 acknowledged an entry that it could not write");
    assert!(!sim.acknowledged(x));
    // The next sync would succeed, which proves nothing.
    let still_ill = sim.world.disk(TWO).expect("it has one").has_fault(disk_fault);
    assert_eq!(still_ill, disk_fault == DiskFault::Full);
    if still_ill {
        sim.restart(TWO);
        assert!(!sim.world.is_up(TWO));
        assert_eq!(start_error(&mut sim, TWO), Some(DiskError::Full));
    }
    no_violation(sim.world.remove_fault(&fault));
    sim.run(3);
    assert!(sim.acknowledged(x) && sim.on_disk(TWO, x));
}

/// After a failed fsync Linux marks the pages clean: the next fsync succeeds although the data is lost.
fn a_node_stops_after_a_failed_sync<P: MessageNames>() {
    fails_while_it_writes::<P>(DiskFault::SyncFails);
}

/// Writes and starts fail until there is space again.
fn a_node_stops_when_its_disk_is_full<P: MessageNames>() {
    fails_while_it_writes::<P>(DiskFault::Full);
}
