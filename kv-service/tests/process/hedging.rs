//! QuePaxa's hedging: a follower proposes a command itself if the leader has not decided it in time.

use std::time::{Duration, Instant};

use consensus_api::SeededRandom;
use kv_client::protocol::OptionValueReply;
use linearizability::Outcome;
use local_cluster::Api;

use crate::harness::{Cluster, QUICK_ELECTIONS};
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
