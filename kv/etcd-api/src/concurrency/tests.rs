#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_proto::election::election_server::Election;
use etcd_proto::election::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use etcd_proto::lock::lock_server::Lock;
use etcd_proto::lock::{LockRequest, UnlockRequest};
use futures_util::{FutureExt, StreamExt};
use kv_api::mvcc::{Command, LeaseCommand, LeaseId};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use super::queue::WAITERS_MAX;
use super::{ElectionService, LockService};
use crate::convert::signed;
use crate::test_node::{CONTACT_INTERVAL, TestNode};

type Call<R> = JoinHandle<Result<R, Status>>;
type Values = <ElectionService as Election>::ObserveStream;

struct LockFixture {
    test: TestNode,
    locks: Arc<LockService>,
    elections: Arc<ElectionService>,
}

/// The clock is paused, so this returns when no task has work left.
async fn until_idle() {
    runtime::time::sleep(Duration::from_secs(1)).await;
}

impl LockFixture {
    fn new() -> LockFixture {
        let test = TestNode::new();
        for lease in [1, 2, 3, 0xab, -0xab].map(LeaseId) {
            test.apply(Command::Lease(LeaseCommand::Grant { lease, ttl_s: 10 })).unwrap();
        }
        let (locks, elections) = (LockService::new(test.store.clone()), ElectionService::new(test.store.clone()));
        LockFixture { test, locks: locks.into(), elections: elections.into() }
    }

    async fn lock(&self, lease: i64) -> Call<Bytes> {
        let (locks, request) = (self.locks.clone(), self.test.request(LockRequest { name: "n".into(), lease }));
        let call = tokio::spawn(async move { Ok(locks.lock(request).await?.into_inner().key) });
        until_idle().await;
        call
    }

    async fn unlock(&self, key: Bytes) {
        self.locks.unlock(self.test.request(UnlockRequest { key })).await.unwrap();
        until_idle().await;
    }

    async fn campaign(&self, lease: i64, value: &'static str) -> Call<Option<LeaderKey>> {
        let request = self.test.request(CampaignRequest { name: "n".into(), lease, value: value.into() });
        let elections = self.elections.clone();
        let call = tokio::spawn(async move { Ok(elections.campaign(request).await?.into_inner().leader) });
        until_idle().await;
        call
    }

    async fn proclaim(&self, leader: &Option<LeaderKey>, value: &'static str) -> Result<(), Status> {
        let request = ProclaimRequest { leader: leader.clone(), value: value.into() };
        self.elections.proclaim(self.test.request(request)).await.map(drop)
    }

    async fn resign(&self, leader: &Option<LeaderKey>) {
        self.elections.resign(self.test.request(ResignRequest { leader: leader.clone() })).await.unwrap();
        until_idle().await;
    }

    async fn leader(&self) -> Result<Bytes, Status> {
        let response = self.elections.leader(self.test.request(LeaderRequest { name: "n".into() })).await?;
        Ok(response.into_inner().kv.unwrap().value)
    }

    async fn observe(&self) -> Result<Values, Status> {
        Ok(self.elections.observe(self.test.request(LeaderRequest { name: "n".into() })).await?.into_inner())
    }

    fn revoke(&self, lease: i64) {
        self.test.apply(Command::Lease(LeaseCommand::Revoke { lease: LeaseId(lease) })).unwrap();
    }
}

#[track_caller]
fn ended<R>(call: Call<R>) -> Result<R, Status> {
    assert!(call.is_finished(), "the call still waits");
    call.now_or_never().unwrap().unwrap()
}

#[track_caller]
fn assert_fails<R>(outcome: Result<R, Status>, text: &str) {
    let status = outcome.err().unwrap();
    assert_eq!((status.code(), status.message()), (Code::Unknown, text));
}

async fn received(values: &mut Values) -> Vec<Bytes> {
    values.take_until(until_idle()).map(|response| response.unwrap().kv.unwrap().value).collect().await
}

#[tokio::test(start_paused = true)]
async fn waiters_get_the_lock_one_by_one_in_order_of_arrival() {
    let (node, mut calls) = (LockFixture::new(), Vec::new());
    for lease in [3, 0xab, 1, -0xab] {
        calls.push(node.lock(lease).await);
    }
    for key in ["n/3", "n/ab", "n/1", "n/-ab"] {
        assert_eq!(ended(calls.remove(0)).unwrap(), key);
        assert!(!calls.iter().any(Call::is_finished));
        node.unlock(key.into()).await;
    }
    assert_eq!(node.test.barriers(), 3, "each waiter checks that the node does not lag");
}

#[tokio::test(start_paused = true)]
async fn a_long_queue_drains_without_a_pause_beside_other_writes() {
    let (node, mut calls) = (LockFixture::new(), Vec::new());
    for lease in 1000..1100 {
        node.test.apply(Command::Lease(LeaseCommand::Grant { lease: LeaseId(lease), ttl_s: 1000 })).unwrap();
        calls.push(node.lock(lease).await);
    }
    let began = runtime::time::Instant::now();
    for call in calls {
        let key = call.await.unwrap().unwrap();
        node.locks.lock(node.test.request(LockRequest { name: key.slice(2..), lease: 1 })).await.unwrap();
        node.locks.unlock(node.test.request(UnlockRequest { key })).await.unwrap();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_waiter_leaves_and_the_next_still_waits_for_the_holder() {
    let node = LockFixture::new();
    let [holder, cancelled, last] = [node.lock(1).await, node.lock(2).await, node.lock(3).await];
    cancelled.abort();
    until_idle().await;
    assert!(!last.is_finished());
    node.unlock(ended(holder).unwrap()).await;
    assert_eq!(ended(last).unwrap(), "n/3");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_cancelled_during_its_put_removes_only_a_new_key() {
    let node = LockFixture::new();
    for keys in [0, 1] {
        let request = node.test.request(LockRequest { name: "n".into(), lease: 1 });
        assert!(node.locks.lock(request).now_or_never().is_none());
        until_idle().await;
        assert_eq!(node.test.log.kv.key_count(), keys);
        ended(node.lock(1).await).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_keeps_its_place_when_the_first_attempt_is_cancelled() {
    let node = LockFixture::new();
    let [holder, first, other] = [node.lock(1).await, node.lock(2).await, node.lock(3).await];
    let [retry, other_retry] = [node.lock(2).await, node.lock(3).await];
    first.abort();
    until_idle().await;
    node.unlock(ended(holder).unwrap()).await;
    assert_eq!(ended(retry).unwrap(), "n/2");
    other.abort();
    other_retry.abort();
    until_idle().await;
    assert_eq!(node.test.log.kv.key_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_whose_lease_ends_never_gets_the_lock() {
    let node = LockFixture::new();
    let [_holder, second, third] = [node.lock(1).await, node.lock(2).await, node.lock(3).await];
    node.revoke(3);
    until_idle().await;
    assert_fails(ended(third), "mutex: session is expired");
    node.revoke(1);
    node.revoke(2);
    until_idle().await;
    assert_fails(ended(second), "mutex: session is expired");
    assert_fails(ended(node.lock(2).await), "etcdserver: requested lease not found");
    assert_fails(ended(node.campaign(2, "").await), "etcdserver: requested lease not found");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_is_no_longer_a_user_fails_and_leaves_no_key() {
    let node = LockFixture::new();
    let [_holder, waiter] = [node.lock(1).await, node.lock(2).await];
    node.test.set_denied(true);
    runtime::time::sleep(Duration::from_secs(5)).await;
    assert_eq!((ended(waiter).unwrap_err().code(), node.test.log.kv.key_count()), (Code::PermissionDenied, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_fails_and_leaves_when_the_node_stops() {
    let node = LockFixture::new();
    // Each call is granted its own lease.
    let [_holder, waiter] = [node.lock(0).await, node.lock(0).await];
    node.test.store.service.watch().stop();
    until_idle().await;
    assert_eq!((ended(waiter).unwrap_err().code(), node.test.log.kv.key_count()), (Code::Unavailable, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_fails_without_a_quorum_leaves_when_the_quorum_is_back() {
    let node = LockFixture::new();
    let [holder, waiter] = [node.lock(1).await, node.lock(2).await];
    node.test.set_partitioned(true);
    runtime::time::sleep(CONTACT_INTERVAL).await;
    until_idle().await;
    assert_eq!((ended(waiter).unwrap_err().code(), node.test.log.kv.key_count()), (Code::Unavailable, 2));
    node.test.set_partitioned(false);
    runtime::time::sleep(CONTACT_INTERVAL).await;
    let next = node.lock(3).await;
    node.unlock(ended(holder).unwrap()).await;
    assert_eq!(ended(next).unwrap(), "n/3");
}

#[tokio::test(start_paused = true)]
async fn an_observer_sees_each_value_of_the_leaders_and_none_of_the_waiters() {
    let node = LockFixture::new();
    let mut values = node.observe().await.unwrap();
    assert_fails(node.leader().await, "election: no leader");
    let (first, second) = (ended(node.campaign(2, "a").await).unwrap(), node.campaign(1, "c").await);
    node.proclaim(&first, "b").await.unwrap();
    assert_eq!(node.leader().await.unwrap(), "b");
    node.resign(&first).await;
    let again = node.campaign(2, "d").await;
    assert_eq!(received(&mut values).await, ["a", "b", "c"]);
    node.resign(&ended(second).unwrap()).await;
    assert_ne!(ended(again).unwrap(), first);
    assert_fails(node.proclaim(&first, "late").await, "election: not leader");
    node.resign(&first).await;
    assert_eq!(received(&mut values).await, ["d"]);
}

#[tokio::test(start_paused = true)]
async fn an_observer_outlasts_a_compaction_but_not_its_permission() {
    let node = LockFixture::new();
    let leader = ended(node.campaign(1, "a").await).unwrap();
    let mut values = node.observe().await.unwrap();
    let _waiters = [node.campaign(2, "").await, node.campaign(3, "").await];
    node.test.apply(Command::Compact { revision: signed(node.test.log.kv.revision()) }).unwrap();
    assert_eq!(received(&mut values).await, ["a"]);
    node.proclaim(&leader, "secret").await.unwrap();
    node.test.set_denied(true);
    assert_eq!(values.next().await.unwrap().unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn the_calls_that_wait_are_bounded() {
    let (node, mut observers) = (LockFixture::new(), Vec::new());
    for _ in 0..WAITERS_MAX {
        observers.push(node.observe().await.unwrap());
    }
    assert_eq!(ended(node.campaign(1, "").await).unwrap_err().code(), Code::ResourceExhausted);
    drop(observers.pop());
    ended(node.campaign(1, "").await).unwrap();
}
