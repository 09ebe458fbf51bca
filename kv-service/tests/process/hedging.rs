//! QuePaxa's hedging: a follower proposes a command itself if the leader has not decided it in time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use consensus_api::SeededRandom;
use futures_util::future::try_join_all;
use kv_client::protocol::OptionValueReply;
use linearizability::Outcome;
use local_cluster::Api;

use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT};
use crate::history_clients::{HistoryClients, check_history, count};
use crate::linearizable::inject_fault;
use crate::links::start_behind_relay;
use crate::writers::{Writers, check};

/// So long that even a busy machine needs less than half of it for a write.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Every command of a follower competes with the copy that the leader proposes.
const HEDGE_AT_ONCE: &str = "--engine-option=hedging-delay-us=1";

/// Creates three stopped nodes with the long election timeout.
fn with_late_elections() -> Cluster {
    let timeout = format!("--election-timeout-ms={}", ELECTION_TIMEOUT.as_millis());
    Cluster::new("quepaxa", 3, &[&timeout, "--request-timeout-ms=60000"])
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_reads_at_a_follower_continue_while_the_leader_is_killed() {
    const APPENDS: usize = 20;
    let mut cluster = with_late_elections();
    let leader = cluster.start_all().await;
    let client = cluster.http_client(&cluster.others(leader)[..1]).with_timeout(TIMEOUT);
    let mut pause = Duration::ZERO;
    for number in 1..=APPENDS {
        let since = Instant::now();
        // The client has no session, so it does not repeat an append.
        let append = tokio::spawn({
            let client = client.clone();
            async move { client.append("k", "x".into()).await }
        });
        if number == APPENDS / 2 {
            cluster.kill(leader);
        }
        append.await.unwrap().unwrap();
        assert_eq!(client.get("k").await.unwrap(), Some("x".repeat(number)));
        pause = pause.max(since.elapsed());
    }
    println!("the longest append and read took {pause:?}");
    assert!(pause < ELECTION_TIMEOUT / 2, "a pause of {pause:?}");
    cluster.assert_same_tables().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_before_the_election_timeout() {
    let mut cluster = with_late_elections();
    cluster.start_all().await;
    let writers = Writers::start(&cluster);
    writers.progress(50).await;
    let leader = cluster.leader().await;
    let since = Instant::now();
    cluster.kill(leader);
    cluster.leader().await;
    assert!(since.elapsed() < ELECTION_TIMEOUT / 2, "replaced after {:?}", since.elapsed());
    writers.progress(50).await;
    check(&cluster, &writers.finish().await).await;
}

/// No client has a session, so only the engine prevents that a command is applied twice.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_hedging_delay_the_history_is_linearizable_and_appends_are_applied_once() {
    let mut cluster = start_behind_relay("quepaxa", &[&QUICK_ELECTIONS[..], &[HEDGE_AT_ONCE]].concat()).await;
    let options = cluster.wait_until_up(1).await.engine_options;
    let delay = options.iter().find(|option| option.name == "hedging-delay-us").unwrap();
    assert_eq!(delay.value, OptionValueReply::Number(1));

    let clients = HistoryClients::start_with(&cluster, Api::Http, 9, &[1, 2, 3]).await;
    let writers = Writers::start(&cluster);
    let seed = u64::from(std::process::id());
    let mut random = SeededRandom::new(seed);
    for number in 0..3 {
        tokio::join!(clients.progress(200), writers.progress(100));
        inject_fault(&mut cluster, number, &mut random).await;
    }
    tokio::join!(clients.all_succeed(), writers.progress(100));
    let journals = writers.finish().await;
    let history = clients.finish(&cluster, &[1, 2, 3]).await;
    check_history(&format!("hedging-{seed}"), &history);
    assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail");
    check(&cluster, &journals).await;
}

/// The batches of one node may be decided in any order.
#[tokio::test(flavor = "multi_thread")]
async fn the_pipelined_appends_of_a_session_at_a_follower_are_applied_once() {
    const TASKS: u64 = 100;
    const APPENDS: u64 = 10;
    let cluster = Cluster::start_with("quepaxa", 3, &[HEDGE_AT_ONCE]).await;
    let follower = cluster.others(cluster.leader().await)[0];
    let builder = cluster.client_builder(&[follower]).follow_leader(false).request_timeout(TIMEOUT);
    let client = builder.connect().await.unwrap();
    let tasks = (0..TASKS).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut versions = Vec::new();
            for _ in 0..APPENDS {
                versions.push(client.append("k", "x").await.unwrap().version);
            }
            versions
        })
    });
    let versions: BTreeSet<u64> = try_join_all(tasks).await.unwrap().into_iter().flatten().collect();
    assert!(versions.into_iter().eq(1..=TASKS * APPENDS));
    assert_eq!(client.get("k").await.unwrap().unwrap().version, TASKS * APPENDS);
    cluster.assert_same_tables().await;
}
