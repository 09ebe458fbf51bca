//! Checks the history of twenty clients for linearizability under faults, with each read mode.
//!
//! ```text
//!   client × 20 ──put, append, cas, delete, get──▶ node 1 ── relay ── node 2 ── relay ── node 3
//!        │                                            ▲ kill -9 and start · SIGSTOP and SIGCONT · links cut
//!        └──▶ history ──▶ linearizability check        └── faults
//! ```

use std::time::Duration;

use consensus_api::SeededRandom;
use kv_relay::{Change, LinkPattern};
use linearizability::Outcome;

use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::history_clients::{HistoryClients, check_history, choose_victim, count};
use crate::links::{change_links, start_behind_relay};

const CLIENTS: u64 = 20;
/// The nodes share one clock, which the machine need not synchronise.
const LOCAL_READS: [&str; 3] = [
    "--engine-option=local-reads-hold-ms=10",
    "--engine-option=local-reads-clock-skew-ms=1",
    "--engine-option=local-reads-check-clock=false",
];
const FAULTS: u64 = 15;
const OPERATIONS_BETWEEN_FAULTS: usize = 200;

/// Kills a node, pauses it or cuts its links, and repairs that after a time in which the others can elect a leader.
pub async fn inject_fault(cluster: &mut Cluster, number: u64, random: &mut SeededRandom) {
    let victim = choose_victim(cluster, &[1, 2, 3], random).await;
    let duration = Duration::from_millis(50 + random.below(600));
    match number % 3 {
        0 => {
            cluster.kill(victim);
            tokio::time::sleep(duration).await;
            cluster.run(victim);
        }
        1 => {
            cluster.signal(victim, "STOP");
            tokio::time::sleep(duration).await;
            cluster.signal(victim, "CONT");
        }
        _ => {
            let both = [LinkPattern::out_of(victim), LinkPattern::into(victim)];
            let cut = [&both[..1], &both[1..], &both[..]][random.below(3) as usize];
            cut.iter().for_each(|link| change_links(cluster, *link, &Change::cut(true)));
            tokio::time::sleep(duration).await;
            change_links(cluster, LinkPattern::ALL, &Change::cut(false));
        }
    }
}

async fn history_is_linearizable_under_faults(engine: &'static str, reads: &str) {
    let options: &[&str] = if reads == "local" { &LOCAL_READS } else { &[] };
    let mut cluster = start_behind_relay(engine, &[&QUICK_ELECTIONS[..], &["--reads", reads], options].concat()).await;
    let clients = HistoryClients::start(&cluster, CLIENTS, &[1, 2, 3]).await;
    let seed = u64::from(std::process::id());
    let mut random = SeededRandom::new(seed);
    for number in 0..FAULTS {
        clients.progress(OPERATIONS_BETWEEN_FAULTS).await;
        inject_fault(&mut cluster, number, &mut random).await;
    }
    cluster.leader().await;
    let history = clients.finish(&cluster, &[1, 2, 3]).await;
    check_history(&format!("{engine}-{reads}-{seed}"), &history);
    assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail");
    cluster.assert_same_tables().await;
}

macro_rules! test_each_read_mode {
    (#[$all:meta] $($name:ident: $engine:literal by $reads:literal,)*) => {
        test_each_read_mode!($($name: $engine by $reads #[$all],)*);
    };
    ($($name:ident: $engine:literal by $reads:literal $(#[$attribute:meta])?,)*) => {$(
        $(#[$attribute])?
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            history_is_linearizable_under_faults($engine, $reads).await;
        }
    )*};
}

test_each_read_mode! {
    raft_is_linearizable_under_faults_with_index_reads: "raft" by "index",
    paxos_is_linearizable_under_faults_with_index_reads: "paxos" by "index",
    quepaxa_is_linearizable_under_faults_with_index_reads: "quepaxa" by "index",
}

mod long {
    use super::*;

    test_each_read_mode! {
        #[ignore = "make test-long runs it"]
        raft_is_linearizable_under_faults_with_lease_reads: "raft" by "lease",
        raft_is_linearizable_under_faults_with_log_reads: "raft" by "log",
        raft_is_linearizable_under_faults_with_quorum_reads: "raft" by "quorum",
        paxos_is_linearizable_under_faults_with_lease_reads: "paxos" by "lease",
        paxos_is_linearizable_under_faults_with_log_reads: "paxos" by "log",
        paxos_is_linearizable_under_faults_with_quorum_reads: "paxos" by "quorum",
        raft_is_linearizable_under_faults_with_local_reads: "raft" by "local",
        paxos_is_linearizable_under_faults_with_local_reads: "paxos" by "local",
        quepaxa_is_linearizable_under_faults_with_local_reads: "quepaxa" by "local",
        // QuePaxa has no leases, and serves an index read as a quorum read.
        quepaxa_is_linearizable_under_faults_with_log_reads: "quepaxa" by "log",
        quepaxa_is_linearizable_under_faults_with_quorum_reads: "quepaxa" by "quorum",
    }
}
