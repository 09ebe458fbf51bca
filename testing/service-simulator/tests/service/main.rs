//! Timeouts, retries, leases, sessions, watches and membership, with default settings in virtual time.

#![allow(clippy::unwrap_used, clippy::expect_used)]

/// Runs each function with each engine, for at most ten virtual minutes.
macro_rules! with_each_engine {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            with_each_engine!(@tests $test raft paxos quepaxa);
        }
    )*};
    (@tests $test:ident $($engine:ident)*) => {$(
        #[test]
        fn $engine() {
            let test = async { runtime::time::timeout(600 * crate::SECOND, super::$test(stringify!($engine))).await };
            runtime::simulation::run(1, test).expect("the test ends in time");
        }
    )*};
}

mod deadlines;
mod failover;
mod hedging;
mod leases;
mod load;
mod locks;
mod members;
mod old_copies;
mod quorums;
mod regions;
mod seeds;
mod slow_disks;
mod slow_leader;
mod users;
mod watches;

use std::time::Duration;

use consensus_api::{NodeId, ReplicatedLog};
use futures_util::future::join_all;
use kv_cli::grpc::Channel;
use kv_client::{HttpClient, HttpError, ReadOptions, WriteOptions};
use runtime::time::sleep;
use service_simulator::{Cluster, Costs, Port};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts three nodes, and returns their ids with the leader first.
async fn start(engine: &str) -> (Cluster, [NodeId; 3]) {
    let cluster = Cluster::of(engine, 3).await.unwrap();
    let ids = leader_first(&cluster).await;
    (cluster, ids)
}

/// Starts three nodes with one further flag.
fn with_flag(engine: &str, flag: &str) -> Cluster {
    Cluster::new(vec![vec![format!("--engine={engine}"), flag.to_owned()]; 3], 3, &Costs::typical()).unwrap()
}

async fn leader_first(cluster: &Cluster) -> [NodeId; 3] {
    let leader = cluster.wait_for_leader().await.unwrap();
    [2, 0, 1].map(|step| NodeId((leader.0 + step) % 3 + 1))
}

fn http(cluster: &Cluster, ids: &[NodeId]) -> HttpClient {
    HttpClient::new(ids.iter().map(|id| cluster.address(*id, Port::Http))).unwrap()
}

async fn etcd(cluster: &Cluster, id: NodeId) -> Channel {
    Channel::connect(&cluster.address(id, Port::Etcd), 0).await.unwrap()
}

/// Writes the key `k` over HTTP.
async fn put(cluster: &Cluster, id: NodeId, value: &str) -> Result<(), HttpError> {
    http(cluster, &[id]).put(b"k", value.to_owned().into(), WriteOptions::default()).await.map(drop)
}

/// Reads the key `k` over HTTP.
async fn get(cluster: &Cluster, id: NodeId) -> Result<String, HttpError> {
    let item = http(cluster, &[id]).get(b"k", ReadOptions::default()).await?.unwrap();
    Ok(String::from_utf8_lossy(&item.value).into_owned())
}

async fn readiness(cluster: &Cluster, id: NodeId) -> Result<serde_json::Value, HttpError> {
    http(cluster, &[id]).call(hyper::Method::GET, "/health/ready", None::<&()>, SECOND / 50).await
}

async fn until(holds: impl AsyncFn() -> bool) {
    while !holds().await {
        sleep(SECOND / 20).await;
    }
}

/// Waits until these nodes have applied the same entries, and compares their tables.
async fn assert_same_tables(cluster: &Cluster, ids: &[NodeId]) {
    let digest = async |id: &NodeId| cluster.node(*id).unwrap().replica().digest().await.unwrap();
    for _ in 0..100 {
        let digests = join_all(ids.iter().map(digest)).await;
        if digests.iter().all(|(index, _)| *index == digests[0].0) {
            return assert_eq!(digests, vec![digests[0]; ids.len()]);
        }
        sleep(SECOND / 20).await;
    }
    panic!("the nodes do not reach the same index");
}
