//! Switches of the engine while nodes are killed, links are cut and power fails.

use std::time::Duration;

use consensus_api::random::SeededRandom;
use kv_client::HttpClient;
use power_loss::UnsyncedData;
use simulator::linearizability::Outcome;
use udp_fault_proxy::{Change, LinkPattern};

use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT};
use crate::history_clients::{HistoryClients, check_history, choose_victim, count};
use crate::links::{change_links, start_behind_relay};
use crate::power_cluster::PowerCluster;
use crate::switch::{engine_of_era, forced};
use crate::writers::{Journal, Writers, check};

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
    // The modes that a switch affects most. Under Raft, `quorum` is served as `index`.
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
    let history = clients.finish(&cluster.client(&ALL).await).await;
    check_history(&format!("switch-{engine}-{seed}"), &history);
    assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail");
    cluster.assert_same_tables().await;
}

/// Slow syncs spread the steps of a switch over time, and in each round power fails later. In the last one it fails as soon
/// as a node is in the new era.
async fn a_power_failure_during_a_switch_loses_nothing(engine: &'static str) {
    const SYNC_DELAY: Duration = Duration::from_millis(30);
    const ROUNDS: u32 = 6;
    let mut cluster = PowerCluster::start(engine, 3, &QUICK_ELECTIONS).await;
    let mut journals = Journal::new_all();
    for era in 1..=ROUNDS {
        let writers = Writers::resume(&cluster, journals);
        writers.progress(60).await;
        cluster.disks.values().for_each(|disk| disk.delay_syncs(SYNC_DELAY).unwrap());
        let leader = cluster.leader().await;
        let (client, request) = (HttpClient::new([cluster.http(leader)]).unwrap(), forced(engine_of_era(engine, era)));
        let mut switch = Box::pin(client.switch_engine(&request, TIMEOUT));
        let patience = if era < ROUNDS { SYNC_DELAY * (era + 1) } else { TIMEOUT };
        let is_acknowledged = matches!(tokio::time::timeout(patience, &mut switch).await, Ok(Ok(_)));
        cluster.lose_power_everywhere(|id| if id == 2 { UnsyncedData::Torn(era.into()) } else { UnsyncedData::Lost });
        drop(switch);
        println!("era {era}, acknowledged: {is_acknowledged}");
        cluster.run_all();
        if !is_acknowledged {
            cluster.switch_to_era(era, &ALL).await;
        }
        cluster.wait_for_era(era).await;
        journals = writers.finish().await;
    }
    check(&cluster, &journals).await;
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
                cluster.http_client(&[*id]).snapshot().await.unwrap();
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

with_each_engine!(
    the_history_of_twenty_switches_with_faults_is_linearizable,
    a_power_failure_during_a_switch_loses_nothing,
    a_node_that_was_away_for_several_eras_catches_up_and_votes,
);
