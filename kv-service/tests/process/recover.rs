//! `recover`: the way back after the majority is lost for good.

use std::process::Command;
use std::sync::Arc;

use consensus_api::restore::NUMBERS_SKIPPED;
use consensus_api::{Ballot, Entry, LogIndex, LogStore, NodeId, Payload, Store, Write};
use kv_client::Expect;
use kv_machine::{read_applied, schema};
use power_loss::UnsyncedData;
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};

use crate::cli::{program, run};
use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::power_cluster::PowerCluster;

/// After a kill, the stored commit index lags, so a log of Multi-Paxos or QuePaxa may have holes.
pub const WHOLE_LOG: [&str; 2] = ["--confirm", "--skip-holes"];

fn recover(cluster: &Cluster, id: u64) -> Command {
    let mut command = program(cluster.directory.path());
    command.arg("recover").arg(cluster.data_dir(id));
    command
}

async fn value(cluster: &Cluster, id: u64, key: &str) -> Option<String> {
    cluster.http_client(&[id]).get(key).await.unwrap()
}

/// Starts a node without `--peer`.
fn run_without_peers(cluster: &mut Cluster, id: u64) {
    cluster.node(id).joins = Some(Vec::new());
    cluster.run(id);
}

async fn a_follower_keeps_every_write_and_the_old_majority_stops_when_it_returns(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &["--election-timeout-ms", "2000"]).await;
    let client = cluster.client(&[1, 2, 3]).await;
    client.put_ephemeral("lock", "held", Expect::Any).await.unwrap();
    client.append("k", "snapshot,").await.unwrap();
    cluster.http_client(&[2]).snapshot().await.unwrap();
    cluster.switch_to_era(1, &[1]).await;
    cluster.wait_for_era(1).await;
    // Node 2 is now in every quorum.
    cluster.kill(3);
    let last = client.append("k", "log").await.unwrap();
    run(recover(&cluster, 2).arg("--confirm")).fails(1, &["in use"]);
    cluster.kill_all();
    drop(client);

    let before = cluster.inspect(2);
    let shown = run(&mut recover(&cluster, 2)).ok();
    assert!(shown.contains("nothing was changed") && !shown.contains(" 0 entries are only in the log"), "{shown}");
    assert_eq!(cluster.inspect(2), before);
    // After a crash an operator cannot know whether the command had finished.
    for _ in 0..2 {
        run(recover(&cluster, 2).args(WHOLE_LOG)).ok();
    }
    run(&mut cluster.command(2, &cluster.data_dir(2))).fails(1, &["--peer", "leave it out"]);
    run_without_peers(&mut cluster, 2);
    cluster.leader_of(&[2]).await;
    assert_eq!(value(&cluster, 2, "lock").await, None);
    let written = cluster.http_client(&[2]).append("k", ",new".into()).await.unwrap();
    assert!(written.revision > last.revision + NUMBERS_SKIPPED);

    [1, 3].into_iter().for_each(|id| run_without_peers(&mut cluster, id));
    for id in [1, 3] {
        assert_eq!(cluster.wait_for_exit(id).await.code(), Some(1));
        assert!(cluster.log_of(id).contains("node 2 was recovered"));
        run(&mut cluster.command(id, &cluster.data_dir(id))).fails(1, &["recovered without it"]);
    }

    cluster.add_joining_node(4, 2, &[]);
    cluster.run(4);
    cluster.logged(4, "this node votes").await;
    assert_eq!(value(&cluster, 4, "k").await.as_deref(), Some("snapshot,log,new"));
    cluster.assert_same_tables().await;
}

async fn old_members_start_again_after_a_recovery_by_mistake(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &QUICK_ELECTIONS).await;
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    cluster.kill_all();
    run(recover(&cluster, 2).args(WHOLE_LOG)).ok();
    run_without_peers(&mut cluster, 2);
    cluster.leader_of(&[2]).await;
    for id in [1, 3] {
        run_without_peers(&mut cluster, id);
        cluster.wait_for_exit(id).await;
    }

    cluster.kill(2);
    for id in [1, 3] {
        std::fs::remove_file(cluster.data_dir(id).join("last-run")).unwrap();
        cluster.run(id);
    }
    let leader = cluster.leader_of(&[1, 3]).await;
    assert_eq!(value(&cluster, leader, "k").await.as_deref(), Some("v"));
}

async fn a_recovered_cluster_has_the_first_engine_majority_quorums_and_no_priorities(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 1, &[]);
    cluster.node(1).environment.push(("QUORATE_WRITE_QUORUM", "1".into()));
    cluster.start_all().await;
    cluster.output_of("members priority 1 7");
    cluster.switch_to_era(1, &[1]).await;
    cluster.wait_for_era(1).await;
    cluster.kill(1);
    run(recover(&cluster, 1).args(WHOLE_LOG)).ok();
    cluster.node(1).environment.pop();
    cluster.start_all().await;

    cluster.add_joining_node(2, 1, &[]);
    cluster.run(2);
    let status = cluster.wait_for_status(1, "node 2 votes", |status| status.quorums.election.size == 2).await;
    assert_eq!((status.engine.as_str(), status.quorums.write.size, status.members[0].priority), (engine, 2, 0));
}

/// Under Raft, the later leader has kept the first of the two uncommitted entries. Under Multi-Paxos, it may have replaced it.
async fn stop_at_hole_drops_an_entry_that_another_leader_may_have_replaced(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 1).await;
    cluster.http_client(&[1]).append("k", "x".into()).await.unwrap();
    let last = LogIndex(cluster.wait_until_up(1).await.last_index);
    cluster.kill(1);
    // The duplicate filter would drop exact copies, and hide which entries the recovery has kept.
    repeat_under_two_ballots(&cluster, last, |payload| match payload {
        Payload::Hedged { id, data, .. } => Payload::Command { id, data },
        other => panic!("the last entry is not the append: {other:?}"),
    });

    let (holes, expected) = if engine == "paxos" { (1, "x") } else { (0, "xxx") };
    assert_eq!(cluster.inspect(1)["holes"]["possibly_replaced"], holes);
    if holes > 0 {
        run(recover(&cluster, 1).arg("--confirm")).fails(1, &["--stop-at-hole", "--skip-holes"]);
    }
    let shown = run(recover(&cluster, 1).args(["--confirm", "--stop-at-hole"])).ok();
    assert!(shown.contains(&format!(" {holes} hole")), "{shown}");
    cluster.start_all().await;
    assert_eq!(value(&cluster, 1, "k").await.as_deref(), Some(expected));
}

async fn a_recovery_applies_only_the_first_copy_of_a_hedged_command(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 1).await;
    cluster.http_client(&[1]).append("k", "x".into()).await.unwrap();
    let last = LogIndex(cluster.wait_until_up(1).await.last_index);
    cluster.kill(1);
    repeat_under_two_ballots(&cluster, last, |payload| payload);
    run(recover(&cluster, 1).args(WHOLE_LOG)).ok();
    cluster.start_all().await;
    assert_eq!(value(&cluster, 1, "k").await.as_deref(), Some("x"));
}

/// Adds two uncommitted copies of the last entry to the log of node 1: one under its ballot, and one under a higher ballot.
/// `change` returns the payload of the copies.
fn repeat_under_two_ballots(cluster: &Cluster, last: LogIndex, change: fn(Payload) -> Payload) {
    let (dir, memory_bytes) = (cluster.data_dir(1), MEMORY_BYTES_DEFAULT);
    let owner = storage_rocks::read_ident(&dir).unwrap().unwrap().owner;
    let options = StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes };
    let store = RocksStore::open(&dir, owner, options).unwrap();
    store.log().recover(0).unwrap();
    let entry = store.log().read(last..=last, usize::MAX).unwrap().remove(0);
    let copy = |index, ballot| Arc::new(Entry { index, ballot, payload: change(entry.payload.clone()), ..*entry });
    let higher = Ballot::new(entry.ballot.round + 1, NodeId(2));
    let entries = vec![copy(last.next(), entry.ballot), copy(last.next().next(), higher)].into();
    store.log().write(&[Write { entries, commit: Some(last), ..Write::default() }]).unwrap();
}

tests!(
    each_engine: [
        a_follower_keeps_every_write_and_the_old_majority_stops_when_it_returns,
        old_members_start_again_after_a_recovery_by_mistake,
        a_recovery_applies_only_the_first_copy_of_a_hedged_command,
    ],
    except_quepaxa: [
        a_recovered_cluster_has_the_first_engine_majority_quorums_and_no_priorities,
        stop_at_hole_drops_an_entry_that_another_leader_may_have_replaced,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn a_power_failure_at_every_seventh_sync_of_a_recovery_loses_and_repeats_nothing() {
    cut_power(7).await;
}

/// Each round appends a letter that only the log has, and cuts the power `step` syncs later than the round before.
async fn cut_power(step: u64) {
    let mut cluster = PowerCluster::start("paxos", 1, &QUICK_ELECTIONS).await;
    let mut refused_starts = 0;
    for round in 1.. {
        cluster.http_client(&[1]).snapshot().await.unwrap();
        cluster.http_client(&[1]).append("k", "x".into()).await.unwrap();
        cluster.lose_power_everywhere(|_| UnsyncedData::Lost);
        let mut command = recover(&cluster, 1);
        command.args(WHOLE_LOG).envs(cluster.nodes[&1].environment.clone());
        cluster.disks[&1].kill_at_sync(round * step).unwrap();
        let ended = run(&mut command);
        cluster.lose_power(1, UnsyncedData::Lost);

        let ident = storage_rocks::read_ident(&cluster.data_dir(1)).unwrap().unwrap();
        if storage_rocks::is_between_clusters(&ident) {
            assert_eq!(ended.status, None, "{ended:?}");
            run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["interrupted", "recover"]);
            refused_starts += 1;
            run(&mut command).ok();
            cluster.lose_power(1, UnsyncedData::Lost);
        }
        cluster.start_all().await;
        assert_eq!(value(&cluster, 1, "k").await.unwrap().len() as u64, round);
        if ended.status.is_some() {
            ended.ok();
            break;
        }
    }
    assert!(refused_starts > 0, "no failure hit the recovery itself");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "make test-long runs it"]
    async fn a_power_failure_at_any_sync_of_a_recovery_loses_and_repeats_nothing() {
        cut_power(1).await;
    }
}
