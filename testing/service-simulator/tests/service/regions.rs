//! Whole nodes and their clients across regions: nobody waits needlessly, and the options take effect.

use std::time::Duration;

use consensus_api::{ClockState, LeaderReason, NodeId};
use etcd_proto::{PutRequest, PutResponse};
use futures_util::future::join_all;
use kv_cli::grpc::Method;
use runtime::time::{Instant, sleep};
use service_simulator::peers::Path;
use service_simulator::{Cluster, Costs};

use crate::{SECOND, etcd, get, leader_first, put, start};

const MILLISECOND: Duration = Duration::from_millis(1);

fn set_one_way_ms(cluster: &Cluster, one_way_ms: u64) {
    cluster.set_paths(|_, _, lan| Path { delay_us: 1000 * one_way_ms, ..lan });
}

async fn timed<T, E: std::fmt::Debug>(request: impl Future<Output = Result<T, E>>) -> Duration {
    let since = Instant::now();
    request.await.unwrap();
    since.elapsed()
}

/// Starts `count` requests at even intervals, and returns the median latency of the second half.
async fn median_of<F: Future<Output = Duration>>(count: u32, interval: Duration, request: impl Fn() -> F) -> Duration {
    let request = &request;
    let delayed = (0..count).map(|at| async move {
        sleep(at * interval).await;
        request().await
    });
    let mut latencies = join_all(delayed).await.split_off(count as usize / 2);
    latencies.sort();
    latencies[latencies.len() / 2]
}

async fn start_with(engine: &str, flags: &[&str]) -> (Cluster, [NodeId; 3]) {
    let flags = Vec::from_iter(flags.iter().map(|flag| flag.to_string()).chain([format!("--engine={engine}")]));
    let cluster = Cluster::new(vec![flags; 3], 3, &Costs::typical()).unwrap();
    let ids = leader_first(&cluster).await;
    set_one_way_ms(&cluster, 40);
    sleep(3 * SECOND).await;
    (cluster, ids)
}

async fn the_default_client_uses_its_nearest_node_and_returns_to_it(engine: &str) {
    let (cluster, [leader, far, near]) = start_with(engine, &[]).await;
    [leader, far].iter().for_each(|id| cluster.tcp.set_distance(&cluster.host_name(*id), 40 * MILLISECOND));
    let client = cluster.client().endpoints([cluster.address(far, crate::Port::Native)]).connect().await.unwrap();
    let stale_get = || timed(client.get_as("k", kv_client::protocol::Consistency::Stale));
    assert!(median_of(100, SECOND / 10, stale_get).await < 5 * MILLISECOND);
    cluster.kill(near);
    assert!(median_of(100, SECOND / 10, stale_get).await >= 80 * MILLISECOND);
    cluster.start(near).unwrap();
    assert!(median_of(400, SECOND / 10, stale_get).await < 5 * MILLISECOND);
}

async fn the_client_returns_less_and_less_often_to_a_near_node_that_serves_nothing(engine: &str) {
    let (cluster, [leader, far, near]) = start_with(engine, &[]).await;
    [leader, far].iter().for_each(|id| cluster.tcp.set_distance(&cluster.host_name(*id), 40 * MILLISECOND));
    let client = cluster.client().connect().await.unwrap();
    cluster.set_disk_hung(near, true);
    let (began, mut stalls) = (Instant::now(), Vec::new());
    while began.elapsed() < 330 * SECOND {
        let latency = timed(client.put("k", "v")).await;
        stalls.extend((latency > SECOND / 2).then(|| began.elapsed()));
        sleep(SECOND / 2).await;
    }
    // The fourth return follows the third after 80 to 160 s. Searches for a node that is down are at most 60 s apart.
    assert!(stalls.windows(2).any(|pair| pair[1] - pair[0] >= 80 * SECOND), "{stalls:?}");
}

async fn a_long_hold_is_no_overload(engine: &str) {
    let options = ["--engine-option=local-reads-hold-ms=1000", "--engine-option=local-reads-clock-skew-ms=1"];
    let (cluster, [_, follower, _]) = start_with(engine, &options).await;
    let latency = median_of(400, SECOND / 50, || timed(put(&cluster, follower, "v"))).await;
    assert!(latency < 1100 * MILLISECOND, "{latency:?} for a hold of 1 s and two message delays");
}

async fn a_node_whose_path_becomes_long_keeps_admitting_while_the_others_write(engine: &str) {
    let (cluster, [leader, near, far]) = start(engine).await;
    join_all([leader, near, far].map(|id| put(&cluster, id, "v"))).await;
    cluster.set_paths(|from, to, lan| if from == far || to == far { Path { delay_us: 100_000, ..lan } } else { lan });
    let load = |id| {
        median_of(500, SECOND / 50, {
            let cluster = &cluster;
            move || timed(put(cluster, id, "v"))
        })
    };
    let (_, _, latency) = tokio::join!(load(leader), load(near), load(far));
    assert!(latency < 215 * MILLISECOND, "{latency:?}");
}

async fn the_write_queue_of_etcd_fills_a_long_link(engine: &str) {
    let (cluster, [_, follower, _]) = start_with(engine, &[]).await;
    let (channel, request) = (etcd(&cluster, follower).await, PutRequest { key: "k".into(), ..Default::default() });
    let latency = median_of(600, SECOND / 200, || timed(channel.unary::<PutResponse>(Method::Put, &request))).await;
    assert!(latency < 170 * MILLISECOND, "{latency:?} for two round trips of 80 ms");
}

async fn direct_acknowledgements_save_a_follower_a_round_trip(engine: &str) {
    let (cluster, [leader, follower, _]) = start_with(engine, &["--engine-option=direct-acks=true"]).await;
    assert_eq!(cluster.status(leader).unwrap().diagnostics.leader_reason, Some(LeaderReason::NoFasterVoter));
    let latency = median_of(20, SECOND / 5, || timed(put(&cluster, follower, "v"))).await;
    assert!(latency < 90 * MILLISECOND, "{latency:?}");
    let diagnostics = cluster.status(leader).unwrap().diagnostics;
    assert_eq!(diagnostics.leader_reason, Some(LeaderReason::AwaitsSuccessor(follower)), "it has all the load");
    assert_eq!(diagnostics.round_trips[&follower].as_millis(), 80);
}

async fn a_local_get_sees_each_put_without_a_round_trip(engine: &str) {
    let options = ["--engine-option=local-reads-hold-ms=46", "--engine-option=local-reads-clock-skew-ms=1"];
    let (cluster, [leader, writer, reader]) = start_with(engine, &[options[0], options[1], "--reads=local"]).await;
    put(&cluster, leader, "first").await.unwrap();
    get(&cluster, reader).await.unwrap();
    sleep(SECOND).await;
    for value in (0..20).map(|number| number.to_string()) {
        assert!(timed(put(&cluster, writer, &value)).await < 135 * MILLISECOND);
        let since = Instant::now();
        assert_eq!(get(&cluster, reader).await.unwrap(), value);
        assert!(since.elapsed() < 5 * MILLISECOND, "{:?}", since.elapsed());
    }
    let state = cluster.status(reader).unwrap().diagnostics.local_reads.unwrap();
    assert!(state.clock == ClockState::Trusted && state.served >= 15 && state.fallbacks == 1, "{state:?}");
}

with_each_engine!(
    the_default_client_uses_its_nearest_node_and_returns_to_it,
    the_client_returns_less_and_less_often_to_a_near_node_that_serves_nothing,
    a_long_hold_is_no_overload,
    a_node_whose_path_becomes_long_keeps_admitting_while_the_others_write,
    the_write_queue_of_etcd_fills_a_long_link,
    direct_acknowledgements_save_a_follower_a_round_trip,
    a_local_get_sees_each_put_without_a_round_trip,
);
