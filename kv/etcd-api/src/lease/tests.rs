#![allow(clippy::unwrap_used)]

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryStreamExt;
use kv_api::mvcc::{Op, Put};
use runtime::time::Instant;
use tonic::Code;

use super::*;
use crate::test_node::TestNode;

fn start() -> (TestNode, LeaseService) {
    let node = TestNode::new();
    let service = LeaseService::new(node.store.clone());
    (node, service)
}

/// Returns the id and the time to live of each response.
async fn renew_all<F: Future<Output = Vec<Result<Reply, Error>>> + Send + 'static>(
    node: &TestNode,
    renew: impl Fn(Vec<LeaseId>) -> F + Send + 'static,
    ids: Vec<i64>,
) -> Result<Vec<(i64, i64)>, Status> {
    let requests = stream::iter(ids).map(|id| Ok(LeaseKeepAliveRequest { id })).boxed();
    keep_alive(node.store.clone(), requests, renew).map_ok(|response| (response.id, response.ttl)).try_collect().await
}

/// Takes as many milliseconds as the first lease's id says, and then fails.
async fn fail_slowly(leases: Vec<LeaseId>, error: Error) -> Vec<Result<Reply, Error>> {
    runtime::time::sleep(Duration::from_millis(leases[0].0.unsigned_abs())).await;
    vec![Err(error); leases.len()]
}

#[tokio::test]
async fn a_grant_raises_a_short_time_and_rejects_a_long_one() {
    let (node, service) = start();
    let grant = |id, ttl| service.lease_grant(node.request(LeaseGrantRequest { id, ttl }));
    for (ttl, expected) in [(-5, 2), (0, 2), (1, 2), (9_000_000_000, 9_000_000_000)] {
        let granted = grant(0, ttl).await.unwrap().into_inner();
        assert_eq!((granted.id > 0, granted.ttl), (true, expected));
        assert_eq!(grant(granted.id, 5).await.unwrap_err().code(), Code::FailedPrecondition);
    }
    assert_eq!(grant(0, 9_000_000_001).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(service.lease_leases(node.request(LeaseLeasesRequest {})).await.unwrap().get_ref().leases.len(), 4);
}

#[tokio::test]
async fn each_call_reports_a_lease_and_its_end() {
    let (node, service) = start();
    let time_to_live = async |keys| {
        let request = node.request(LeaseTimeToLiveRequest { id: 7, keys });
        let response = service.lease_time_to_live(request).await.unwrap().into_inner();
        (response.ttl, response.granted_ttl, response.keys.len())
    };
    let revoke = || service.lease_revoke(node.request(LeaseRevokeRequest { id: 7 }));
    let lease = Some(grant(&node.client, 7, 10).await.unwrap().0);
    assert_eq!(time_to_live(false).await, (10, 10, 0));
    node.log.log_time_ms.store(2_500, Ordering::Relaxed);
    node.apply(Command::Op(Op::Put(Put { key: "k".into(), value: Some("".into()), lease, ..Put::default() }))).unwrap();
    assert_eq!(time_to_live(true).await, (7, 10, 1));
    let client = node.client.clone();
    assert_eq!(
        renew_all(&node, move |lease| renew(client.clone(), lease), vec![8, 7]).await.unwrap(),
        [(8, 0), (7, 10)]
    );
    assert_eq!(time_to_live(false).await, (10, 10, 0));
    assert_eq!(revoke().await.unwrap().into_inner().header.unwrap().revision, 3);
    assert_eq!((time_to_live(true).await, revoke().await.unwrap_err().code()), ((-1, 0, 0), Code::NotFound));
}

#[tokio::test]
async fn a_revocation_that_the_read_barrier_applies_denies_the_read() {
    for lists_leases in [true, false] {
        let (node, service) = start();
        let revocation = node.log.kv.auth().encode_change(&kv_machine::AuthChange::SetEnabled(true)).unwrap();
        node.log.unapplied.lock().push(revocation);
        let outcome = if lists_leases {
            service.lease_leases(node.request(LeaseLeasesRequest {})).await.map(drop)
        } else {
            service.lease_time_to_live(node.request(LeaseTimeToLiveRequest { id: 7, keys: false })).await.map(drop)
        };
        assert_eq!(outcome.unwrap_err().code(), Code::PermissionDenied);
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_overlap_up_to_a_bound_and_get_responses_in_order() {
    let (node, not_found) = (TestNode::new(), |lease| fail_slowly(lease, Rejection::LeaseNotFound.into()));
    let ids = [30, 10, 20].map(|id| vec![id; BATCH_RENEWALS_MAX]).concat();
    assert!(renew_all(&node, not_found, ids.clone()).await.unwrap().into_iter().eq(ids.into_iter().map(|id| (id, 0))));
    const RENEWALS_MAX: usize = BATCHES_MAX * BATCH_RENEWALS_MAX;
    for (count, seconds) in [(RENEWALS_MAX, 1), (RENEWALS_MAX + 1, 2)] {
        let since = Instant::now();
        renew_all(&node, not_found, vec![1000; count]).await.unwrap();
        assert_eq!(since.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_renewal_makes_the_client_reconnect() {
    for error in [Error::Unknown(String::new()), Error::Busy, Error::NoLeader, Error::Stopping] {
        let status =
            renew_all(&TestNode::new(), move |lease| fail_slowly(lease, error.clone()), vec![1]).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
    }
}

#[tokio::test]
async fn leases_are_listed_in_the_order_of_their_deadlines() {
    let (node, service) = start();
    for (id, ttl, now_s) in [(1, 30, 0), (2, 10, 0), (3, 5, 8)] {
        node.log.log_time_ms.store(now_s * 1000, Ordering::Relaxed);
        service.lease_grant(node.request(LeaseGrantRequest { id, ttl })).await.unwrap();
    }
    let listed = service.lease_leases(node.request(LeaseLeasesRequest {})).await.unwrap().into_inner().leases;
    assert_eq!(listed, [2, 3, 1].map(|id| LeaseStatus { id }));
}
