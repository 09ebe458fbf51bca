//! Checks that no lease ends early, and that an overload still ends a lease that is not renewed.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use etcd_proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kv_api::mvcc::LeaseId;
use kv_cli::grpc::Method;
use runtime::time::{Instant, interval, sleep};

use super::clients::EtcdClient;
use crate::{BoxError, Cluster};

const TTL: Duration = Duration::from_secs(10);
/// A time to live does not run while a node applies nothing, as happens at least until the nodes have found their windows.
const ABANDONED_LIFETIME_MAX: Duration = TTL.saturating_mul(2);
const RENEWED: i64 = 1;
const ABANDONED: i64 = 2;
/// The time to live of the leases that [`abandon`] grants. It is shorter than most faults.
const SHORT_TTL: Duration = Duration::from_secs(2);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(10);

/// Grants one lease after the other, and returns once a node has ended one before its time to live has passed since the
/// grant was sent.
pub(super) async fn abandon(cluster: Rc<Cluster>, client: EtcdClient) -> Result<Infallible, BoxError> {
    let mut request = LeaseGrantRequest { id: ABANDONED, ttl: SHORT_TTL.as_secs().cast_signed() };
    loop {
        request.id += 1;
        let (sent_at, mut granted_by) = (Instant::now(), None);
        // A grant that fails may still take effect.
        let _ = client.call(async |it| it.unary::<LeaseGrantResponse>(Method::LeaseGrant, &request).await).await;
        while sent_at.elapsed() < SHORT_TTL {
            for (kv, status) in cluster.ids().into_iter().filter_map(|id| cluster.kv(id).zip(cluster.status(id))) {
                if kv.lease(LeaseId(request.id), false).is_some() {
                    granted_by.get_or_insert(status.engine.commit_index);
                } else if granted_by.is_some_and(|index| status.applied_index >= index) {
                    return Err(format!("expiry: a lease of {SHORT_TTL:?} ends after {:?}", sent_at.elapsed()).into());
                }
            }
            sleep(LOOKUP_INTERVAL).await;
        }
    }
}

/// Holds two leases, renews one of them, and returns once either behaves wrongly.
pub(super) async fn hold(cluster: Rc<Cluster>, client: EtcdClient) -> Result<Infallible, BoxError> {
    for id in [RENEWED, ABANDONED] {
        let request = LeaseGrantRequest { id, ttl: TTL.as_secs().cast_signed() };
        client.call(async |it| it.unary::<LeaseGrantResponse>(Method::LeaseGrant, &request).await).await?;
    }
    let ballot = || cluster.leader().and_then(|leader| cluster.status(leader)).map(|status| status.engine.ballot);
    // A new leader counts from the start again.
    let (mut leadership, mut renewals) = ((ballot(), Instant::now()), interval(TTL / 5));
    loop {
        renewals.tick().await;
        if leadership.0 != ballot() {
            leadership = (ballot(), Instant::now());
        }
        let mut states = cluster.ids().into_iter().filter_map(|id| cluster.kv(id));
        if leadership.1.elapsed() > ABANDONED_LIFETIME_MAX
            && states.all(|kv| kv.lease(LeaseId(ABANDONED), false).is_some())
        {
            return Err(format!("expiry: a lease of {TTL:?} exists after {:?}", leadership.1.elapsed()).into());
        }
        let request = LeaseKeepAliveRequest { id: RENEWED };
        let renewed = client.call(async |it| it.start(Method::LeaseKeepAlive, &request, false).await?.message().await);
        if let Ok(LeaseKeepAliveResponse { ttl: ..=0, .. }) = renewed.await {
            return Err("expiry: a lease has expired although its client renews it".into());
        }
    }
}
