//! Sessions and leases while nodes pause, lag or fail.

use consensus_api::NodeId;
use etcd_proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use futures_util::FutureExt;
use kv_cli::grpc::Method;
use kv_client::protocol::ErrorCode;
use kv_client::{HttpSession, ReadOptions};
use runtime::simulation::spawn_local;
use runtime::time::{Instant, sleep};
use service_simulator::Cluster;
use service_simulator::peers::Path;

use crate::{SECOND, TIMEOUT, etcd, http, start, until};

/// Renews the session until it has ended.
async fn keep_alive(session: HttpSession) {
    while !session.keep_alive(TIMEOUT).await.is_err_and(|error| error.code() == Some(ErrorCode::SessionExpired)) {
        sleep(session.ttl() / 3).await;
    }
}

async fn sessions_that_are_kept_alive_survive_a_pause_of_a_single_node(engine: &str) {
    let cluster = Cluster::of(engine, 1).await.unwrap();
    let (client, mut kept) = (http(&cluster, &[NodeId(1)]), Vec::new());
    for _ in 0..20 {
        kept.push(spawn_local(keep_alive(client.open_session(5 * SECOND, TIMEOUT).await.unwrap())));
    }
    let abandoned = client.open_session(5 * SECOND, TIMEOUT).await.unwrap().id();
    cluster.set_paused(NodeId(1), true);
    sleep(10 * SECOND).await;
    cluster.set_paused(NodeId(1), false);
    let open = async || client.sessions(None, ReadOptions::default()).await.unwrap().sessions;
    until(async || open().await.iter().all(|session| session.session != abandoned)).await;
    assert!(kept.into_iter().all(|task| task.now_or_never().is_none()));
    assert_eq!(open().await.len(), 20);
}

async fn grant(cluster: &Cluster, id: NodeId) {
    let request = LeaseGrantRequest { id: 1, ttl: 600 };
    etcd(cluster, id).await.unary::<LeaseGrantResponse>(Method::LeaseGrant, &request).await.unwrap();
}

async fn a_follower_that_lags_renews_a_lease_before_it_has_caught_up(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    grant(&cluster, leader).await;
    cluster.set_paths(|_, to, lan| Path { bytes_per_second: (to == follower).then_some(250_000), ..lan });
    // The follower needs more than 20 s to receive these values.
    for key in 0..6 {
        http(&cluster, &[leader]).put(&[b'a' + key], vec![0; 1_000_000].into(), Default::default()).await.unwrap();
    }
    let (written, channel) = (cluster.status(leader).unwrap().applied_index, etcd(&cluster, follower).await);
    let mut call = channel.start(Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id: 1 }, false).await.unwrap();
    assert_eq!(call.message::<LeaseKeepAliveResponse>().await.unwrap().ttl, 600);
    assert!(cluster.status(follower).unwrap().applied_index < written, "the renewal waited for the follower");
}

async fn a_lease_has_its_full_time_after_a_switch_and_a_failover(engine: &str) {
    let (cluster, [leader, ..]) = start(engine).await;
    grant(&cluster, leader).await;
    for step in ["switch", "failover"] {
        sleep(10 * SECOND).await;
        let (since, next) = (Instant::now(), if engine == "raft" { quorate::MULTI_PAXOS } else { quorate::RAFT });
        match step {
            "switch" => cluster.node(leader).unwrap().switch_engine(next).await.unwrap(),
            _ => cluster.kill(cluster.leader().unwrap()),
        }
        cluster.wait_for_leader().await.unwrap();
        for id in cluster.ids().into_iter().filter(|id| cluster.node(*id).is_some()) {
            let (channel, request) = (etcd(&cluster, id).await, LeaseTimeToLiveRequest { id: 1, keys: false });
            let left: LeaseTimeToLiveResponse = channel.unary(Method::LeaseTimeToLive, &request).await.unwrap();
            assert!(600.0 - left.ttl as f64 <= since.elapsed().as_secs_f64().ceil(), "{step}: {left:?}");
        }
    }
}

with_each_engine!(
    sessions_that_are_kept_alive_survive_a_pause_of_a_single_node,
    a_follower_that_lags_renews_a_lease_before_it_has_caught_up,
    a_lease_has_its_full_time_after_a_switch_and_a_failover,
);
