//! Checks that an overload does not end a lease that is renewed, and still ends a lease that is not.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use etcd_proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kv_api::mvcc::LeaseId;
use kv_cli::grpc::Method;
use runtime::time::{Instant, interval};

use super::clients::EtcdClient;
use crate::{BoxError, Cluster};

const TTL: Duration = Duration::from_secs(10);
/// The log time is slower than real time while a commit takes over a second (`engine_core::log_ticker`). That is the case
/// at least until the nodes have found their windows.
const ABANDONED_LIFETIME_MAX: Duration = TTL.saturating_mul(2);
const RENEWED: i64 = 1;
const ABANDONED: i64 = 2;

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
