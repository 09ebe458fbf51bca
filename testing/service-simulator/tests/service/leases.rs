//! Sessions and leases while nodes pause, lag or fail.

use std::ops::RangeInclusive;
use std::time::Duration;

use consensus_api::{NodeId, ReplicatedLog};
use etcd_proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures_util::FutureExt;
use kv_api::mvcc::LeaseId;
use kv_cli::grpc::Method;
use kv_client::protocol::ErrorCode;
use kv_client::{HttpSession, ReadOptions};
use runtime::simulation::spawn_local;
use runtime::time::{Instant, sleep, timeout};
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

/// Grants lease 1 and opens a session.
async fn grant_both(cluster: &Cluster, id: NodeId, ttl: Duration) -> HttpSession {
    let request = LeaseGrantRequest { id: 1, ttl: ttl.as_secs().cast_signed() };
    etcd(cluster, id).await.unary::<LeaseGrantResponse>(Method::LeaseGrant, &request).await.unwrap();
    http(cluster, &[id]).open_session(ttl, TIMEOUT).await.unwrap()
}

/// Returns how long after `since` the first and the last of the lease and the session end at the leader.
async fn lifetimes(cluster: &Cluster, session: &HttpSession, since: Instant) -> RangeInclusive<Duration> {
    let mut first = None;
    loop {
        if let Some(kv) = cluster.leader().and_then(|leader| cluster.kv(leader)) {
            let has_session = kv.open_sessions(None, usize::MAX).sessions.iter().any(|it| it.session == session.id());
            match [has_session, kv.lease(LeaseId(1), false).is_some()] {
                [true, true] => {}
                [false, false] => return first.unwrap_or(since.elapsed())..=since.elapsed(),
                _ => _ = first.get_or_insert(since.elapsed()),
            }
        }
        sleep(SECOND / 200).await;
    }
}

fn assert_within(lifetimes: &RangeInclusive<Duration>, ttl: Duration, late_max: Duration) {
    assert!(ttl <= *lifetimes.start() && *lifetimes.end() <= ttl + late_max, "{lifetimes:?} instead of {ttl:?}");
}

async fn a_renewal_near_the_end_of_a_stall_of_all_disks_lasts_its_time_to_live(engine: &str) {
    for (renewer, stall) in [(0, 4 * SECOND), (1, 4 * SECOND), (0, 3 * SECOND / 2)] {
        let ((cluster, ids), ttl) = (start(engine).await, 8 * SECOND);
        let (session, channel) = (grant_both(&cluster, ids[renewer], ttl).await, etcd(&cluster, ids[renewer]).await);
        ids.iter().for_each(|id| cluster.set_disk_hung(*id, true));
        let client = http(&cluster, &ids[..1]);
        let _writer = spawn_local(async move {
            for _ in 0..60 {
                let _ = timeout(SECOND / 10, client.put(b"other", "v".into(), Default::default())).await;
            }
        });
        sleep(stall - SECOND / 5).await;
        let (sent_at, request) = (Instant::now(), LeaseKeepAliveRequest { id: 1 });
        let lease = async { channel.start(Method::LeaseKeepAlive, &request, false).await?.message().await };
        let repair = sleep(SECOND / 5).map(|()| ids.iter().for_each(|id| cluster.set_disk_hung(*id, false)));
        let (lease, renewed, ()) = tokio::join!(lease, session.keep_alive(TIMEOUT), repair);
        assert!(matches!(lease, Ok(LeaseKeepAliveResponse { ttl: 8, .. })) && renewed.is_ok(), "{lease:?} {renewed:?}");
        assert_within(&lifetimes(&cluster, &session, sent_at).await, ttl, 2 * SECOND);
    }
}

async fn a_renewal_does_not_wait_for_a_slow_command(engine: &str) {
    for renewer in [0, 1] {
        let ((cluster, ids), ttl) = (start(engine).await, 2 * SECOND);
        let (session, channel) = (grant_both(&cluster, ids[renewer], ttl).await, etcd(&cluster, ids[renewer]).await);
        let (closed, mut uncertain) =
            (http(&cluster, &[ids[renewer]]).open_session(ttl, TIMEOUT).await.unwrap(), Vec::new());
        closed.close(TIMEOUT).await.unwrap();
        let native = cluster.client().session_ttl(ttl).connect().await.unwrap();
        native.put_ephemeral("lock", "", kv_api::Expect::Any).await.unwrap();
        let set_change_ns = |ns| ids.iter().for_each(|id| cluster.change_costs(*id, |costs| costs.change_ns = ns));
        set_change_ns(4_000_000_000);
        let renewals = async {
            let mut sent_at = Instant::now();
            for _ in 0..10 {
                sleep(ttl / 4).await;
                set_change_ns(0);
                sent_at = Instant::now();
                let request = LeaseKeepAliveRequest { id: 1 };
                let lease = async { channel.start(Method::LeaseKeepAlive, &request, false).await?.message().await };
                // These renewals share entries with the others, and their replies are uncertain.
                let of_closed = closed.clone();
                uncertain.push(spawn_local(async move {
                    futures_util::future::join_all([(); 8].map(|()| of_closed.keep_alive(TIMEOUT))).await
                }));
                let (lease, renewed) = tokio::join!(lease, session.keep_alive(TIMEOUT));
                assert!(matches!(lease, Ok(LeaseKeepAliveResponse { ttl: 2, .. })) && renewed.is_ok());
                assert!(sent_at.elapsed() < SECOND / 5, "{:?}", sent_at.elapsed());
            }
            sent_at
        };
        let (put, sent_at) = tokio::join!(crate::put(&cluster, ids[2], "slow"), renewals);
        put.unwrap();
        assert_within(&lifetimes(&cluster, &session, sent_at).await, ttl, SECOND / 5);
        for task in uncertain {
            let codes = task.await.unwrap().into_iter().map(|outcome| outcome.unwrap_err().code());
            assert_eq!(Vec::from_iter(codes), [Some(ErrorCode::SessionExpired); 8]);
        }
        assert!(native.get("lock").await.unwrap().is_some());
    }
}

async fn planned_changes_of_the_leader_extend_nothing(engine: &str) {
    let ((cluster, ids), ttl, sent_at) = (start(engine).await, 8 * SECOND, Instant::now());
    let session = grant_both(&cluster, ids[0], ttl).await;
    for next in [ids[1], ids[2]] {
        sleep(2 * SECOND).await;
        cluster.node(next).unwrap().replica().transfer_leadership(Some(next), TIMEOUT).await.unwrap();
    }
    sleep(2 * SECOND).await;
    let next = if engine == "raft" { quorate::MULTI_PAXOS } else { quorate::RAFT };
    cluster.node(ids[2]).unwrap().switch_engine(next).await.unwrap();
    assert_within(&lifetimes(&cluster, &session, sent_at).await, ttl, SECOND / 5);
}

async fn an_outage_does_not_count_against_a_time_to_live(engine: &str) {
    let ((cluster, ids), ttl, outage) = (start(engine).await, 4 * SECOND, 30 * SECOND);
    let session = grant_both(&cluster, ids[0], ttl).await;
    cluster.isolate(&ids);
    sleep(outage).await;
    cluster.isolate(&[]);
    assert_within(&lifetimes(&cluster, &session, Instant::now()).await, ttl * 3 / 4, 3 * SECOND);
}

async fn a_long_time_to_live_ends_although_all_nodes_keep_restarting(engine: &str) {
    let ((cluster, ids), ttl, sent_at) = (start(engine).await, 200 * SECOND, Instant::now());
    let session = grant_both(&cluster, ids[0], ttl).await;
    for _ in 0..2 {
        sleep(75 * SECOND).await;
        ids.iter().for_each(|id| cluster.kill(*id));
        ids.iter().for_each(|id| cluster.start(*id).unwrap());
    }
    // Each restart loses the time since the last recorded age, and an election.
    assert_within(&lifetimes(&cluster, &session, sent_at).await, ttl, 2 * 15 * SECOND);
}

with_each_engine!(
    sessions_that_are_kept_alive_survive_a_pause_of_a_single_node,
    a_follower_that_lags_renews_a_lease_before_it_has_caught_up,
    a_renewal_near_the_end_of_a_stall_of_all_disks_lasts_its_time_to_live,
    a_renewal_does_not_wait_for_a_slow_command,
    planned_changes_of_the_leader_extend_nothing,
    an_outage_does_not_count_against_a_time_to_live,
    a_long_time_to_live_ends_although_all_nodes_keep_restarting,
);
