#![allow(clippy::unwrap_used)]

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream;
use kv_api::mvcc::{Op, Put};
use tokio::time::Instant;
use tonic::Code;

use super::*;
use crate::test_store::TestStore;

#[async_trait]
impl Leases for TestStore {
    async fn lease(&self, id: LeaseId, with_keys: bool) -> Result<Option<LeaseInfo>, Error> {
        Ok(self.kv.lease(id, with_keys))
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        Ok(self.kv.leases())
    }
}

fn start() -> (Arc<TestStore>, LeaseService) {
    let store = TestStore::new();
    (store.clone(), LeaseService::new(store.clone(), store))
}

/// Renews a lease in as many milliseconds as its id says, and then fails.
struct SlowClient(Error);

#[async_trait]
impl Client for SlowClient {
    async fn authorize(&self, _: Need<'_>) -> Result<(), Error> {
        Ok(())
    }

    async fn write(&self, command: Command) -> Result<Reply, Error> {
        let Command::Lease(LeaseCommand::Renew { lease }) = command else { panic!("{command:?}") };
        tokio::time::sleep(Duration::from_millis(lease.0.unsigned_abs())).await;
        Err(self.0.clone())
    }
}

/// Returns the id and the time to live of each response.
async fn renew_all(service: &LeaseService, client: Arc<dyn Client>, ids: Vec<i64>) -> Result<Vec<(i64, i64)>, Status> {
    let requests = stream::iter(ids).map(|id| Ok(LeaseKeepAliveRequest { id })).boxed();
    service.keep_alive(client, requests).map_ok(|answer| (answer.id, answer.ttl)).try_collect().await
}

#[tokio::test]
async fn a_grant_raises_a_short_time_and_rejects_a_long_one() {
    let (store, service) = start();
    let grant = |id, ttl| service.lease_grant(store.request(LeaseGrantRequest { id, ttl }));
    for (ttl, expected) in [(-5, 2), (0, 2), (1, 2), (9_000_000_000, 9_000_000_000)] {
        let granted = grant(0, ttl).await.unwrap().into_inner();
        assert_eq!((granted.id > 0, granted.ttl), (true, expected));
        assert_eq!(grant(granted.id, 5).await.unwrap_err().code(), Code::FailedPrecondition);
    }
    assert_eq!(grant(0, 9_000_000_001).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(service.lease_leases(store.request(LeaseLeasesRequest {})).await.unwrap().get_ref().leases.len(), 4);
}

#[tokio::test]
async fn each_call_reports_a_lease_and_its_end() {
    let (store, service) = start();
    let time_to_live = async |keys| {
        let request = store.request(LeaseTimeToLiveRequest { id: 7, keys });
        let answer = service.lease_time_to_live(request).await.unwrap().into_inner();
        (answer.ttl, answer.granted_ttl, answer.keys.len())
    };
    let revoke = || service.lease_revoke(store.request(LeaseRevokeRequest { id: 7 }));
    let lease = Some(grant(&*store, 7, 10).await.unwrap().0);
    store.log_time_ms.store(2_500, Ordering::Relaxed);
    store
        .apply(Command::Op(Op::Put(Put { key: "k".into(), value: Some("".into()), lease, ..Put::default() })))
        .unwrap();
    assert_eq!(time_to_live(true).await, (7, 10, 1));
    assert_eq!(renew_all(&service, store.clone(), vec![8, 7]).await.unwrap(), [(8, 0), (7, 10)]);
    assert_eq!(time_to_live(false).await, (10, 10, 0));
    assert_eq!(revoke().await.unwrap().into_inner().header.unwrap().revision, 3);
    assert_eq!((time_to_live(true).await, revoke().await.unwrap_err().code()), ((-1, 0, 0), Code::NotFound));
}

#[tokio::test(start_paused = true)]
async fn renewals_overlap_up_to_a_bound_and_are_answered_in_order() {
    let (service, client) = (start().1, Arc::new(SlowClient(Rejection::LeaseNotFound.into())));
    assert_eq!(renew_all(&service, client.clone(), vec![30, 10, 20]).await.unwrap(), [(30, 0), (10, 0), (20, 0)]);
    for (count, seconds) in [(RENEWALS_MAX, 1), (RENEWALS_MAX + 1, 2)] {
        let since = Instant::now();
        renew_all(&service, client.clone(), vec![1000; count]).await.unwrap();
        assert_eq!(since.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_renewal_makes_the_client_reconnect() {
    for error in [Error::Unknown(String::new()), Error::Busy, Error::NoLeader, Error::Stopping] {
        let status = renew_all(&start().1, Arc::new(SlowClient(error)), vec![1]).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
    }
}
