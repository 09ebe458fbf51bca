//! Tests of linearizable reads. `invariants.rs` checks the index of each read.

use consensus_api::{Engine, Limits, ReadMode, Rejection};

use super::Capabilities;
use super::cluster::{ELECTION_TIMEOUT, EngineCluster};

const MODES: [ReadMode; 4] = [ReadMode::Index, ReadMode::Lease, ReadMode::Log, ReadMode::Quorum];

/// Reads in every mode at every node, and waits for the responses.
fn read_at_every_node<E: Engine>(cluster: &mut EngineCluster<E>) {
    for node in cluster.ids() {
        for mode in MODES {
            let id = cluster.read(node, mode);
            let is_supported = E::ENGINES.first().reads.contains(&mode);
            cluster.run_until(&format!("a read by {mode:?} is answered"), |cluster| {
                let is_served = cluster.ready.contains_key(&id) || cluster.completed.contains_key(&id);
                if is_supported { is_served } else { cluster.rejected.contains_key(&id) }
            });
            if let Some(index) = cluster.ready.get(&id).copied() {
                cluster.run_until("the read index is applied", |cluster| {
                    cluster.node(node).tables.position.index >= index
                });
            }
            if !is_supported {
                assert!(matches!(cluster.rejected[&id], Rejection::Unsupported { .. }), "{mode:?} is not supported");
            }
        }
    }
}

/// Checks that a read in each supported mode at each node sees all committed writes, and that other modes are rejected.
pub fn a_read_sees_acknowledged_writes<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let leader = cluster.await_leader();
    for _ in 0..5 {
        cluster.assert_progress();
        cluster.propose_three(leader);
        read_at_every_node(&mut cluster);
    }
}

/// Checks that reads see all committed writes after all nodes have restarted and lost their stored commit indexes and
/// unflushed tables. No client writes after the restart.
pub fn a_read_after_a_full_restart_sees_acknowledged_writes<E: Engine>(_: Capabilities) {
    for count in [1, 3] {
        let mut cluster = EngineCluster::<E>::of(count);
        cluster.flushes_tables = false;
        (0..10).for_each(|_| cluster.assert_progress());
        for node in cluster.ids() {
            cluster.stop(node);
            let disk = &mut cluster.node_mut(node).disk;
            disk.commit = disk.base.index;
        }
        cluster.ids().into_iter().for_each(|node| cluster.start(node));
        // Reads from the new leader before it has committed an entry.
        cluster.run_until("a node leads", |cluster| cluster.leader().is_some());
        let leader = cluster.leader().expect("a leader exists");
        cluster.read(leader, ReadMode::Index);
        cluster.await_leader();
        read_at_every_node(&mut cluster);
    }
}

/// Checks that a partitioned leader serves no stale read, although it may not know that another node leads.
pub fn a_partitioned_leader_serves_no_stale_reads<E: Engine>(capabilities: Capabilities) {
    let mut cluster = EngineCluster::<E>::of(3);
    let old = cluster.await_leader();
    cluster.assert_progress();
    cluster.partitioned.insert(old);
    if capabilities.elects_leaders {
        cluster.run_until("another node leads", |cluster| cluster.leader().is_some());
        cluster.assert_progress();
    }
    for mode in E::ENGINES.first().reads {
        cluster.read(old, *mode);
    }
    cluster.run_for(10 * ELECTION_TIMEOUT);
    cluster.partitioned.clear();
    cluster.assert_progress();
}

/// Checks that the limit on waiting reads applies to each mode that a client can ask for.
pub fn waiting_index_reads_leave_capacity_for_quorum_reads<E: Engine>(_: Capabilities) {
    let mut cluster = EngineCluster::<E>::seeded(0, 3, Limits::default().with(|limits| limits.reads_max = 2));
    let leader = cluster.await_leader();
    cluster.assert_progress();
    cluster.partitioned.extend(cluster.followers(leader));
    let index_reads = [(); 3].map(|()| cluster.read(leader, ReadMode::Index));
    let quorum_read = cluster.read(leader, ReadMode::Quorum);
    cluster.run_until_idle();
    if E::ENGINES.first().reads.contains(&ReadMode::Quorum) {
        assert_eq!(index_reads.map(|id| cluster.rejected.get(&id)), [None, None, Some(&Rejection::Busy)]);
        cluster.partitioned.clear();
        cluster.run_until("the quorum read is served", |cluster| cluster.ready.contains_key(&quorum_read));
    } else {
        assert!(matches!(cluster.rejected.get(&quorum_read), Some(Rejection::Unsupported { .. })));
    }
}
