//! Times the features that, among the protocols, only etcd's API offers.

use compare::BoxError;
use etcd_proto::election::election_client::ElectionClient;
use etcd_proto::election::{CampaignRequest, ResignRequest};
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::lock::lock_client::LockClient;
use etcd_proto::lock::{LockRequest, UnlockRequest};
use etcd_proto::maintenance_client::MaintenanceClient;
use etcd_proto::range_request::{SortOrder, SortTarget};
use etcd_proto::{HashKvRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::client::Grpc;
use super::keys::Keys;
use super::{Pool, TTL, expect, time, time_prepared};
use crate::measure::cluster::Cluster;
use crate::measure::storage::backup_bytes;
use crate::plan::Feature;
use crate::results::Point;

const NEWEST_KEYS: u64 = 10;
/// etcd rejects a client that has too many writes in flight.
const GRANTS_IN_FLIGHT: usize = 128;

pub(super) async fn measure(feature: Feature, cluster: &Cluster<'_>, keys: &Keys) -> Result<Point, BoxError> {
    let (size, connect) = (cluster.setup.case.input_size(), || Grpc::connect(cluster, cluster.client()));
    let grpc = &connect();
    match feature {
        Feature::Backup => time(cluster, async |_| backup_bytes(cluster).await.map(drop)).await,
        Feature::Verify => {
            let hash = async || grpc.service(MaintenanceClient::with_origin).hash_kv(HashKvRequest::default()).await;
            time(cluster, async |_| Ok(hash().await.map(drop)?)).await
        }
        Feature::CreateWatches => {
            let prefixes = Vec::from_iter((0..size).map(|number| format!("/idle/{number}/")));
            time(cluster, async |_| connect().watch(&prefixes, 0).await.map(drop)).await
        }
        Feature::RenewAll => {
            let leases = stream::iter(0..size).map(|_| grpc.grant()).buffer_unordered(GRANTS_IN_FLIGHT);
            let leases: Vec<i64> = leases.try_collect().await?;
            let stream = Pool::of(cluster, async || grpc.renewals(leases.clone()).await).await?;
            time(cluster, async |_| stream.with(async |stream| stream.renew().await).await).await
        }
        Feature::Revoke => {
            let attach = async |_| {
                let id = grpc.grant().await?;
                Keys::new(cluster, size, id).await.map(|_| LeaseRevokeRequest { id })
            };
            let revoke =
                async |request| Ok(grpc.service(LeaseClient::with_origin).lease_revoke(request).await.map(drop)?);
            time_prepared(cluster, attach, revoke).await
        }
        Feature::TimeToLive | Feature::Lock | Feature::Election => {
            let holders = Pool::of(cluster, async || Ok((connect(), grpc.grant().await?))).await?;
            let operation = async |(grpc, lease): &mut (Grpc, i64)| use_lease(feature, grpc, *lease).await;
            time(cluster, async |_| holders.with(&operation).await).await
        }
        _ => {
            let (request, items) = range_of(feature, keys);
            let read = async |_| {
                let response = grpc.kv().range(request.clone()).await?.into_inner();
                expect(response.kvs.len() as u64, items, "items in a range")?;
                expect(response.count as u64, size, "keys in a range")
            };
            time(cluster, read).await
        }
    }
}

async fn use_lease(feature: Feature, grpc: &Grpc, lease: i64) -> Result<(), BoxError> {
    match feature {
        Feature::Lock => {
            let mut client = grpc.service(LockClient::with_origin);
            let key = client.lock(LockRequest { name: "lock".into(), lease }).await?.into_inner().key;
            Ok(client.unlock(UnlockRequest { key }).await.map(drop)?)
        }
        Feature::Election => {
            let mut client = grpc.service(ElectionClient::with_origin);
            let campaign = CampaignRequest { name: "election".into(), lease, value: "candidate".into() };
            let leader = client.campaign(campaign).await?.into_inner().leader;
            Ok(client.resign(ResignRequest { leader }).await.map(drop)?)
        }
        _ => {
            let request = LeaseTimeToLiveRequest { id: lease, keys: false };
            let response = grpc.service(LeaseClient::with_origin).lease_time_to_live(request).await?.into_inner();
            expect(response.granted_ttl as u64, TTL.as_secs(), "seconds to live")
        }
    }
}

/// Returns the request of a feature that reads a range, and the number of items in its response.
fn range_of(feature: Feature, keys: &Keys) -> (RangeRequest, u64) {
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..keys.range() };
    match feature {
        Feature::Range => (keys.range(), keys.count),
        Feature::ListKeys => (RangeRequest { keys_only: true, ..keys.range() }, keys.count),
        Feature::Count => (RangeRequest { count_only: true, ..keys.range() }, 0),
        Feature::DescendingRange => (descending, keys.count),
        Feature::NewestKeys => {
            let (limit, sort_target) = (NEWEST_KEYS as i64, SortTarget::Mod.into());
            (RangeRequest { limit, sort_target, ..descending }, keys.count.min(NEWEST_KEYS))
        }
        _ => unreachable!("{feature:?} reads no range"),
    }
}
