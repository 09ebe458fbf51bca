//! Switches of the engine while nodes are killed, links are cut and power fails.

use std::time::Duration;

use consensus_api::SeededRandom;
use kv_client::protocol::StatusReply;
use kv_relay::{Change, LinkPattern};
use linearizability::Outcome;
use power_loss::UnsyncedData;

use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::history_clients::{HistoryClients, check_history, choose_victim, count};
use crate::links::{change_links, start_behind_relay};
use crate::power_cluster::PowerCluster;
use crate::writers::{Writers, check};

const ALL: [u64; 3] = [1, 2, 3];

/// Kills a node or cuts its links, either before the switch, which it then misses, or right after it.
async fn switch_with_a_fault(cluster: &mut Cluster, clients: &HistoryClients, era: u32, random: &mut SeededRandom) {
    let victim = choose_victim(cluster, &ALL, random).await;
    let others = cluster.others(victim);
    if random.below(2) == 0 {
        cluster.switch_to_era(era, &others).await;
    }
    if era % 4 < 2 {
        cluster.kill(victim);
    } else {
        let both = [LinkPattern::out_of(victim), LinkPattern::into(victim)];
        let cut = [&both[..1], &both[1..], &both[..]][random.below(3) as usize];
        cut.iter().for_each(|link| change_links(cluster, *link, &Change::cut(true)));
    }
    cluster.switch_to_era(era, &others).await;
    change_links(cluster, LinkPattern::ALL, &Change::cut(false));
    cluster.run_all();
    clients.progress(100).await;
}

async fn the_history_of_twenty_switches_with_faults_is_linearizable(engine: &'static str) {
    // The modes that a switch affects most.
    let reads = if engine == "raft" { "lease" } else { "quorum" };
    let mut cluster = start_behind_relay(engine, &[&QUICK_ELECTIONS[..], &["--reads", reads]].concat()).await;
    let clients = HistoryClients::start(&cluster, 10, &ALL).await;
    let seed = u64::from(std::process::id());
    let mut random = SeededRandom::new(seed);
    for era in 1..=20 {
        switch_with_a_fault(&mut cluster, &clients, era, &mut random).await;
    }
    cluster.wait_for_era(20).await;
    clients.all_succeed().await;
    let history = clients.finish(&cluster, &ALL).await;
    check_history(&format!("switch-{engine}-{seed}"), &history);
    assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail");
    cluster.assert_same_tables().await;
}

/// Requests a switch, and cuts the power of all nodes as soon as `watched` reports a step of it. Slow syncs keep the steps
/// apart.
async fn lose_power_at(cluster: &mut PowerCluster, era: u32, watched: u64, is_step: impl Fn(&StatusReply) -> bool) {
    cluster.disks.values().for_each(|disk| disk.delay_syncs(Duration::from_millis(30)).unwrap());
    let switch = async {
        cluster.switch_to_era(era, &ALL).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = switch => {}
        _ = cluster.wait_for_status(watched, "a step of the switch", is_step) => {}
    }
    cluster.lose_power_everywhere(|id| if id == 2 { UnsyncedData::Torn(era.into()) } else { UnsyncedData::Lost });
    cluster.run_all();
}

async fn a_power_failure_during_a_switch_loses_nothing(engine: &'static str) {
    let mut cluster = PowerCluster::start(engine, 3, &QUICK_ELECTIONS).await;
    // Without load the StopSign has a known index, after the request's empty entry. It may survive or not.
    let follower = cluster.others(cluster.leader().await)[0];
    cluster.http_client(&[follower]).put_until_ok("k", "kept").await;
    let stop_sign = cluster.wait_until_up(follower).await.last_index + 2;
    lose_power_at(&mut cluster, 1, follower, |status| status.last_index >= stop_sign).await;
    cluster.switch_to_era(1, &ALL).await;
    cluster.wait_for_era(1).await;

    // Once a node is in the new era, the switch must complete without another request.
    let writers = Writers::start(&cluster);
    for (era, at_leader, is_elected) in [(2, true, false), (3, false, false), (4, true, true)] {
        writers.progress(100).await;
        let leader = cluster.leader().await;
        let watched = if at_leader { leader } else { cluster.others(leader)[0] };
        let is_step = |status: &StatusReply| status.era == era && (!is_elected || status.leader_id.is_some());
        lose_power_at(&mut cluster, era, watched, is_step).await;
        cluster.wait_for_era(era).await;
    }
    writers.progress(100).await;
    check(&cluster, &writers.finish().await).await;
    assert_eq!(cluster.http_client(&ALL).get("k").await.unwrap().as_deref(), Some("kept"));
}

/// It misses three eras that are still in the log, and then two that only a snapshot covers.
async fn a_node_that_was_away_for_several_eras_catches_up_and_votes(engine: &'static str) {
    let flags = [&QUICK_ELECTIONS[..], &["--log-tail-entries", "0"]].concat();
    let mut cluster = Cluster::start_with(engine, 3, &flags).await;
    for (away, eras, trims) in [(1, 1..=3, false), (2, 4..=5, true)] {
        cluster.kill(away);
        let others = cluster.running();
        for era in eras.clone() {
            cluster.switch_to_era(era, &others).await;
            cluster.http_client(&others).put_until_ok("k", &era.to_string()).await;
            cluster.assert_same_tables().await;
            for id in others.iter().filter(|_| trims) {
                cluster.trim_log(*id).await;
            }
        }
        // There is no quorum without the node that returns.
        cluster.kill(3);
        cluster.run(away);
        cluster.wait_for_era(*eras.end()).await;
        cluster.http_client(&[away]).put_until_ok("back", "yes").await;
        assert_eq!(cluster.http_client(&[away]).get("k").await.unwrap(), Some(eras.end().to_string()));
        cluster.run(3);
        cluster.assert_same_tables().await;
    }
    cluster.kill(2);
    assert!(cluster.inspect(2)["installed_index"].is_u64(), "node 2 needed no snapshot");
}

/// The eras go through all six ordered pairs of engines.
#[tokio::test(flavor = "multi_thread")]
async fn every_engine_switches_to_every_other_engine_under_writes() {
    // QuePaxa has no leases, so it must serve these reads in another mode.
    let mut cluster = Cluster::start_with("raft", 3, &[&QUICK_ELECTIONS[..], &["--reads", "lease"]].concat()).await;
    let writers = Writers::start(&cluster);
    for (era, engine) in (1..).zip(["paxos", "quepaxa", "raft", "quepaxa", "paxos", "raft"]) {
        writers.progress(100).await;
        if era == 3 {
            // Node 3 stops in one era of QuePaxa, misses two switches, and returns in the next era of QuePaxa.
            cluster.kill(3);
        }
        cluster.switch_to(engine, era, &cluster.running()).await;
        writers.progress(100).await;
        match era {
            2 => {
                cluster.kill_all();
                cluster.run_all();
            }
            4 => {
                // There is no quorum without the node that returns.
                cluster.kill(1);
                cluster.run(3);
                cluster.wait_for_engine(engine, era).await;
                writers.progress(100).await;
                cluster.run(1);
            }
            _ => {}
        }
        cluster.wait_for_engine(engine, era).await;
        let client = cluster.http_client(&cluster.running());
        client.put_until_ok("era", &era.to_string()).await;
        assert_eq!(client.get("era").await.unwrap(), Some(era.to_string()));
    }
    check(&cluster, &writers.finish().await).await;
}

tests!(
    each_engine: [
        a_power_failure_during_a_switch_loses_nothing,
        a_node_that_was_away_for_several_eras_catches_up_and_votes,
    ],
);

mod long {
    use super::*;

    long_tests!(each_engine: [the_history_of_twenty_switches_with_faults_is_linearizable]);
}
